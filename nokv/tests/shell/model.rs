//! Random scripts against a map, with random quoting and line endings.
//! Each script ends normally, in an open transaction, or at an invalid line.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{run_script, start};

const KEYS: [&str; 8] = ["a", "a b", "a\"b", "ab", "b", "b\\", "c#", "größe"];
const VALUES: [&str; 7] = ["1", "-5", "two words", "# no comment", "{\"a\": \"\\\\\"}", "commit", "😀"];
const INVALID_LINES: [&str; 5] = ["put a", "get \"a", "set a 1", "get a --timeout 1", "put a hex:0"];
/// The flags of the plain keys and of a sharded space.
const KEY_SETS: [&str; 2] = ["", " --space s"];

/// The values by the flag of their key set, and by key.
type Data = BTreeMap<(&'static str, &'static str), &'static str>;

#[derive(Default)]
struct Model {
    committed: Data,
    /// What the open transaction reads.
    open: Option<Data>,
}

/// A key or value in one of the forms that a script can have.
fn word(random: &mut StdRng, text: &str) -> String {
    match random.random_range(0..3) {
        0 => text.bytes().fold("hex:".to_owned(), |hex, byte| format!("{hex}{byte:02x}")),
        1 if !text.contains([' ', '#']) => text.to_owned(),
        _ => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
    }
}

impl Model {
    /// Applies a random statement. Returns the statement and its output, in the form of [`without_timestamps`].
    fn step(&mut self, random: &mut StdRng) -> (String, String) {
        let [set, key, value] = [&KEY_SETS[..], &KEYS[..], &VALUES[..]].map(|all| *all.choose(random).unwrap());
        let (typed_key, typed_value) = (word(random, key), word(random, value));
        let is_open = self.open.is_some();
        let data = self.open.as_mut().unwrap_or(&mut self.committed);
        match random.random_range(0..12) {
            0..=3 => {
                data.insert((set, key), value);
                (format!("put {typed_key} {typed_value}{set}"), "ok\n".to_owned())
            }
            4 => {
                data.remove(&(set, key));
                (format!("delete {typed_key}{set}"), "ok\n".to_owned())
            }
            5 | 6 => {
                let found = data.get(&(set, key)).map(|value| format!("{value}\n"));
                (format!("get {typed_key}{set} # a comment"), found.unwrap_or_default())
            }
            7 | 8 => {
                let (limit, is_reverse) = (random.random_range(1..6), random.random_bool(0.5));
                let mut rows = Vec::from_iter(data.range((set, key)..).take_while(|((of, _), _)| *of == set));
                if is_reverse {
                    rows.reverse();
                }
                let rows = rows.iter().take(limit).map(|((_, key), value)| format!("{key}\t{value}\n"));
                let order = if is_reverse { " --reverse" } else { "" };
                (format!("scan {typed_key} --limit {limit}{order}{set}"), rows.collect())
            }
            _ if !is_open => {
                self.open = Some(self.committed.clone());
                let level = ["snapshot", "serializable", "read-committed"].choose(random).unwrap();
                (format!("begin --isolation {level}"), "began\n".to_owned())
            }
            9 => {
                self.open = None;
                ("rollback".to_owned(), "rolled back\n".to_owned())
            }
            _ => {
                self.committed = self.open.take().unwrap();
                ("commit".to_owned(), "committed\n".to_owned())
            }
        }
    }
}

fn without_timestamps(output: &str) -> String {
    let lines = output.lines().map(|line| match line.split_once(' ') {
        Some((first @ ("ok" | "began" | "committed"), _)) => format!("{first}\n"),
        _ => format!("{line}\n"),
    });
    lines.collect()
}

#[test]
fn random_scripts_agree_with_a_map() {
    let (_folder, node) = start();
    node.does(&["space", "create", "s", "--shard-by", "hash", "--shards", "2"]);
    let mut model = Model::default();
    for seed in 0..12 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut lines, expected): (Vec<String>, String) = (0..40).map(|_| model.step(&mut random)).unzip();
        let mut exit_code = i32::from(model.open.take().is_some());
        if seed % 3 == 0 {
            lines.extend([INVALID_LINES.choose(&mut random).unwrap(), "commit", "put z never"].map(str::to_owned));
            exit_code = 2;
        }
        let script = lines.join(if seed % 2 == 0 { "\n" } else { "\r\n" });
        let (code, out, error) = run_script(&node, &[], &script);
        assert_eq!((code, without_timestamps(&out)), (exit_code, expected), "seed {seed}: {error}\n{script}");
        assert_eq!(error.contains("(line 41)"), exit_code == 2, "seed {seed}: {error}");

        let rows: String = model.committed.iter().map(|((_, key), value)| format!("{key}\t{value}\n")).collect();
        assert_eq!(node.does(&["scan"]) + &node.does(&["scan", "--space", "s"]), rows, "seed {seed}:\n{script}");
    }
}
