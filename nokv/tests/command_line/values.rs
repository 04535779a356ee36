//! Every flag parses a path, an address, a boolean or a list like the other flags of its kind.
//! `every_command.rs` checks durations and sizes, and `sources.rs` compares the flags with the other sources.

use std::any::TypeId;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, Command, value_parser};
use tempfile::TempDir;

use super::{parse, raw};
use crate::harness::{Certificates, Node, finish, nokv, reserved_address};

/// Flags that are repeated, because a comma is part of their value or because they split their value themselves.
const UNSPLIT_LISTS: [&str; 2] = ["backup-location", "label"];

fn parsed<T: Clone + Send + Sync + 'static>(arg: &Arg, value: &str) -> Option<T> {
    let alone = Command::new("x").arg(Arg::new("x").value_parser(arg.get_value_parser().clone()));
    alone.try_get_matches_from(["x", "--", value]).ok()?.try_remove_one("x").ok()?
}

fn broken_by_flag(arg: &Arg, is_of_server: bool) -> Vec<&'static str> {
    let name = arg.get_long().unwrap_or(arg.get_id().as_str());
    let value = arg.get_value_names().map_or("", |names| names[0].as_str());
    let has_type = |id: TypeId| arg.get_value_parser().type_id() == id;
    let ends_with = |words: &[&str]| name.rsplit(['-', '_']).next().is_some_and(|last| words.contains(&last));
    let is_path = has_type(TypeId::of::<PathBuf>())
        || ["FILE", "DIR", "PATH"].contains(&value)
        || ends_with(&["file", "dir", "workdir", "path"]);
    let is_location = value == "LOCATION" || ends_with(&["location"]);
    let is_address = value == "HOST:PORT" || ends_with(&["addr"]) || has_type(TypeId::of::<SocketAddr>());
    let in_home = std::env::home_dir().unwrap().join("x");
    let keeps = |address: &str| parsed::<String>(arg, address).as_deref() == Some(address);
    let is_unsplit = matches!(arg.get_action(), ArgAction::Append) && arg.get_value_delimiter().is_none();
    let rules = [
        (is_path && parsed::<PathBuf>(arg, "~/x").as_ref() != Some(&in_home), "must be a plain PathBuf"),
        (is_location && parsed::<String>(arg, "~/x").as_deref() != in_home.to_str(), "must use parse_location"),
        (is_address && !(keeps("db-1:7") && keeps("[::1]:7")), "must take HOST:PORT as a String"),
        (has_type(TypeId::of::<bool>()), "must be a switch without a value"),
        (arg.get_value_delimiter().is_some_and(|it| it != ','), "must separate its items by commas"),
        (is_of_server && is_unsplit && !UNSPLIT_LISTS.contains(&name), "needs a value_delimiter, like its variable"),
    ];
    let takes_values = arg.get_action().takes_values();
    rules.into_iter().filter_map(|(is_broken, rule)| (takes_values && is_broken).then_some(rule)).collect()
}

fn broken(path: &str, command: &Command) -> String {
    let mut report = String::new();
    for arg in command.get_arguments() {
        let rules = broken_by_flag(arg, ["nokv serve", "nokv gateway"].contains(&path));
        report.extend(rules.iter().map(|rule| format!("{path} {arg}: {rule}\n")));
    }
    report.extend(command.get_subcommands().map(|inner| broken(&format!("{path} {}", inner.get_name()), inner)));
    report
}

fn report(mut root: Command) -> String {
    root.build();
    broken("nokv", &root)
}

#[test]
fn every_flag_uses_the_parser_of_its_kind() {
    let report = report(nokv::cli::command());
    assert!(report.is_empty(), "{report}");
}

#[test]
fn the_walk_finds_flags_with_another_parser() {
    let flag = |name: &'static str| Arg::new(name).long(name);
    for (planted, rule) in [
        (flag("extra-file"), "PathBuf"),
        (flag("extra").value_parser(value_parser!(PathBuf)), "PathBuf"),
        (flag("extra-location"), "parse_location"),
        (flag("extra").value_parser(value_parser!(SocketAddr)), "HOST:PORT"),
        (flag("extra").value_parser(value_parser!(bool)), "switch"),
        (flag("extra").value_delimiter(';'), "commas"),
        (flag("extra").action(ArgAction::Append), "value_delimiter"),
    ] {
        let report = report(Command::new("nokv").subcommand(Command::new("serve").arg(planted)));
        assert!(report.contains(rule), "{rule}: {report}");
    }
}

#[test]
fn a_tilde_is_the_home_directory_in_every_source() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("nokv.toml");
    fs::write(&file, "workdir = '~/data'").unwrap();
    for matches in [
        parse("serve --workdir=~/data", &[]),
        parse("serve", &[("NOKV_SERVE_WORKDIR", "~/data")]),
        parse(&format!("serve --config-file {}", file.display()), &[]),
    ] {
        assert_eq!(matches.unwrap().get_one("workdir"), Some(&std::env::home_dir().unwrap().join("data")));
    }
}

#[test]
fn redaction_can_be_set_like_a_boolean() {
    parse("serve --workdir d --redact-keys false", &[]).unwrap();
    parse("serve --workdir d", &[("NOKV_SERVE_REDACT_KEYS", "true")]).unwrap();
}

#[test]
fn a_list_of_peers_is_split_like_its_variable() {
    let variable = [("NOKV_SERVE_PEER", "2=b:1,3=c:1")];
    for matches in [parse("serve --workdir d --peer 2=b:1,3=c:1", &[]), parse("serve --workdir d", &variable)] {
        assert_eq!(raw(&matches.unwrap(), "peers"), ["2=b:1", "3=c:1"]);
    }
}

/// Starts a node with the configuration file `~/nokv.toml`.
fn start_in(directory: &Path, home: &Path, address: &str) -> Node {
    let mut serve = nokv(&["serve", "--addr", address, "--status-addr", "off", "--min-free-percent", "0"]);
    Node::spawn(serve.current_dir(directory).env("HOME", home).env("NOKV_SERVE_CONFIG_FILE", "~/nokv.toml"))
}

#[test]
fn a_node_finds_its_data_in_the_home_directory_from_anywhere() {
    let [home, first, second] = [(); 3].map(|()| TempDir::new().unwrap());
    let address = reserved_address();
    fs::write(home.path().join("nokv.toml"), "workdir = '~/data'").unwrap();
    let node = start_in(first.path(), home.path(), &address);
    node.does(&["put", "k", "v"]);
    node.stop();
    // An empty directory of that name holds no data that could be lost.
    fs::create_dir_all(second.path().join("~/data")).unwrap();
    assert_eq!(start_in(second.path(), home.path(), &address).does(&["get", "k"]), "v\n");
    assert!(!first.path().join("~").exists());
}

#[test]
fn a_node_keeps_its_files_in_a_directory_named_tilde() {
    let [home, directory] = [(); 2].map(|()| TempDir::new().unwrap());
    let (tilde, address, certificates) = (directory.path().join("~"), reserved_address(), Certificates::new());
    let node = Node::start(&tilde.join("data"), &["--addr", &address]);
    node.does(&["put", "k", "v"]);
    node.stop();
    fs::rename(certificates.path(), tilde.join("certs")).unwrap();
    // The home directory has a directory of the same name, and the log has been rotated.
    fs::create_dir_all(home.path().join("data/other")).unwrap();
    let file = "workdir = '~/data'\ncerts-dir = '~/certs'\nlog-file = '~/nokv.log'";
    fs::write(home.path().join("nokv.toml"), file).unwrap();

    let node = start_in(directory.path(), home.path(), &address);
    node.logs("~/data refers to the directory named \"~\"");
    let mut get = nokv(&["get", "k", "--addr", &address]);
    let (_, out, err) = finish(get.env("HOME", &tilde).env("NOKV_CERTS_DIR", "~/certs"));
    assert_eq!(out, "v\n", "{err}");
    assert!(tilde.join("nokv.log").exists() && !home.path().join("nokv.log").exists());
}
