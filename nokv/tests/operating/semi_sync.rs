//! Semi-synchronous commits on a real node, for every kind of client. In most tests, the test plays the
//! replicator: it follows the change feed, and confirms its resolved timestamps to the primary.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nokv_client::{ChangeEvent, Client, ErrorCode, MODE_LEASE_MS, Options, ScanRange};
use nokv_proto::errors;
use nokv_proto::kvrpcpb::{
    BatchRollbackRequest, CheckTxnStatusRequest, CommitRequest, Context, Mutation, PrewriteRequest,
};
use nokv_proto::nokvpb::replication_client::ReplicationClient;
use nokv_proto::nokvpb::replication_record::{Mode, Role};
use nokv_proto::nokvpb::{AdvanceReplicationRequest, ChangeReplicationRequest, GetReplicationRequest};
use nokv_proto::tikvpb::BatchCommandsRequest;
use nokv_proto::tikvpb::batch_commands_request::{Request, request};
use nokv_proto::tikvpb::batch_commands_response::response;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::commit_order::Go;
use super::gateway::Gateway;
use crate::harness::{self, Node, Process, get, nokv, region_of, until};

const FLAGS: [&str; 2] = ["--status-addr", "127.0.0.1:0"];

/// The keys that the replicator has received, with their commit timestamps.
type Received = Arc<Mutex<BTreeSet<(String, u64)>>>;

struct Primary {
    node: Node,
    client: Client,
    channel: Channel,
}

impl Primary {
    async fn over(node: Node) -> Self {
        let options = Options { deadline: Duration::from_secs(120), ..Options::default() };
        let client = Client::connect_to_cluster([node.address.clone()], options);
        client.get("a").await.unwrap();
        let channel = Channel::from_shared(format!("http://{}", node.address)).unwrap().connect().await.unwrap();
        Self { node, client, channel }
    }

    /// Sets the mode, and waits until no lease of the asynchronous mode is left.
    async fn semi_synchronous(dir: &TempDir, timeout_ms: u64) -> Self {
        let primary = Self::over(Node::start(dir.path(), &FLAGS)).await;
        assert_eq!(primary.node.run(&["region", "split", "1", "m"]).0, 0);
        primary.set(Mode::SemiSynchronous, timeout_ms).await;
        primary.outlast(MODE_LEASE_MS).await;
        primary
    }

    /// Waits until the cluster's clock has advanced by `ms`.
    async fn outlast(&self, ms: u64) {
        let end = self.client.timestamp().await.unwrap().later(ms);
        while self.client.timestamp().await.unwrap() <= end {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn set(&self, mode: Mode, timeout_ms: u64) {
        let mut placement = ReplicationClient::new(self.channel.clone());
        let found = placement.get_replication(GetReplicationRequest {}).await.unwrap().into_inner();
        let mut record = found.record.unwrap_or_default();
        (record.role, record.epoch, record.mode, record.timeout_ms) =
            (Role::Primary.into(), 1, mode.into(), timeout_ms);
        let request = ChangeReplicationRequest { cluster_id: found.cluster_id, record: Some(record), history: 0 };
        let changed = placement.change_replication(request).await.unwrap().into_inner();
        assert!(!changed.stale && changed.refused.is_empty(), "{changed:?}");
    }

    /// Replicates until the task is dropped.
    async fn replicate(&self) -> (JoinSet<()>, Received) {
        let mut placement = ReplicationClient::new(self.channel.clone());
        let cluster_id = placement.get_replication(GetReplicationRequest {}).await.unwrap().into_inner().cluster_id;
        let mut changes = self.client.changes(ScanRange::new("a", "z"), self.client.timestamp().await.unwrap());
        let (mut task, received) = (JoinSet::new(), Received::default());
        let shared = received.clone();
        // While commits wait, resolved timestamps can come faster than they are stored. Only the newest one counts.
        let (newest, mut to_confirm) = tokio::sync::watch::channel(0);
        task.spawn(async move {
            while to_confirm.changed().await.is_ok() {
                let (role, resolved_ts) = (Role::Primary.into(), *to_confirm.borrow_and_update());
                let request =
                    AdvanceReplicationRequest { cluster_id, role, epoch: 1, resolved_ts, ..Default::default() };
                placement.advance_replication(request).await.unwrap();
            }
        });
        task.spawn(async move {
            loop {
                match changes.next().await.unwrap() {
                    ChangeEvent::Change(change) => {
                        shared.lock().unwrap().insert((change.key.escape_ascii().to_string(), change.commit_ts.0));
                    }
                    ChangeEvent::Resolved(resolved) => newest.send(resolved.0).unwrap(),
                    _ => {}
                }
            }
        });
        (task, received)
    }

    async fn now(&self) -> u64 {
        self.client.timestamp().await.unwrap().0
    }

    async fn context(&self, key: &str) -> Option<Context> {
        Some(Context { region_id: region_of(&self.client, key).await, ..Context::default() })
    }

    /// As client-go would send it, but with locks that do not expire.
    async fn prewrite(&self, key: &'static str, primary: &'static str, start_version: u64) -> PrewriteRequest {
        PrewriteRequest {
            context: self.context(key).await,
            mutations: vec![Mutation { key: key.into(), value: "1".into(), ..Mutation::default() }],
            primary_lock: primary.into(),
            start_version,
            lock_ttl: 3_600_000,
            max_commit_ts: u64::MAX - 1,
            ..PrewriteRequest::default()
        }
    }

    fn metric(&self, name: &str) -> u64 {
        let (text, prefix) = (get(&self.node.status, "/metrics").1, format!("nokv_semi_sync_{name} "));
        text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
    }
}

fn commit_of(prewrite: &PrewriteRequest, commit_version: u64) -> CommitRequest {
    let (context, keys) = (prewrite.context.clone(), vec![prewrite.primary_lock.clone()]);
    CommitRequest { context, keys, start_version: prewrite.start_version, commit_version, ..Default::default() }
}

#[track_caller]
fn assert_unconfirmed(status: &Status) {
    assert_eq!((status.code(), errors::code_of(status.message())), (Code::Unknown, Some(ErrorCode::Unconfirmed)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledged_commit_has_reached_the_replicator() {
    let dir = TempDir::new().unwrap();
    let primary = Primary::semi_synchronous(&dir, 60_000).await;
    let (_replicator, received) = primary.replicate().await;
    let has = |key: &str, commit_ts| received.lock().unwrap().contains(&(key.to_owned(), commit_ts));
    for _ in 0..10 {
        assert!(has("b", primary.client.put("b", "1").await.unwrap().0));
        let both = ["c", "x"].map(|key| nokv_client::Mutation::put(key, "1"));
        let commit_ts = primary.client.write_together(both.into()).await.unwrap().0;
        assert!(has("c", commit_ts) && has("x", commit_ts));
    }

    let hold = "nokv_placement_safe_point_hold_age_seconds{holder=\"standby cluster\",kind=\"standby\"}";
    assert!(get(&primary.node.status, "/metrics").1.contains(hold));

    let mut tikv = TikvClient::new(primary.channel.clone());
    let one_phase = PrewriteRequest { try_one_pc: true, ..primary.prewrite("d", "d", primary.now().await).await };
    assert!(has("d", tikv.kv_prewrite(one_phase).await.unwrap().into_inner().one_pc_commit_ts));

    // Async commit is declined, and the secondary's lock is left to the feed.
    let start_ts = primary.now().await;
    let prewrites = [primary.prewrite("e", "e", start_ts).await, primary.prewrite("y", "e", start_ts).await];
    for prewrite in prewrites.clone() {
        let response = tikv.kv_prewrite(PrewriteRequest { use_async_commit: true, ..prewrite }).await.unwrap();
        assert_eq!(response.into_inner(), Default::default());
    }
    let commit_ts = primary.now().await;
    assert_eq!(tikv.kv_commit(commit_of(&prewrites[0], commit_ts)).await.unwrap().into_inner(), Default::default());
    assert!(has("e", commit_ts) && has("y", commit_ts));

    // client-rust cannot fall back to two phases.
    let prewrite = primary.prewrite("f", "f", primary.now().await).await;
    let refused = tikv.kv_prewrite(PrewriteRequest { use_async_commit: true, max_commit_ts: 0, ..prewrite }).await;
    assert!(refused.unwrap_err().message().contains("async commit is not available"));
    assert_eq!(primary.client.get("f").await.unwrap(), None);

    // The standby has passed the commit timestamp that these callers bring.
    let (go, both) = (Go::of(&primary.node).await, ["h", "w"].map(|key| nokv_client::Mutation::put(key, "1")));
    let (by_go, by_rust) = (go.timestamps().await, go.timestamps().await);
    primary.client.put("b", "2").await.unwrap();
    let commit_ts = go.mutate(&["g", "v"], by_go).await.unwrap().0;
    assert!(has("g", commit_ts) && has("v", commit_ts));
    let commit_ts =
        primary.client.mutate_with_version("h", both.into(), by_rust.0, by_rust.1, 600_000).await.unwrap().0;
    assert!(has("h", commit_ts) && has("w", commit_ts));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_confirmation_no_client_hears_of_a_success_or_of_a_rollback() {
    let dir = TempDir::new().unwrap();
    drop(Primary::semi_synchronous(&dir, 100).await);
    // The mode outlives a crash, and a store that starts knows no lease.
    let primary = Primary::over(Node::start(dir.path(), &FLAGS)).await;
    let mut tikv = TikvClient::new(primary.channel.clone());
    let one_phase = PrewriteRequest { try_one_pc: true, ..primary.prewrite("b", "b", primary.now().await).await };
    for _ in 0..2 {
        assert_unconfirmed(&tikv.kv_prewrite(one_phase.clone()).await.unwrap_err());
    }
    let prewrite = primary.prewrite("c", "c", primary.now().await).await;
    tikv.kv_prewrite(prewrite.clone()).await.unwrap();
    let commit = commit_of(&prewrite, primary.now().await);
    assert_unconfirmed(&tikv.kv_commit(commit.clone()).await.unwrap_err());

    let requests = vec![Request { cmd: Some(request::Cmd::Commit(commit.clone())) }];
    let batch = tokio_stream::iter([BatchCommandsRequest { requests, request_ids: vec![1], ..Default::default() }]);
    let mut frame = tikv.batch_commands(batch).await.unwrap().into_inner().message().await.unwrap().unwrap();
    let Some(response::Cmd::Commit(response)) = frame.responses.remove(0).cmd else { panic!("{frame:?}") };
    assert!(response.error.is_none() && response.region_error.unwrap().undetermined_result.is_some());

    let (context, lock_ts) = (prewrite.context, prewrite.start_version);
    let by_reader = CheckTxnStatusRequest { context, primary_key: "c".into(), lock_ts, ..Default::default() };
    let by_owner = CheckTxnStatusRequest { caller_start_ts: lock_ts, ..by_reader.clone() };
    assert_eq!(tikv.kv_check_txn_status(by_reader).await.unwrap().into_inner().commit_version, commit.commit_version);
    assert_unconfirmed(&tikv.kv_check_txn_status(by_owner).await.unwrap_err());
    assert_eq!((primary.metric("unconfirmed_total"), primary.metric("held_commits")), (5, 0));

    let (code, _, said) = primary.node.run(&["put", "d", "1", "--json"]);
    assert!(code == 3 && said.contains(r#""code":"unconfirmed""#), "{said}");
    let file = dir.path().join("pairs.ndjson");
    std::fs::write(&file, r#"{"key":"e","value":"1"}"#).unwrap();
    let (code, _, said) = primary.node.run(&["load", file.to_str().unwrap()]);
    assert!(code == 3 && said.contains("later ones may be on the primary only"), "{said}");
    let gateway = Gateway::start(&primary.node);
    assert!(gateway.connect().ask("INCR n").starts_with("-UNCONFIRMED the transaction is committed at "));
    assert_eq!(gateway.connect().ask("GET n"), "1");
    let http = harness::Gateway::start(&primary.node.address);
    for _ in 0..2 {
        let response = put_once(&http);
        assert!(response.contains(" 504 ") && response.contains(r#""code":"unconfirmed""#), "{response}");
    }
    assert!(primary.metric("stalls_total") > 0);

    primary.set(Mode::Asynchronous, 0).await;
    assert_eq!(tikv.kv_commit(commit).await.unwrap().into_inner(), Default::default());
    assert!(put_once(&http).starts_with("HTTP/1.0 20"));
    for key in ["b", "c", "d"] {
        assert_eq!(primary.client.get(key).await.unwrap().unwrap(), "1");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_deletion_does_not_succeed_before_the_standby_has_the_first() {
    let dir = TempDir::new().unwrap();
    let primary = Primary::over(Node::start(dir.path(), &FLAGS)).await;
    let gateway = Gateway::start(&primary.node);
    let (ask, delete) = (|line: &str| gateway.connect().ask(line), || primary.node.run(&["delete", "--prefix", "k"]));
    primary.client.put("k1", "1").await.unwrap();
    let stored = ask("SET n 1");
    primary.set(Mode::SemiSynchronous, 100).await;
    primary.outlast(MODE_LEASE_MS).await;

    assert_eq!(ask("BLPOP empty 0.01"), "*-1", "a blocking command does not need the standby to find nothing");
    assert_eq!(delete().0, 3);
    let (code, _, said) = delete();
    assert!(code == 1 && said.contains("has not confirmed earlier writes"), "{code}: {said}");
    assert!(ask("FLUSHDB").starts_with("-UNCONFIRMED "));
    for line in ["FLUSHDB", "FLUSHALL", "DEL n"] {
        let reply = ask(line);
        assert!(reply.starts_with("-TRYAGAIN ") && reply.contains("has not confirmed"), "{line}: {reply}");
    }

    primary.set(Mode::Asynchronous, 0).await;
    assert_eq!((delete().0, ask("FLUSHALL")), (0, stored));
}

/// client-rust's `rollback` after a failed `commit` sends such requests.
#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_after_an_unconfirmed_commit_undoes_no_part_of_it() {
    let dir = TempDir::new().unwrap();
    let primary = Primary::semi_synchronous(&dir, 100).await;
    let mut tikv = TikvClient::new(primary.channel.clone());
    for (first, second, commits) in [("b", "x", true), ("c", "y", false)] {
        let start_version = primary.now().await;
        let prewrite = primary.prewrite(first, first, start_version).await;
        let secondary = primary.prewrite(second, first, start_version).await;
        for prewrite in [&prewrite, &secondary] {
            assert_eq!(tikv.kv_prewrite(prewrite.clone()).await.unwrap().into_inner().errors, []);
        }
        if commits {
            assert_unconfirmed(&tikv.kv_commit(commit_of(&prewrite, primary.now().await)).await.unwrap_err());
        }
        let (context, keys) = (secondary.context, vec![second.into()]);
        let rollback = BatchRollbackRequest { context, keys, start_version, ..Default::default() };
        let error = tikv.kv_batch_rollback(rollback).await.unwrap().into_inner().error;
        assert_eq!((error.is_some(), primary.client.get(second).await.unwrap().is_some()), (commits, commits));
    }
}

/// `Client::mutate` of release 0.2 sends such a commit.
#[tokio::test(flavor = "multi_thread")]
async fn a_primary_rolls_back_a_commit_whose_timestamp_is_older_than_its_locks() {
    let dir = TempDir::new().unwrap();
    let primary = Primary::over(Node::start(dir.path(), &FLAGS)).await;
    let tikv = || TikvClient::new(primary.channel.clone());
    let locks = async |it: &PrewriteRequest| tikv().kv_prewrite(it.clone()).await.unwrap().get_ref().errors.is_empty();
    let refusal = async |prewrite: &PrewriteRequest, commit_ts| {
        let error = tikv().kv_commit(commit_of(prewrite, commit_ts)).await.unwrap().into_inner().error;
        error.map(|error| errors::code_of(&error.abort).unwrap())
    };
    let (plain, early) = (primary.prewrite("a", "a", primary.now().await).await, primary.now().await);
    assert!(locks(&plain).await && refusal(&plain, early).await.is_none(), "there is no standby yet");

    // It begins under the store's lease from before the standby, and its first prewrite meets a lock.
    let (other, start_ts) = (primary.prewrite("b", "b", primary.now().await).await, primary.now().await);
    let [first, second] = [primary.prewrite("b", "b", start_ts).await, primary.prewrite("c", "b", start_ts).await];
    assert!(locks(&other).await);
    primary.set(Mode::Asynchronous, 0).await;
    primary.outlast(2 * MODE_LEASE_MS).await;
    assert!(!locks(&first).await);
    let (context, keys, start_version) = (other.context, vec![other.primary_lock], other.start_version);
    tikv()
        .kv_batch_rollback(BatchRollbackRequest { context, keys, start_version, ..Default::default() })
        .await
        .unwrap();
    let early = primary.now().await;
    assert!(locks(&first).await && locks(&second).await);
    assert_eq!([refusal(&first, early).await, refusal(&first, early).await], [Some(ErrorCode::Refused); 2]);
    assert!(primary.client.batch_get(["b", "c"]).await.unwrap().is_empty());

    // A late copy of a prewrite changes nothing, before the commit or after it.
    let correct = primary.prewrite("d", "d", primary.now().await).await;
    assert!(locks(&correct).await);
    let commit_ts = primary.now().await;
    for _ in 0..2 {
        locks(&correct).await;
        assert_eq!(refusal(&correct, commit_ts).await, None);
    }
    assert_eq!(primary.client.get("d").await.unwrap().unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mode_outlasts_a_switchover_and_a_failover_loses_no_acknowledged_commit() {
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let [west, east] = [0, 1].map(|at| Node::start(dirs[at].path(), &[]));
    let (west, east) = (Primary::over(west).await, Primary::over(east).await);
    let command = |node: &Node, line: &str| {
        let (code, out, said) = node.run(&format!("replication {line} --timeout 120").split(' ').collect::<Vec<_>>());
        if code == 0 { Ok(out) } else { Err(said) }
    };
    for line in ["mode semi-sync", "mode async"] {
        assert!(command(&west.node, line).unwrap_err().contains("has no standby"));
    }
    let sites = ["--addr", &west.node.address, "--peer-addr", &east.node.address];
    let mut start = nokv(&[&["replication", "start"][..], &sites].concat());
    let _replicator = Process::spawn(&mut start);
    until("the mode is set", || command(&west.node, "mode semi-sync --commit-timeout 60s"));
    assert!(command(&west.node, "mode semi-sync --commit-timeout 2m").unwrap_err().contains("between 1ms and 60s"));
    assert!(command(&east.node, "mode async").unwrap_err().contains("is a standby"));
    command(&west.node, &format!("switchover --catch-up 2m --peer-addr {}", east.node.address)).unwrap();
    assert!(command(&east.node, "status").unwrap().contains("semi-synchronous"));

    let (acknowledged, mut received) = tokio::sync::mpsc::unbounded_channel();
    let mut writers = JoinSet::new();
    for writer in 0..8 {
        let (client, acknowledged) = (east.client.clone(), acknowledged.clone());
        writers.spawn(async move {
            for key in (0..).map(|number| format!("key/{writer}/{number}")) {
                client.put(&key, "1").await.unwrap();
                acknowledged.send(key).unwrap();
            }
        });
    }
    drop(acknowledged);
    let mut keys = Vec::new();
    while keys.len() < 100 {
        keys.push(received.recv().await.unwrap());
    }
    drop(east.node);
    command(&west.node, "promote --accept-loss").unwrap();
    writers.shutdown().await;
    keys.extend(std::iter::from_fn(|| received.try_recv().ok()));
    assert_eq!(west.client.batch_get(&keys).await.unwrap().len(), keys.len());
    west.client.put("after", "1").await.unwrap();
}

#[test]
fn a_stopped_link_resumes_in_its_mode_unless_that_is_changed_first() {
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let [west, east] = [0, 1].map(|at| Node::start(dirs[at].path(), &[]));
    let start = ["replication", "start", "--peer-addr", &east.address];
    let replicator = Process::spawn(nokv(&start).args(["--addr", &west.address]));
    replicator.prints("streaming:");
    until("the mode is set", || west.run(&["replication", "mode", "semi-sync", "--commit-timeout", "100ms"]).0 == 0);
    drop(replicator);
    // The gateway keeps running, so it has a lease from the time when the link was stopped.
    let gateway = Gateway::start(&west);
    let write = || gateway.connect().ask("INCR n");
    let warns = |flag| west.does(&[&start[..], &[flag][..]].concat()).contains("the mode is semi-synchronous");

    west.does(&["replication", "stop"]);
    assert!(warns("--dry-run"));
    assert_eq!(write(), ":1");
    assert!(warns("--no-run"));
    let reply = write();
    assert!(reply.starts_with("-UNCONFIRMED "), "{reply}");

    west.does(&["replication", "stop"]);
    west.does(&["replication", "mode", "async"]);
    assert_eq!(["--dry-run", "--no-run"].map(warns), [false; 2]);
    assert_eq!(write(), ":3");
}

/// The response to the same idempotent request.
fn put_once(gateway: &harness::Gateway) -> String {
    let (mut stream, mut response) = (TcpStream::connect(&gateway.address).unwrap(), String::new());
    write!(stream, "PUT /kv/h HTTP/1.0\r\nHost: localhost\r\nIdempotency-Key: k\r\nContent-Length: 1\r\n\r\n1")
        .unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}
