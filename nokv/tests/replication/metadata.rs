//! Users, tokens and keyspaces at a change of roles.
//! None is lost, or becomes valid in the other cluster, without the operator being told.

use nokv_client::ErrorCode;
use nokv_proto::accesspb::AccessChange;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::metapb::Store;
use nokv_proto::nokvpb::ChangeAccessRequest;
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::pdpb::{PutStoreRequest, StoreHeartbeatRequest, StoreStats};
use serde_json::{Value, json};

use super::clusters::{Cluster, does, json, refuses, spawn};
use crate::harness::{reserved_address, until_async};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_revocation_is_acknowledged_only_if_the_semi_synchronous_standby_has_it() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    for command in ["user create ann", "user create bob", "user create eve", "token create ann --name app"] {
        does(&east.command(command));
    }
    let replicator = spawn(&east.with(&west, "start"));
    replicator.prints("streaming:");
    does(&east.command("replication mode semi-sync --commit-timeout 1s"));
    drop(replicator);

    let (code, _, error) = east.node.run(&["token", "revoke", "app"]);
    assert!(code == 3 && error.contains("has not confirmed"), "{code}: {error}");
    // As after a lost response: nothing is left to change.
    assert_eq!(east.node.run(&["auth", "disable"]).0, 3);
    assert_eq!(east.client.edit_access(|_| None).await.unwrap_err().code(), ErrorCode::Unconfirmed);
    let call = east.client.call_placement("change", |leader| async move {
        let change = Some(AccessChange { revision: None, change: Some(Change::Enable(false)) });
        PlacementClient::new(leader.channel())
            .change_access(ChangeAccessRequest { cluster_id: leader.cluster_id, change })
            .await
    });
    assert_eq!(call.await.unwrap().code, "unconfirmed");

    let replicator = spawn(&east.with(&west, "run"));
    does(&east.command("replication mode semi-sync --commit-timeout 60s"));
    east.client.edit_access(|table| table.users.get(1).map(|it| Change::DropUser(it.name.clone()))).await.unwrap();
    drop(replicator);
    does(&west.command("replication promote --accept-loss"));
    let table = west.client.access_table().await.unwrap();
    assert_eq!((table.users.len(), table.tokens.len()), (1, 0));
}

#[test]
fn a_switchover_names_what_it_shares_and_a_rejoin_saves_what_it_drops() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    does(&east.command("user create ann"));
    does(&east.command("token create ann --name app"));
    does(&west.command("user create local"));
    let replicator = spawn(&east.with(&west, "start"));
    replicator.prints("streaming:");
    for command in ["switchover --dry-run", "switchover"] {
        assert_eq!(json(&east.with(&west, command))["shared"], json!(["user \"local\""]));
    }
    drop(replicator);
    for command in ["keyspace create lost", "user create lost", "token revoke app"] {
        does(&west.command(command));
    }
    does(&east.command("replication promote --accept-loss"));
    does(&east.command("user create new"));

    let file = east.data.path().join("saved").display().to_string();
    let rejoin = east.with(&west, &format!("rejoin --accept-loss --save {file}"));
    let preview = does(&format!("{rejoin} --dry-run"));
    for expected in ["metadata to discard: 3", "the removal of token \"app\"", "has them: user \"new\", token \"app\""]
    {
        assert!(preview.contains(expected), "{preview}");
    }
    assert_eq!(json(&rejoin)["saved_metadata"], 3);
    let text = std::fs::read_to_string(&file).unwrap();
    let lines = Vec::from_iter(text.lines().map(|it| it.parse::<Value>().unwrap()).filter(|it| it["key"].is_string()));
    let found = Value::from_iter(lines.iter().map(|it| json!([it["kind"], it["key"], it["value"].is_null()])));
    assert_eq!(found, json!([["keyspace", "lost", false], ["user", "lost", false], ["token", "app", true]]));
    refuses(&east.command(&format!("replication replay {file}")), "token \"app\"");
    assert_eq!(json(&east.command(&format!("replication replay {file} --skip-conflicts")))["written"], 0);
    std::fs::write(&file, json!({ "users": [lines[1]["value"]] }).to_string()).unwrap();
    assert_eq!(json(&east.command(&format!("auth import {file}")))["users"], 1);
}

#[test]
fn a_rejoin_does_not_name_a_revoked_token_as_valid() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    does(&east.command("user create ann"));
    does(&east.command("token create ann --name leaked"));
    spawn(&east.with(&west, "start")).prints("streaming:");
    for command in ["replication promote --accept-loss", "token revoke leaked", "user create new"] {
        does(&west.command(command));
    }
    let preview = does(&west.with(&east, "rejoin --dry-run"));
    let valid = preview.lines().find(|line| line.contains("become valid")).unwrap();
    assert!(valid.ends_with("has them: user \"new\""), "{preview}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_promotion_or_a_revocation_does_not_succeed_while_a_store_lacks_the_permissions() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    does(&east.command("user create ann"));
    spawn(&east.with(&west, "start")).prints("streaming:");
    // It sends heartbeats, and never asks for the table.
    let store = Some(Store { id: 9, address: reserved_address(), ..Store::default() });
    west.node.pd().await.put_store(PutStoreRequest { store, ..Default::default() }).await.unwrap();
    until_async("the command gets as far as the wait", async || {
        let stats = Some(StoreStats { store_id: 9, is_busy: true, ..StoreStats::default() });
        west.node.pd().await.store_heartbeat(StoreHeartbeatRequest { stats, ..Default::default() }).await.unwrap();
        let (code, _, error) = west.node.run(&["replication", "promote", "--accept-loss", "--timeout", "2"]);
        assert!(code != 0 || error.contains("store 9"), "{error}");
        if code == 3 && error.contains("store 9 has not confirmed") { Ok(()) } else { Err(error) }
    })
    .await;
    west.client.put("k", "v").await.unwrap();
    let (code, _, error) = west.node.run(&["user", "drop", "ann", "--timeout", "2"]);
    // On a slow machine the store counts as disconnected by now.
    let expected = if code == 3 { "may still be accepted" } else { "store 9 is not up" };
    assert!(error.contains(expected), "{code}: {error}");
}

#[test]
fn a_standby_does_not_give_out_the_next_keyspace_id_of_its_primary() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    does(&east.with(&west, "start --no-run"));
    let id = |site: &Cluster, name| json(&site.command(&format!("keyspace create {name}")))["id"].clone();
    assert_ne!(id(&west, "sandbox"), id(&east, "payroll"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_user_or_role_that_is_created_again_inherits_nothing_on_the_standby() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    for command in ["user create ann", "role create staff"] {
        does(&east.command(command));
    }
    spawn(&east.with(&west, "start")).prints("streaming:");
    for command in ["token create ann --name local", "user create guest --role staff"] {
        does(&west.command(command));
    }
    for command in ["user drop ann", "user create ann", "role drop staff", "role create staff"] {
        does(&east.command(command));
    }
    let _replicator = spawn(&east.with(&west, "run"));
    west.catches_up_with(&east).await;
    let table = west.client.access_table().await.unwrap();
    assert_eq!((table.users.len(), table.tokens.len()), (2, 0));
    assert!(table.users.iter().all(|user| user.roles.is_empty()));
}
