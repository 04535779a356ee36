//! Whether this process runs on an old copy of its disk, which only placement can tell. See `pd_client/receipt.rs`.
//! The first requests wait for the answer. Without one, only those go on that need no placement.

use std::sync::OnceLock;
use std::time::Duration;

use nokv_engine::failpoint;
use nokv_raftstore::marks::{StandbyMark, StandbyState};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::failpoints::SERVE_BEFORE_RECEIPT;

/// For so long after the first request, requests wait for the answer.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// What placement has said about the disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskVerdict {
    /// When the disk was found to be old.
    pub(crate) old_at: Option<Instant>,
    /// The epoch and the state of a standby mark that its regions may have lost.
    pub(crate) closed: Option<(u64, StandbyState)>,
}

/// The first verdict of this process.
#[derive(Debug, Default)]
pub(crate) struct DiskCheck {
    verdict: OnceLock<DiskVerdict>,
    arrived: Notify,
    deadline: OnceLock<Instant>,
}

impl DiskCheck {
    /// Without placement, there is nothing to wait for.
    pub(super) fn new(has_placement: bool) -> Self {
        let check = Self::default();
        if !has_placement {
            check.conclude(DiskVerdict::default());
        }
        check
    }

    pub(crate) fn conclude(&self, verdict: DiskVerdict) {
        if self.verdict.set(verdict).is_ok() {
            self.arrived.notify_waiters();
        }
    }

    /// `None` if placement has not answered in time.
    pub(super) async fn verdict(&self) -> Option<DiskVerdict> {
        if self.verdict.get().is_none() {
            if failpoint::is_on(SERVE_BEFORE_RECEIPT) {
                return Some(DiskVerdict::default());
            }
            // In a box, so that later requests pay nothing for it.
            Box::pin(self.wait()).await;
        }
        self.verdict.get().copied()
    }

    async fn wait(&self) {
        let arrived = self.arrived.notified();
        let deadline = *self.deadline.get_or_init(|| Instant::now() + WAIT_MAX);
        if self.verdict.get().is_none() && Instant::now() < deadline {
            let _ = timeout_at(deadline, arrived).await;
        }
    }

    /// The state that a region would have, had its disk not gone back to `mark`.
    pub(super) fn lost_state(&self, mark: &StandbyMark) -> Option<StandbyState> {
        let (epoch, state) = self.verdict.get()?.closed?;
        (mark.epoch < epoch && mark.state != state).then_some(state)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_requests_wait_for_an_absent_placement() {
        let check = DiskCheck::new(true);
        assert!(check.verdict().now_or_never().is_none());
        assert!(check.verdict().await.is_none());
        assert!(check.verdict().now_or_never().is_some_and(|verdict| verdict.is_none()));

        let check = DiskCheck::new(true);
        let (verdict, ()) = tokio::join!(biased; check.verdict(), async { check.conclude(DiskVerdict::default()) });
        assert!(verdict.is_some());
    }
}
