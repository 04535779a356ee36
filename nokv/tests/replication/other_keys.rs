//! What happens to one key range holds back no copy of the others: a restore, finished or not, and locks that a client
//! has left. The copies are a standby, a change feed, backups and the log backup.

use nokv_client::{ChangeEvent, Changes, ScanRange};
use nokv_proto::kvrpcpb::{BatchRollbackRequest, CommitRequest, Context, Mutation, PrewriteRequest};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;

use super::clusters::{Cluster, does, json, refuses, spawn};
use crate::harness::{region_of, until};

fn with_location(backups: &TempDir) -> Cluster {
    Cluster::start(&["--backup-location", &format!("file://{}", backups.path().display())])
}

/// The distinct events up to the present, sorted.
async fn events(feed: &mut Changes, cluster: &Cluster) -> Vec<String> {
    let (now, mut events) = (cluster.client.timestamp().await.unwrap(), std::collections::BTreeSet::new());
    loop {
        events.insert(match feed.next().await.unwrap() {
            ChangeEvent::Resolved(resolved) if resolved >= now => return events.into_iter().collect(),
            ChangeEvent::Resolved(_) => continue,
            ChangeEvent::Change(change) => change.key.escape_ascii().to_string(),
            ChangeEvent::Invalidated { range, .. } => {
                format!("{}..{}", range.start.escape_ascii(), range.end.escape_ascii())
            }
            other => panic!("{other:?}"),
        });
    }
}

fn log_passes(cluster: &Cluster, timestamp: u64) {
    until("the log advances", || {
        cluster.node.json(&["backup", "log", "status"])["checkpoint"].as_u64() >= Some(timestamp)
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_unfinished_restore_is_passed_and_its_range_is_copied_when_it_opens() {
    let backups = TempDir::new().unwrap();
    let (east, west) = (with_location(&backups), Cluster::start(&[]));
    let _replicator = spawn(&east.with(&west, "start"));
    does(&east.command("backup log start --flush-interval 1s"));
    let from = east.client.timestamp().await.unwrap();
    let subscribe = |from| east.client.changes(ScanRange::new("a", "o"), from);
    east.client.put("old/1", "1").await.unwrap();
    let id = &json(&east.command("backup create --hold-for 1h"))["id"];
    east.client.put("old/2", "2").await.unwrap();
    does(&east.command("backup create --incremental"));
    let mut files = std::fs::read_dir(backups.path().join(format!("backups/{id}/data"))).unwrap();
    let (data, away) = (files.next().unwrap().unwrap().path(), backups.path().join("away"));
    std::fs::rename(&data, &away).unwrap();
    std::fs::write(&data, "damaged").unwrap();
    west.catches_up_with(&east).await;
    does(&east.command("replication mode semi-sync --commit-timeout 30s"));
    let mut feed = subscribe(from);
    assert!(events(&mut feed, &east).await.is_empty());

    let (code, _, error) = east.node.run(&["restore", "--prefix", "old/", "--as", "copy/"]);
    assert!(code == 3 && error.contains("unfinished"), "{error}");
    east.client.put("a", "1").await.unwrap();
    assert_eq!(events(&mut feed, &east).await, ["a"]);
    east.split("copy/2");
    let written = east.client.put("n", "1").await.unwrap();
    assert_eq!(west.keys().await, ["a", "n", "old/1", "old/2"]);
    assert_eq!(events(&mut subscribe(from), &east).await, ["a", "n"]);
    log_passes(&east, written.0);
    let meanwhile = &json(&east.command("backup create --hold-for 1h"))["id"];

    std::fs::rename(&away, &data).unwrap();
    does(&east.command("restore --resume"));
    assert_eq!(west.keys().await, ["a", "copy/1", "copy/2", "n", "old/1", "old/2"]);
    assert_eq!(events(&mut feed, &east).await, ["copy/..copy/2", "copy/2..copy0", "n"]);
    assert_eq!(events(&mut subscribe(from), &east).await, ["a", "copy/..copy/2", "copy/2..copy0", "n"]);
    let restored = with_location(&backups);
    does(&restored.command(&format!("restore --backup {meanwhile}")));
    assert_eq!(restored.keys().await, ["a", "n", "old/1", "old/2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_primary_that_is_fenced_during_a_restore_is_told_how_to_rejoin() {
    let backups = TempDir::new().unwrap();
    let (east, west) = (with_location(&backups), Cluster::start(&[]));
    let replicator = spawn(&east.with(&west, "start"));
    east.client.put("old/1", "1").await.unwrap();
    let id = &json(&east.command("backup create --hold-for 1h"))["id"];
    east.client.put("old/2", "2").await.unwrap();
    does(&east.command("backup create --incremental"));
    let mut files = std::fs::read_dir(backups.path().join(format!("backups/{id}/data"))).unwrap();
    std::fs::write(files.next().unwrap().unwrap().path(), "damaged").unwrap();
    west.catches_up_with(&east).await;
    drop(replicator);
    assert_eq!(east.node.run(&["restore", "--prefix", "old/", "--as", "copy/"]).0, 3);
    does(&west.command("replication promote --accept-loss"));
    assert_eq!(east.status()["state"], "fenced");

    let rejoin = west.with(&east, "rejoin --accept-loss --no-save");
    for command in [rejoin.clone(), east.command("restore --abort"), east.command("restore --resume")] {
        refuses(&command, "nokv replication stop");
    }
    for command in [east.command("replication stop"), east.command("restore --abort"), rejoin] {
        does(&command);
    }
    let _replicator = spawn(&west.with(&east, "run"));
    east.catches_up_with(&west).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_restore_waits_for_a_semi_synchronous_standby_or_ends_unconfirmed() {
    let backups = TempDir::new().unwrap();
    let (east, west) = (with_location(&backups), Cluster::start(&[]));
    let replicator = spawn(&east.with(&west, "start"));
    for command in ["space create carts", "put --space carts ann 1", "put old/1 x", "backup create"] {
        does(&east.command(command));
    }
    west.catches_up_with(&east).await;
    does(&east.command("replication mode semi-sync --commit-timeout 30s"));
    does(&east.command("restore --space carts --as copy"));
    assert_eq!(does(&west.command("get --space copy ann")), "1\n");

    does(&east.command("replication mode semi-sync --commit-timeout 1s"));
    drop(replicator);
    let (code, out, err) = east.node.run(&["restore", "--prefix", "old/", "--as", "new/", "--json"]);
    assert!(code == 3 && format!("{out}{err}").contains("unconfirmed"), "{code}: {out}{err}");
    assert_eq!(does(&east.command("get new/1")), "x\n");
}

#[tokio::test]
async fn restoring_one_space_leaves_the_others_restorable() {
    let backups = TempDir::new().unwrap();
    let cluster = with_location(&backups);
    let run = |command: &str| does(&cluster.command(command));
    for command in ["backup log start --flush-interval 1s", "space create a", "space create b", "put --space a k 1"] {
        run(command);
    }
    let id = &json(&cluster.command("backup create"))["id"];
    run("restore --space a --as copy");
    run("put --space b k precious");
    let moment = cluster.client.timestamp().await.unwrap().0;
    log_passes(&cluster, moment);
    run(&format!("restore --space b --as earlier --backup {id} --to {moment}"));
    assert_eq!(run("get --space earlier k"), "precious\n");
    refuses(&cluster.command(&format!("restore --space copy --as c --backup {id} --to {moment}")), "or restored");
}

#[tokio::test]
async fn the_locks_of_decided_transactions_are_finished_long_before_they_expire() {
    let cluster = Cluster::start(&[]);
    let (client, now) = (&cluster.client, async || cluster.client.timestamp().await.unwrap().0);
    let from = client.put("first", "1").await.unwrap();
    let region_id = region_of(client, "first").await;
    let context = || Some(Context { region_id, ..Context::default() });
    let mut tikv = TikvClient::connect(format!("http://{}", cluster.node.address)).await.unwrap();
    for name in ["committed", "aborted"] {
        let put = |number| Mutation { key: format!("{name}{number}").into(), value: "v".into(), ..Mutation::default() };
        let (start_version, keys) = (now().await, vec![put(0).key]);
        let prewrite = PrewriteRequest {
            context: context(),
            mutations: (0..2_000).map(put).collect(),
            primary_lock: put(0).key,
            start_version,
            lock_ttl: 3_600_000,
            ..Default::default()
        };
        assert_eq!(tikv.kv_prewrite(prewrite).await.unwrap().into_inner(), Default::default());
        if name == "committed" {
            let commit_version = now().await;
            let commit =
                CommitRequest { context: context(), start_version, keys, commit_version, ..Default::default() };
            assert_eq!(tikv.kv_commit(commit).await.unwrap().into_inner().error, None);
        } else {
            let mut rollback = BatchRollbackRequest { context: context(), ..Default::default() };
            (rollback.start_version, rollback.keys) = (start_version, keys);
            assert_eq!(tikv.kv_batch_rollback(rollback).await.unwrap().into_inner().error, None);
        }
    }
    let mut feed = client.changes(ScanRange::new("a", "z"), from);
    let keys = tokio::time::timeout(crate::harness::PATIENCE, events(&mut feed, &cluster)).await.unwrap();
    assert!(keys.len() == 2_000 && keys.iter().all(|key| key.starts_with("committed")));
}
