//! Semi-synchronous replication for clients that know nothing of it: the response that tells them of their commit is
//! held until the standby has confirmed it. A timeout is a gRPC status, since a key error would mean a rollback.

use std::time::Duration;

use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::Context;
use tonic::Status;

use crate::executor::Executor;

/// client-go gives a request up 10 s after its `max_execution_duration_ms`. It reports an undetermined result only
/// then: it retries a region error until it reports a failure. So its response is held for this much longer.
const BEYOND_CLIENT_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest that a request can make its response be held.
const HOLD_MAX: Duration = Duration::from_secs(60);

/// The store's duty to wait for the standby on behalf of a client.
#[derive(Clone, Copy, Debug)]
pub(super) struct StandbyWait {
    at_least: Duration,
}

impl StandbyWait {
    /// `None` if the client waits itself.
    pub(super) fn of(context: Option<&Context>) -> Option<Self> {
        let context = context.filter(|context| !context.nokv_awaits_standby)?;
        let at_least = match context.max_execution_duration_ms {
            0 => Duration::ZERO,
            ms => Duration::from_millis(ms).saturating_add(BEYOND_CLIENT_TIMEOUT).min(HOLD_MAX),
        };
        Some(Self { at_least })
    }
}

/// Holds a response that reports a commit at `commit_ts`; 0 if it reports none.
pub(super) async fn hold<E: Engine>(
    executor: &Executor<E>,
    wait: Option<StandbyWait>,
    commit_ts: Timestamp,
) -> Result<(), Status> {
    let Some(StandbyWait { at_least }) = wait.filter(|_| !commit_ts.is_zero()) else { return Ok(()) };
    executor.hold_commit(commit_ts, at_least).await.map_err(|unconfirmed| Status::unknown(unconfirmed.to_string()))
}
