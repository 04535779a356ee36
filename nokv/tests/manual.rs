//! The manual's references name what the program has, and nothing else: flags, keys of the topology file, metrics.
//! Whoever adds one finds here which page lacks it.
//! `commands` checks the commands of all pages, and `references` the index and the tests of the guarantees.

mod commands;
mod references;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{ANY_PORT, Certificates, Node, get, run, until};

type Names = BTreeSet<String>;

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn page(name: &str) -> String {
    std::fs::read_to_string(repository().join("docs").join(name)).unwrap()
}

/// The path and the text of each file with this ending, at any depth in a folder of the repository.
fn files_below(folder: &str, ending: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(repository().join(folder)).unwrap() {
        let entry = entry.unwrap();
        let name = format!("{folder}/{}", entry.file_name().to_str().unwrap());
        if entry.path().is_dir() {
            found.extend(files_below(&name, ending));
        } else if name.ends_with(ending) {
            found.push((name, std::fs::read_to_string(entry.path()).unwrap()));
        }
    }
    found
}

/// The path and the text of the README and of each page of the manual.
fn pages() -> Vec<(String, String)> {
    let mut pages = files_below("docs", ".md");
    pages.push(("README.md".to_owned(), page("../README.md")));
    pages
}

/// What stands in backquotes in the first cell of each row of a page's tables.
fn first_cells(page: &str) -> impl Iterator<Item = &str> {
    let cells = page.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    cells.flat_map(|cell| cell.split('`').step_by(2))
}

#[track_caller]
fn assert_same(file: &str, documented: &Names, real: &Names) {
    let missing: Vec<_> = real.difference(documented).collect();
    let unknown: Vec<_> = documented.difference(real).collect();
    assert!(missing.is_empty() && unknown.is_empty(), "docs/{file} lacks {missing:?}, and has {unknown:?} too many");
}

/// Splits a page into the section under a second-level heading, and everything else.
fn section(page: &str, heading: &str) -> (String, String) {
    let (before, rest) = page.split_once(&format!("\n## {heading}\n")).expect(heading);
    let (section, after) = rest.split_once("\n## ").unwrap_or((rest, ""));
    (section.to_owned(), format!("{before}\n{after}"))
}

#[track_caller]
fn assert_flags_are_documented(command: &str) {
    let flag = |text: &str| text.starts_with("--").then(|| text.split(' ').next().unwrap().to_owned());
    let (flags, _) = section(&page("configuration.md"), &format!("Flags of `nokv {command}`"));
    let documented: Names = first_cells(&flags).filter_map(flag).collect();
    let (_, help, _) = run(&[command, "--help"]);
    let real: Names = help.lines().filter_map(|line| flag(line.trim_start())).collect();
    assert!(real.contains("--addr"), "{help}");
    assert_same("configuration.md", &documented, &real);
}

#[test]
fn every_flag_of_a_node_is_documented() {
    assert_flags_are_documented("serve");
}

#[test]
fn every_flag_of_a_gateway_is_documented() {
    assert_flags_are_documented("gateway");
}

#[test]
fn every_key_of_the_topology_file_is_documented() {
    let (keys, _) = section(&page("static-clusters.md"), "Keys of the topology file");
    let documented: Names = first_cells(&keys).map(str::to_owned).collect();
    // Who is asked for an unknown field names those that are known beside it.
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("unknown.json");
    let (tso, store, peer) = (r#"{"?": 0}"#, r#"[{"?": 0}]"#, r#"[{"?": 0}]"#);
    let region = format!(r#"[{{"?": 0, "epoch": {{"?": 0}}, "peers": {peer}}}]"#);
    std::fs::write(&file, format!(r#"{{"?": 0, "tso": {tso}, "stores": {store}, "regions": {region}}}"#)).unwrap();
    let (_, report, _) = run(&["config", "check", "--json", "--config", file.to_str().unwrap()]);
    let report: Value = serde_json::from_str(&report).unwrap();
    let mut real = Names::new();
    for finding in report["findings"].as_array().unwrap() {
        let Some((_, known)) = finding["problem"].as_str().unwrap().split_once("expected one of: ") else { continue };
        let within = finding["field"].as_str().unwrap().trim_end_matches('?').replace("[0]", "[]");
        real.extend(known.split(", ").map(|key| format!("{within}{key}")));
    }
    // Those that only hold others.
    for holder in ["tso", "stores", "regions", "regions[].epoch", "regions[].peers"] {
        assert!(real.remove(holder), "{holder} is not in {real:?}");
    }
    assert_same("static-clusters.md", &documented, &real);
}

#[test]
fn every_metric_is_documented_and_explains_itself() {
    let folder = TempDir::new().unwrap();
    // Some metrics are about another store. This one is never heard of, which is enough.
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = format!("2={}", other.local_addr().unwrap());
    // An audit log and certificates bring metrics of their own.
    let (certificates, log) = (Certificates::new(), folder.path().join("audit.log"));
    let mut command = Node::command(&folder.path().join("data"), &["--store-id", "1", "--peer", &peer]);
    command.args(["--certs-dir", &certificates.directory(), "--tls", "accept", "--audit-log"]).arg(log);
    let node = Node::spawn(&mut command);
    let text = until("metrics about store 2", || {
        let (_, text) = get(&node.status, "/metrics");
        if text.contains("store=\"2\"") { Ok(text) } else { Err(text) }
    });
    let (_, of_nodes) = section(&page("metrics.md"), "Gateway");
    assert_metrics_are_documented(&text, &of_nodes);
}

#[test]
fn every_metric_of_a_gateway_is_documented_and_explains_itself() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--http", ANY_PORT]);
    let metrics = || get(&node.serves("http"), "/metrics").1;
    // Metrics with labels appear after the first request.
    metrics();
    let (of_gateways, _) = section(&page("metrics.md"), "Gateway");
    assert_metrics_are_documented(&metrics(), &of_gateways);
}

#[track_caller]
fn assert_metrics_are_documented(text: &str, tables: &str) {
    let named = |head: &str| -> Names {
        let lines = text.lines().filter_map(|line| line.strip_prefix(head)?.split_once(' '));
        lines.filter(|(_, said)| !said.is_empty()).map(|(name, _)| name.to_owned()).collect()
    };
    let real = named("# TYPE ");
    assert!(!real.is_empty(), "{text}");
    let unexplained: Vec<_> = real.difference(&named("# HELP ")).cloned().collect();
    assert!(unexplained.is_empty(), "no HELP line: {unexplained:?}");
    let documented: Names = first_cells(tables).map(str::to_owned).collect();
    assert_same("metrics.md", &documented, &real);
}

fn deployed(file: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy").join(file)).unwrap()
}

#[test]
fn alerts_and_panels_use_only_metrics_that_exist() {
    let page = page("metrics.md");
    let documented: Vec<&str> = first_cells(&page).collect();
    for file in ["prometheus/nokv.rules.yml", "grafana/nokv.json"] {
        let text = deployed(file);
        let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
        let used: Vec<&str> = words.filter(|word| word.starts_with("nokv_") || word.starts_with("process_")).collect();
        assert!(used.len() > 20, "{file}");
        for series in used {
            let name = ["_bucket", "_count"].iter().find_map(|end| series.strip_suffix(end)).unwrap_or(series);
            assert!(documented.contains(&name), "{file} uses {series}");
        }
    }
}

#[test]
fn every_alert_has_a_runbook_and_a_test() {
    let (rules, tests) = (deployed("prometheus/nokv.rules.yml"), deployed("prometheus/nokv.rules.test.yml"));
    let named = |text: &str, head: &str| -> Names {
        text.lines().filter_map(|line| line.trim_start().strip_prefix(head)).map(str::to_owned).collect()
    };
    let alerts = named(&rules, "- alert: ");
    assert_same("monitoring.md", &named(&section(&page("monitoring.md"), "Alerts").0, "### "), &alerts);
    let links: Names = alerts.iter().map(|alert| alert.to_lowercase()).collect();
    assert_eq!(named(&rules, "runbook: docs/monitoring.md#"), links);
    assert!(!alerts.is_empty() && alerts.iter().all(|alert| tests.contains(&format!("\"{alert}\""))));
}
