//! Sharded buckets: the choice at creation, and listings, exports and indexes against a sorted map.
//! Two gateways write, and the bucket lies in several regions.

use std::collections::BTreeMap;

use nokv_proto::gateway::accounts_client::AccountsClient;
use nokv_proto::gateway::kv_client::KvClient;
use nokv_proto::gateway::{CreateBucketRequest, PutKeyRequest, ScanKeysRequest};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tonic::Code;

use super::served::Served;
use crate::harness::{Answer, until};

const BUCKETS: &str = "/accounts/shop/buckets";

fn create(served: &Served, bucket: &str, body: &Value) -> Answer {
    served.ask("PUT", &format!("{BUCKETS}/{bucket}"), &["Content-Type: application/json"], body.to_string())
}

/// All keys and values of a listing, read in pages.
fn listed(served: &Served, bucket: &str, query: &str) -> Vec<(String, String)> {
    let (mut pairs, mut rest) = (Vec::new(), String::new());
    loop {
        let page = served.ask("GET", &format!("{BUCKETS}/{bucket}/kv?{query}{rest}"), &[], "").json();
        let text = |item: &Value, name: &str| item[name].as_str().unwrap().to_owned();
        pairs.extend(page["items"].as_array().unwrap().iter().map(|item| (text(item, "key"), text(item, "value"))));
        let Some(next) = page["next"].as_str() else { return pairs };
        rest = format!("&after={next}&at={}", page["at"].as_str().unwrap());
    }
}

#[test]
fn the_sharding_is_chosen_once() {
    let served = Served::start(1);
    for wrong in [
        json!({"shard_by": "modulo"}),
        json!({"shard_by": "function:mine"}),
        json!({"shard_by": "prefix:0"}),
        json!({"shard_by": "hash", "shards": 0}),
        json!({"shard_by": "hash", "shards": 65_537}),
        json!({"shard_by": "range", "shards": 2}),
        json!({"shards": 2}),
    ] {
        assert_eq!(create(&served, "logs", &wrong).status, 400, "{wrong}");
    }
    let chosen = json!({"shard_by": "delimiter:/", "shards": 8, "indexes": []});
    assert_eq!([&chosen, &chosen, &json!({})].map(|body| create(&served, "logs", body).status), [201, 204, 204]);
    assert_eq!(served.ask("GET", &format!("{BUCKETS}/logs"), &[], "").json(), chosen);
    assert_eq!(create(&served, "plain", &json!({"shard_by": "range"})).status, 201);
    for (bucket, other) in [("logs", "range"), ("logs", "hash"), ("logs", "delimiter:/"), ("plain", "hash")] {
        let refused = create(&served, bucket, &json!({"shard_by": other}));
        assert_eq!((refused.status, &refused.json()["type"]), (409, &json!("other_sharding")), "{bucket} {other}");
    }
    assert_eq!(create(&served, "logs", &json!({"indexes": [{"name": "a", "path": "/a"}]})).status, 204);
    let described = served.ask("GET", &format!("{BUCKETS}/logs"), &[], "").json();
    assert_eq!((&described["shard_by"], &described["indexes"][0]["name"]), (&chosen["shard_by"], &json!("a")));
    let located = served.node.json(&["locate", "--bucket", "shop/logs", "web/1", "web/2"]);
    assert!(located[0]["shard"].is_u64() && located[0]["shard"] == located[1]["shard"], "{located}");
}

#[test]
fn listings_exports_and_indexes_agree_with_a_sorted_map() {
    let served = Served::start(2);
    for (seed, method) in ["hash", "prefix:1", "delimiter:-"].into_iter().enumerate() {
        let (bucket, mut random) = (format!("b{seed}"), StdRng::seed_from_u64(seed as u64));
        let body = json!({"shard_by": method, "shards": 7, "indexes": [{"name": "n", "path": "/n"}]});
        assert_eq!(create(&served, &bucket, &body).status, 201);
        let (path, mut model) = (format!("{BUCKETS}/{bucket}"), BTreeMap::new());
        let key = |random: &mut StdRng| format!("{}-{}", random.random_range('a'..'g'), random.random_range(0..20));
        let lines: String = (0..60)
            .map(|number| {
                let (key, value) = (key(&mut random), json!({"n": number % 3}).to_string());
                model.insert(key.clone(), value.clone());
                format!("{}\n", json!({"key": key, "value": value}))
            })
            .collect();
        let loaded = served.ask("POST", &format!("{path}/load"), &["Content-Type: application/x-ndjson"], lines);
        assert_eq!(loaded.status, 200);
        for turn in 0..30 {
            let (key, value) = (key(&mut random), json!({"n": turn % 4}).to_string());
            let (method, body) = if turn % 3 == 0 { ("DELETE", "") } else { ("PUT", value.as_str()) };
            assert_eq!(served.gateways[turn % 2].ask(method, &format!("{path}/kv/{key}"), &[], body).status, 204);
            drop(if body.is_empty() { model.remove(&key) } else { model.insert(key, value) });
        }
        assert_eq!(served.ask("PUT", &format!("{path}/kv/c-brief?ttl=1"), &[], r#"{"n":1}"#).status, 204);
        until("it expires", || match served.ask("GET", &format!("{path}/kv/c-brief"), &[], "").status {
            404 => Ok(()),
            status => Err(json!(status)),
        });

        let expected = |holds: &dyn Fn(&str, &str) -> bool| -> Vec<(String, String)> {
            model.clone().into_iter().filter(|(key, value)| holds(key, value)).collect()
        };
        for (query, mut pairs) in [
            ("limit=1000", expected(&|_, _| true)),
            ("limit=7", expected(&|_, _| true)),
            ("limit=3&prefix=c-", expected(&|key, _| key.starts_with("c-"))),
            ("limit=5&start=b-3&end=e-1", expected(&|key, _| ("b-3".."e-1").contains(&key))),
            ("limit=4&index=n&equals=1", expected(&|_, value| value == r#"{"n":1}"#)),
        ] {
            assert!(!pairs.is_empty(), "{query}");
            assert_eq!(listed(&served, &bucket, query), pairs, "{method} {query}");
            pairs.reverse();
            assert_eq!(listed(&served, &bucket, &format!("{query}&reverse=true")), pairs, "{method} {query} reversed");
        }
        let exported = served.ask("GET", &format!("{path}/export"), &[], "").chunks();
        let key_of = |line: &str| serde_json::from_str::<Value>(line).unwrap()["key"].as_str().unwrap().to_owned();
        assert!(str::from_utf8(&exported).unwrap().lines().map(key_of).eq(model.into_keys()), "{method}");
    }
}

#[test]
fn large_values_in_many_shards_are_listed() {
    let served = Served::start(1);
    assert_eq!(create(&served, "files", &json!({"shard_by": "hash"})).status, 201);
    let (keys, value) = ((10..50).map(|number| number.to_string()), "v".repeat(1 << 20));
    for key in keys.clone() {
        assert_eq!(served.ask("PUT", &format!("{BUCKETS}/files/kv/{key}"), &[], &value).status, 204);
    }
    let page = served.ask("GET", &format!("{BUCKETS}/files/kv?keys_only=true"), &[], "").json();
    assert!(page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap()).eq(keys), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sharded_bucket_is_created_and_scanned_over_grpc() {
    let served = Served::start(1);
    let address = format!("http://{}", served.node.address);
    let mut accounts = AccountsClient::connect(address.clone()).await.unwrap();
    let (account, bucket) = ("shop".to_owned(), "logs".to_owned());
    let create = |shard_by: &str, shards| CreateBucketRequest {
        account: account.clone(),
        bucket: bucket.clone(),
        shard_by: shard_by.to_owned(),
        shards,
    };
    assert_eq!(accounts.create_bucket(create("hash", 2_000)).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(accounts.create_bucket(create("hash", 4)).await.unwrap().into_inner().shard_by, "hash");
    accounts.create_bucket(create("", 0)).await.unwrap();
    assert_eq!(accounts.create_bucket(create("tag", 4)).await.unwrap_err().code(), Code::FailedPrecondition);
    let mut kv = KvClient::connect(address).await.unwrap();
    for key in ["a", "b", "c", "d", "e", "f"] {
        let (account, bucket) = (account.clone(), bucket.clone());
        kv.put_key(PutKeyRequest { key: key.into(), account, bucket, ..Default::default() }).await.unwrap();
    }
    let scan = ScanKeysRequest { account, bucket, end: "f".into(), reverse: true, limit: 4, ..Default::default() };
    let page = kv.scan_keys(scan).await.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!(page.pairs.iter().map(|pair| pair.key.clone()).collect::<Vec<_>>(), ["e", "d", "c", "b"]);
}
