//! Each row of the manual's table: values of any bytes, versions, conditions, ranges as of one moment, transactions;
//! and what is refused, with a reason.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::served::Served;
use crate::harness::{PATIENCE, until};

#[test]
fn a_value_is_bytes_and_its_version_guards_it() {
    let served = Served::start(1);
    let binary: Vec<u8> = (0..=u8::MAX).cycle().take(70_000).collect();
    let put = served.ask("PUT", "/kv/a/b%2Fc%00%FF", &[], &binary);
    assert_eq!(put.status, 204);
    let first = put.header("etag").to_owned();
    let got = served.ask("GET", "/kv/a/b/c%00%ff", &[], "");
    assert_eq!((got.status, &got.body, got.header("etag")), (200, &binary, first.as_str()));
    let head = served.ask("HEAD", "/kv/a/b/c%00%ff", &[], "");
    assert_eq!((head.status, head.body.len(), head.header("content-length")), (200, 0, "70000"));

    // What has not changed is not sent, and what has changed is not overwritten.
    let path = "/kv/a/b/c%00%ff";
    assert_eq!(served.ask("GET", path, &[&format!("If-None-Match: {first}")], "").status, 304);
    let second = served.ask("PUT", path, &[&format!("If-Match: {first}")], "").header("etag").to_owned();
    let late = served.ask("PUT", path, &[&format!("If-Match: {first}")], "late");
    assert_eq!((late.status, late.header("etag")), (412, second.as_str()));
    assert_eq!(late.json()["written"], "no");
    assert_eq!(served.ask("DELETE", path, &[&format!("If-Match: {first}")], "").status, 412);
    let at = first.trim_matches('"');
    assert_eq!(served.ask("GET", &format!("{path}?at={at}"), &[], "").body, binary);
    assert_eq!(served.ask("GET", path, &[], "").body, b"");
    assert_eq!(served.ask("DELETE", path, &[&format!("If-Match: {second}")], "").status, 204);
    assert_eq!((served.ask("GET", path, &[], "").status, served.ask("DELETE", path, &[], "").status), (404, 204));

    let new = ["If-None-Match: *"];
    assert_eq!(
        (served.ask("PUT", "/kv/new", &new, "1").status, served.ask("PUT", "/kv/new", &new, "2").status),
        (201, 412)
    );
    assert_eq!(served.ask("PUT", "/kv/none", &["If-Match: *"], "1").status, 412);
    // Other programs see the same keys.
    assert_eq!(served.node.run(&["get", "new"]).1.trim_end(), "1");
}

#[test]
fn pages_are_of_one_moment_whatever_is_written_meanwhile() {
    let served = Served::start(1);
    for number in 0..25 {
        served.ask("PUT", &format!("/kv/user/{number:02}"), &[], format!("value {number}"));
    }
    served.ask("PUT", "/kv/%FF%FE", &[], b"\xff");
    for order in ["", "&reverse=true"] {
        let mut keys = Vec::new();
        let mut rest = String::new();
        loop {
            let page = served.ask("GET", &format!("/kv?prefix=user/&limit=7{order}{rest}"), &[], "").json();
            served.ask("PUT", &format!("/kv/user/{}x", keys.len()), &[], "too late");
            keys.extend(page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap().to_owned()));
            let Some(next) = page["next"].as_str() else { break };
            rest = format!("&after={next}&at={}", page["at"].as_str().unwrap());
        }
        let late = keys.iter().filter(|key| key.ends_with('x')).count();
        assert_eq!(keys.len() - late, 25, "{keys:?}");
        assert_eq!(late, if order.is_empty() { 0 } else { 4 }, "those of the first walk: {keys:?}");
        assert!(if order.is_empty() { keys.is_sorted() } else { keys.is_sorted_by(|a, b| a > b) });
    }
    let binary = served.ask("GET", "/kv?start=%FF", &[], "").json();
    assert_eq!(binary["items"], json!([{"key_base64": "//4=", "value_base64": "/w=="}]));
    let keys = served.ask("GET", "/kv?start=user/24&end=user/25&keys_only=true", &[], "").json();
    assert_eq!(keys["items"], json!([{"key": "user/24"}]));
    let many = served.json("/get", &json!({"keys": ["user/01", "none"], "keys_base64": ["//4="]})).json();
    let items = many["items"].as_array().unwrap();
    assert_eq!(
        (&items[0]["value"], &items[1]["value"], &items[2]["value_base64"]),
        (&json!("value 1"), &Value::Null, &json!("/w=="))
    );
}

#[test]
fn a_transaction_does_one_thing_or_the_other_and_reads_what_it_wrote() {
    let served = Served::start(1);
    served.ask("PUT", "/kv/stock", &[], "7");
    let order = json!({
        "if": [{"key": "order", "exists": false}, {"key": "stock", "value": "7"}],
        "then": [{"put": {"key": "order", "value": "1"}}, {"get": {"key": "order"}}, {"delete": {"key": "stock"}}],
        "else": [{"get": {"key": "order"}}],
    });
    let first = served.json("/txn", &order).json();
    assert_eq!(first["succeeded"], true);
    let version = first["version"].clone();
    let results = json!([
        {"key": "order", "version": version},
        {"key": "order", "value": "1", "version": version},
        {"key": "stock", "version": null},
    ]);
    assert_eq!(first["results"], results);
    let etag = served.ask("GET", "/kv/order", &[], "");
    assert_eq!(etag.header("etag").trim_matches('"'), version.as_str().unwrap());
    let second = served.json("/txn", &order).json();
    assert_eq!((&second["succeeded"], &second["results"][0]["value"]), (&json!(false), &json!("1")));
}

#[test]
fn a_transaction_over_several_requests_ends_if_what_it_read_has_changed() {
    let served = Served::start(2);
    served.ask("PUT", "/kv/alice", &[], "100");
    let begin = || served.json("/timestamp", &Value::Null).json()["version"].as_str().unwrap().to_owned();
    let commit = |at: &str, reads: &[&str]| {
        let then = json!([{"put": {"key": "bob", "value": at}}]);
        let body = json!({"read_at": at, "reads": reads, "then": then}).to_string();
        served.gateways[1].ask("POST", "/txn", &["Content-Type: application/json"], body)
    };
    let at = begin();
    assert_eq!(served.ask("GET", &format!("/kv/alice?at={at}"), &[], "").body, b"100");
    assert_eq!(commit(&at, &["alice", "carol"]).status, 200);
    // The same again: what it writes has been written since, by itself.
    assert_eq!(commit(&at, &["alice"]).status, 409);
    let at = begin();
    served.ask("PUT", "/kv/carol", &[], "new");
    let changed = commit(&at, &["alice", "carol"]);
    assert_eq!((changed.status, changed.json()["type"].as_str()), (409, Some("changed")));
    assert_eq!(commit(&at, &["alice"]).status, 200);
    let future = (at.parse::<u64>().unwrap() + (3_600_000 << 18)).to_string();
    assert_eq!(
        (commit(&future, &[]).status, served.ask("GET", &format!("/kv/alice?at={future}"), &[], "").status),
        (400, 400)
    );
}

#[test]
fn what_is_wrong_is_refused_with_a_reason() {
    let served = Served::start(1);
    let large = vec![b'v'; (4 << 20) + 1];
    let long = format!("/kv/{}", "k".repeat(60_000));
    assert_eq!(served.ask("PUT", &long, &[], &large[1..]).status, 204, "the longest of both");
    assert_eq!(served.ask("GET", &long, &[], "").body.len(), 4 << 20);
    for (method, path, headers, body, status, kind) in [
        ("PUT", "/kv/large", &[][..], &large[..], 413, "too_large"),
        ("GET", "/kv/", &[], b"", 400, "invalid"),
        ("PUT", "/kv/%FFNK%01", &[], b"1", 400, "invalid"),
        ("GET", "/kv/100%", &[], b"", 400, "invalid"),
        ("GET", "/kv?prefx=a", &[], b"", 400, "invalid"),
        ("GET", "/kv?limit=0", &[], b"", 400, "invalid"),
        ("GET", "/kv?start=b&end=a", &[], b"", 400, "invalid"),
        ("PUT", "/kv/a", &["If-Match: 7"], b"1", 400, "invalid"),
        ("GET", "/kv/none", &[], b"", 404, "not_found"),
        ("GET", "/kw/a", &[], b"", 404, "no_such_path"),
        ("POST", "/kv/a", &[], b"1", 405, "method"),
        ("POST", "/txn", &["Content-Type: text/plain"], b"{}", 415, "media_type"),
        ("POST", "/txn", &["Content-Type: application/json"], b"{", 400, "invalid"),
        ("POST", "/txn", &["Content-Type: application/json", "Content-Encoding: gzip"], b"1", 415, "media_type"),
        ("PUT", "/kv/a", &["Content-Range: bytes 0-0/2"], b"1", 400, "invalid"),
        // A web page whose name was pointed at this machine.
        ("GET", "/kv/a", &["Host: evil.example"], b"", 403, "host"),
    ] {
        let answer = served.ask(method, path, headers, body);
        let shown = format!("{method} {path}: {answer:?}");
        assert_eq!((answer.status, answer.json()["type"].as_str()), (status, Some(kind)), "{shown}");
        assert_eq!(
            (answer.header("content-type"), answer.json()["written"].as_str()),
            ("application/problem+json", Some("no"))
        );
        assert!(!answer.head.to_lowercase().contains("access-control"), "{shown}");
    }
    assert!(served.ask("POST", "/kv/a", &[], "").header("allow").contains("PUT"));
    // What is no request that could be read has an answer as well.
    for (path, status) in [("k".repeat(70_000), 414), ("a b c".to_owned(), 400)] {
        assert_eq!(served.ask("GET", &format!("/kv/{path}"), &[], "").status, status);
    }
}

/// Between two requests a connection may rest; a gateway that stops ends what it has begun, and no more.
#[test]
fn figures_and_the_description_are_served() {
    let served = Served::start(1);
    served.ask("PUT", "/kv/a", &[], "1");
    let counted = "nokv_gateway_http_requests_total{operation=\"put\",status=\"204\"} 1";
    until(counted, || served.ask("GET", "/metrics", &[], "").text().contains(counted));
    assert_eq!(served.ask("GET", "/openapi.json", &[], "").json()["openapi"], "3.1.0");
    assert_eq!(served.ask("GET", "/healthz", &[], "").status, 200);
}

#[test]
fn a_missing_key_is_not_found_whatever_the_condition() {
    let served = Served::start(1);
    for condition in ["If-Match: *", "If-Match: \"7\"", "If-None-Match: *"] {
        assert_eq!(served.ask("GET", "/kv/none", &[condition], "").status, 404, "{condition}");
    }
    served.ask("PUT", "/kv/a", &[], "1");
    assert_eq!(served.ask("GET", "/kv/a", &["If-Match: \"7\""], "").status, 412);
}

#[test]
fn a_key_that_is_requested_repeatedly_counts_each_time_against_the_response_limit() {
    let served = Served::start(1);
    let value = "x".repeat(1 << 20);
    served.ask("PUT", "/kv/large", &[], &value);
    assert_eq!(served.json("/get", &json!({"keys": vec!["large"; 17]})).status, 413);
    for (key, value) in [("large", "small"), ("new", value.as_str())] {
        let mut then = vec![json!({"get": {"key": key}}); 17];
        then.insert(0, json!({"put": {"key": "new", "value": value}}));
        assert_eq!(served.json("/txn", &json!({"then": then})).status, 413, "{key}");
    }
    assert_eq!(served.ask("GET", "/kv/new", &[], "").status, 404);
}

#[test]
fn next_leads_through_keys_that_are_not_text() {
    let served = Served::start(1);
    // The third key looks like the cursor of the last one.
    let keys = ["a", "b%80", "~nokv~base64~_w", "%80", "%FF"];
    for key in keys {
        assert_eq!(served.ask("PUT", &format!("/kv/{key}"), &[], key).status, 204);
    }
    let (mut listed, mut after) = (Vec::new(), Some(String::new()));
    while let Some(next) = after.filter(|_| listed.len() <= keys.len()) {
        let page = served.ask("GET", &format!("/kv?limit=1&after={next}"), &[], "").json();
        listed.push(page["items"][0]["value"].clone());
        after = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!(listed, keys);
    let page = served.ask("GET", "/kv?limit=1&after=b%80&reverse", &[], "").json();
    assert_eq!(page["items"][0]["key"], "a", "the key itself is a cursor too");
}

#[test]
fn a_stored_page_is_sandboxed() {
    let served = Served::start(1);
    let path = "/accounts/shop/buckets/files/kv/page";
    served.ask("PUT", "/accounts/shop/buckets/files", &[], "");
    served.ask("PUT", path, &["Content-Type: text/html"], "<p>hello</p>");
    for (headers, status) in [(&[][..], 200), (&["If-None-Match: *"], 304)] {
        let answer = served.ask("GET", path, headers, "");
        assert_eq!((answer.status, answer.header("content-security-policy")), (status, "sandbox"));
    }
}

#[test]
fn an_oversize_body_gets_413_whether_or_not_it_is_sent() {
    let served = Served::start(1);
    let body = vec![b'x'; 20_000_000];
    for (expect, sent) in [("Expect: 100-continue\r\n", &[][..]), ("", &body)] {
        let mut stream = TcpStream::connect(&served.gateways[0].address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = format!("PUT /kv/a HTTP/1.1\r\nHost: localhost\r\n{expect}Content-Length: {}\r\n\r\n", body.len());
        stream.write_all(head.as_bytes()).unwrap();
        stream.write_all(sent).unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 413", "{expect}");
    }
}

#[test]
fn a_bucket_takes_the_sizes_that_the_manual_states() {
    let served = Served::start(1);
    let bucket = "/accounts/shop/buckets/large";
    served.ask("PUT", bucket, &["Content-Type: application/json"], r#"{"shard_by":"hash","shards":2}"#);
    let media_type = format!("Content-Type: a/{}", "b".repeat(253));
    for (more, is_served) in [(0, true), (1, false)] {
        let value = vec![b'v'; (4 << 20) - 266 + more];
        let put = json!({"put": {"key": "k".repeat((64 << 10) - 15 + more), "value": "1"}});
        for answer in [
            served.ask("PUT", &format!("{bucket}/kv/a?ttl=60"), &[&media_type], value),
            served.json(&format!("{bucket}/txn"), &json!({"then": [put]})),
        ] {
            let is_explained = answer.status == 413 && answer.text().contains("a bucket adds up to");
            assert!(if is_served { answer.status < 300 } else { is_explained }, "{} {}", answer.status, answer.text());
        }
    }
}
