//! The disk check detects that a store was started from an outdated copy of its disk, such as a volume snapshot.
//! Placement makes the check (see `pd_client/receipt.rs`), and this module keeps the result.
//!
//! The first requests after a start wait for the result. If placement does not respond in time, the store rejects the
//! requests that depend on the result, such as reads on a standby cluster, and serves the rest.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nokv_engine::failpoint;
use nokv_raftstore::RegionError;
use nokv_raftstore::marks::StandbyMark;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use crate::failpoints::SERVE_BEFORE_RECEIPT;

/// Requests wait for the disk check only during this period, which starts with the first request.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The result of the disk check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskStatus {
    Accepted,
    /// Placement has not responded.
    Unknown,
    Held(Hold),
}

/// Why a store rejects all requests: its own disk, or placement's disk, was restored from an older snapshot.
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

impl From<Hold> for RegionError {
    fn from(hold: Hold) -> Self {
        RegionError::ServerIsBusy { reason: hold.reason().to_owned(), backoff_ms: 100 }
    }
}

/// What placement has reported about the disk.
#[derive(Debug, Default)]
pub(crate) struct DiskCheck {
    is_accepted: AtomicBool,
    /// The replication role that the regions should have according to placement. Set only if the store has ever run on
    /// an outdated disk, because only then can a region have lost a change of its role.
    pub(super) mark: watch::Sender<Option<StandbyMark>>,
    /// True if `mark` is set. Requests test this flag first, so that they normally avoid the lock of `mark`.
    has_mark: AtomicBool,
    /// Why the store rejects all requests. Ignored while `is_accepted` is set.
    hold: Mutex<Option<Hold>>,
    arrived: Notify,
    deadline: OnceLock<Instant>,
}

impl DiskCheck {
    /// Without placement, the disk is accepted from the start.
    pub(super) fn new(has_placement: bool) -> Self {
        let check = Self::default();
        if !has_placement {
            check.conclude(None);
        }
        check
    }

    /// Records that placement has accepted the disk. `mark` is the role that placement expects of the regions, if any.
    pub(crate) fn conclude(&self, mark: Option<StandbyMark>) {
        self.mark.send_if_modified(|known| std::mem::replace(known, mark) != mark);
        self.has_mark.store(mark.is_some(), Ordering::Release);
        if !self.is_accepted.swap(true, Ordering::AcqRel) {
            *self.hold.lock() = None;
            self.arrived.notify_waiters();
        }
    }

    /// Makes the store reject all requests. Returns false if the store was already rejecting them for the same reason.
    pub(crate) fn hold(&self, hold: Hold) -> bool {
        let is_news = self.hold.lock().replace(hold) != Some(hold);
        self.is_accepted.store(false, Ordering::Release);
        is_news
    }

    fn has_passed(&self) -> bool {
        self.is_accepted.load(Ordering::Acquire) || failpoint::is_on(SERVE_BEFORE_RECEIPT)
    }

    /// Returns the result of the disk check. If `mark`, a region's replication role, is out of date because the disk
    /// was restored from an older snapshot, also returns the role that the region should have.
    pub(super) fn status(&self, mark: &StandbyMark) -> (DiskStatus, Option<StandbyMark>) {
        let status = match self.has_passed() {
            true => DiskStatus::Accepted,
            false => self.hold.lock().map_or(DiskStatus::Unknown, DiskStatus::Held),
        };
        let due = self.has_mark.load(Ordering::Acquire).then(|| *self.mark.borrow()).flatten();
        (status, due.filter(|due| mark.epoch < due.epoch && mark.state != due.state))
    }

    /// Fails if the store must reject all requests; see [`Hold`].
    pub(crate) fn admit(&self) -> Result<(), RegionError> {
        let hold = if self.has_passed() { None } else { *self.hold.lock() };
        hold.map_or(Ok(()), |hold| Err(hold.into()))
    }

    /// The error to return if placement runs on outdated disks. In that case every store rejects all requests.
    pub(super) fn cluster_hold(&self) -> Option<RegionError> {
        self.admit().err().filter(|_| *self.hold.lock() == Some(Hold::OldPlacement))
    }

    /// Waits for the disk check. Returns false on a timeout, and fails if the store must reject all requests.
    pub(crate) async fn is_accepted(&self) -> Result<bool, RegionError> {
        self.wait().await;
        self.admit().map(|()| self.has_passed())
    }

    pub(super) async fn wait(&self) {
        if self.has_passed() {
            return;
        }
        // Boxed, so that the timer does not enlarge the future of every request.
        Box::pin(async {
            let arrived = self.arrived.notified();
            let deadline = *self.deadline.get_or_init(|| Instant::now() + WAIT_MAX);
            if !self.has_passed() && Instant::now() < deadline {
                let _ = timeout_at(deadline, arrived).await;
            }
        })
        .await;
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
