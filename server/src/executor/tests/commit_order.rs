//! No commit falls below a read of its keys: of the newest version, or before a caller's own commit timestamp.
//! The oracle's timestamps begin at 100.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nokv_client::{OracleError, TimestampOracle};
use nokv_engine::failpoint;
use nokv_percolator::{CheckTxnStatus, StatusAction, TxnStatus};
use nokv_proto::version::Version;
use nokv_raftstore::RegionError;

use super::super::commit_failpoints::IGNORE_NEWEST_READS;
use super::super::{CommitRejection, NotCommitted, PrewriteTerms, RegionLocks};
use super::held_commits::Silent;
use super::in_memory_locks::{Oracle, commit, get, with_oracle};
use super::*;

/// A write with old timestamps arrives after a read that began when another store had committed at 500.
async fn commit_after_a_read_of_the_newest() -> (u64, u64) {
    let (rig, oracle) = with_oracle(ExecutorOptions::default()).await;
    commit(&rig.executor, "first", 10, 0).await;
    oracle.0.store(400, Ordering::SeqCst);
    assert_eq!(get(&rig.executor, "a", u64::MAX).await, Ok(None));
    (commit(&rig.executor, "a", 20, 0).await.commit_ts.0, 500)
}

#[tokio::test]
async fn a_write_that_a_read_of_the_newest_has_missed_commits_after_all_that_preceded_the_read() {
    let (commit_ts, elsewhere) = commit_after_a_read_of_the_newest().await;
    assert!(commit_ts > elsewhere, "{commit_ts}");
    failpoint::set(Some(IGNORE_NEWEST_READS));
    let (commit_ts, elsewhere) = commit_after_a_read_of_the_newest().await;
    failpoint::set(None);
    assert!(commit_ts < elsewhere, "{commit_ts}");
}

#[tokio::test]
async fn a_reader_of_the_newest_pushes_a_lock_to_a_new_timestamp() {
    let (rig, oracle) = with_oracle(ExecutorOptions::default()).await;
    let pushable = Prewrite { min_commit_ts: Timestamp(11), ..prewrite(&["a"], 10) };
    rig.executor.write(&context(1), &pushable).await.unwrap();
    oracle.0.store(400, Ordering::SeqCst);
    let command = CheckTxnStatus {
        primary: Key::encode(b"a"),
        lock_ts: Timestamp(10),
        caller_start_ts: Timestamp::MAX,
        // client-go sends one from a cache.
        current_ts: Timestamp(20),
        rollback_if_not_exist: false,
        verify_is_primary: true,
        force_sync_commit: false,
        resolving_pessimistic_lock: false,
    };
    let reply = rig.executor.unrestricted().check_txn_status(&context(1), &command, true).await.unwrap().unwrap();
    assert_eq!(reply.action, StatusAction::MinCommitTsPushed);
    assert!(matches!(&reply.status, TxnStatus::Alive(lock) if lock.min_commit_ts.0 > 500), "{reply:?}");
}

#[tokio::test]
async fn a_commit_is_moved_only_where_all_stores_follow_the_primary() {
    for (all_follow, read_at) in [(false, 19), (true, 19), (false, 20), (true, 20)] {
        let (rig, _) = with_oracle(ExecutorOptions::default()).await;
        let owner = rig.executor.clone().with_later_commits(all_follow);
        let (executor, at, keys) = (owner.unrestricted(), context(1), vec![Key::encode(b"a")]);
        assert_eq!(get(&owner, "a", read_at).await, Ok(None));
        let locks = Prewrite { min_commit_ts: Timestamp(11), ..prewrite(&["a"], 10) };
        executor.write(&at, &locks).await.unwrap();
        assert!(executor.push_above_reads(&at, &keys, (locks.start_ts, &locks.primary)).await.unwrap());
        let asked = Commit { keys, start_ts: locks.start_ts, commit_ts: Timestamp(20) };
        let (reply, found) = (executor.commit_at_least(&at, asked, false).await.unwrap(), get(&owner, "a", 900).await);
        match (reply, found.unwrap(), all_follow, read_at) {
            (Ok(Timestamp(20)), Some(20), _, 19) => {}
            (Ok(Timestamp(later @ 100..)), Some(found), true, 20) if found == later => {}
            (Err(NotCommitted::Rejected(CommitRejection::NotUpgraded)), None, false, 20) => {}
            wrong => panic!("{wrong:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_locks_nothing_until_it_knows_how_far_earlier_ones_may_have_copied() {
    let after_split = |region: &mut Region| region.region_epoch = Some(RegionEpoch { conf_ver: 1, version: 2 });
    let rig = Rig::start_with_regions(ExecutorOptions::default(), after_split).await;
    rig.raftstore.cluster_version().assume(Version::CURRENT);
    let start_ts = Timestamp::compose(1_000_000_000_000, 0).0;
    let cut_off = rig.executor.clone().with_oracle(Arc::new(Silent));
    let refused = cut_off.prewrite(&context(1), prewrite(&["a"], start_ts), Timestamp::ZERO).await;
    assert!(matches!(refused, Err(ExecuteError::Region(RegionError::TermMoved))), "{refused:?}");
    assert_eq!(rig.lock_on("a").await, None);
    let connected = rig.executor.clone().with_oracle(Arc::new(Oracle(start_ts.into())));
    let reply = connected.prewrite(&context(1), prewrite(&["a"], start_ts), Timestamp::ZERO).await.unwrap();
    assert_eq!(reply.errors, []);
}

#[tokio::test]
async fn a_write_that_arrives_after_a_scan_of_locks_commits_above_the_scan() {
    let (rig, oracle) = with_oracle(ExecutorOptions::default()).await;
    let (executor, at, keys) = (rig.executor.unrestricted(), context(1), [Key::encode(b"a")]);
    commit(&rig.executor, "first", 10, 0).await;
    oracle.0.store(500, Ordering::SeqCst);
    let scan = RegionLocks { lower: Bytes::new(), upper: Bytes::new(), max_ts: Timestamp(500), limit: 10 };
    assert_eq!(executor.scan_locks(&at, &scan).await.unwrap(), []);
    let locks = Prewrite { min_commit_ts: Timestamp(21), ..prewrite(&["a"], 20) };
    executor.write(&at, &locks).await.unwrap();
    assert!(executor.push_above_reads(&at, &keys, (locks.start_ts, &locks.primary)).await.unwrap());
    let found = executor.scan_locks(&at, &scan).await.unwrap();
    assert!(found[0].min_commit_ts > scan.max_ts, "{found:?}");
}

/// An oracle that responds to its first `responses` requests, and then hangs.
struct Hanging {
    oracle: Oracle,
    responses: usize,
    requests: AtomicUsize,
}

impl TimestampOracle for Hanging {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        match self.requests.fetch_add(1, Ordering::SeqCst) < self.responses {
            true => self.oracle.timestamps(count),
            false => Silent.timestamps(count),
        }
    }
}

/// Runs a prewrite under a new leader. Returns whether its key is latched when the oracle hangs, or `None` if the
/// prewrite needs at most `responses` responses.
async fn is_latched_when_the_oracle_hangs(commit_by: CommitBy, is_blind: bool, responses: usize) -> Option<bool> {
    let after_split = |region: &mut Region| region.region_epoch = Some(RegionEpoch { conf_ver: 1, version: 2 });
    let rig = Rig::start_with_regions(ExecutorOptions::default(), after_split).await;
    rig.raftstore.cluster_version().assume(Version::CURRENT);
    let start_ts = Timestamp::compose(1_000_000_000_000, 0).0;
    let oracle = Arc::new(Hanging { oracle: Oracle(start_ts.into()), responses, requests: AtomicUsize::new(0) });
    let owner = rig.executor.clone().with_oracle(oracle.clone());
    let (executor, at, key) = (owner.unrestricted(), context(1), Key::encode(b"a"));
    let (command, terms) =
        (Prewrite { commit_by, ..prewrite(&["a"], start_ts) }, PrewriteTerms { is_blind, ..PrewriteTerms::default() });
    let mut running = executor.prewrite_with(&at, command, &terms).boxed();
    while running.as_mut().now_or_never().is_none() {
        if oracle.requests.load(Ordering::SeqCst) > responses {
            return Some(owner.latch([key.as_encoded()].into_iter()).now_or_never().is_none());
        }
        tokio::task::yield_now().await;
    }
    None
}

#[tokio::test]
async fn a_prewrite_holds_no_latch_during_any_of_its_requests_to_placement() {
    let is_async = CommitBy::Async { secondaries: Vec::new() };
    for (commit_by, is_blind) in
        [(CommitBy::TwoPhases, false), (is_async, false), (CommitBy::OnePhase, false), (CommitBy::OnePhase, true)]
    {
        let mut responses = 0;
        while let Some(is_latched) = is_latched_when_the_oracle_hangs(commit_by.clone(), is_blind, responses).await {
            assert!(!is_latched, "{commit_by:?}, blind: {is_blind}, after {responses} responses");
            responses += 1;
        }
        assert!(responses > 0, "{commit_by:?} never called the oracle");
    }
}
