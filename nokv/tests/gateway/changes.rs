//! The change feed of a bucket as server-sent events: what a browser's `EventSource` reads, and how it resumes.
//! HTTP/1.0 is used so that the body is not chunked.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use serde_json::Value;
use tempfile::TempDir;

use super::served::Served;
use crate::harness::{Gateway, Node, PATIENCE};

const BUCKET: &str = "/accounts/shop/buckets/carts";

/// An open response, and the id of its last event that had one.
struct Events(BufReader<TcpStream>, String);

impl Events {
    fn open(served: &Served, query: &str, header: &str) -> Self {
        Self::of(&served.gateways[0], query, header)
    }

    fn of(gateway: &Gateway, query: &str, header: &str) -> Self {
        let mut stream = TcpStream::connect(&gateway.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "GET {BUCKET}/changes{query} HTTP/1.0\r\nHost: localhost\r\n{header}\r\n").unwrap();
        let mut events = Events(BufReader::new(stream), String::new());
        let head = events.block().unwrap().join("\n");
        assert!(head.contains(" 200 ") && head.contains("text/event-stream"), "{head}");
        assert!(head.contains("x-accel-buffering: no"), "{head}");
        events
    }

    /// The lines up to an empty one; `None` at the end.
    fn block(&mut self) -> Option<Vec<String>> {
        let lines: Vec<_> = (&mut self.0).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        (!lines.is_empty()).then_some(lines)
    }

    fn next(&mut self) -> Option<(String, Value)> {
        let block = self.block()?;
        let field = |name: &str| block.iter().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
        self.1 = field("id: ").unwrap_or(self.1.clone());
        let Some(name) = field("event: ") else { return self.next() };
        Some((name, serde_json::from_str(&field("data: ").unwrap()).unwrap()))
    }

    fn next_change(&mut self) -> Option<(String, Value)> {
        std::iter::from_fn(|| self.next()).find(|(name, _)| name != "resolved")
    }
}

#[test]
fn a_bucket_is_watched_and_the_stream_resumes_after_its_last_event() {
    let mut served = Served::start(1);
    let send = |method, key: &str, body: &str| served.ask(method, &format!("{BUCKET}{key}"), &[], body).status;
    assert_eq!([send("GET", "/changes", ""), send("PUT", "", "")], [404, 201]);
    let mut events = Events::open(&served, "?prefix=a", "");
    assert_eq!([send("PUT", "/kv/bob", "other"), send("PUT", "/kv/ann", "two\nlines")], [204, 204]);
    let (name, put) = events.next_change().unwrap();
    assert_eq!((name.as_str(), &put["key"], &put["value"]), ("put", &"ann".into(), &"two\nlines".into()));
    let version: u64 = put["version"].as_str().unwrap().parse().unwrap();
    while events.1.parse::<u64>().unwrap() < version {
        events.next().unwrap();
    }
    let header = format!("Last-Event-ID: {}\r\n", events.1);
    drop(events);

    assert_eq!(send("DELETE", "/kv/ann", ""), 204);
    let mut events = Events::open(&served, "?prefix=a&from=1", &header);
    let (name, deleted) = events.next_change().unwrap();
    assert_eq!((name.as_str(), &deleted["key"]), ("delete", &"ann".into()));
    assert_eq!(served.ask("GET", &format!("{BUCKET}/changes"), &["Last-Event-ID: x"], "").status, 400);
    assert_eq!(send("GET", "/changes?from=18446744073709551615", ""), 400);

    assert!(send("DELETE", "", "") < 300);
    let (name, error) = events.next_change().unwrap();
    assert_eq!((name.as_str(), &error["status"], events.next()), ("error", &404.into(), None));

    assert_eq!(send("PUT", "", ""), 201);
    let mut events = Events::open(&served, "?positions", &header);
    assert_eq!(send("PUT", "/kv/new", "1"), 204);
    assert_eq!([(); 2].map(|()| events.next_change().unwrap().0), ["invalidated", "put"]);
    assert!(events.1.contains('-'), "{}", events.1);
    Events::open(&served, "?positions", &format!("Last-Event-ID: {}\r\n", events.1));

    let mut events = Events::open(&served, "", "");
    served.gateways.remove(0).stop();
    assert_eq!(events.next_change(), None);
}

#[test]
fn a_stream_resumes_from_before_the_restore_of_its_bucket() {
    let dir = TempDir::new().unwrap();
    let location = format!("file://{}/backups", dir.path().display());
    let node = Node::start(&dir.path().join("data"), &["--backup-location", &location]);
    let gateway = Gateway::start(&node.address);
    let put = |path: &str, body: &str| gateway.ask("PUT", &format!("/accounts/shop/buckets/{path}"), &[], body).status;
    assert_eq!([put("old", ""), put("old/kv/ann", "1")], [201, 204]);
    node.does(&["backup", "create"]);
    let before = node.json(&["put", "k", "v"])["commit_ts"].as_u64().unwrap();
    node.does(&["restore", "--bucket", "shop/old", "--as", "shop/carts"]);
    let mut events = Events::of(&gateway, "", &format!("Last-Event-ID: {before}\r\n"));
    assert_eq!(events.next_change().unwrap().0, "invalidated");
}

#[test]
fn a_prefix_is_watched_in_all_shards() {
    let served = Served::start(1);
    assert_eq!(served.ask("PUT", BUCKET, &["Content-Type: application/json"], r#"{"shard_by":"hash"}"#).status, 201);
    let mut events = Events::open(&served, "?prefix=b", "");
    for key in (0..8).flat_map(|number| ["a", "c", "b"].map(|letter| format!("{letter}{number}"))) {
        assert_eq!(served.ask("PUT", &format!("{BUCKET}/kv/{key}"), &[], "1").status, 204);
    }
    let mut keys = std::collections::BTreeSet::new();
    while keys.len() < 8 {
        keys.insert(events.next_change().unwrap().1["key"].as_str().unwrap().to_owned());
    }
    assert!(keys.iter().cloned().eq((0..8).map(|number| format!("b{number}"))), "{keys:?}");
}

#[test]
fn a_reconnect_during_an_outage_gets_a_stream_that_ends() {
    let served = Served::start(1);
    served.node.kill();
    let mut events = Events::open(&served, "", "Last-Event-ID: 5\r\n");
    let (name, error) = events.next().unwrap();
    assert_eq!((name.as_str(), &error["status"], events.next()), ("error", &503.into(), None));
    assert_eq!(events.1, "5", "the id for the next attempt");
}
