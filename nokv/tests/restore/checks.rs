//! What a restore checks before its first change, and what it downloads.
//! A refusal has exit code 1, and leaves old versions, names and the log as they were.

use nokv_client::{Client, ErrorCode, Options};
use nokv_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use nokv_proto::nokvpb::restore_client::RestoreClient;
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_step_request::Step;
use nokv_proto::nokvpb::{RestoreRange, RestoreStepRequest, ShowRestoreRequest};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;

use super::jobs::{does, put, until_logged, words};
use super::s3::S3;
use crate::harness::{Node, PATIENCE, reserved_address};

#[track_caller]
pub fn refuses(node: &Node, line: &str, reason: &str) {
    let (code, out, err) = node.run(&words(line));
    assert!(code == 1 && err.contains(reason), "{line}: exit code {code}: {out}{err}");
}

#[test]
fn nothing_is_cleared_unless_there_is_something_intact_to_restore_and_no_snapshot_reads_it() {
    let (dir, s3) = (TempDir::new().unwrap(), S3::start());
    let node = s3.node(dir.path());
    put(&node, "orders/1");
    does(&node, "keyspace create shop");
    put(&node, "hex:780000016b");
    does(&node, "backup log start --flush-interval 1s");
    let full = does(&node, "backup create --hold-for 1h")["id"].clone();
    put(&node, "orders/2");
    does(&node, "backup create --incremental");
    let [_, written] = ["orders/3", "late"].map(|key| put(&node, key));
    does(&node, "snapshot create before");
    for key in ["orders/1", "orders/2", "orders/3", "late", "hex:780000016b"] {
        does(&node, &format!("delete {key}"));
    }
    refuses(&node, "restore --prefix orders/", "snapshot \"before\" reads");
    refuses(&node, "restore", "snapshot \"before\" reads");
    does(&node, "snapshot drop before");
    does(&node, "snapshot create after");
    refuses(&node, "restore --prefix late", "no key with the prefix");
    refuses(&node, "restore --prefix odrers/", "no key with the prefix");

    let mut intact = s3.objects.lock().clone();
    intact.retain(|name, _| name.contains(&format!("{full}/data/")));
    s3.objects.lock().extend(intact.keys().map(|name| (name.clone(), b"damaged".into())));
    refuses(&node, "restore --prefix orders/", "is damaged");
    s3.objects.lock().retain(|name, _| !intact.contains_key(name));
    refuses(&node, "restore --keyspace shop --as copy", "not found");
    s3.objects.lock().extend(intact);
    does(&node, "restore --keyspace shop --as copy --dry-run");
    assert_eq!(does(&node, "restore --prefix orders/ --dry-run")["old_versions_to_discard"], 3);

    assert_eq!(node.does(&words(&format!("scan --at {written}"))).lines().count(), 5);
    assert!(!node.does(&words("keyspace list")).contains("copy"));
    assert_eq!(does(&node, "restore --status")["state"], "none");
    until_logged(&node, put(&node, "other"));
    does(&node, &format!("restore --prefix o --as p --backup {full} --to latest --dry-run"));
    refuses(&node, "restore --prefix orders/ --to latest", "no key with the prefix");

    // The list shows the time rounded down.
    let list = node.does(&words("backup list"));
    let time = list.split_whitespace().find(|word| word.ends_with('Z')).unwrap();
    does(&node, &format!("restore --prefix orders/ --to {time}"));
    does(&node, "get orders/1");
}

#[test]
fn the_log_is_downloaded_once() {
    let (dirs, s3) = ([(); 2].map(|()| TempDir::new().unwrap()), S3::start());
    let node = s3.node(dirs[0].path());
    does(&node, "space create notes");
    does(&node, "backup log start --flush-interval 1s");
    does(&node, "backup create");
    until_logged(&node, put(&node, "k"));
    drop(node);
    let node = s3.node(dirs[1].path());
    for line in ["restore --to latest", "restore --to latest --space notes --as copy"] {
        s3.requests.lock().clear();
        does(&node, line);
        let mut reads = s3.requests.lock().clone();
        reads.retain(|it| it.starts_with("GET /bucket/main/log/") && it.contains("/data/"));
        reads.sort();
        assert!(!reads.is_empty() && reads.is_sorted_by(|one, next| one < next), "{line}: {reads:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_transaction_from_before_a_restore_conflicts_with_it() {
    let (dir, address) = (TempDir::new().unwrap(), reserved_address());
    let location = format!("file://{}/backups", dir.path().display());
    let start = || Node::start(&dir.path().join("data"), &["--addr", &address, "--backup-location", &location]);
    let node = start();
    put(&node, "p/n");
    does(&node, "backup create");
    let client = Client::connect_to_cluster([address.clone()], Options { deadline: PATIENCE, ..Options::default() });
    let create = async |key: &str| {
        let mut transaction = client.begin().await.unwrap();
        assert_eq!(transaction.get(key).await, Ok(None));
        transaction.put(key, "new").unwrap();
        transaction
    };
    let [first, second, neighbour] = [create("q/n").await, create("q/n").await, create("r").await];
    let mut locking = client.begin_pessimistic().await.unwrap();
    does(&node, "restore --prefix p/ --as q/");
    assert_eq!(first.commit().await.map_err(|it| it.code()), Err(ErrorCode::Aborted));
    neighbour.commit().await.unwrap();
    assert_eq!(locking.get_for_update("q/other").await, Ok(None));
    locking.commit().await.unwrap();

    node.stop();
    let _node = start();
    assert_eq!(client.get("q/n").await, Ok(Some("value".into())));
    assert_eq!(second.commit().await.map_err(|it| it.code()), Err(ErrorCode::Aborted));
    create("q/new").await.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_read_from_before_a_restore_is_refused_in_its_range() {
    let (dir, address) = (TempDir::new().unwrap(), reserved_address());
    let location = format!("file://{}/backups", dir.path().display());
    let start = || Node::start(&dir.path().join("data"), &["--addr", &address, "--backup-location", &location]);
    let node = start();
    put(&node, "p/n");
    put(&node, "r");
    does(&node, "backup create");
    let at = does(&node, "put p/n newer")["commit_ts"].as_u64().unwrap();
    let client = Client::connect_to_cluster([address.clone()], Options { deadline: PATIENCE, ..Options::default() });
    let open = client.begin().await.unwrap();
    assert_eq!(open.get("r").await, Ok(Some("value".into())));
    does(&node, "delete p/n");
    does(&node, "restore --prefix p/");
    assert_eq!(open.get("p/n").await.map_err(|it| it.code()), Err(ErrorCode::SnapshotTooOld));
    let check = |node: &Node| {
        for command in ["get p/n", "scan", "export"] {
            refuses(node, &format!("{command} --at {at}"), "before their restore");
        }
        assert_eq!(node.does(&words(&format!("get r --at {at}"))), "value\n");
        assert_eq!(node.does(&words(&format!("scan --prefix r --at {at}"))).lines().count(), 1);
        assert_eq!(node.does(&words("scan")).lines().count(), 2);
    };
    check(&node);
    // More range deletions than a region keeps apart, and then one of the restored range.
    let mut store = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    for key in (0..40).map(|number| format!("s{number:02}")).chain(["p/".to_owned()]) {
        client.put(format!("{key}a"), "doomed").await.unwrap();
        let (start_key, end_key) = (key.clone().into(), format!("{key}z").into());
        let request = UnsafeDestroyRangeRequest { start_key, end_key, context: None };
        assert_eq!(store.unsafe_destroy_range(request).await.unwrap().into_inner(), Default::default());
    }
    put(&node, "p/n");
    check(&node);
    node.stop();
    check(&start());
}

#[test]
fn after_a_whole_restore_only_the_backups_history_can_be_read() {
    let (dirs, s3) = ([(); 4].map(|()| TempDir::new().unwrap()), S3::start());
    let [old, new, with_snapshot, with_feed] = [0, 1, 2, 3].map(|at| s3.node(dirs[at].path()));
    // It keeps the safe point below the backup.
    with_feed.does(&words("changes --name mirror --no-follow"));
    let first = does(&old, "put k first")["commit_ts"].clone();
    put(&old, "k");
    let snapshot = does(&with_snapshot, "snapshot create empty")["timestamp"].clone();
    let moment = does(&old, "backup create")["id"].clone();
    let newer = does(&old, "put k newer")["commit_ts"].clone();
    does(&old, "delete k");
    for (node, before) in [(&old, &newer), (&new, &newer), (&with_snapshot, &snapshot), (&with_feed, &first)] {
        does(node, "restore");
        for command in ["get k", "scan", "export"] {
            refuses(node, &format!("{command} --at {before}"), "before their restore");
        }
        assert_eq!(node.does(&words("get k")), "value\n");
    }
    assert_eq!(new.does(&words(&format!("get k --at {moment}"))), "value\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_abort_of_a_placement_that_missed_the_end_of_a_restore_removes_nothing() {
    let dir = TempDir::new().unwrap();
    let location = format!("file://{}/backups", dir.path().display());
    let node = Node::start(&dir.path().join("data"), &["--backup-location", &location]);
    put(&node, "old/1");
    let cluster_id = node.until_healthy(&[])["cluster_id"].as_u64().unwrap();
    does(&node, "backup create");
    does(&node, "restore --prefix old/ --as new/");
    put(&node, "new/2");
    let mut store = RestoreClient::connect(format!("http://{}", node.address)).await.unwrap();
    let job = store.show(ShowRestoreRequest { cluster_id }).await.unwrap().into_inner();
    for step in [Step::Mark, Step::Clear] {
        let request = RestoreStepRequest {
            cluster_id,
            step: step.into(),
            restore: job.id + 2,
            ranges: vec![RestoreRange { start: "new/".into(), end: "new0".into() }],
            mapping: job.mappings.first().cloned(),
            phase: Some(Phase::Removing.into()),
            ..RestoreStepRequest::default()
        };
        assert!(!store.step(request).await.unwrap().into_inner().done.is_empty());
    }
    assert_eq!(node.does(&words("count --prefix new/")), "2\n");
}
