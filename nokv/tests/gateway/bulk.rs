//! Streams of pairs in and out: as lines, and as exports that embedded stores read and write. An error names the pairs
//! that are there.

use nokv_embedded::{Db, ExportWriter};
use serde_json::json;
use tempfile::TempDir;

use super::served::Served;
use crate::harness::Gateway;

const LINES: &str = "Content-Type: application/x-ndjson";
const EXPORT: &str = "Content-Type: application/octet-stream";

#[test]
fn what_is_exported_loads_elsewhere_as_it_was() {
    let served = Served::start(1);
    let mut lines: String =
        (0..5_000).map(|number| format!("{{\"key\":\"{number:05}\",\"value\":\"{number}\"}}\r\n")).collect();
    lines += "\n{\"key_base64\":\"/wA=\",\"value_base64\":\"/w==\"}\n{\"key\":\"00007\",\"value\":\"later\"}";
    let loaded = served.ask("POST", "/load", &[LINES], &lines);
    assert_eq!((loaded.status, loaded.json()), (200, json!({"pairs": 5_002, "repeated": 1})));
    assert_eq!(
        served.ask("GET", "/kv/00007", &[], "").body,
        b"later",
        "of a key that comes twice the later value counts"
    );

    let text = served.ask("GET", "/export?prefix=000", &[], "");
    let body = String::from_utf8(text.chunks()).unwrap();
    assert_eq!(body.lines().count(), 100);
    assert_eq!(body.lines().next().unwrap(), r#"{"key":"00000","value":"0"}"#);

    // The same stream is an embedded store's, and comes back from there.
    let export = served.ask("GET", "/export", &["Accept: application/octet-stream"], "").chunks();
    let dir = TempDir::new().unwrap();
    let db = Db::open(dir.path()).unwrap();
    assert_eq!(db.import(&export[..]).unwrap(), 5_001);
    assert_eq!(db.get(b"\xff\x00").unwrap().unwrap(), b"\xff".as_slice());
    let mut again = Vec::new();
    db.snapshot().iter().export(&mut again).unwrap();
    assert!(again == export);
    served.ask("DELETE", "/kv/00001", &[], "");
    assert_eq!(served.ask("POST", "/load", &[EXPORT], &again).json(), json!({"pairs": 5_001}));
    assert_eq!(served.ask("GET", "/kv/00001", &[], "").body, b"1");
}

#[test]
fn what_breaks_off_says_how_far_it_came() {
    let served = Served::start(1);
    let lines: String = (0..3_000).map(|number| format!("{{\"key\":\"{number:05}\",\"value\":\"\"}}\n")).collect();
    let wrong = served.ask("POST", "/load", &[LINES], lines.clone() + "\n{\"key\":\"a\"}\n" + &lines);
    assert!(wrong.json()["detail"].as_str().unwrap().starts_with("line 3002: "), "{wrong:?}");
    assert_eq!((wrong.status, &wrong.json()["complete_up_to"]), (400, &json!(3_000)), "{wrong:?}");
    let first = served.ask("POST", "/load", &[LINES], "x\n").json();
    assert_eq!((&first["complete_up_to"], &first["written"]), (&json!(0), &json!("no")), "{first}");
    assert_eq!(served.ask("GET", "/kv/02999", &[], "").status, 200);
    let export = served.ask("GET", "/export", &["Accept: application/octet-stream"], "").chunks();
    let short = served.ask("POST", "/load", &[EXPORT], &export[..export.len() - 5]);
    assert_eq!((short.status, &short.json()["complete_up_to"]), (400, &json!(0)), "{short:?}");
    assert_eq!(served.ask("POST", "/load", &["Content-Type: text/plain"], "a,b").status, 415);
}

/// An export of `pairs` values of 100 KiB each.
fn export_of(pairs: u8) -> Vec<u8> {
    let mut export = Vec::new();
    let mut writer = ExportWriter::new(&mut export).unwrap();
    (0..pairs).for_each(|key| writer.add(format!("{key:03}").as_bytes(), &vec![key; 100 << 10]).unwrap());
    writer.finish().unwrap();
    export
}

#[test]
fn a_corrupt_or_truncated_export_writes_nothing() {
    let served = Served::start(1);
    // One that stays in memory, and one that needs a temporary file.
    for pairs in [1, 25] {
        served.ask("PUT", "/kv/000", &[], "before");
        let export = export_of(pairs);
        let mut corrupt = export.clone();
        corrupt[100] ^= 1;
        for body in [&corrupt[..], &export[..export.len() - 1], &[&export[..], b"x"].concat()] {
            let answer = served.ask("POST", "/load", &[EXPORT], body);
            let left = served.ask("GET", "/export", &[], "").chunks();
            assert!(left == b"{\"key\":\"000\",\"value\":\"before\"}\n", "pairs were written: {}", answer.json());
            let problem = answer.json();
            assert_eq!(
                (answer.status, &problem["complete_up_to"], &problem["written"]),
                (400, &json!(0), &json!("no"))
            );
        }
        assert_eq!(served.ask("POST", "/load", &[EXPORT], &export).json(), json!({"pairs": pairs}));
        assert!(served.ask("GET", "/export", &["Accept: application/octet-stream"], "").chunks() == export);
    }
}

#[test]
fn without_temporary_space_an_export_loads_and_a_corrupt_one_reports_what_it_wrote() {
    let (served, dir) = (Served::start(0), TempDir::new().unwrap());
    let mut command = Gateway::command(&served.node.address, &[]);
    command.env("TMPDIR", dir.path().join("missing"));
    let gateway = Gateway::spawn(&mut command);
    let export = export_of(25);
    let mut corrupt = export.clone();
    corrupt[100] ^= 1;
    let problem = gateway.ask("POST", "/load", &[EXPORT], &corrupt).json();
    assert!(problem["detail"].as_str().unwrap().contains("first 25 pairs were written without verifying"), "{problem}");
    assert_eq!(problem["complete_up_to"], 0);
    assert_ne!(problem["written"], "no");
    assert_eq!(gateway.ask("POST", "/load", &[EXPORT], &export).json(), json!({"pairs": 25}));
    assert!(gateway.ask("GET", "/export", &["Accept: application/octet-stream"], "").chunks() == export);
}

#[test]
fn exports_of_release_0_2_load_into_a_cluster_and_an_embedded_store() {
    let embedded: &[u8] = include_bytes!("../../../spaces/testdata/embedded-0.2.export");
    let gateway: &[u8] = include_bytes!("../../../spaces/testdata/gateway-0.2.export");
    let served = Served::start(1);
    for export in [embedded, gateway] {
        assert_eq!(served.ask("POST", "/load", &[EXPORT], export).json(), json!({"pairs": 4}));
        assert_eq!(served.ask("GET", "/export", &["Accept: application/octet-stream"], "").chunks(), export);
        let (db, mut again) = (Db::in_memory().unwrap(), Vec::new());
        assert_eq!(db.import(export).unwrap(), 4);
        db.snapshot().iter().export(&mut again).unwrap();
        assert_eq!(again, export);
    }
}
