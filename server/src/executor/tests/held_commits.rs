//! Responses that wait for a standby are bounded: new transactions are refused first, and a response that finds no
//! place is never a success.

use futures_util::future::{BoxFuture, FutureExt as _};
use nokv_client::{ConfirmationSource, OracleError, TimestampOracle};
use nokv_proto::nokvpb::{ConfirmationRequest, ConfirmationResponse};

use super::super::confirmation::HELD_MAX;
use super::*;

/// Placement that does not respond.
struct Silent;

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
