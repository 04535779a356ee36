//! Ordinary files through `POST /load`, `nokv load` and `nokv db import`. The formats themselves are tested in
//! `gateway/src/records/`; here: that all three write the same, and what they have written after an error.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::served::Served;
use crate::harness::{BINARY, nokv, run, until};

const CSV: &str = "Content-Type: text/csv";
const USERS: &str = "/accounts/shop/buckets/users";

/// Runs `nokv` with `input` on a pipe; returns the exit code and all output.
pub fn piped(words: &str, input: impl AsRef<[u8]>) -> (i32, String) {
    let mut command = nokv(&words.split(' ').collect::<Vec<_>>());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // It does not read its input if the command line is invalid.
    let _ = child.stdin.take().unwrap().write_all(input.as_ref());
    let output = child.wait_with_output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn items(served: &Served, path: &str) -> Vec<Value> {
    served.ask("GET", path, &[], "").json()["items"].as_array().unwrap().clone()
}

#[test]
fn all_three_ways_load_every_format_alike() {
    let (served, dir) = (Served::start(1), TempDir::new().unwrap());
    let (cluster, db, path) = (&served.node.address, dir.path().join("db"), dir.path().join("input"));
    let (db, path) = (db.to_str().unwrap(), path.to_str().unwrap());
    let utf16 = "\u{feff}id\tcity\r\n7\t\"Köln\"\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let files: [(&str, &[u8], &str); 5] = [
        ("application/x-ndjson", "{\"id\":\"7\",\"city\":\"Köln\"}\n".as_bytes(), ""),
        ("application/json", "[\n  {\"id\": \"7\", \"city\": \"Köln\"}\n]".as_bytes(), ""),
        ("Text/CSV", "\u{feff}sep=;\r\nid;city\r\n;\r\n7;Köln".as_bytes(), ""),
        ("text/tab-separated-values", &utf16, ""),
        ("text/csv; charset=\"windows-1252\"", b"id,city\n7,K\xf6ln\n", " --encoding windows-1252"),
    ];
    let expected = r#"{"id":"7","city":"Köln"}"#;
    for (at, (media_type, file, flags)) in files.into_iter().enumerate() {
        std::fs::write(path, file).unwrap();
        let header = format!("Content-Type: {media_type}");
        let answer = served.ask("POST", &format!("/load?key=ID&prefix=http{at}/"), &[&header], file);
        assert_eq!(answer.json(), json!({"pairs": 1}));
        for (name, source) in [("file", path), ("pipe", "-")] {
            for command in [format!("load --cluster {cluster}"), format!("db import --dir {db}")] {
                let words = format!("{command} {source} --key ID --prefix {name}{at}/{flags}");
                assert_eq!(piped(&words, file), (0, "1 pair loaded\n".to_owned()), "{words}");
            }
            assert_eq!(run(&["db", "get", "--dir", db, &format!("{name}{at}/7")]).1.trim_end(), expected);
        }
    }
    assert_eq!(items(&served, "/kv").iter().map(|item| &item["value"]).collect::<Vec<_>>(), [expected; 15]);
    let export = served.ask("GET", "/export", &["Accept: application/octet-stream"], "").chunks();
    let copy = format!("load --cluster {cluster} - --prefix copy/ --json");
    assert_eq!(piped(&copy, &export[..export.len() - 1]).0, 1);
    assert!(items(&served, "/kv?prefix=copy/").is_empty());
    assert_eq!(piped(&copy, &export), (0, "{\"pairs\":15}\n".to_owned()));
}

#[test]
fn a_late_invalid_line_is_named_with_what_was_written() {
    let (served, dir) = (Served::start(1), TempDir::new().unwrap());
    let rows: String = (0..2_500).map(|number| format!("{number:04},{}\n", "x".repeat(40))).collect();
    let file = format!("key,value\n{rows},no key\nz,1\n");
    let db = dir.path().to_str().unwrap();
    for command in [format!("load --cluster {} -", served.node.address), format!("db import --dir {db} -")] {
        let error = "error: line 2502: the key is empty\nadvice: nothing was written\n";
        assert_eq!(piped(&command, &file), (1, error.to_owned()));
        assert_eq!(piped(&command, "").0, 1, "a failed producer leaves an empty pipe");
        assert_eq!(piped(&format!("{command} --delimiter commas"), "").0, 2);
    }
    assert!(items(&served, "/kv").is_empty() && run(&["db", "scan", "--dir", db]).1.is_empty());

    let problem = served.ask("POST", "/load", &[CSV], &file).json();
    assert_eq!(problem["detail"], "line 2502: the key is empty; pairs written before it: 2500");
    assert_eq!((&problem["status"], &problem["complete_up_to"]), (&json!(400), &json!(2_500)));
    assert_eq!(served.ask("GET", "/export", &[], "").chunks().split_inclusive(|byte| *byte == b'\n').count(), 2_500);

    let (lines, pair) = ("Content-Type: application/x-ndjson", r#"{"key":"a","value":"1"}"#);
    assert_eq!(served.ask("POST", "/load?trace=1", &[lines], pair).status, 200, "release 0.2 ignores the query");
    assert_eq!(served.ask("POST", "/load?trace=1", &[CSV], "key,value\na,1").status, 400);
    for query in ["prefix=a&trace=1", "ttl=5", "key="] {
        assert_eq!(served.ask("POST", &format!("/load?{query}"), &[lines], pair).status, 400, "{query}");
    }
    let large = served.ask("POST", "/load", &[CSV], format!("key,value\na,{}", "x".repeat((4 << 20) + 1)));
    assert_eq!(large.status, 413);
}

#[test]
fn a_table_in_a_bucket_is_indexed_and_expires() {
    let served = Served::start(1);
    let load = format!("load --cluster {} - --bucket shop/users --key id --numbers age", served.node.address);
    let table = "id,email,age\nann,ann@example.com,41\nbob,bob@example.com,9\n";
    assert!(piped(&format!("{load} --json"), table).1.contains(r#""code":"not_found""#));
    let indexes =
        json!({"indexes": [{"name": "email", "path": "/email", "unique": true}, {"name": "age", "path": "/age"}]});
    served.ask("PUT", USERS, &["Content-Type: application/json"], indexes.to_string());
    assert_eq!(piped(&load, table).0, 0);
    let by_age = items(&served, &format!("{USERS}/kv?index=age&keys_only"));
    assert_eq!(by_age, [json!({"key": "bob"}), json!({"key": "ann"})]);
    assert_eq!(served.ask("GET", &format!("{USERS}/kv/ann"), &[], "").header("content-type"), "application/json");

    let duplicate = "cy,ann@example.com,1\n";
    let (code, said) = piped(&load, format!("id,email,age\n{duplicate}"));
    assert!(code == 1 && said.contains("unique index") && said.contains("nothing was written"), "{said}");
    let batch: String = (0..1_000).map(|number| format!("{number},{number}@example.com,\n")).collect();
    let (code, said) = piped(&format!("{load} --timeout 60"), format!("id,email,age\n{batch}{duplicate}"));
    assert!(code == 3 && said.contains("the first 1000 pairs were written"), "{said}");

    let carts = "/accounts/shop/buckets/carts";
    served.ask("PUT", carts, &[], "");
    served.ask("POST", &format!("{carts}/load?ttl=1"), &[CSV], "key,value,ttl\nlong,1,3600\nshort,2,\n");
    let load = format!("load --cluster {} - --bucket shop/carts --ttl 1", served.node.address);
    assert_eq!(piped(&load, "key,value\nshorter,3").0, 0);
    until("the short keys expire", || items(&served, &format!("{carts}/kv?keys_only")) == [json!({"key": "long"})]);
}

#[test]
fn the_commands_of_the_manual_print_what_it_says() {
    let (served, dir) = (Served::start(0), TempDir::new().unwrap());
    let page = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/loading.md")).unwrap();
    let examples = super::manual_lines::examples(&page);
    assert!(examples.len() >= 6);
    let function = format!("nokv() {{ '{}' \"$@\" --cluster {} 2>&1; }}", BINARY, served.node.address);
    for (command, expected) in examples {
        let output =
            Command::new("sh").args(["-c", &format!("{function}; {command}")]).current_dir(&dir).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim_end(), expected, "{command}");
    }
}

#[test]
fn the_pairs_of_a_scan_load_as_the_same_bytes() {
    let served = Served::start(1);
    let (cluster, dir) = (&served.node.address, TempDir::new().unwrap());
    for (key, value) in [("a", "5 €"), ("b", "two\nlines"), ("c", "hex:6865783a3631"), ("hex:64ff", "hex:00ff")] {
        assert_eq!(run(&["put", "--addr", cluster, key, value]).0, 0);
    }
    let pairs = |words: &[&str]| serde_json::from_str::<Value>(&run(words).1).unwrap()["pairs"].take();
    let (scanned, db) = (pairs(&["scan", "--addr", cluster, "--json"]), dir.path().to_str().unwrap());
    assert_eq!(scanned[0], json!({"key": "a", "value": "5 €"}));
    assert_eq!(
        scanned[3],
        json!({"key": "hex:64ff", "key_base64": "ZP8=", "value": "hex:00ff", "value_base64": "AP8="})
    );
    assert_eq!(piped(&format!("db import --dir {db} -"), scanned.to_string()), (0, "4 pairs loaded\n".to_owned()));
    assert_eq!(pairs(&["db", "scan", "--dir", db, "--json"]), scanned);
}

#[test]
fn files_of_pandas_r_and_spreadsheets_load_or_name_the_cause() {
    let stray_quotes = "id\tt\n7\t\"Blue\n8\tOther\n9\t12\"\n";
    let files: [(&str, &[u8], i32, &str); 21] = [
        ("--key id", br#"[{"id":"1.0"},{"id":7.0}]"#, 0, "note: line 1: the key \"7.0\""),
        ("--key id", b"id\n\"NA\"\n1e+05\n", 0, "note: line 3: the key \"1e+05\""),
        ("--key id", b",id,n\n0,7,Ann\n", 0, r#"{"index":"0","id":"7","n":"Ann"}"#),
        ("--key id", b",id,n\n,7,Ann\n", 0, r#"{"id":"7","n":"Ann"}"#),
        ("--key index --value n", b"\"\",\"n\"\n\"7\",\"Ann\"\n", 0, "7\tAnn"),
        ("--format csv", b",key,value\n0,7,Ann\n", 0, "7\tAnn"),
        ("--format csv", b",key,value\nx,7,Ann\n", 1, "cell 1 has no column name"),
        ("--key id", b"\"id\" \"n\"\n\"1\" 7 \"Ann\"\n", 1, "row.names=FALSE"),
        ("--key id --numbers a,b,c", b"id,a,b,c\n7,.5,+5,NULL\n", 0, r#""a":0.5,"b":5,"c":null"#),
        ("--key id --numbers n", b"id;n\n7;1.200\n", 1, "--decimal"),
        ("--key id --numbers n", b"id\tn\n7\t1.200\n", 0, "note: line 2: \"1.200\""),
        ("--key id --numbers n --decimal comma", b"id;n\n7;1.200\n", 0, r#""n":1200}"#),
        ("--key id", stray_quotes.as_bytes(), 1, "line 2: cell 2 begins with a quote"),
        ("--key id --value t --quotes off", stray_quotes.as_bytes(), 0, "7\t\"Blue\n8\tOther\n9\t12\"\n"),
        ("--key id", b"id\tt\n7\t\"two\nlines\"\n", 0, r#""t":"two\nlines""#),
        ("--encoding latin-1", b"key,value\n7,K\xf6ln\n", 0, "7\tKöln"),
        ("--format json", br#"{"7": "Ann"}"#, 1, "--map"),
        ("--map", br#"{"7": "Ann", "8": [1]}"#, 0, "7\tAnn\n8\t[1]"),
        ("--key user.id --value /user/n", br#"{"user": {"id": 7, "n": "Ann"}}"#, 0, "7\tAnn"),
        ("--key id", br#"{"id": {"0": 7}}"#, 1, "orient="),
        ("--key id", b"id\n7\n8\n7\n7\n", 0, "note: 2 of them overwrote an earlier record"),
    ];
    let wrong = files.into_iter().filter_map(|(flags, file, code, expected)| {
        let dir = TempDir::new().unwrap();
        let db = dir.path().to_str().unwrap();
        let (found, said) = piped(&format!("db import --dir {db} - {flags}"), file);
        let said = said + &run(&["db", "scan", "--dir", db]).1;
        (found != code || !said.contains(expected)).then(|| format!("{} {flags}: {said}", file.escape_ascii()))
    });
    assert_eq!(Vec::from_iter(wrong), [""; 0]);
}
