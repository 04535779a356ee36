//! `nokv replication verify` for a standby: under writes, with planted differences, and where it has to refuse.
//! The differences are written with the replicator's own step.

use std::time::Duration;

use nokv_percolator::Key;
use nokv_proto::nokvpb::standby_step_request::Step;
use nokv_proto::nokvpb::{StandbyChange, StandbyStepRequest};
use nokv_replication::{Error, Link, Options, Site};
use serde_json::{Value, json};

use super::clusters::{Cluster, json, refuses, spawn};

/// Writes a version that the primary does not have. An empty value deletes the key.
async fn plant(standby: &Cluster, key: &'static str, value: &'static str) {
    let status = Site::connect("west", standby.client.clone()).status().await.unwrap();
    let record = status.record.unwrap();
    let (at, delete) = (record.resolved_ts, value.is_empty());
    let request = StandbyStepRequest {
        cluster_id: status.cluster_id,
        step: Step::Apply.into(),
        epoch: record.epoch,
        changes: vec![StandbyChange { key: key.into(), value: value.into(), delete, start_ts: at, commit_ts: at }],
        ..Default::default()
    };
    let bound = Key::encode(key.as_bytes());
    assert_eq!(standby.client.standby_step(bound.as_encoded(), |_| request.clone()).await.unwrap().1.records, 1);
}

#[tokio::test]
async fn differences_are_found_under_writes_and_repaired_and_an_error_is_none() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    for key in "abcdefgh".chars() {
        east.client.put(key.to_string(), "1").await.unwrap();
    }
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    east.split("d");
    west.split("f");
    for (key, value) in [("a", ""), ("cc", "2"), ("e", "2"), ("z", "2")] {
        plant(&west, key, value).await;
    }

    // The pages of the two clusters end at different keys.
    let options = Options { step_keys: 2, ..Options::default() };
    let link = Link::new(Site::connect("west", west.client.clone()), Site::connect("east", east.client.clone()));
    let link = link.with_options(options);
    let write = async {
        for round in 0..u64::MAX {
            east.client.put("g", round.to_string()).await.unwrap();
        }
    };
    let found = tokio::select! { found = link.verify() => found.unwrap(), () = write => unreachable!() };
    assert_eq!((found.keys, found.missing, found.extra, found.changed), (10, 1, 2, 1), "{found:?}");

    let preview = json(&east.with(&west, "verify --repair --dry-run"));
    assert_eq!((&preview["address"], &preview["keys_to_delete"]), (&json!(west.node.address), &json!(2)), "{preview}");
    let (code, out, _) = east.node.run(&["replication", "verify", "--peer-addr", &west.node.address, "--json"]);
    let report: Value = serde_json::from_str(&out).unwrap();
    assert_eq!((code, &report["examples"][0]), (1, &json!({ "key": "a", "difference": "missing" })), "{report}");
    assert_eq!(json(&west.with(&east, "verify --repair"))["repaired"], 4);
    west.catches_up_with(&east).await;
    assert!(!east.node.json(&["cluster", "status"]).to_string().contains("verify-"), "a hold is left");

    // A range deletion takes the primary's old versions too. The standby's are no difference.
    drop(replicator);
    east.destroy("a", "c").await;
    let link = link.with_options(Options { catch_up_max: Duration::ZERO, ..options });
    assert!(matches!(link.verify().await, Err(Error::Lagging { .. })));
    west.node.kill();
    refuses(&east.with(&west, "verify").replace("--timeout 60", "--timeout 1"), &west.node.address);
}
