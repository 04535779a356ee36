//! Whether this process runs on an old copy of its disk, which only placement can tell. See `pd_client/receipt.rs`.
//! The first requests wait for the answer. Without one, only those go on that need no placement.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nokv_engine::failpoint;
use nokv_raftstore::RegionError;
use nokv_raftstore::marks::{StandbyMark, StandbyState};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use crate::failpoints::SERVE_BEFORE_RECEIPT;

/// For so long after the first request, requests wait for the answer.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Why a store is held.
pub(crate) const IS_HELD: &str = "this store was started from an older copy of its disk, and serves no requests; \
    replace it if other stores have their current disks, or else start all stores and run `nokv recover rewound`";

/// What placement has said about the disk.
#[derive(Debug, Default)]
pub(crate) struct DiskCheck {
    accepted: OnceLock<()>,
    /// The standby mark that the regions should have, if the store has ever had an old disk.
    pub(super) mark: watch::Sender<Option<StandbyMark>>,
    /// Spares the requests of all other stores the lock of `mark`.
    has_mark: AtomicBool,
    /// The disk is old. Until it is accepted, nothing is served then.
    is_old: AtomicBool,
    arrived: Notify,
    deadline: OnceLock<Instant>,
}

impl DiskCheck {
    /// Without placement, there is nothing to wait for.
    pub(super) fn new(has_placement: bool) -> Self {
        let check = Self::default();
        if !has_placement {
            check.conclude(None);
        }
        check
    }

    pub(crate) fn conclude(&self, mark: Option<StandbyMark>) {
        self.mark.send_if_modified(|known| std::mem::replace(known, mark) != mark);
        self.has_mark.store(mark.is_some(), Ordering::Release);
        if self.accepted.set(()).is_ok() {
            self.arrived.notify_waiters();
        }
    }

    /// Returns false if that was known.
    pub(crate) fn note_old(&self) -> bool {
        !self.is_old.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn is_held(&self) -> bool {
        self.accepted.get().is_none() && self.is_old.load(Ordering::Acquire) && !failpoint::is_on(SERVE_BEFORE_RECEIPT)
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
        if self.accepted.get().is_some() || failpoint::is_on(SERVE_BEFORE_RECEIPT) {
            return Ok(true);
        }
        // In a box, so that later requests pay nothing for it.
        Box::pin(self.wait()).await;
        self.admit().map(|()| self.accepted.get().is_some())
    }

    async fn wait(&self) {
        let arrived = self.arrived.notified();
        let deadline = *self.deadline.get_or_init(|| Instant::now() + WAIT_MAX);
        if self.accepted.get().is_none() && Instant::now() < deadline {
            let _ = timeout_at(deadline, arrived).await;
        }
    }

    /// The mark that a region would have, had its disk not gone back to `mark`.
    pub(super) fn lost_mark(&self, mark: &StandbyMark) -> Option<StandbyMark> {
        let due = self.has_mark.load(Ordering::Acquire).then(|| *self.mark.borrow())??;
        (mark.epoch < due.epoch && mark.state != due.state).then_some(due)
    }

    /// Its state, if that closes the region. A region opens only when the mark is applied.
    pub(super) fn lost_state(&self, mark: &StandbyMark) -> Option<StandbyState> {
        self.lost_mark(mark).map(|due| due.state).filter(|state| *state != StandbyState::Open)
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
        let (accepted, ()) = tokio::join!(biased; check.is_accepted(), async { check.conclude(None) });
        assert!(accepted.unwrap());
    }
}
