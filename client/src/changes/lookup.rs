//! The requests that a feed makes before it delivers an event. They outlive a call of `next`, since a consumer of
//! several feeds may never wait for a whole round trip. No response is taken in while one is under way.

use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_percolator::{Timestamp, failpoint};
use nokv_proto::history::Lineage;
use tokio::task::JoinHandle;

use super::continuity::Continuity;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::failpoints::FEED_IGNORES_HISTORY;
use crate::refusal::THIS_CLIENT;
use crate::space::Space;

/// A request, while it is under way. It has a task: a future that nobody polls would keep the client's other requests
/// waiting, for example for a connection that it has begun to open.
pub(super) struct Lookup<T>(Option<JoinHandle<Result<T>>>);

impl<T: Send + 'static> Lookup<T> {
    pub(super) fn new() -> Self {
        Self(None)
    }

    /// Waits for the request of an earlier call, or else for that of `ask`.
    pub(super) async fn finish(&mut self, ask: impl FnOnce() -> BoxFuture<'static, Result<T>>) -> Result<T> {
        let task = self.0.get_or_insert_with(|| tokio::spawn(ask()));
        let joined = task.await;
        self.0 = None;
        match joined {
            Ok(found) => found,
            Err(failed) => match failed.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(cancelled) => Err(Error::Unavailable {
                    operation: "change feed",
                    waited: Duration::ZERO,
                    last: cancelled.to_string(),
                }),
            },
        }
    }
}

impl<T> Drop for Lookup<T> {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// What the lineage says about a feed.
pub(super) enum Verdict {
    /// Its history has ended. It begins again at `now`, in the current one.
    Ended { history: u64, now: Timestamp },
    /// It goes on. `void_at` is the present if what the consumer had before it is void.
    Continues { lineage: Lineage, horizon: u64, void_at: Option<Timestamp> },
}

/// Reads the lineage, and all else that the verdict needs.
pub(super) async fn judge(
    client: Client,
    space: Option<Space>,
    feed: Continuity,
    fails_with_history: bool,
    takes_receipts: bool,
) -> Result<Verdict> {
    // The first receipt covers what the consumer has read before it subscribed.
    let wants_receipt = feed.wants_receipt || (feed.is_new() && takes_receipts);
    let (lineage, horizon) = client.lineage_and_horizon(wants_receipt).await?;
    if let Err(ended) = feed.check(&lineage) {
        if fails_with_history {
            return Err(Error::Refused { address: THIS_CLIENT.to_owned(), reason: ended.tagged() });
        }
        let now = client.timestamp().await?;
        return Ok(Verdict::Ended { history: lineage.current(), now });
    }
    let mut is_void = false;
    if feed.is_new() && !fails_with_history && !failpoint::is_on(FEED_IGNORES_HISTORY) {
        is_void = feed.position.is_doubtful(&lineage, takes_receipts);
        if let Some(space) = &space {
            is_void |= space.is_replacement_since(feed.position.resolved).await?;
        }
    }
    let void_at = if is_void { Some(client.timestamp().await?) } else { None };
    Ok(Verdict::Continues { lineage, horizon, void_at })
}
