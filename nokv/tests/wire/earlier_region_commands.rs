//! Scripts that change regions by `nokv region …` still work as they did before the last renames: every flag and JSON
//! field as it was then. What breaks here is mended in the program, by an alias, and never by a change of a line.

use serde_json::Value;

use super::admin::nokv;
use super::cluster::Cluster;

const REGION: &str = "/id /start_key /end_key /epoch/version /epoch/conf_version /leader_store_id /approximate_bytes \
    /approximate_records /peers/0/store_id /peers/0/peer_id /peers/0/member /peers/0/state /peers/0/silent \
    /peers/0/term /peers/0/applied_index /peers/0/committed_index /peers/0/last_index /peers/0/matched_index \
    /peers/0/fed /peers/0/active";
const LISTED: &str = "/0/id /0/start_key /0/end_key /0/epoch/version /0/epoch/conf_version /0/leader_store_id \
    /0/peers/0/store_id /0/peers/0/peer_id /0/peers/0/state /0/peers/0/says_leader_store_id /0/peers/0/reason";

/// Runs a line of a script, which succeeds and prints JSON with these fields.
async fn script(cluster: &Cluster, line: &str, fields: &str) -> Value {
    let words: Vec<&str> = line.split(' ').collect();
    let (code, out, err) = nokv(cluster, &[&words[..], &["--scope", "docker", "--json"]].concat()).await;
    assert_eq!(code, 0, "{line}: {err}");
    let value: Value = serde_json::from_str(&out).unwrap();
    for field in fields.split_whitespace() {
        assert!(value.pointer(field).is_some(), "{line}: {field} is not in {value}");
    }
    value
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regions_are_changed_by_scripts() {
    let mut cluster = Cluster::start().await;
    cluster.put(1, "a", "1").await;
    cluster.put(2, "n", "1").await;
    let done = |line, fields| script(&cluster, line, fields);
    assert_eq!(done("region split 1 g --ids 1000,1001,1002,1003", REGION).await["end_key"], "g");
    done("region list", LISTED).await;
    done("region show 1", REGION).await;
    assert_eq!(done("region merge 1000 1", REGION).await["end_key"], "m");
    done("region transfer-leader 1 2", REGION).await;
    cluster.start_node(4).await;
    let done = |line, fields| script(&cluster, line, fields);
    done("region add-peer 1 4 --learner --peer-id 2000 --catch-up 60", REGION).await;
    done("region remove-peer 1 4 --force", REGION).await;
    done("region refill 1 --catch-up 60", "/store_id /refilled_region_ids").await;
    cluster.stop().await;
}
