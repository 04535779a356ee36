//! Whether this process runs on an old copy of its disk, which only placement can tell. See `pd_client/receipt.rs`.
//! The first requests wait for the answer. Without one, only those go on that need no placement.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nokv_engine::failpoint;
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_raftstore::RegionError;
use nokv_raftstore::marks::{StandbyMark, StandbyState};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use crate::failpoints::SERVE_BEFORE_RECEIPT;

/// For so long after the first request, requests wait for the answer.
const WAIT_MAX: Duration = Duration::from_secs(1);

const PRECEDES_PROMOTION: &str = "this store's disk is from before the cluster was promoted, and may have parts of \
    transactions; restore a backup, or accept the data with `nokv recover rewound`";

/// Why a store serves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    OldDisk,
    OldPlacement,
}

impl Hold {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Hold::OldDisk => {
                "this store was started from an older copy of its disk, or from one that was given up, and serves no \
                 requests; replace it if other stores have their current disks, or else start all stores and run \
                 `nokv recover rewound`"
            }
            Hold::OldPlacement => {
                "placement was started from older disks than a store, so no store serves requests; see `nokv cluster \
                 status`"
            }
        }
    }
}

/// What placement has said about the disk.
#[derive(Debug, Default)]
pub(crate) struct DiskCheck {
    is_accepted: AtomicBool,
    /// The standby mark that the regions should have, if the store has ever had an old disk.
    pub(super) mark: watch::Sender<Option<StandbyMark>>,
    /// Spares the requests of all other stores the lock of `mark`.
    has_mark: AtomicBool,
    /// It counts only while the disk is not accepted.
    hold: Mutex<Option<Hold>>,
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
        if !self.is_accepted.swap(true, Ordering::AcqRel) {
            *self.hold.lock() = None;
            self.arrived.notify_waiters();
        }
    }

    /// Returns false if that was known.
    pub(crate) fn hold(&self, hold: Hold) -> bool {
        let is_news = self.hold.lock().replace(hold) != Some(hold);
        self.is_accepted.store(false, Ordering::Release);
        is_news
    }

    fn has_passed(&self) -> bool {
        self.is_accepted.load(Ordering::Acquire) || failpoint::is_on(SERVE_BEFORE_RECEIPT)
    }

    pub(crate) fn admit(&self) -> Result<(), RegionError> {
        let hold = if self.has_passed() { None } else { *self.hold.lock() };
        hold.map_or(Ok(()), |hold| Err(RegionError::ServerIsBusy { reason: hold.reason().to_owned(), backoff_ms: 100 }))
    }

    /// The refusal, if no other store would serve the request either.
    pub(super) fn cluster_hold(&self) -> Option<RegionError> {
        self.admit().err().filter(|_| *self.hold.lock() == Some(Hold::OldPlacement))
    }

    /// False if placement has not answered in time.
    pub(crate) async fn is_accepted(&self) -> Result<bool, RegionError> {
        if self.has_passed() {
            return Ok(true);
        }
        // In a box, so that later requests pay nothing for it.
        Box::pin(self.wait()).await;
        self.admit().map(|()| self.has_passed())
    }

    async fn wait(&self) {
        let arrived = self.arrived.notified();
        let deadline = *self.deadline.get_or_init(|| Instant::now() + WAIT_MAX);
        if !self.has_passed() && Instant::now() < deadline {
            let _ = timeout_at(deadline, arrived).await;
        }
    }

    /// The mark that a region would have, had its disk not gone back to `mark`.
    pub(super) fn lost_mark(&self, mark: &StandbyMark) -> Option<StandbyMark> {
        let due = self.has_mark.load(Ordering::Acquire).then(|| *self.mark.borrow())??;
        (mark.epoch < due.epoch && mark.state != due.state).then_some(due)
    }

    /// Refuses a read of a region that has gone back to before its promotion. It may have parts of transactions, and
    /// the timestamp up to which it has none is lost. Within a promotion, no epoch is skipped.
    pub(super) fn check_promoted(&self, mark: &StandbyMark) -> Result<(), RegionError> {
        let is_lost = |due: StandbyMark| due.epoch - mark.epoch >= ReplicationRecord::EPOCHS_OF_LOSS;
        if mark.state == StandbyState::Standby && self.lost_mark(mark).is_some_and(is_lost) {
            return Err(RegionError::ServerIsBusy { reason: PRECEDES_PROMOTION.to_owned(), backoff_ms: 100 });
        }
        Ok(())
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
        check.hold(Hold::OldDisk);
        assert!(check.is_accepted().await.is_err());

        let check = DiskCheck::new(true);
        check.hold(Hold::OldDisk);
        let (accepted, ()) = tokio::join!(biased; check.is_accepted(), async { check.conclude(None) });
        assert!(accepted.unwrap());
        check.hold(Hold::OldPlacement);
        assert!(check.admit().is_err() && check.is_accepted().await.is_err());
    }
}
