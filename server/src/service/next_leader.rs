//! Delays a `not_leader` error without a leader hint until this store knows the next leader.
//!
//! Without a hint, NoKV's Go client retries the same store five times with no backoff, and fails if that store has shut
//! down. The lock resolver of TiKV's Java client also changes stores only on a hint. NoKV's Rust client tries the other
//! peers itself, so its responses are not delayed.

use std::future::ready;
use std::time::Duration;

use futures_util::future::{Either, FutureExt as _};
use nokv_engine::Engine;
use nokv_proto::metapb::Peer;
use nokv_raftstore::{Raftstore, RegionId};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::RequestScope;
use super::handlers::answer::Answer;
use crate::executor::ClientKind;

/// The longest delay: half of the Java client's timeout. A leader transfer takes about three round trips.
const WAIT_MAX: Duration = Duration::from_millis(100);
const POLL: Duration = Duration::from_millis(5);

/// Returns the response of `served`. If that is a `not_leader` error without a hint, first waits up to [`WAIT_MAX`] for
/// a new leader, and adds the hint.
pub(super) fn with_next_leader<'a, E: Engine, A: Answer>(
    raftstore: &'a Raftstore<E>,
    scope: &'a RequestScope,
    served: impl Future<Output = Result<A, Status>>,
) -> impl Future<Output = Result<A, Status>> {
    served.then(move |mut result| {
        let refusal = result.as_mut().ok().and_then(A::not_leader);
        let Some(refusal) = refusal.filter(|it| it.leader.is_none() && scope.client() != ClientKind::Own) else {
            return Either::Left(ready(result));
        };
        Either::Right(next_leader(raftstore, RegionId(refusal.region_id)).boxed().map(move |leader| {
            if let Some(refusal) = result.as_mut().ok().and_then(A::not_leader) {
                refusal.leader = leader;
            }
            result
        }))
    })
}

async fn next_leader<E: Engine>(raftstore: &Raftstore<E>, region: RegionId) -> Option<Peer> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        // Ignore this store: during a leader transfer, it is listed as the leader until the target starts its election.
        let leader = raftstore.region(region)?.state.leader.filter(|peer| peer.store_id != raftstore.store_id().0);
        if leader.is_some() || Instant::now() >= deadline {
            return leader;
        }
        sleep(POLL).await;
    }
}
