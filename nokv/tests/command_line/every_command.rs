//! Walks all commands, and names each flag that breaks a convention.
//! The rules are tested on flags that break them on purpose.

use std::any::TypeId;
use std::time::Duration;

use clap::{Arg, Command, value_parser};

use super::{parse, raw};
use crate::harness::run;

const TLS_FILES: [&str; 4] = ["certs-dir", "ca-path", "cert-path", "key-path"];
/// Words in the name of a flag that takes a duration, and of one that takes a size.
const OF_TIME: &str = "timeout interval ttl seconds secs ms age delay after wait period life window duration";
const OF_SIZE: &str = "bytes kib mib gib size memory";

pub(super) fn accepts(arg: &Arg, value: &str) -> bool {
    let alone = Command::new("x").arg(Arg::new("x").value_parser(arg.get_value_parser().clone()));
    alone.try_get_matches_from(["x", "--", value]).is_ok()
}

fn broken_by_flag(path: &str, arg: &Arg) -> Vec<&'static str> {
    let (name, takes_values) = (arg.get_long().unwrap_or_default(), arg.get_action().takes_values());
    let value = arg.get_value_names().map_or("", |names| names[0].as_str());
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let suggests = |hints: &str, phrases: &[&str]| {
        let is_named =
            name.split('-').chain([&*value.to_lowercase()]).any(|it| hints.split(' ').any(|hint| hint == it));
        takes_values && value != "UNIX_MS" && (is_named || phrases.iter().any(|it| help.contains(it)))
    };
    let is_time = suggests(OF_TIME, &["in seconds", "milliseconds"])
        || arg.get_value_parser().type_id() == TypeId::of::<Duration>();
    let is_size = suggests(OF_SIZE, &["in MiB", "in KiB", "in bytes", "bytes per second"]);
    let takes = |good: [&str; 3], bad| good.iter().all(|it| accepts(arg, it)) && !accepts(arg, bad);
    let is_ungrouped = arg.get_help_heading().is_none() && !["help", "config-file"].contains(&name);
    let rules = [
        (help.is_empty(), "has no help"),
        (name.contains(|it: char| it == '_' || it.is_uppercase()), "must be in lower case with hyphens"),
        (is_time && !takes(["5s", "1m30s", "2000ms"], "0.5ms"), "must take durations: name its value SECONDS or MS"),
        (is_size && !takes(["1Gi", "512MiB", "0.5GiB"], "1GB"), "must take sizes: name its value BYTES, KIB or MIB"),
        (name == "timeout" && !takes(["500ms", "5", "1h"], "0"), "must use parse_timeout"),
        (value == "DIR" && !["", "workdir"].contains(&name) && !name.ends_with("certs-dir"), "must be --workdir"),
        (takes_values && !arg.is_allow_negative_numbers_set(), "must take -5 as a value"),
        (arg.is_trailing_var_arg_set() && path != "nokv txn", "must not swallow the flags after it"),
        (path == "nokv serve" && is_ungrouped, "needs a help_heading"),
    ];
    rules.into_iter().filter_map(|(is_broken, rule)| is_broken.then_some(rule)).collect()
}

fn broken(path: &str, command: &Command) -> Vec<String> {
    let mut found = Vec::new();
    for arg in command.get_arguments() {
        found.extend(broken_by_flag(path, arg).iter().map(|rule| format!("{path} {arg}: {rule}")));
    }
    let flag = |name: &str| command.get_arguments().find(|arg| arg.get_long() == Some(name));
    let is_server = ["nokv serve", "nokv tso"].contains(&path);
    for (address, side) in [("addr", ""), ("target", ""), ("peer-addr", "peer-")] {
        let of_clients = ["user", "token-file"].iter().filter(|_| !is_server);
        let needed = TLS_FILES.iter().chain(of_clients).map(|name| format!("{side}{name}"));
        let missing = needed.filter(|name| flag(address).is_some() && flag(name).is_none());
        found.extend(missing.map(|name| format!("{path}: lacks --{name}")));
    }
    // The addresses of `recover placement` are those of the other survivors.
    if let Some(addr) = flag("addr").filter(|_| !is_server && path != "nokv recover placement") {
        let has_default = addr.get_help().is_some_and(|help| help.to_string().contains("127.0.0.1:20160"));
        found.extend((!has_default).then(|| format!("{path}: lacks the default address")));
        found.extend(
            ["json", "timeout"].iter().filter(|it| flag(it).is_none()).map(|it| format!("{path}: lacks --{it}")),
        );
    }
    for inner in command.get_subcommands().filter(|it| it.get_name() != "help") {
        found.extend(broken(&format!("{path} {}", inner.get_name()), inner));
    }
    found
}

fn report(mut root: Command) -> String {
    root.build();
    broken("nokv", &root).join("\n")
}

#[test]
fn every_flag_keeps_the_conventions() {
    let report = report(nokv::cli::command());
    assert!(report.is_empty(), "{report}");
}

#[test]
fn the_walk_finds_flags_that_break_them() {
    let number = |name: &'static str| Arg::new(name).long(name).value_parser(value_parser!(u64));
    let planted =
        [number("idle-timeout"), number("buffer-size"), number("data").value_name("DIR"), number("peer-addr")];
    let report = report(nokv::cli::command().mut_subcommand("serve", |serve| serve.args(planted)));
    for rule in ["take durations", "take sizes", "--workdir", "--peer-ca-path", "help_heading", "no help", "-5"] {
        assert!(report.contains(rule), "{rule}: {report}");
    }
}

#[test]
fn help_lists_every_command_in_one_group() {
    let (_, help, _) = run(&["--help"]);
    for command in nokv::cli::command().get_subcommands() {
        let name = command.get_name();
        assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "add {name} to conventions/help.rs:\n{help}");
    }
    assert!(help.contains("\nData:\n  get "), "{help}");
    assert!(run(&["get", "--help"]).1.contains("\nConnection:\n"));
}

#[test]
fn a_transaction_takes_flags_anywhere_but_in_the_place_of_an_operand() {
    for (line, script, json) in [
        ("put a 1 --addr x:1", "put a 1", false),
        ("--json put a -5 --addr=x:1 -- get a", "put a -5 -- get a", true),
        ("-- get a -- --cluster x:1 delete b --json", "get a -- delete b", true),
        ("--addr x:1 put --addr --json -- get -h", "put --addr --json -- get -h", false),
        (
            "--addr x:1 require a --json -- require-absent --b --space put",
            "require a --json -- require-absent --b",
            false,
        ),
        ("--addr x:1", "", false),
    ] {
        let matches = parse(&format!("txn {line}"), &[]).unwrap();
        assert_eq!((&*raw(&matches, "script").join(" "), matches.get_flag("json")), (script, json), "{line}");
        assert_eq!(raw(&matches, "addr"), ["x:1"]);
    }
    for (line, variable) in [("delete --help", ""), ("put a --json", ""), ("put a --addr=x:1", "y:1")] {
        let error = parse(&format!("txn {line}"), &[("NOKV_ADDR", variable)]).unwrap_err();
        assert!(error.contains("is missing before"), "{error}");
    }
    assert!(parse("txn put a 1 --adr x:1", &[]).unwrap_err().contains("'--addr'"));
    assert!(parse("txn put a 1 --addr", &[]).unwrap_err().contains("a value is required"));
}

#[test]
fn a_data_directory_has_one_name_and_keeps_its_old_ones() {
    for (command, old) in [("db check", "dir"), ("bench limits", "dir"), ("doctor", "offline")] {
        for flag in ["workdir", old] {
            assert_eq!(raw(&parse(&format!("{command} --{flag} d"), &[]).unwrap(), old), ["d"]);
        }
    }
}
