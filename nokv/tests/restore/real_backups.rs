//! Backups of a running cluster, restored into another: encrypted, with raw keys that expire, past a transaction that
//! stays open, and across a range deletion in the log.

use std::time::{Duration, Instant};

use nokv_proto::kvrpcpb::{
    ApiVersion, CommitRequest, Context, Mutation, PrewriteRequest, RawGetKeyTtlRequest, RawGetRequest, RawPutRequest,
    UnsafeDestroyRangeRequest,
};
use serde_json::Value;
use tempfile::TempDir;

use super::cluster::Cluster;
use crate::harness::{Certificates, PATIENCE, until};

const DAY_S: u64 = 86_400;

/// The time to live of a raw key of API V2, if it exists.
async fn raw_ttl(cluster: &Cluster<'_>, key: &'static str) -> Option<u64> {
    let (mut store, context) = cluster.only_region().await;
    let context = Some(Context { api_version: ApiVersion::V2.into(), ..context });
    let response = store.raw_get_key_ttl(RawGetKeyTtlRequest { context, key: key.into(), ..Default::default() }).await;
    let response = response.unwrap().into_inner();
    assert_eq!((response.region_error, response.error.as_str()), (None, ""));
    (!response.not_found).then_some(response.ttl)
}

#[tokio::test]
async fn an_encrypted_backup_needs_its_key_and_raw_keys_keep_their_expiry() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let key_file = certificates.path().join("backup.key");
    std::fs::write(&key_file, "5".repeat(64)).unwrap();
    let with_key = ["--backup-key-file", key_file.to_str().unwrap()];
    let source = Cluster::start_with(&certificates, backups.path(), 1, &with_key);
    source.does("put secret value");
    let (mut store, context) = source.only_region().await;
    let [lasting, long, short] = ["r\0\0\0a", "r\0\0\0b", "r\0\0\0c"];
    for (key, ttl) in [(lasting, 0), (long, DAY_S), (short, 4)] {
        let context = Some(Context { api_version: ApiVersion::V2.into(), ..context.clone() });
        let request = RawPutRequest { context, key: key.into(), value: "raw".into(), ttl, ..Default::default() };
        assert_eq!(store.raw_put(request).await.unwrap().into_inner(), Default::default());
    }
    source.does("backup create");
    let began = Instant::now();
    while raw_ttl(&source, short).await.is_some() {
        assert!(began.elapsed() < PATIENCE, "the key does not expire");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let left = raw_ttl(&source, long).await.unwrap();
    drop(source);

    Cluster::start(&certificates, backups.path(), 1).refuses("restore", "--backup-key-file");
    let cluster = Cluster::start_with(&certificates, backups.path(), 1, &with_key);
    cluster.does("restore");
    assert_eq!(cluster.does("get secret"), "value\n");
    assert_eq!([raw_ttl(&cluster, lasting).await, raw_ttl(&cluster, short).await], [Some(0), None]);
    assert!((DAY_S / 2..=left).contains(&raw_ttl(&cluster, long).await.unwrap()));
}

#[tokio::test]
async fn the_largest_value_that_a_store_accepts_is_restored() {
    const ENTRY_BYTES_MAX: usize = 8 << 20;
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let source = Cluster::start(&certificates, backups.path(), 1);
    let (mut store, context) = source.only_region().await;
    let put = |bytes: usize| RawPutRequest {
        context: Some(context.clone()),
        key: "large".into(),
        value: vec![7_u8; bytes].into(),
        ..Default::default()
    };
    let refused = store.raw_put(put(ENTRY_BYTES_MAX)).await.unwrap().into_inner();
    let entry_bytes = refused.region_error.unwrap().raft_entry_too_large.unwrap().entry_size;
    let largest = 2 * ENTRY_BYTES_MAX - usize::try_from(entry_bytes).unwrap();
    assert_eq!(store.raw_put(put(largest)).await.unwrap().into_inner(), Default::default());
    source.does("backup create");
    drop(source);

    let cluster = Cluster::start(&certificates, backups.path(), 1);
    cluster.does("restore");
    let (store, context) = cluster.only_region().await;
    let request = RawGetRequest { context: Some(context), key: "large".into(), ..Default::default() };
    let found = store.max_decoding_message_size(2 * ENTRY_BYTES_MAX).raw_get(request).await.unwrap().into_inner();
    assert_eq!(found.value.len(), largest);
}

#[tokio::test]
async fn a_backup_pushes_an_open_transaction_instead_of_waiting_for_it() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let cluster = Cluster::start(&certificates, backups.path(), 1);
    cluster.does("put a2 old");
    let ((mut store, context), start_version) =
        (cluster.only_region().await, cluster.client().timestamp().await.unwrap().0);
    let keys = vec!["a1".into(), "a2".into()];
    let put = |key: &bytes::Bytes| Mutation { key: key.clone(), value: "new".into(), ..Mutation::default() };
    let request = PrewriteRequest {
        context: Some(context.clone()),
        mutations: keys.iter().map(put).collect(),
        primary_lock: "a1".into(),
        start_version,
        min_commit_ts: start_version + 1,
        lock_ttl: 3_600_000,
        ..Default::default()
    };
    assert_eq!(store.kv_prewrite(request).await.unwrap().into_inner(), Default::default());

    let id = cluster.json("backup create --hold-for 1h")["id"].as_u64().unwrap();
    let mut commit =
        CommitRequest { context: Some(context), start_version, keys, commit_version: id, ..Default::default() };
    let refused = store.kv_commit(commit.clone()).await.unwrap().into_inner();
    assert!(refused.error.is_some_and(|error| error.commit_ts_expired.is_some()), "it can commit below the backup");
    commit.commit_version = cluster.client().timestamp().await.unwrap().0;
    assert_eq!(store.kv_commit(commit).await.unwrap().into_inner().error, None);
    cluster.does("backup create --incremental");
    cluster.does(&format!("restore --prefix a --as b --backup {id}"));
    cluster.does("restore --prefix a --as c");
    assert_eq!(cluster.client().get("b1").await.unwrap(), None);
    assert_eq!(["b2", "c1", "c2"].map(|key| cluster.does(&format!("get {key}"))), ["old\n", "new\n", "new\n"]);
}

/// The output of `backup list`, once `holds` is true of it.
fn list_when(cluster: &Cluster<'_>, holds: impl Fn(&Value) -> bool) -> Value {
    until("the list of backups", || {
        let list = cluster.json("backup list");
        if holds(&list) { Ok(list) } else { Err(list) }
    })
}

/// The output of `backup list`, once its last window reaches `timestamp`.
fn list_reaching(cluster: &Cluster<'_>, timestamp: u64) -> Value {
    let end = |list: &Value| list["windows"].as_array()?.last()?["to"].as_u64();
    list_when(cluster, |list| end(list) >= Some(timestamp))
}

#[tokio::test]
async fn a_range_deletion_starts_a_backup_and_the_log_goes_with_its_backups() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let source = Cluster::start(&certificates, backups.path(), 1);
    let client = source.client();
    source.does("backup log start --flush-interval 1s");
    let first = source.json("backup create --hold-for 1h")["id"].clone();
    let before = client.put("m", "doomed").await.unwrap().0;
    list_reaching(&source, before);
    let request = UnsafeDestroyRangeRequest { start_key: "m".into(), end_key: "n".into(), context: None };
    source.only_region().await.0.unsafe_destroy_range(request).await.unwrap();
    let list = list_reaching(&source, client.put("k", "after").await.unwrap().0);
    let (second, windows) = (&list["backups"][1], &list["windows"]);
    assert_eq!((&second["parent"], &windows[0]["from"], &windows[1]["from"]), (&first, &first, &second["id"]));
    let list = list_reaching(&source, client.put("k", "last").await.unwrap().0);
    assert_eq!(list["backups"].as_array().unwrap().len(), 2, "one deletion starts one backup");
    assert!(source.does("backup list").contains(&format!("restorable from {first} (")));

    let cluster = Cluster::start(&certificates, backups.path(), 1);
    cluster.does("restore --to latest");
    assert_eq!((cluster.does("get k"), cluster.client().get("m").await.unwrap()), ("last\n".to_owned(), None));
    let end = windows[0]["to"].as_u64().unwrap();
    cluster.refuses(&format!("restore --prefix m --to {}", end + 1), "deleted by range");
    cluster.does(&format!("restore --prefix m --to {end}"));
    assert_eq!(cluster.does("get m"), "doomed\n");

    let third = source.json("backup create")["id"].as_u64().unwrap();
    list_reaching(&source, third + 1);
    assert!(source.json(&format!("backup delete {first} --cascade"))["log_files"].as_u64() > Some(0));
    let verified = source.json("backup verify");
    assert!(verified["intact"].as_u64() > source.json(&format!("backup verify {third}"))["intact"].as_u64());
    source.refuses(&format!("backup delete {third}"), "--with-log");
    source.refuses(&format!("backup delete {third} --with-log"), "nokv backup log stop");
    source.does("backup log stop");
    assert!(source.json(&format!("backup delete {third} --with-log"))["log_files"].as_u64() > Some(0));
}

#[test]
fn retention_keeps_the_backup_of_an_unfinished_restore() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let cluster = Cluster::start(&certificates, backups.path(), 1);
    cluster.does("keyspace create a");
    cluster.does("put hex:780000016b 1");
    cluster.does("backup schedule set --every 1s --keep 1d");
    let list = list_when(&cluster, |list| list["backups"][3]["state"] == "complete");
    cluster.does("backup schedule remove");
    let [first, second] = [0, 1].map(|at| &list["backups"][at]["id"]);
    let files = std::fs::read_dir(backups.path().join(format!("backups/{second}/data"))).unwrap();
    let files = Vec::from_iter(files.map(|it| it.unwrap().path()).map(|path| (std::fs::read(&path).unwrap(), path)));
    files.iter().for_each(|(_, path)| std::fs::write(path, "").unwrap());
    cluster.stops(&format!("restore --keyspace a --as b --backup {second}"), "is damaged");
    // A damaged backup would not replace the first.
    files.iter().for_each(|(content, path)| std::fs::write(path, content).unwrap());
    cluster.does("backup schedule set --every 1d --keep 1s");
    assert_eq!(&list_when(&cluster, |list| &list["backups"][0]["id"] != first)["backups"][0]["id"], second);
}
