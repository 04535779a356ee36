//! Responses that wait for a standby are bounded: new transactions are refused first, and a response that finds no
//! place is never a success. Where there is no standby, none waits.

use futures_util::future::{BoxFuture, FutureExt as _};
use nokv_client::{ConfirmationSource, Confirmations, OracleError, TimestampOracle};
use nokv_proto::nokvpb::confirmation_request::Wait;
use nokv_proto::nokvpb::{ConfirmationRequest, ConfirmationResponse};
use nokv_proto::version::Version;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::super::confirmation::HELD_MAX;
use super::*;

/// Placement that does not respond.
pub(super) struct Silent;

impl TimestampOracle for Silent {
    fn timestamps(&self, _: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        std::future::pending().boxed()
    }

    fn confirmation_source(&self) -> Option<Arc<dyn ConfirmationSource>> {
        Some(Arc::new(Silent))
    }
}

impl ConfirmationSource for Silent {
    fn ask(&self, _: ConfirmationRequest) -> BoxFuture<'_, Result<ConfirmationResponse, OracleError>> {
        std::future::pending().boxed()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_responses_are_bounded_and_leave_with_their_requests() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let executor = rig.executor.clone().with_oracle(Arc::new(Silent));
    let hold = || executor.hold_commit(Timestamp(7), Duration::from_secs(600));
    let mut held = Vec::new();
    for _ in 0..2 {
        assert_eq!(executor.admit_to_hold(Timestamp(5)).is_ok(), held.is_empty());
        for _ in 0..HELD_MAX / 2 {
            let mut response = Box::pin(hold());
            assert!((&mut response).now_or_never().is_none());
            held.push(response);
        }
    }
    assert!(executor.hold_commit(Timestamp(7), Duration::ZERO).await.is_err());
    assert_eq!(executor.held_commits(), (HELD_MAX, 1));
    drop(held);
    assert!(executor.held_commits().0 == 0 && executor.admit_to_hold(Timestamp(5)).is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_placement_only_a_marked_region_holds_its_commits() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let owner = rig.executor.clone().with_oracle(Arc::new(Silent));
    let executor = holding_commits(&owner);
    let is_held = |region| executor.hold_response(RegionId(region), Some(Timestamp(7))).now_or_never().is_none();
    assert!(is_held(1), "a leader of an earlier release sets no mark");
    rig.raftstore.cluster_version().assume(Version::CURRENT);
    owner.mark(RegionId(2)).await.unwrap();
    assert_eq!([1, 2, 3].map(is_held), [false, true, true]);

    assert_eq!(executor.prewrite(&context(1), prewrite(&["a"], 5), Timestamp::ZERO).await.unwrap().errors, []);
    let commit = Commit { keys: vec![Key::encode(b"a")], start_ts: Timestamp(5), commit_ts: Timestamp(7) };
    executor.write(&context(1), &commit).await.unwrap().unwrap();
}

/// Placement of a cluster without a standby. It reports whether each request asks for a lease.
#[derive(Clone)]
struct Reporting(UnboundedSender<bool>);

impl TimestampOracle for Reporting {
    fn timestamps(&self, _: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        std::future::pending().boxed()
    }

    fn confirmation_source(&self) -> Option<Arc<dyn ConfirmationSource>> {
        Some(Arc::new(self.clone()))
    }
}

impl ConfirmationSource for Reporting {
    fn ask(&self, request: ConfirmationRequest) -> BoxFuture<'_, Result<ConfirmationResponse, OracleError>> {
        self.0.send(!request.without_lease).unwrap();
        let acknowledge_ts = if request.without_lease { 0 } else { 100 };
        std::future::ready(Ok(ConfirmationResponse { acknowledge_ts, ..Default::default() })).boxed()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_standby_only_a_store_that_commits_renews_its_lease() {
    let (rig, (sender, mut requests)) = (Rig::start(ExecutorOptions::default()).await, unbounded_channel());
    let owner = rig.executor.clone().with_oracle(Arc::new(Reporting(sender)));
    let check = async {
        assert_eq!([requests.recv().await, requests.recv().await], [Some(true), Some(false)]);
        let executor = holding_commits(&owner);
        assert!(executor.hold_response(RegionId(1), Some(Timestamp(7))).await.is_ok());
        assert_eq!([requests.recv().await, requests.recv().await], [Some(true), Some(false)]);
    };
    tokio::select! {
        biased;
        () = check => {}
        () = owner.follow_mode() => panic!("the store no longer fetches the mode"),
    }
}

#[tokio::test]
async fn refresh_and_wait_are_as_in_release_0_4() {
    let (sender, mut requests) = unbounded_channel();
    let confirmations = Confirmations::new(Arc::new(Reporting(sender)));
    for _ in 0..2 {
        confirmations.refresh().await;
        assert_eq!(requests.recv().await, Some(true));
    }
    assert!(Wait::try_from(3).is_err(), "programs match this enum exhaustively");
}
