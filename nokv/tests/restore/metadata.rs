//! What the change feed does not carry: users and keyspaces come from the log, and raw keys from incremental backups.
//! A restore says which of them are older than its timestamp.

use nokv_client::ScanRange;
use nokv_proto::kvrpcpb::{ApiVersion, Context, RawPutRequest};
use tempfile::TempDir;

use super::cluster::Cluster;
use crate::harness::{Certificates, until};

// The connection must answer the node's pings while a command blocks this thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_moment_has_its_users_and_keyspaces_and_the_raw_keys_of_the_last_backup() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let source = Cluster::start(&certificates, backups.path(), 1);
    let (client, (mut store, context)) = (source.client(), source.only_region().await);
    let mut expire_in = async |ttl| {
        let context = Some(Context { api_version: ApiVersion::V2.into(), ..context.clone() });
        let request = RawPutRequest { context, key: "r\0\0\0a".into(), value: "v".into(), ttl, ..Default::default() };
        assert_eq!(store.raw_put(request).await.unwrap().into_inner(), Default::default());
    };
    source.does("user create ann --role root");
    source.does("token create ann --name revoked");
    source.does("backup log start --flush-interval 1s");
    client.raw_put("deleted", "1").await.unwrap();
    expire_in(10_000).await;
    let back_up = || source.json("backup create --incremental --hold-for 1h");
    back_up();
    client.raw_delete("deleted").await.unwrap();
    for number in 0..20 {
        client.raw_put(format!("new{number}"), "2").await.unwrap();
    }
    // The expiry runner writes a few records of its own.
    let copies_raw_keys = || back_up()["records"].as_u64() > Some(20);
    assert_eq!([copies_raw_keys(), copies_raw_keys()], [true, false]);
    expire_in(20_000).await;
    assert!(copies_raw_keys(), "only an expiry has changed");
    let (last, raw) = (back_up(), client.raw_scan(ScanRange::all(), 100).await.unwrap());
    assert_eq!(source.json("backup verify")["without_raw_keys"], serde_json::json!([]));

    for change in ["token revoke revoked", "keyspace create payroll", "auth enable"] {
        source.does(change);
    }
    let (expected, moment) = (source.does("auth export"), client.timestamp().await.unwrap().0);
    source.does("user create later");
    until("the log has the moment", || {
        let status: serde_json::Value = serde_json::from_str(&source.ask("ann", "backup log status --json").1).unwrap();
        if status["checkpoint"].as_u64() > Some(moment) { Ok(()) } else { Err(status) }
    });
    let keyspaces = source.does("keyspace list");
    drop(source);

    let cluster = Cluster::start(&certificates, backups.path(), 1);
    let (code, out, err) = cluster.ask("ann", &format!("restore --to {moment}"));
    assert_eq!(code, 0, "{out}{err}");
    assert_eq!((cluster.does("auth export"), cluster.does("keyspace list")), (expected, keyspaces));
    assert_eq!(cluster.json("auth status")["enabled"], true);
    assert_eq!(cluster.client().raw_scan(ScanRange::all(), 100).await.unwrap(), raw);
    assert!(out.contains(&format!("raw keys: as of backup {}", last["id"])), "{out}");
}
