//! Callers that bring their commit timestamp, on a real node with two regions: NoKV's Go protocol, `Client::mutate`,
//! and programs that send such a timestamp through TiKV's calls.

use std::time::Duration;

use bytes::Bytes;
use nokv_client::{ChangeEvent, Changes, Client, ErrorCode, Mutation, Options, ScanRange, Timestamp};
use nokv_proto::pb::tiny_kv_client::TinyKvClient;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_proto::{errors, kvrpcpb, pb, tinykvpb};
use tempfile::TempDir;
use tonic::transport::Channel;

use crate::harness::{Node, get, region_of, until_async};

const FLAGS: [&str; 4] = ["--status-addr", "127.0.0.1:0", "--gc-life", "0"];
/// No lock expires within a test.
const TTL_MS: u64 = 600_000;

/// The start and the commit timestamp.
type Both = (Timestamp, Timestamp);

/// The calls of NoKV's Go client, one key at a time, and a client to look with.
pub struct Go {
    client: Client,
    channel: Channel,
}

impl Go {
    pub async fn of(node: &Node) -> Self {
        let options = Options { deadline: Duration::from_secs(120), ..Options::default() };
        let client = Client::connect_to_cluster([node.address.clone()], options);
        Self {
            client,
            channel: Channel::from_shared(format!("http://{}", node.address)).unwrap().connect().await.unwrap(),
        }
    }

    pub async fn timestamps(&self) -> Both {
        (self.client.timestamp().await.unwrap(), self.client.timestamp().await.unwrap())
    }

    fn calls(&self) -> TinyKvClient<Channel> {
        TinyKvClient::new(self.channel.clone())
    }

    /// Waits for the leader of the region of `key`, by reading another key.
    async fn region(&self, key: &str) -> u64 {
        region_of(&self.client, &format!("{key}~")).await
    }

    async fn context(&self, key: &str) -> Option<pb::Context> {
        Some(pb::Context { region_id: self.region(key).await, ..Default::default() })
    }

    async fn prewrite(
        &self,
        key: &'static str,
        primary: &'static str,
        start_ts: Timestamp,
        lock_ttl: u64,
    ) -> Option<pb::KeyError> {
        let mutations = vec![pb::Mutation { key: key.into(), value: "go".into(), ..Default::default() }];
        let (primary_lock, start_version) = (primary.into(), start_ts.0);
        let request =
            Some(pb::PrewriteRequest { mutations, primary_lock, start_version, lock_ttl, ..Default::default() });
        let request = pb::KvPrewriteRequest { context: self.context(key).await, request };
        self.calls().kv_prewrite(request).await.unwrap().into_inner().response.unwrap().errors.pop()
    }

    async fn commit(&self, key: &'static str, (start_ts, commit_ts): Both) -> Option<pb::KeyError> {
        let request =
            pb::CommitRequest { keys: vec![key.into()], start_version: start_ts.0, commit_version: commit_ts.0 };
        let request = pb::KvCommitRequest { context: self.context(key).await, request: Some(request) };
        self.calls().kv_commit(request).await.unwrap().into_inner().response.unwrap().error
    }

    /// Returns the version that all `keys` have then.
    pub async fn mutate(&self, keys: &[&'static str], both: Both) -> Result<Timestamp, Box<pb::KeyError>> {
        for key in keys {
            self.prewrite(key, keys[0], both.0, TTL_MS).await.map_or(Ok(()), Err)?;
        }
        for key in keys {
            self.commit(key, both).await.map_or(Ok(()), Err)?;
        }
        Ok(self.version_of(keys).await)
    }

    async fn version_of(&self, keys: &[&str]) -> Timestamp {
        let found = self.client.batch_get_with_versions_at(keys, self.client.timestamp().await.unwrap()).await.unwrap();
        let versions: Vec<_> = found.values().map(|found| found.version).collect();
        assert_eq!(versions, vec![versions[0]; keys.len()]);
        versions[0]
    }

    /// One key through TiKV's calls, as `Client::mutate` of earlier releases sends it. Returns the commit's refusal.
    async fn commit_exactly(&self, key: &'static str, primary: &'static str, both: Both) -> Option<ErrorCode> {
        self.prewrite_exactly(key, primary, both.0).await;
        commit_key(self, key, both).await.map(|error| errors::code_of(&error.abort).unwrap())
    }

    async fn prewrite_exactly(&self, key: &'static str, primary: &'static str, start_ts: Timestamp) {
        let context = Some(kvrpcpb::Context { region_id: self.region(key).await, ..Default::default() });
        let (mut tikv, start_version) = (TikvClient::new(self.channel.clone()), start_ts.0);
        let prewrite = kvrpcpb::PrewriteRequest {
            context,
            mutations: vec![kvrpcpb::Mutation { key: key.into(), value: "exact".into(), ..Default::default() }],
            primary_lock: primary.into(),
            start_version,
            lock_ttl: TTL_MS,
            ..Default::default()
        };
        assert_eq!(tikv.kv_prewrite(prewrite).await.unwrap().into_inner(), Default::default());
    }
}

async fn two_regions(dir: &TempDir) -> (Node, Go) {
    let node = Node::start(dir.path(), &FLAGS);
    let go = Go::of(&node).await;
    go.region("a").await;
    assert_eq!(node.run(&["region", "split", "1", "m"]).0, 0);
    // After a write, each leader knows how far its keys were read before the split.
    go.mutate(&["0", "~"], go.timestamps().await).await.unwrap();
    (node, go)
}

fn puts(keys: &[&str]) -> Vec<Mutation> {
    keys.iter().map(|key| Mutation::put(key, "rust")).collect()
}

async fn until_resolved(changes: &mut Changes, at: Timestamp) {
    while !matches!(changes.next().await.unwrap(), ChangeEvent::Resolved(resolved) if resolved >= at) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commit_timestamp_is_kept_unless_somebody_else_has_read_past_it() {
    let dir = TempDir::new().unwrap();
    let (node, go) = two_regions(&dir).await;
    let (other, keys) = (Go::of(&node).await.client, ["a", "x"]);
    for by_go in [true, false] {
        for read in ["nothing", "other keys", "below", "primary", "secondary", "range", "newest"] {
            // The caller's own read of the newest version, before it takes its timestamps.
            if by_go {
                let request = Some(pb::GetRequest { key: "x".into(), version: 0 });
                go.calls().kv_get(pb::KvGetRequest { context: go.context("x").await, request }).await.unwrap();
            } else {
                go.client.get("x").await.unwrap();
            }
            let ((start_ts, below), (asked, now)) = (go.timestamps().await, go.timestamps().await);
            match read {
                "other keys" => {
                    other.batch_get_at(["b", "y"], now).await.unwrap();
                    other.scan(ScanRange::new("b", "x"), 9).await.unwrap();
                }
                "below" => drop(other.batch_get_at(keys, below).await.unwrap()),
                "primary" => drop(other.get_at("a", asked).await.unwrap()),
                "secondary" => drop(other.get_at("x", now).await.unwrap()),
                "range" => drop(other.scan(ScanRange::new("w", "y"), 9).await.unwrap()),
                "newest" => drop(other.get("x").await.unwrap()),
                _ => {}
            }
            let commit_ts = if by_go {
                go.mutate(&keys, (start_ts, asked)).await.unwrap()
            } else {
                go.client.mutate_with_version("a", puts(&keys), start_ts, asked, TTL_MS).await.unwrap()
            };
            let is_kept = ["nothing", "other keys", "below"].contains(&read);
            assert!(if is_kept { commit_ts == asked } else { commit_ts > now }, "{read}, by Go: {by_go}");
            assert_eq!(go.version_of(&keys).await, commit_ts);
            let repeat = |value: &'static str| {
                let mutations = keys.map(|key| Mutation::put(key, value)).into();
                go.client.mutate_with_version("a", mutations, start_ts, asked, TTL_MS)
            };
            assert_eq!(repeat(if by_go { "go" } else { "rust" }).await.unwrap(), commit_ts);
            assert_eq!(repeat("another value").await.unwrap_err().code(), ErrorCode::Aborted);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_increments_the_second_gets_a_write_conflict() {
    let dir = TempDir::new().unwrap();
    let (_node, go) = two_regions(&dir).await;
    let (one, two) = (go.timestamps().await, go.timestamps().await);
    go.client.get_at("n", two.0).await.unwrap();
    go.mutate(&["n"], one).await.unwrap();
    assert!(go.mutate(&["n"], two).await.unwrap_err().write_conflict.is_some());

    // Where the timestamp has to be taken literally, the first is refused instead.
    let (one, two) = (go.timestamps().await, go.timestamps().await);
    go.client.get_at("o", two.0).await.unwrap();
    assert_eq!(go.commit_exactly("o", "o", one).await, Some(ErrorCode::Refused));
    assert_eq!(go.commit_exactly("o", "o", two).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn secondaries_follow_the_primary_and_a_crash_forgets_no_read() {
    let dir = TempDir::new().unwrap();
    let (node, go) = two_regions(&dir).await;
    let (locked, unlocked, (read, _)) = (go.timestamps().await, go.timestamps().await, go.timestamps().await);
    go.client.batch_get_at(["b", "x"], read).await.unwrap();
    for key in ["a", "x", "y"] {
        assert_eq!(go.prewrite(key, "a", locked.0, TTL_MS).await, None);
    }
    assert!(go.commit("x", locked).await.unwrap().retryable.contains("commit it first"));
    // Without a later write of placement, the crash looks like a disk copied before these transactions began.
    go.client.create_snapshot("later").await.map(drop).unwrap();
    drop(node);

    let node = Node::start(dir.path(), &FLAGS);
    let go = Go::of(&node).await;
    assert_eq!(go.commit("a", locked).await, None);
    assert_eq!(go.prewrite("x", "a", locked.0, TTL_MS).await, None, "the program repeats its call");
    for key in ["a", "x", "x"] {
        assert_eq!(go.commit(key, locked).await, None);
    }
    let request =
        pb::ResolveLockRequest { start_version: locked.0.0, commit_version: locked.1.0, keys: vec!["y".into()] };
    let request = pb::KvResolveLockRequest { context: go.context("y").await, request: Some(request) };
    assert_eq!(go.calls().kv_resolve_lock(request).await.unwrap().into_inner().response.unwrap().error, None);
    assert!(go.version_of(&["a", "x", "y"]).await > read);
    assert!(go.mutate(&["b"], unlocked).await.unwrap() > read);
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_and_batches_resolve_the_locks_in_their_way() {
    let dir = TempDir::new().unwrap();
    let (_node, go) = two_regions(&dir).await;
    let keys = ["key1", "key10", "key11", "key2"];
    go.mutate(&keys, go.timestamps().await).await.unwrap();
    assert_eq!(go.prewrite("key10", "key10", go.timestamps().await.0, 1).await, None);
    let version = go.timestamps().await.0.0;
    let request = pb::ScanRequest { start_key: "key".into(), limit: 9, version, include_start: true, reverse: false };
    let request = pb::KvScanRequest { context: go.context("key").await, request: Some(request) };
    let page = go.calls().kv_scan(request).await.unwrap().into_inner().response.unwrap();
    assert_eq!(page.kvs.into_iter().map(|kv| kv.key).collect::<Vec<Bytes>>(), keys);

    assert_eq!(go.prewrite("key2", "key2", go.timestamps().await.0, 1).await, None);
    let requests = vec![pb::GetRequest { key: "key2".into(), version: go.timestamps().await.0.0 }];
    let request =
        pb::KvBatchGetRequest { context: go.context("key").await, request: Some(pb::BatchGetRequest { requests }) };
    let found = go.calls().kv_batch_get(request).await.unwrap().into_inner().response.unwrap().responses;
    assert_eq!(found, [pb::GetResponse { value: "go".into(), ..Default::default() }]);
}

#[tokio::test(flavor = "multi_thread")]
async fn timestamps_in_the_future_are_refused_and_leave_the_key_free() {
    let dir = TempDir::new().unwrap();
    let (_node, go) = two_regions(&dir).await;
    let (now, refused) = (async || go.timestamps().await.0, Some(ErrorCode::TimestampInFuture));
    let future = now().await.later(3_600_000);
    for start_ts in [future, now().await] {
        assert_eq!(errors::code_of(&go.mutate(&["a"], (start_ts, future.next())).await.unwrap_err().abort), refused);
    }
    for start_ts in [future, now().await] {
        let error = go.client.mutate("a", puts(&["a"]), start_ts, future.next(), TTL_MS).await.unwrap_err();
        assert_eq!(Some(error.code()), refused, "{error}");
    }
    assert_eq!(go.commit_exactly("a", "a", (now().await, future)).await, refused);
    // A moment ahead is waited for, so that the write can be read once it is acknowledged.
    let start_ts = now().await;
    let soon = Timestamp::compose(start_ts.physical_ms() + 500, 0);
    assert_eq!(go.mutate(&["a"], (start_ts, soon)).await.unwrap(), soon);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_a_feed_has_passed_is_refused_or_invalidates_it() {
    let dir = TempDir::new().unwrap();
    let (node, go) = two_regions(&dir).await;
    assert_eq!(go.mutate(&["c", "v"], (Timestamp(100), Timestamp(150))).await.unwrap(), Timestamp(150));
    let (decided, undecided) = (go.timestamps().await, go.timestamps().await);
    assert_eq!(go.commit_exactly("a", "a", decided).await, None);
    let mut changes = go.client.changes(ScanRange::new("a", "z"), decided.1);
    until_resolved(&mut changes, undecided.1).await;
    assert_eq!(go.commit_exactly("b", "b", undecided).await, Some(ErrorCode::Refused));
    let counted = go.mutate(&["d"], (Timestamp(200), Timestamp(250))).await.unwrap_err();
    assert!(counted.abort.contains("is not from the cluster"), "{counted:?}");
    assert!(get(&node.status, "/metrics").1.contains("\nnokv_late_commits_total 0\n"));

    assert_eq!(go.commit_exactly("x", "a", decided).await, None);
    let (resumed, now) = (go.client.changes(ScanRange::new("a", "z"), undecided.1), go.timestamps().await.0);
    for mut changes in [changes, resumed] {
        loop {
            match changes.next().await.unwrap() {
                ChangeEvent::Invalidated { range, .. } => break assert_eq!(range, ScanRange::new("m", "z")),
                event => assert!(matches!(event, ChangeEvent::Resolved(resolved) if resolved < now), "{event:?}"),
            }
        }
    }
    assert!(get(&node.status, "/metrics").1.contains("\nnokv_late_commits_total 1\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_does_not_forget_that_a_feed_has_passed_a_commit_timestamp() {
    let dir = TempDir::new().unwrap();
    let (node, go) = two_regions(&dir).await;
    let (range, decided) = (ScanRange::new("a", "z"), go.timestamps().await);
    assert_eq!(go.commit_exactly("a", "a", decided).await, None);
    let (correct, _) = go.timestamps().await;
    let (locked, unlocked) = (go.timestamps().await, go.timestamps().await);
    until_resolved(&mut go.client.changes(range.clone(), decided.1), unlocked.1).await;
    go.prewrite_exactly("b", "b", locked.0).await;
    go.prewrite_exactly("c", "c", correct).await;
    go.prewrite_exactly("x", "a", decided.0).await;
    let correct = (correct, go.timestamps().await.0);
    // Without a later write of placement, the crash looks like a disk copied before these transactions began.
    go.client.create_snapshot("later").await.map(drop).unwrap();
    drop((go, node));

    let node = Node::start(dir.path(), &FLAGS);
    let go = Go::of(&node).await;
    assert_eq!(go.commit_exactly("b", "b", locked).await, Some(ErrorCode::Refused));
    assert_eq!(go.commit_exactly("d", "d", unlocked).await, Some(ErrorCode::Refused));
    assert_eq!(commit_key(&go, "c", correct).await, None);
    assert_eq!(commit_key(&go, "x", decided).await, None);
    let (now, mut changes) = (go.timestamps().await.0, go.client.changes(range, unlocked.1));
    loop {
        match changes.next().await.unwrap() {
            ChangeEvent::Invalidated { range, .. } => break assert_eq!(range, ScanRange::new("m", "z")),
            event => assert!(!matches!(event, ChangeEvent::Resolved(resolved) if resolved >= now), "{event:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_counter_invalidates_the_copies_from_before_a_restart() {
    let dir = TempDir::new().unwrap();
    let (node, go) = two_regions(&dir).await;
    let (range, (from, copied)) = (ScanRange::new("a", "b"), go.timestamps().await);
    until_resolved(&mut go.client.changes(range.clone(), from), copied).await;
    drop((go, node));

    let node = Node::start(dir.path(), &FLAGS);
    let go = Go::of(&node).await;
    go.mutate(&["a"], (Timestamp(100), Timestamp(150))).await.unwrap();
    let (now, mut changes) = (go.timestamps().await.0, go.client.changes(range, copied));
    loop {
        match changes.next().await.unwrap() {
            ChangeEvent::Invalidated { .. } => break,
            event => assert!(matches!(event, ChangeEvent::Resolved(resolved) if resolved < now), "{event:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_passes_the_locks_of_a_failed_call_but_not_those_of_a_running_one() {
    let dir = TempDir::new().unwrap();
    let (_node, go) = two_regions(&dir).await;
    let (failed, _) = go.timestamps().await;
    for key in ["a", "x"] {
        assert_eq!(go.prewrite(key, "a", failed, TTL_MS).await, None);
    }
    assert!(go.mutate(&["x"], go.timestamps().await).await.unwrap_err().locked.is_some());
    assert!(go.commit("a", (failed, failed.later(3_600_000))).await.is_some());
    let retry = async || go.mutate(&["x"], go.timestamps().await).await.map_err(|error| format!("{error:?}"));
    until_async("the lock is resolved long before it expires", retry).await;
}

/// Prewrites `key` for an async commit of `keys` whose locks expire at once. Returns its lowest commit timestamp.
async fn prewrite_async(go: &Go, key: &'static str, keys: [&'static str; 2], start_version: u64) -> u64 {
    let request = kvrpcpb::PrewriteRequest {
        context: Some(kvrpcpb::Context { region_id: go.region(key).await, ..Default::default() }),
        mutations: vec![kvrpcpb::Mutation { key: key.into(), value: "async".into(), ..Default::default() }],
        primary_lock: keys[0].into(),
        secondaries: if key == keys[0] { vec![keys[1].into()] } else { Vec::new() },
        use_async_commit: true,
        max_commit_ts: u64::MAX,
        start_version,
        lock_ttl: 1,
        ..Default::default()
    };
    let response = TikvClient::new(go.channel.clone()).kv_prewrite(request).await.unwrap().into_inner();
    assert_ne!(response.min_commit_ts, 0, "{response:?}");
    response.min_commit_ts
}

/// The commit timestamp of a transaction that has ended, or 0 for a rollback; by NoKV's Go protocol or by TinyKV's.
async fn outcome_of(go: &Go, by_go: bool, primary: &'static str, lock_ts: u64) -> Option<u64> {
    let (primary_key, current_ts) = (Bytes::from(primary), go.client.timestamp().await.unwrap().0);
    if by_go {
        let request = Some(pb::CheckTxnStatusRequest { primary_key, lock_ts, current_ts, ..Default::default() });
        let request = pb::KvCheckTxnStatusRequest { context: go.context(primary).await, request };
        let status = go.calls().kv_check_txn_status(request).await.unwrap().into_inner().response?;
        assert_eq!(status.error, None);
        return (status.lock_ttl == 0).then_some(status.commit_version);
    }
    let context = Some(kvrpcpb::Context { region_id: go.region(primary).await, ..Default::default() });
    let request = tinykvpb::CheckTxnStatusRequest { context, primary_key, lock_ts, current_ts };
    let mut calls = tinykvpb::tiny_kv_client::TinyKvClient::new(go.channel.clone());
    let status = calls.kv_check_txn_status(request).await.unwrap().into_inner();
    (status.region_error.is_none() && status.lock_ttl == 0).then_some(status.commit_version)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_async_commit_ends_for_clients_that_cannot_check_its_secondaries() {
    let dir = TempDir::new().unwrap();
    let (_node, go) = two_regions(&dir).await;
    let cases =
        [(["a", "w"], false, true), (["b", "x"], false, false), (["c", "y"], true, true), (["d", "z"], true, false)];
    for (keys, by_go, is_complete) in cases {
        let start = go.client.timestamp().await.unwrap().0;
        let bound = prewrite_async(&go, keys[0], keys, start).await;
        let expected = if is_complete { bound.max(prewrite_async(&go, keys[1], keys, start).await) } else { 0 };
        until_async("the transaction has ended", async || outcome_of(&go, by_go, keys[0], start).await.is_some()).await;
        assert_eq!(outcome_of(&go, by_go, keys[0], start).await, Some(expected));
        for key in keys {
            assert_eq!(go.client.get(key).await.unwrap().is_some(), is_complete);
        }
    }
}

/// Takes a pessimistic lock on `key`. Returns its `for_update_ts`.
async fn lock(go: &Go, key: &'static str, primary: &'static str, start_ts: Timestamp) -> u64 {
    let for_update_ts = go.client.timestamp().await.unwrap().0;
    let op = kvrpcpb::Op::PessimisticLock.into();
    let request = kvrpcpb::PessimisticLockRequest {
        context: Some(kvrpcpb::Context { region_id: go.region(key).await, ..Default::default() }),
        mutations: vec![kvrpcpb::Mutation { op, key: key.into(), ..Default::default() }],
        primary_lock: primary.into(),
        start_version: start_ts.0,
        lock_ttl: TTL_MS,
        for_update_ts,
        ..Default::default()
    };
    let response = TikvClient::new(go.channel.clone()).kv_pessimistic_lock(request).await.unwrap().into_inner();
    assert_eq!(response, Default::default());
    for_update_ts
}

/// Locks `key` and prewrites it, as a pessimistic transaction does.
async fn prewrite_locked(go: &Go, key: &'static str, primary: &'static str, start_ts: Timestamp) {
    let for_update_ts = lock(go, key, primary, start_ts).await;
    let request = kvrpcpb::PrewriteRequest {
        context: Some(kvrpcpb::Context { region_id: go.region(key).await, ..Default::default() }),
        mutations: vec![kvrpcpb::Mutation { key: key.into(), value: "locked".into(), ..Default::default() }],
        pessimistic_actions: vec![kvrpcpb::prewrite_request::PessimisticAction::DoPessimisticCheck.into()],
        primary_lock: primary.into(),
        start_version: start_ts.0,
        lock_ttl: TTL_MS,
        for_update_ts,
        ..Default::default()
    };
    let response = TikvClient::new(go.channel.clone()).kv_prewrite(request).await.unwrap().into_inner();
    assert_eq!(response, Default::default());
}

/// Commits `key` through TiKV's call. Returns the refusal.
async fn commit_key(go: &Go, key: &'static str, (start_ts, commit_ts): Both) -> Option<Box<kvrpcpb::KeyError>> {
    let request = kvrpcpb::CommitRequest {
        context: Some(kvrpcpb::Context { region_id: go.region(key).await, ..Default::default() }),
        keys: vec![key.into()],
        start_version: start_ts.0,
        commit_version: commit_ts.0,
        ..Default::default()
    };
    let response = TikvClient::new(go.channel.clone()).kv_commit(request).await.unwrap().into_inner();
    assert_eq!(response.region_error, None);
    response.error
}

/// Rust's `tikv-client` rolls back a whole region when a pessimistic lock there names a primary that has expired.
#[tokio::test(flavor = "multi_thread")]
async fn the_rollback_of_a_region_for_a_stale_lock_leaves_its_transaction_whole() {
    let dir = TempDir::new().unwrap();
    let (_node, go) = two_regions(&dir).await;
    for (primary, stale, secondary, commits_first) in [("a", "w", "x", true), ("b", "y", "z", false)] {
        let start_ts = go.client.timestamp().await.unwrap();
        lock(&go, stale, stale, start_ts).await;
        for key in [primary, secondary] {
            prewrite_locked(&go, key, primary, start_ts).await;
        }
        let both = (start_ts, go.client.timestamp().await.unwrap());
        if commits_first {
            assert_eq!(commit_key(&go, primary, both).await, None);
        }
        let context = Some(kvrpcpb::Context { region_id: go.region(stale).await, ..Default::default() });
        let request = kvrpcpb::ResolveLockRequest { context, start_version: start_ts.0, ..Default::default() };
        let response = TikvClient::new(go.channel.clone()).kv_resolve_lock(request).await.unwrap().into_inner();
        assert_eq!(response, Default::default());
        assert_eq!(commit_key(&go, primary, both).await.is_none(), commits_first);
        assert_eq!(go.client.get(secondary).await.unwrap().is_some(), commits_first);
        go.client.put(stale, "free").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_at_or_below_that_of_another_is_refused_or_keeps_its_writes() {
    let dir = TempDir::new().unwrap();
    let (_node, go) = two_regions(&dir).await;
    let start_ts = go.client.timestamp().await.unwrap();
    let taken = go.client.put("w", "first").await.unwrap();
    for key in ["a", "w"] {
        prewrite_locked(&go, key, "a", start_ts).await;
    }
    for key in ["w", "a"] {
        assert!(commit_key(&go, key, (start_ts, taken)).await.unwrap().commit_ts_expired.is_some());
    }

    // The primary knows nothing of these commits.
    let taken = go.client.put("x", "first").await.unwrap();
    go.client.put("y", "first").await.unwrap();
    for key in ["x", "y"] {
        prewrite_locked(&go, key, "a", start_ts).await;
    }
    assert_eq!(commit_key(&go, "a", (start_ts, taken)).await, None);
    for key in ["w", "x", "y"] {
        assert_eq!(go.client.get(key).await.unwrap().unwrap(), "locked");
    }
}

/// NoKV's Go client takes a pessimistic lock for a prewritten one. It rolls the key back if the primary that the lock
/// named has expired, although the key may have been prewritten under another primary since.
#[tokio::test(flavor = "multi_thread")]
async fn the_rollback_of_a_key_for_a_stale_lock_leaves_its_transaction_whole() {
    let dir = TempDir::new().unwrap();
    let (_node, go) = two_regions(&dir).await;
    let roll_back = async |key: &'static str, region_of: &str, start_ts: Timestamp| {
        let request = pb::ResolveLockRequest { keys: vec![key.into()], start_version: start_ts.0, commit_version: 0 };
        let request = pb::KvResolveLockRequest { context: go.context(region_of).await, request: Some(request) };
        go.calls().kv_resolve_lock(request).await.unwrap().into_inner().response
    };
    for (primary, secondary, commits_first) in [("a", "x", true), ("b", "y", false)] {
        let start_ts = go.client.timestamp().await.unwrap();
        lock(&go, secondary, "former", start_ts).await;
        for key in [primary, secondary] {
            prewrite_locked(&go, key, primary, start_ts).await;
        }
        let both = (start_ts, go.client.timestamp().await.unwrap());
        if commits_first {
            assert_eq!(commit_key(&go, primary, both).await, None);
        }
        assert_eq!(roll_back(secondary, primary, start_ts).await, None, "the key is in another region");
        assert_eq!(roll_back(secondary, secondary, start_ts).await.unwrap().error, None);
        assert_eq!(commit_key(&go, primary, both).await.is_none(), commits_first);
        assert_eq!(go.client.get(secondary).await.unwrap().is_some(), commits_first);
    }
}

/// client-go remembers a rollback by the start timestamp alone, and then reads past that transaction's other locks.
#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_mark_on_a_former_primary_is_no_outcome_to_remember() {
    let dir = TempDir::new().unwrap();
    let (node, go) = two_regions(&dir).await;
    let mut tikv = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let (start_ts, now) = go.timestamps().await;
    for (resolving_pessimistic_lock, action) in [
        (false, kvrpcpb::Action::LockNotExistRollback),
        (true, kvrpcpb::Action::LockNotExistDoNothing),
        (false, kvrpcpb::Action::NoAction),
    ] {
        let request = kvrpcpb::CheckTxnStatusRequest {
            context: Some(kvrpcpb::Context { region_id: go.region("former").await, ..Default::default() }),
            primary_key: "former".into(),
            lock_ts: start_ts.0,
            current_ts: now.0,
            rollback_if_not_exist: true,
            resolving_pessimistic_lock,
            ..Default::default()
        };
        assert_eq!(tikv.kv_check_txn_status(request).await.unwrap().into_inner().action(), action);
    }
}
