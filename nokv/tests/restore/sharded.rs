//! A sharded space and a sharded bucket keep their sharding through a backup, also under new names.
//! The bucket is created by its account's user, who has no right to split regions.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::cluster::Cluster;
use crate::harness::{Certificates, PATIENCE};

const BUCKETS: &str = "/accounts/shop/buckets";

/// The number of regions in which a few keys lie.
fn regions(cluster: &Cluster<'_>, place: &str) -> usize {
    let located = cluster.json(&format!("locate {place} a b c d e f g h i j k l"));
    let ids = located.as_array().unwrap().iter().map(|row| row["region_id"].as_u64().unwrap());
    ids.collect::<std::collections::BTreeSet<_>>().len()
}

#[tokio::test]
async fn sharding_is_restored_and_the_copies_are_split() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let cluster = Cluster::start(&certificates, backups.path(), 2);
    cluster.does("user create ann --role root");
    let admin = cluster.does("token create ann").trim_end().to_owned();
    cluster.await_permissions();
    cluster.does("auth enable");
    cluster.await_permissions();
    let account: Value = serde_json::from_str(&cluster.http(&admin, "PUT /accounts/shop", "").await[4..]).unwrap();
    let token = account["token"].as_str().unwrap();
    cluster.await_permissions();
    let body = json!({"shard_by": "hash", "shards": 6, "indexes": [{"name": "n", "path": "/n"}]}).to_string();
    assert_eq!(cluster.http(token, &format!("PUT {BUCKETS}/users"), &body).await, "201 ");
    cluster.does("space create logs --shard-by prefix:1");
    for key in ["a", "b", "c", "d"] {
        assert_eq!(cluster.http(token, &format!("PUT {BUCKETS}/users/kv/{key}"), r#"{"n":1}"#).await, "204 ");
        cluster.does(&format!("put --space logs {key} 1"));
    }
    cluster.does("backup create");
    cluster.does("restore --space logs --as copy");
    cluster.does("restore --bucket shop/users --as shop/copy");

    assert_eq!(cluster.json("space list")[0]["shard_by"], "prefix:1");
    assert_eq!(cluster.does("scan --space copy"), "a\t1\nb\t1\nc\t1\nd\t1\n");
    assert_eq!(cluster.does("get --space copy c"), "1\n");
    let found = cluster.http(token, &format!("GET {BUCKETS}/copy/kv?index=n&equals=1&keys_only=true"), "").await;
    assert!(found.contains(r#"[{"key":"a"},{"key":"b"},{"key":"c"},{"key":"d"}]"#), "{found}");
    let began = std::time::Instant::now();
    for place in ["--bucket shop/users", "--bucket shop/copy", "--space copy"] {
        while regions(&cluster, place) != 2 {
            assert!(began.elapsed() < PATIENCE, "{place} is not split");
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
    }
}
