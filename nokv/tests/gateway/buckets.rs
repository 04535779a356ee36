//! Buckets over HTTP: keys of their own, entries that end, media types that come back; and what is left when one is
//! removed, which is nothing.

use std::time::{Duration, Instant};

use nokv_client::{Client, Options};
use serde_json::json;

use super::served::Served;
use crate::harness::until;

const CARTS: &str = "/accounts/shop/buckets/carts";

#[test]
fn an_entry_comes_back_as_it_was_put_until_it_ends() {
    let served = Served::start(2);
    assert_eq!(served.ask("GET", &format!("{CARTS}/kv/alice"), &[], "").json()["type"], "no_such_bucket");
    assert_eq!((served.ask("PUT", CARTS, &[], "").status, served.ask("PUT", CARTS, &[], "").status), (201, 204));
    let put = |key: &str, headers: &[&str], body| served.ask("PUT", &format!("{CARTS}/kv/{key}"), headers, body);
    let first = put("alice", &["Content-Type: text/plain; charset=utf-8"], "2 apples");
    let got = served.gateways[1].ask("GET", &format!("{CARTS}/kv/alice"), &["Accept: application/json"], "");
    assert_eq!((&got.body[..], got.header("content-type")), (&b"2 apples"[..], "text/plain; charset=utf-8"));
    assert_eq!(got.header("etag"), first.header("etag"));
    assert_eq!(served.ask("GET", "/kv/alice", &[], "").status, 404, "plain keys are others");

    let began = Instant::now();
    assert_eq!(put("short?ttl=2", &["If-None-Match: *"], "1").status, 201);
    let late = put("short?ttl=2", &["If-None-Match: *"], "2");
    assert!(late.status == 412 || began.elapsed() > Duration::from_secs(1), "{late:?}");
    until("the key expires", || served.ask("GET", &format!("{CARTS}/kv/short"), &[], "").status != 200);
    let keys = served.ask("GET", &format!("{CARTS}/kv?keys_only=true"), &[], "").json();
    assert_eq!(keys["items"], json!([{"key": "alice"}]));
    assert_eq!(put("short", &["If-None-Match: *"], "3").status, 201, "what has ended is not there");
    for ttl in ["0", "", "1h"] {
        assert_eq!(put(&format!("short?ttl={ttl}"), &[], "3").status, 400, "{ttl:?}");
    }
}

#[test]
fn a_transaction_puts_entries_that_end_and_have_a_type() {
    let served = Served::start(1);
    served.ask("PUT", CARTS, &[], "");
    let put = json!({"key": "alice", "value": "{}", "ttl": 1, "content_type": "application/json"});
    let lasting = json!({"key": "bob", "value": "1"});
    let answer = served.json(&format!("{CARTS}/txn"), &json!({"then": [{"put": put}, {"put": lasting}]}));
    assert_eq!(answer.status, 200, "{answer:?}");
    until("the key expires", || {
        let got = served.ask("GET", &format!("{CARTS}/kv/alice"), &[], "");
        assert!(got.status == 404 || got.header("content-type") == "application/json", "{got:?}");
        got.status == 404
    });
    let export = served.ask("GET", &format!("{CARTS}/export"), &[], "").chunks();
    assert_eq!(export, b"{\"key\":\"bob\",\"value\":\"1\"}\n");
    let load = |path: &str| served.ask("POST", path, &["Content-Type: application/x-ndjson"], &export);
    served.ask("PUT", "/accounts/shop/buckets/copies", &[], "");
    assert_eq!(load("/accounts/shop/buckets/copies/load").json(), json!({"pairs": 1}));
    assert_eq!(served.ask("GET", "/accounts/shop/buckets/copies/kv/bob", &[], "").body, b"1");
}

/// Byte for byte what a gateway wrote before accounts had a part of the key space.
#[test]
fn buckets_of_earlier_releases_go_on_beside_new_ones() {
    let served = Served::start(1);
    let client = Client::connect_to_cluster([served.node.address.clone()], Options::default());
    let records: [(&[u8], &[u8]); 3] = [
        (b"\xffNK\0\0\0\0\0\0", b"\0\0\0\x03"),
        (b"\xffNK\0\0\0\0\0\x01shop\0carts", b"\x01\0\0\0\x03"),
        (b"\xffNK\x01\0\0\0\x03alice", b"\x10\x002 apples"),
    ];
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for (key, value) in records {
            client.put(key, value).await.unwrap();
        }
    });
    let ask = |method: &str, path: &str| served.ask(method, path, &[], "");
    assert_eq!(ask("GET", &format!("{CARTS}/kv/alice")).body, b"2 apples");
    assert_eq!(ask("PUT", CARTS).status, 204, "it is there");
    assert_eq!(ask("PUT", "/accounts/shop/buckets/bills").status, 201);
    assert_eq!(ask("GET", "/accounts/shop/buckets").json(), json!({"buckets": ["bills", "carts"]}));
    assert_eq!(ask("GET", &format!("{CARTS}/kv/alice")).body, b"2 apples");
    assert_eq!(ask("DELETE", "/accounts/shop").status, 409);
    assert_eq!((ask("DELETE", CARTS).status, ask("GET", CARTS).status), (204, 404));
}

#[test]
fn a_removed_bucket_is_gone_for_every_gateway_and_its_name_begins_anew() {
    let served = Served::start(2);
    let key = format!("{CARTS}/kv/alice");
    served.ask("PUT", CARTS, &[], "");
    assert_eq!(served.gateways[1].ask("PUT", &key, &[], "1").status, 204);
    assert_eq!(served.ask("GET", "/accounts/shop/buckets", &[], "").json(), json!({"buckets": ["carts"]}));
    let at = served.ask("POST", "/timestamp", &[], "").json()["version"].as_str().unwrap().to_owned();
    assert_eq!(served.ask("DELETE", CARTS, &[], "").status, 204);
    assert_eq!(served.gateways[1].ask("PUT", &key, &[], "2").status, 404, "it has waited for those who remember");
    assert_eq!(served.ask("DELETE", CARTS, &[], "").status, 404);
    served.ask("PUT", CARTS, &[], "");
    assert_eq!(served.ask("GET", &key, &[], "").status, 404);

    // The new bucket does not answer for the old one.
    for path in ["kv/alice", "kv", "export"] {
        assert_eq!(served.ask("GET", &format!("{CARTS}/{path}?at={at}"), &[], "").json()["type"], "no_such_bucket");
    }
    let commit = json!({"read_at": at, "reads": ["alice"], "then": [{"put": {"key": "bob", "value": "1"}}]});
    assert_eq!(served.json(&format!("{CARTS}/txn"), &commit).json()["type"], "no_such_bucket");
}

#[test]
fn a_bucket_that_is_created_during_its_deletion_keeps_the_writes_of_every_gateway() {
    let served = Served::start(2);
    let key = format!("{CARTS}/kv/alice");
    served.ask("PUT", CARTS, &[], "");
    for value in ["new", "newer"] {
        assert_eq!(served.gateways[1].ask("PUT", &key, &[], "old").status, 204);
        std::thread::scope(|scope| {
            scope.spawn(|| assert_eq!(served.ask("DELETE", CARTS, &[], "").status, 204));
            until("the bucket is created again", || served.ask("PUT", CARTS, &[], "").status == 201);
            assert_eq!(served.gateways[1].ask("PUT", &key, &[], value).status, 204);
        });
        assert_eq!(served.ask("GET", &key, &[], "").text(), value);
    }
}
