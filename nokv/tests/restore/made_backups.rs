//! Backups that the tests write themselves: from a cluster whose clock was a day ahead, with a log, and damaged.
//! They have two data files, so that one is written when the other turns out to be damaged.

use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use nokv_backup::log::{self, Break, Segment};
use nokv_backup::{DataFile, DirectoryTarget, FileInfo, Manifest, Part, Record, Storage, data_name, manifest_name};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::kvrpcpb::{CommitRequest, Mutation, Op, PrewriteRequest};
use tempfile::TempDir;

use super::cluster::Cluster;
use crate::harness::Certificates;

pub async fn file(storage: &Storage, name: &str, records: &[Record]) -> FileInfo {
    let mut file = DataFile::default();
    records.iter().for_each(|record| file.push(record));
    storage.write_data(name, file).await.unwrap()
}

/// Writes a backup of `a` and `z`, and a log in which `a` changes 10 later, is deleted 20 later, and the keys from `y`
/// are deleted by range 30 later. Keyspaces get keys in the log. Returns the backup's timestamp.
async fn write_backup(folder: &Path) -> u64 {
    let storage = Storage::new(Arc::new(DirectoryTarget::new(folder)), None);
    let at = Timestamp::compose((UNIX_EPOCH.elapsed().unwrap().as_secs() + 86_400) * 1_000, 0).0;
    let (middle, mut parts) = (Key::encode(b"m").into_encoded().to_vec(), Vec::new());
    for (key, start, end) in [("a", Vec::new(), middle.clone()), ("z", middle, Vec::new())] {
        let file = Some(file(&storage, &data_name(at, key), &[Record::put(key, "backup", at - 2, at - 1)]).await);
        parts.push(Part { start, end, history: 0, replaces: true, file });
    }
    storage.write_manifest(&Manifest { timestamp: at, cluster_id: 7, parts, ..Manifest::default() }).await.unwrap();
    let changes = [
        Record::delete("a", at + 19, at + 20),
        Record::put("a", "log", at + 9, at + 10),
        Record::put("x\0\0\x01k", "later", at + 9, at + 10),
        Record::put("x\0\0\x04k", "deleted", at + 9, at + 10),
        Record::delete("x\0\0\x04k", at + 11, at + 12),
        Record::put("x\0\0\x05k", "too late", at + 19, at + 20),
        Record::put("x\0\x01", "plain", at + 9, at + 10),
        Record::put("xylophone", "plain", at + 9, at + 10),
    ];
    let files = vec![file(&storage, &log::data_name(7, 1, 1), &changes).await];
    let breaks = vec![Break { start: "y".into(), end: "".into(), after: at + 29, timestamp: at + 30 }];
    storage.begin_log(7, 1, at).await.unwrap();
    storage.write_segment(7, 1, &Segment { from: at, to: at + 40, files, breaks }).await.unwrap();
    at
}

#[tokio::test]
async fn a_point_in_time_is_restored_only_where_the_log_is_complete() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let at = write_backup(backups.path()).await;
    let cluster = Cluster::start(&certificates, backups.path(), 1);
    cluster.refuses(&format!("restore --to {}", at - 1), "no complete backup");
    cluster.refuses(&format!("restore --to {}", at + 41), "does not cover");
    cluster.refuses("restore --to latest", "deleted by range");
    cluster.refuses("restore file:///elsewhere", "is not allowed");
    assert_eq!(cluster.json("restore --status")["state"], "none");

    cluster.does(&format!("restore --to {}", at + 19));
    assert_eq!([cluster.does("get a"), cluster.does("get z")], ["log\n", "backup\n"]);
    assert_eq!(cluster.does(&format!("get a --at {}", at + 9)), "backup\n");
    cluster.refuses(&format!("get a --at {}", at - 2), "safe point");
    let list = cluster.does("keyspace list");
    assert_eq!(Vec::from_iter(list.split_whitespace().filter_map(|it| it.strip_prefix("restored-"))), ["1", "4"]);
    assert!(cluster.json("keyspace create next")["id"].as_u64() > Some(4));
    cluster.does("put a new");
    assert_eq!(cluster.does("get a"), "new\n");
    cluster.refuses("restore --prefix a --as b --to latest", "no key with the prefix");
    assert_eq!(cluster.json("restore --prefix x --as b --to latest")["timestamp"], at + 40);
}

#[tokio::test]
async fn a_damaged_file_is_named_and_nothing_becomes_readable() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let at = write_backup(backups.path()).await;
    let cluster = Cluster::start(&certificates, backups.path(), 1);
    let (restore, data) = (format!("restore --to {}", at + 10), data_name(at, "z"));
    let segment = format!("log/7/segments/{at:020}-{:020}-1-breaks", at + 40);
    for name in [manifest_name(at), segment.clone(), log::data_name(7, 1, 1), data.clone()] {
        let path = backups.path().join(&name);
        let intact = std::fs::read(&path).unwrap();
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        for damaged in
            [None, Some(&intact[..intact.len() - 1]), Some(&flipped)].into_iter().skip((name == segment).into())
        {
            damaged.map_or_else(|| std::fs::remove_file(&path), |bytes| std::fs::write(&path, bytes)).unwrap();
            cluster.refuses(&format!("{restore} --dry-run"), &name);
            match damaged {
                Some(_) if name.contains("/data/") => cluster.stops(&restore, &name),
                _ => cluster.refuses(&restore, &name),
            }
            let (code, out, _) = cluster.ask("ann", "backup verify");
            assert!(code == 1 && out.contains(&name), "{name}: {out}");
        }
        if name.contains("/data/") {
            cluster.refuses("get a --timeout 2", "being restored");
            cluster.refuses("restore --prefix a", "another restore is unfinished");
            assert!(cluster.does("restore --abort --dry-run").starts_with("This would abort"));
            assert_eq!(cluster.json("restore --status")["state"], "writing");
        }
        std::fs::write(&path, intact).unwrap();
        if name == log::data_name(7, 1, 1) {
            assert_eq!(cluster.json("restore --abort")["state"], "aborted");
            assert_eq!(cluster.client().batch_get(["a", "z"]).await.unwrap().len(), 0);
        }
    }
    assert_eq!(cluster.json("restore --resume")["state"], "done");
    assert_eq!([cluster.does("get a"), cluster.does("get z")], ["log\n", "backup\n"]);
    cluster.refuses("restore --abort", "no restore is unfinished");
}

#[tokio::test]
async fn clearing_the_target_keeps_a_transaction_whose_primary_was_there() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    write_backup(backups.path()).await;
    let cluster = Cluster::start(&certificates, backups.path(), 1);
    let ((mut store, context), client) = (cluster.only_region().await, cluster.client());
    let context = Some(context);

    // A client deletes its primary key, writes another, and dies after it has committed the primary.
    let mutations = vec![
        Mutation { op: Op::Del.into(), key: "a1".into(), ..Mutation::default() },
        Mutation { op: Op::Put.into(), key: "q".into(), value: "committed".into(), ..Mutation::default() },
    ];
    let (start_version, primary_lock) = (client.timestamp().await.unwrap().0, "a1".into());
    let request = PrewriteRequest {
        context: context.clone(),
        mutations,
        primary_lock,
        start_version,
        lock_ttl: 1,
        ..Default::default()
    };
    assert_eq!(store.kv_prewrite(request).await.unwrap().into_inner().errors, []);
    let (commit_version, keys) = (client.timestamp().await.unwrap().0, vec!["a1".into()]);
    let request = CommitRequest { context, start_version, keys, commit_version, ..Default::default() };
    assert_eq!(store.kv_commit(request).await.unwrap().into_inner(), Default::default());

    cluster.does("restore --prefix a");
    assert_eq!([cluster.does("get a"), cluster.does("get q")], ["backup\n", "committed\n"]);
}

#[tokio::test]
async fn only_another_cluster_can_delete_a_backup_that_is_being_restored_and_the_restore_says_so() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let at = write_backup(backups.path()).await;
    let [cluster, other] = [(); 2].map(|()| Cluster::start(&certificates, backups.path(), 1));
    // It stops the restore halfway.
    std::fs::write(backups.path().join(data_name(at, "z")), "damaged").unwrap();
    cluster.stops("restore", "is damaged");
    let delete = format!("backup delete {at} --with-log --take-over");
    cluster.refuses(&delete, "an unfinished restore needs it");
    other.does(&delete);
    assert!(["backups", "log"].iter().all(|folder| !backups.path().join(folder).exists()));
    cluster.stops("restore --resume", &format!("backup {at} was deleted"));
    assert_eq!(cluster.json("restore --abort")["state"], "aborted");
    assert_eq!(cluster.client().batch_get(["a", "z"]).await.unwrap().len(), 0);
}
