//! Whether this process runs on an old copy of its disk, which only placement can tell. See `pd_client/receipt.rs`.
//! The first requests wait for the answer. Without one, only those go on that need no placement.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nokv_engine::failpoint;
use nokv_raftstore::RegionError;
use nokv_raftstore::marks::{StandbyMark, StandbyState};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::failpoints::SERVE_BEFORE_RECEIPT;

/// For so long after the first request, requests wait for the answer.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Why a store is held.
pub(crate) const IS_HELD: &str = "this store was started from an older copy of its disk, and serves no requests; \
    replace it if other stores have their current disks, or else start all stores and run `nokv recover rewound`";

/// What placement has said when it accepted the disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskVerdict {
    /// The epoch and the state of a standby mark that its regions may have lost.
    pub(crate) closed: Option<(u64, StandbyState)>,
}

/// The first verdict of this process.
#[derive(Debug, Default)]
pub(crate) struct DiskCheck {
    verdict: OnceLock<DiskVerdict>,
    /// The disk is old. Without a verdict, nothing is served then.
    is_old: AtomicBool,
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

    /// Returns false if that was known.
    pub(crate) fn note_old(&self) -> bool {
        !self.is_old.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn is_held(&self) -> bool {
        self.verdict.get().is_none() && self.is_old.load(Ordering::Acquire) && !failpoint::is_on(SERVE_BEFORE_RECEIPT)
    }

    pub(crate) fn admit(&self) -> Result<(), RegionError> {
        if self.is_held() {
            Err(RegionError::ServerIsBusy { reason: IS_HELD.to_owned(), backoff_ms: 100 })
        } else {
            Ok(())
        }
    }

    /// False if placement has not answered in time.
    pub(crate) async fn is_accepted(&self) -> Result<bool, RegionError> {
        if self.verdict.get().is_some() || failpoint::is_on(SERVE_BEFORE_RECEIPT) {
            return Ok(true);
        }
        // In a box, so that later requests pay nothing for it.
        Box::pin(self.wait()).await;
        self.admit().map(|()| self.verdict.get().is_some())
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
        assert!(check.is_accepted().now_or_never().is_none());
        assert!(!check.is_accepted().await.unwrap());
        assert!(!check.is_accepted().now_or_never().unwrap().unwrap());
        check.note_old();
        assert!(check.is_accepted().await.is_err());

        let check = DiskCheck::new(true);
        check.note_old();
        let (accepted, ()) =
            tokio::join!(biased; check.is_accepted(), async { check.conclude(DiskVerdict::default()) });
        assert!(accepted.unwrap());
    }
}
