//! `--redact-keys`: a day of a cluster in short, with everything that brings keys into logs: denials, locks in the way,
//! splits and merges, errors, a restart, a gateway. Then all logs are searched for a word that every key is made of.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Certificates, Gateway, Node, Process, run};

/// Every eight bytes of a key have this in them: stores keep keys in groups of eight.
const WORD: &str = "zq7zq7";
const KEYS: &str = "zq7zq7zq7zq7zq7";
/// The same as a hexadecimal number, as RocksDB would write it.
const NUMBER: &str = "7a71377a7137";
const VALUE: &str = "nobodysbusiness";

struct Day {
    certificates: Certificates,
    data: TempDir,
    mode: &'static str,
}

impl Day {
    fn path(&self, name: &str) -> PathBuf {
        self.data.path().join(name)
    }

    fn node(&self, name: &str, flags: &[&str]) -> Node {
        let directory = self.certificates.directory();
        let audit = self.path(&format!("{name}.audit"));
        let fixed = ["--certs-dir", &directory, "--audit-log", audit.to_str().unwrap(), "--log-level", "debug"];
        let flags = [&fixed, &["--redact-keys", self.mode][..], flags].concat();
        let mut command = Node::command(&self.path(name), &flags);
        Node::ready(Process::logging_to(&self.path(&format!("{name}.stderr")), &mut command))
    }

    /// Runs a command, whatever comes of it.
    fn ask(&self, node: &Node, user: &str, command: &str) -> (i32, String) {
        let command = command.replace("KEY", KEYS);
        let words: Vec<&str> = command.split(' ').collect();
        let identity = ["--addr", &node.address, "--certs-dir", &self.certificates.directory(), "--user", user];
        let (code, out, err) = run(&[&words[..], &identity].concat());
        (code, out + &err)
    }

    #[track_caller]
    fn does(&self, node: &Node, command: &str) -> String {
        let (code, said) = self.ask(node, "ann", command);
        assert_eq!(code, 0, "{command}: {said}");
        said
    }

    fn regions(&self, node: &Node) -> Vec<u64> {
        let listed: Value = serde_json::from_str(&self.does(node, "regions --json")).unwrap();
        listed.as_array().unwrap().iter().map(|region| region["id"].as_u64().unwrap()).collect()
    }

    fn passes(&self) {
        let first = self.node("1", &[]);
        let second = self.node("2", &["--join", &first.address, "--log-format", "json"]);
        for command in [
            "user create ann --role root",
            "role create app",
            "role grant app readwrite --prefix KEYa",
            "role grant app audit",
            "user create bob --role app",
            "put KEYa nobodysbusiness",
            "put KEYb nobodysbusiness --raw",
        ] {
            self.does(&first, command);
        }
        // Both nodes have to know of permissions.
        assert!((0..200).any(|_| self.ask(&first, "ann", "auth enable").0 == 0));
        self.denies(&first);
        self.does(&first, &format!("region split {} KEYc", self.regions(&first)[0]));
        self.does(&first, "put KEYd nobodysbusiness");
        let regions = self.regions(&first);
        self.ask(&first, "ann", &format!("region merge {} {}", regions[1], regions[0]));
        self.ask(&first, "ann", &format!("region split {} KEYa KEY", regions[0]));
        self.ask(&first, "ann", "txn --timeout 2 put KEYa 1 put KEYd 2");
        self.through_a_gateway(&first);
        self.does(&first, "gc --before 1s");
        first.end_by("TERM");
        let again = self.node("1", &["--join", &second.address]);
        self.does(&again, "get KEYa");
        self.denies(&again);
        again.end_by("TERM");
        second.end_by("TERM");
    }

    /// Permissions count within seconds.
    fn denies(&self, node: &Node) {
        let denied =
            || (0..100).map(|_| self.ask(node, "bob", "get KEYb")).find(|(_, said)| said.contains("may not read"));
        let (_, said) = denied().expect("bob may not");
        assert!(said.contains(KEYS), "whoever asks learns which key it was: {said}");
        self.ask(node, "bob", "scan KEYa KEYb");
        self.ask(node, "bob", "get KEYa");
    }

    /// A change that comes too late is refused with the key in the reason.
    fn through_a_gateway(&self, node: &Node) {
        let directory = self.certificates.directory();
        let flags = ["--certs-dir", &directory, "--user", "ann", "--log-level", "debug", "--redact-keys", self.mode];
        let gateway = Gateway::with(&node.address, &flags);
        for condition in ["If-None-Match: *", "If-Match: \"1\""] {
            let answer = gateway.ask("PUT", &format!("/kv/{KEYS}a"), &[condition], "1");
            assert!((400..500).contains(&answer.status), "{answer:?}");
        }
        fs::write(self.path("gateway.stderr"), gateway.stop()).unwrap();
    }

    /// Files that are logs, by name, with what is in them.
    fn logs(&self) -> Vec<(String, String)> {
        let mut logs = Vec::new();
        let mut folders = vec![self.data.path().to_owned()];
        while let Some(folder) = folders.pop() {
            for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
                if path.is_dir() {
                    folders.push(path);
                } else if is_log(&path) {
                    let text = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
                    logs.push((path.strip_prefix(self.data.path()).unwrap().display().to_string(), text));
                }
            }
        }
        logs
    }
}

/// Standard error, audit logs, and RocksDB's own; its files named `.log` are data.
fn is_log(path: &Path) -> bool {
    let name = path.file_name().unwrap().to_str().unwrap();
    name.ends_with(".stderr") || name.ends_with(".audit") || name.starts_with("LOG")
}

/// All logs of a day.
fn logs(mode: &'static str) -> Vec<(String, String)> {
    let certificates = Certificates::new();
    certificates.cert(&["create-client", "bob"]);
    let day = Day { certificates, data: TempDir::new().unwrap(), mode };
    day.passes();
    let logs = day.logs();
    assert!(logs.iter().filter(|(name, _)| name.ends_with("LOG")).count() >= 2, "RocksDB's are among them");
    logs
}

/// Lines that have a key, with the names of their logs.
fn found(logs: &[(String, String)], is_wanted: impl Fn(&str) -> bool) -> Vec<(&str, &str)> {
    let lines = logs.iter().flat_map(|(name, text)| text.lines().map(|line| (&**name, line)));
    lines.filter(|(_, line)| is_wanted(line)).collect()
}

fn has_key(line: &str) -> bool {
    line.contains(WORD) || line.to_lowercase().contains(NUMBER)
}

#[test]
fn no_log_has_a_key_if_none_may() {
    let logs = logs("on");
    let found = found(&logs, |line| has_key(line) || line.contains(VALUE));
    assert!(found.is_empty(), "{found:#?}");
    let denial = "may not read \\\"?\\\"";
    assert!(logs.iter().any(|(name, text)| name.ends_with(".audit") && text.contains(denial)));
}

#[test]
fn keys_are_in_logs_or_between_marks() {
    let shown = logs("off");
    for kind in [".audit", ".stderr"] {
        let is_there = found(&shown, has_key).iter().any(|(name, _)| name.ends_with(kind));
        assert!(is_there, "nothing is tested if no {kind} has a key");
    }
    let marked = logs("marker");
    assert!(!found(&marked, has_key).is_empty());
    let without =
        |line: &str| line.split('‹').map(|part| part.split_once('›').map_or(part, |(_, rest)| rest)).collect();
    let bare = found(&marked, |line| {
        has_key(&{
            let rest: String = without(line);
            rest
        })
    });
    assert!(bare.is_empty(), "{bare:#?}");
}
