//! The lower bound of a commit timestamp when a prewrite is sent twice. The bound never rejects a timestamp that was
//! allocated after a response. A test pauses the first attempt by not polling it.

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join};
use nokv_client::{ConfirmationSource, OracleError, TimestampOracle};
use nokv_engine::failpoint;
use nokv_proto::nokvpb::{ConfirmationRequest, ConfirmationResponse};
use nokv_proto::version::Version;
use nokv_raftstore::{NewRegion, PeerId, SplitRequest};

use super::super::CommitRejection;
use super::super::commit_failpoints::SET_FLOOR_AS_FORMER_LEADER;
use super::in_memory_locks::{Oracle, get, with_oracle};
use super::*;

/// Placement of a cluster with an asynchronous standby.
#[derive(Clone)]
struct WithStandby(Arc<Oracle>);

impl TimestampOracle for WithStandby {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        self.0.timestamps(count)
    }

    fn confirmation_source(&self) -> Option<Arc<dyn ConfirmationSource>> {
        Some(Arc::new(self.clone()))
    }
}

impl ConfirmationSource for WithStandby {
    fn ask(&self, _: ConfirmationRequest) -> BoxFuture<'_, Result<ConfirmationResponse, OracleError>> {
        let response = ConfirmationResponse { has_standby: true, acknowledge_ts: u64::MAX, ..Default::default() };
        std::future::ready(Ok(response)).boxed()
    }
}

/// A transaction on the key `k`.
struct Txn {
    rig: Rig,
    oracle: Arc<Oracle>,
    start_ts: Timestamp,
}

impl Txn {
    async fn begin() -> Self {
        let (rig, oracle) = with_oracle(ExecutorOptions::default()).await;
        rig.raftstore.cluster_version().assume(Version::CURRENT);
        oracle.0.store(Timestamp::compose(1_000_000_000_000, 0).0, Ordering::SeqCst);
        let start_ts = oracle.timestamps(1).await.unwrap();
        Self { rig, oracle, start_ts }
    }

    async fn now(&self) -> Timestamp {
        self.oracle.timestamps(1).await.unwrap()
    }

    async fn prewrite(&self, region: u64) {
        let command = prewrite(&["k"], self.start_ts.0);
        let executor = holding_commits(&self.rig.executor);
        assert_eq!(executor.prewrite(&context(region), command, Timestamp::ZERO).await.unwrap().errors, []);
    }

    /// A prewrite whose lock is applied, and that has not learnt of it.
    async fn paused_prewrite(&self) -> BoxFuture<'_, ()> {
        let mut attempt = self.prewrite(1).boxed();
        self.rig.log.hold();
        assert_eq!(attempt.as_mut().now_or_never(), None);
        self.rig.log.release();
        // It returns when the pending write is applied.
        assert_eq!(self.rig.prewrite("k", self.start_ts.0).await.unwrap(), 0);
        attempt
    }

    /// Moves the key to region 3.
    async fn split(&self) {
        let new =
            NewRegion { id: RegionId(3), start_key: Key::encode(b"c").into_encoded(), peer_ids: vec![PeerId(103)] };
        let epoch = RegionEpoch { conf_ver: 1, version: 1 };
        self.rig.raftstore.split(SplitRequest { region_id: RegionId(1), epoch, new: vec![new] }).await.unwrap();
        self.rig.until_led(3).await;
    }

    /// Records a copy of region 1 at a new timestamp.
    async fn copy(&self) {
        self.rig.executor.commit_order.record_copy(RegionId(1), self.now().await);
    }

    async fn commit_ts_before_a_copy(&self) -> Timestamp {
        let commit_ts = self.now().await;
        self.copy().await;
        commit_ts
    }

    /// The refusal of a commit, and the number of late commits.
    async fn guard(&self, region: u64, commit_ts: Timestamp) -> (Option<CommitRejection>, u64) {
        let (executor, keys) = (self.rig.executor.unrestricted(), [Key::encode(b"k")]);
        let refusal = executor.check_commit(&context(region), &keys, (self.start_ts, commit_ts)).await.unwrap();
        (refusal, executor.late_commits())
    }
}

#[tokio::test]
async fn a_first_attempt_sets_no_bound_after_the_response_to_the_second() {
    let txn = Txn::begin().await;
    let first = txn.paused_prewrite().await;
    let (commit_ts, ()) = join(txn.prewrite(1).then(|()| txn.commit_ts_before_a_copy()), first).await;
    assert_eq!(txn.guard(1, commit_ts).await, (None, 0));
}

/// The first attempt resumes after a split, and after the new region has answered the second.
async fn commit_under_another_leadership() -> (Option<CommitRejection>, u64) {
    let txn = Txn::begin().await;
    let first = txn.paused_prewrite().await;
    txn.split().await;
    txn.prewrite(3).await;
    let commit_ts = txn.commit_ts_before_a_copy().await;
    first.await;
    txn.guard(3, commit_ts).await
}

/// A paused leader may finish a prewrite whose retry the next leader has already served. A lower bound set then could
/// exceed the commit timestamp.
#[tokio::test]
async fn a_first_attempt_sets_no_bound_after_its_leadership() {
    assert_eq!(commit_under_another_leadership().await, (None, 0));
    failpoint::set(Some(SET_FLOOR_AS_FORMER_LEADER));
    let planted = commit_under_another_leadership().await;
    failpoint::set(None);
    assert_eq!(planted, (Some(CommitRejection::TooOld), 0));
}

#[tokio::test]
async fn the_bound_outlasts_a_cancellation_and_a_split() {
    let txn = Txn::begin().await;
    let commit_ts = txn.now().await;
    assert_eq!(get(&txn.rig.executor, "k", txn.now().await.0).await, Ok(None));
    drop(txn.paused_prewrite().await);
    txn.split().await;
    txn.prewrite(3).await;
    assert_eq!(txn.guard(3, commit_ts).await, (Some(CommitRejection::TooOld), 0));
}

#[tokio::test]
async fn with_a_standby_an_early_timestamp_is_refused_although_the_region_splits() {
    let mut txn = Txn::begin().await;
    txn.rig.executor = txn.rig.executor.clone().with_oracle(Arc::new(WithStandby(txn.oracle.clone())));
    assert!(txn.rig.executor.learns_of_standby().await);
    let commit_ts = txn.now().await;
    let first = txn.paused_prewrite().await;
    txn.split().await;
    first.await;
    assert_eq!(txn.guard(3, commit_ts).await, (Some(CommitRejection::TooOld), 0));
}

#[tokio::test]
async fn the_bound_rises_until_the_first_response() {
    let txn = Txn::begin().await;
    let first = txn.paused_prewrite().await;
    let commit_ts = txn.commit_ts_before_a_copy().await;
    let (guarded, ()) = join(txn.prewrite(1).then(|()| txn.guard(1, commit_ts)), first).await;
    assert_eq!(guarded, (Some(CommitRejection::TooOld), 0));
}

#[tokio::test]
async fn a_counter_invalidates_copies_although_its_prewrite_was_cancelled() {
    let txn = Txn { start_ts: Timestamp(10), ..Txn::begin().await };
    txn.copy().await;
    drop(txn.paused_prewrite().await);
    assert_eq!(txn.guard(1, Timestamp(11)).await, (None, 1));
}

#[tokio::test]
async fn a_repeated_prewrite_raises_the_bound_of_a_counter() {
    let txn = Txn { start_ts: Timestamp(10), ..Txn::begin().await };
    drop(txn.paused_prewrite().await);
    txn.copy().await;
    txn.prewrite(1).await;
    assert_eq!(txn.guard(1, Timestamp(11)).await, (None, 1));
}
