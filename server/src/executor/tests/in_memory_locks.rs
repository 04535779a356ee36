//! Transactions that choose their own commit timestamp: above every read before them, hidden from none after them,
//! and only where it is known how far earlier leaders have read.

use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use nokv_client::{OracleError, TimestampOracle};
use nokv_percolator::{BatchGet, KeyError, PrewriteReply, TxnHeartBeat};

use super::super::{RegionLocks, RegionScan};
use super::*;

/// Gives out growing timestamps from 100 on, and counts.
#[derive(Default)]
pub(super) struct Oracle(pub(super) AtomicU64);

impl TimestampOracle for Oracle {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        let timestamp = Timestamp(100 + self.0.fetch_add(count.into(), Ordering::SeqCst));
        Box::pin(std::future::ready(Ok(timestamp)))
    }
}

pub(super) async fn with_oracle(options: ExecutorOptions) -> (Rig, Arc<Oracle>) {
    let mut rig = Rig::start(options).await;
    let oracle = Arc::new(Oracle::default());
    rig.executor = rig.executor.clone().with_oracle(oracle.clone());
    (rig, oracle)
}

fn one_phase(key: &str, start_ts: u64) -> Prewrite {
    Prewrite { commit_by: CommitBy::OnePhase, ..prewrite(&[key], start_ts) }
}

pub(super) async fn commit(executor: &Executor<MemoryEngine>, key: &str, start_ts: u64, max: u64) -> PrewriteReply {
    executor.prewrite(&context(1), one_phase(key, start_ts), Timestamp(max)).await.unwrap()
}

pub(super) async fn get(executor: &Executor<MemoryEngine>, key: &str, version: u64) -> Result<Option<u64>, KeyError> {
    let read = ReadPoint::snapshot(Timestamp(version));
    let command = Get { key: Key::encode(key.as_bytes()), read };
    let reply = executor.get(&context(1), &command).await.unwrap();
    reply.map(|found| found.map(|found| found.commit_ts.0))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_read_counts_also_of_earlier_leaders() {
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    let executor = &rig.executor;
    assert_eq!(commit(executor, "a", 10, 0).await.commit_ts.0, 101, "earlier leaders may have read up to 100");
    assert_eq!(get(executor, "b", 500).await, Ok(None));
    assert_eq!(commit(executor, "a", 200, 0).await.commit_ts.0, 501);
    assert_eq!(get(executor, "b", u64::MAX).await, Ok(None));
    assert_eq!(commit(executor, "b", 502, 0).await.commit_ts.0, 503, "the newest there is, is no timestamp");
    assert_eq!((get(executor, "a", 500).await, get(executor, "a", 501).await), (Ok(Some(101)), Ok(Some(501))));
}

/// Else programs that know of two phases only, as TinyKV's, would look up for ever what others need not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_in_two_phases_draws_that_timestamp_while_it_is_under_way() {
    let (rig, oracle) = with_oracle(ExecutorOptions::default()).await;
    for start_ts in [10, 20] {
        rig.executor
            .prewrite(&context(1), prewrite(&[&format!("k{start_ts}")], start_ts), Timestamp::ZERO)
            .await
            .unwrap();
        assert_eq!(oracle.0.load(Ordering::SeqCst), 1, "one draw");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_oracle_or_above_its_limit_a_transaction_goes_in_two_phases_and_its_client_learns_it() {
    let alone = Rig::start(ExecutorOptions::default()).await;
    assert_eq!(commit(&alone.executor, "a", 10, 900).await, PrewriteReply::default());
    assert_eq!(alone.lock_on("a").await, Some(10));
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    assert_eq!(commit(&rig.executor, "a", 10, 100).await, PrewriteReply::default());
    let asked = CommitBy::Async { secondaries: Vec::new() };
    let command = Prewrite { commit_by: asked, ..prewrite(&["b"], 10) };
    let reply = rig.executor.prewrite(&context(1), command, Timestamp::ZERO).await.unwrap();
    assert!(reply.min_commit_ts.0 > 100 && reply.commit_ts.is_zero(), "{reply:?}");
    assert!(matches!(get(&rig.executor, "a", 900).await, Err(KeyError::Locked(lock)) if lock.start_ts.0 == 10));
}

/// Clients that name no limit (client-rust) take an answer without a timestamp for a commit at timestamp 0.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_cannot_go_in_two_phases_is_refused_where_no_timestamps_are_to_be_had() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let asynchronous = CommitBy::Async { secondaries: vec![Bytes::from_static(b"b")] };
    for commit_by in [CommitBy::OnePhase, asynchronous] {
        let command = Prewrite { commit_by, ..prewrite(&["a"], 10) };
        let refused = rig.executor.prewrite(&context(1), command, Timestamp::ZERO).await.unwrap_err();
        assert!(matches!(refused, ExecuteError::ClockUnknown { region: RegionId(1) }), "{refused:?}");
    }
    assert_eq!(rig.lock_on("a").await, None, "nothing was written");
    // What an earlier try has locked is reported as ever.
    rig.prewrite("a", 10).await.unwrap();
    assert_eq!(commit(&rig.executor, "a", 10, 0).await, PrewriteReply::default());
}

/// An oracle whose clock follows tokio's, from a second on.
struct Clock(tokio::time::Instant);

impl TimestampOracle for Clock {
    fn timestamps(&self, _count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        let ms = u64::try_from(self.0.elapsed().as_millis()).unwrap();
        Box::pin(std::future::ready(Ok(Timestamp::compose(1_000 + ms, 0))))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_in_the_future_is_refused_and_drives_no_commit_there() {
    let mut rig = Rig::start(ExecutorOptions::default()).await;
    let clock = Arc::new(Clock(tokio::time::Instant::now()));
    rig.executor = rig.executor.clone().with_oracle(clock.clone());
    let now = clock.timestamps(1).await.unwrap();
    let ahead = now.later(3_600_000);
    let refused = get(&rig.executor, "a", ahead.0).await.unwrap_err();
    assert!(matches!(refused, KeyError::NotGivenOut { ts, newest } if ts == ahead && newest >= now), "{refused:?}");
    assert!(refused.to_string().contains("ahead of the cluster's clock"), "{refused}");
    let batch = BatchGet { keys: vec![Key::encode(b"a")], read: ReadPoint::snapshot(ahead) };
    assert!(rig.executor.batch_get(&context(1), &batch).await.unwrap().is_err());
    let scan = RegionScan { read: ReadPoint::snapshot(ahead), limit: 9, ..Default::default() };
    assert!(rig.executor.scan(&context(1), &scan).await.unwrap().is_err());
    let locks = RegionLocks { lower: Bytes::new(), upper: Bytes::new(), max_ts: ahead, limit: 9 };
    assert_eq!(rig.executor.scan_locks(&context(1), &locks).await.unwrap(), []);

    let asked = clock.timestamps(1).await.unwrap();
    let committed = commit(&rig.executor, "a", asked.0, 0).await.commit_ts;
    assert!(committed <= clock.timestamps(1).await.unwrap().next(), "{committed} lies in the future");
    // A moment is waited for.
    let soon = clock.timestamps(1).await.unwrap().later(20);
    assert_eq!(get(&rig.executor, "a", soon.0).await, Ok(Some(committed.0)));
    assert!(clock.timestamps(1).await.unwrap().physical_ms() >= soon.physical_ms());
    // A transaction that claims to have begun in the future may not choose for itself.
    let refused = rig.executor.prewrite(&context(1), one_phase("b", ahead.0), Timestamp::ZERO).await.unwrap_err();
    assert!(matches!(refused, ExecuteError::ClockUnknown { .. }), "{refused:?}");
    assert_eq!(commit(&rig.executor, "c", ahead.0, u64::MAX).await, PrewriteReply::default());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_waits_for_what_may_lie_below_its_version() {
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    commit(&rig.executor, "k", 10, 0).await;
    rig.log.hold();
    let executor = rig.executor.clone();
    let write = tokio::spawn(async move { commit(&executor, "k", 300, 0).await });
    rig.log.until_waited_for().await;
    assert_eq!(get(&rig.executor, "k", 300).await, Ok(Some(101)), "it will commit above");
    let mut newest = std::pin::pin!(get(&rig.executor, "k", u64::MAX));
    assert!(futures_util::FutureExt::now_or_never(&mut newest).is_none(), "its commit timestamp is chosen");
    assert_eq!(get(&rig.executor, "j", 400).await, Ok(None));
    let executor = rig.executor.clone();
    let read = tokio::spawn(async move { get(&executor, "k", 400).await });
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert!(!read.is_finished(), "what it reads is not decided");
    rig.log.release();
    assert_eq!(write.await.unwrap().commit_ts.0, 301);
    assert_eq!((read.await.unwrap(), newest.await), (Ok(Some(301)), Ok(Some(301))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_that_waited_long_enough_gets_the_lock() {
    let options = ExecutorOptions { in_memory_lock_wait_max: Duration::from_millis(20), ..Default::default() };
    let (rig, _) = with_oracle(options).await;
    commit(&rig.executor, "j", 10, 0).await;
    rig.log.hold();
    let executor = rig.executor.clone();
    let write = tokio::spawn(async move { commit(&executor, "k", 300, 0).await });
    rig.log.until_waited_for().await;
    let result = get(&rig.executor, "k", 400).await;
    assert!(matches!(&result, Err(KeyError::Locked(lock)) if lock.start_ts.0 == 300), "{result:?}");
    let scan = RegionScan { read: ReadPoint::snapshot(Timestamp(400)), limit: 9, ..Default::default() };
    let busy = rig.executor.scan(&context(1), &scan).await.unwrap_err().to_string();
    assert!(busy.contains("timed out waiting for a pending write"), "{busy}");
    rig.log.release();
    write.await.unwrap();
    assert_eq!(rig.executor.scan(&context(1), &scan).await.unwrap().unwrap().len(), 2);
}

/// A client with a clock of its own has committed in the future, and then asks once more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_waits_for_the_clock_holds_nobody_up() {
    let mut rig = Rig::start(ExecutorOptions::default()).await;
    let clock = Arc::new(Clock(tokio::time::Instant::now()));
    rig.executor = rig.executor.clone().with_oracle(clock.clone());
    let start_ts = clock.timestamps(1).await.unwrap();
    rig.prewrite("k", start_ts.0).await.unwrap();
    let keys = vec![Key::encode(b"k")];
    let ahead = Commit { keys, start_ts, commit_ts: start_ts.later(3_600_000) };
    rig.executor.write(&context(1), &ahead).await.unwrap().unwrap();
    let mut again = std::pin::pin!(commit(&rig.executor, "k", start_ts.0, 0));
    assert!(tokio::time::timeout(Duration::from_millis(50), &mut again).await.is_err(), "it waits for the clock");
    assert_eq!(rig.prewrite("k", start_ts.0 + 1).await.unwrap(), 1, "a conflict, and reported at once");
}

/// An oracle that can be unavailable, and gives what is set.
#[derive(Default)]
struct SetClock {
    ms: AtomicU64,
    given: AtomicU64,
}

impl SetClock {
    /// Unavailable at 0.
    fn set(&self, ms: u64) {
        self.ms.store(ms, Ordering::SeqCst);
    }
}

impl TimestampOracle for SetClock {
    fn timestamps(&self, _count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        let given = match self.ms.load(Ordering::SeqCst) {
            0 => Err(OracleError::Unavailable("down".to_owned())),
            ms => Ok(Timestamp::compose(ms, self.given.fetch_add(1, Ordering::SeqCst))),
        };
        Box::pin(std::future::ready(given))
    }
}

/// After a failover the clock may come back behind what this store had supposed, and others hear of it first.
/// A transaction that begins then would not see a commit at the store's estimate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_the_clock_is_unavailable_nothing_commits_ahead_of_it() {
    let mut rig = Rig::start(ExecutorOptions::default()).await;
    let clock = Arc::new(SetClock::default());
    rig.executor = rig.executor.clone().with_oracle(clock.clone());
    clock.set(10_000);
    let start_ts = clock.timestamps(1).await.unwrap();
    assert!(!commit(&rig.executor, "a", start_ts.0, 0).await.commit_ts.is_zero());
    clock.set(0);
    let ahead = start_ts.later(40);
    while !rig.executor.commit_order.clock().has_reached(ahead) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(get(&rig.executor, "b", ahead.0).await, Ok(None), "so far it must have come by now");
    rig.executor.look_at_clock().await;
    clock.set(10_001);
    let reply = commit(&rig.executor, "b", start_ts.0, u64::MAX).await;
    let next = clock.timestamps(1).await.unwrap();
    assert!(reply.commit_ts < next, "committed at {}, and who begins now reads at {next}", reply.commit_ts);

    // The answer to what has committed waits for the clock's own word.
    clock.set(0);
    assert_eq!(rig.executor.commit_order.allocate().await, None);
    clock.set(10_500);
    rig.executor.commit_order.wait_until_passed(Timestamp::compose(10_400, 0)).await.unwrap();
    assert!(rig.executor.commit_order.clock().has_passed(Timestamp::compose(10_400, 0), tokio::time::Instant::now()));
}

/// A commit waits for a clock that returns at 20 s. Meanwhile a reader pushes its lock to `pushed_to_ms`.
async fn commits_behind_the_clock(pushed_to_ms: u64) {
    let (rig, clock) = (Rig::start(ExecutorOptions::default()).await, Arc::new(SetClock::default()));
    let owner = rig.executor.clone().with_oracle(clock.clone()).with_later_commits(true);
    let (executor, at, keys) = (owner.unrestricted(), context(1), vec![Key::encode(b"a")]);
    clock.set(10_000);
    let start_ts = clock.timestamps(1).await.unwrap();
    commit(&owner, "first", start_ts.0, 0).await;
    clock.set(0);
    assert_eq!(get(&owner, "a", start_ts.later(9_000).0).await, Ok(None));
    let locks = Prewrite { min_commit_ts: start_ts.next(), ..prewrite(&["a"], start_ts.0) };
    executor.write(&at, &locks).await.unwrap();
    assert!(executor.push_above_reads(&at, &keys, (start_ts, &locks.primary)).await.unwrap());
    let committed = async {
        let asked = Commit { keys, start_ts, commit_ts: start_ts.next() };
        let commit_ts = executor.commit_at_least(&at, asked, false).await.unwrap().unwrap();
        assert!(clock.timestamps(1).await.is_ok_and(|next| next > commit_ts), "{commit_ts} is in the future");
    };
    let clock_returns = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let (primary, min_commit_ts) = (Key::encode(b"a"), Timestamp::compose(pushed_to_ms, 0));
        let push = TxnHeartBeat { primary, start_ts, advise_ttl_ms: 0, min_commit_ts };
        executor.write(&at, &push).await.unwrap().unwrap();
        for now_ms in [20_000, 30_000] {
            clock.set(now_ms);
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    };
    tokio::join!(committed, clock_returns);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_in_the_future_during_an_outage_of_the_clock_moves_no_commit_there() {
    commits_behind_the_clock(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_into_the_future_while_a_commit_waits_does_not_move_it_there() {
    commits_behind_the_clock(25_500).await;
}

/// The oracle comes back with a clock that is an hour ahead.
/// That happens when placement elects a new leader. An earlier failure to reach the oracle is no reason to reject its
/// timestamps.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unavailable_oracle_is_asked_again_before_a_timestamp_is_refused() {
    let mut rig = Rig::start(ExecutorOptions::default()).await;
    let clock = Arc::new(SetClock::default());
    rig.executor = rig.executor.clone().with_oracle(clock.clone());
    clock.set(10_000);
    assert!(rig.executor.commit_order.allocate().await.is_some());
    clock.set(0);
    let mut waiting = std::pin::pin!(rig.executor.commit_order.wait_for_clock(Timestamp::compose(3_600_000, 0)));
    assert_eq!(futures_util::FutureExt::now_or_never(&mut waiting), None, "it is not refused at once");
    clock.set(3_600_000);
    assert_eq!(waiting.await, Ok(()));
}
