//! Routes each message to the raft loop that owns its region. While the node runs, a region stays in the loop that
//! created it. After a restart, the region id determines the loop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::RegionId;
use parking_lot::Mutex;

use crate::message::{Mailbox, Refused, StoreMessage};
use crate::read_delegate::{ReadDelegate, ReadDelegates};
use crate::store::Job;

/// A region id that is never allocated. `StoreMessage::Cleared` with this id signals pending recovery jobs. The enum is
/// public, so a variant cannot be added for this.
pub(crate) const JOBS_PENDING: RegionId = RegionId(0);

/// The maximum number of entries in `Mailboxes::early`. Beyond it, the message with the lowest region id is dropped.
const EARLY_MESSAGES_MAX: usize = 1_024;

/// The mailboxes of all raft loops of a store.
#[derive(Debug)]
pub struct Mailboxes {
    delegates: Arc<ReadDelegates>,
    by_loop: Vec<Mailbox>,
    /// The latest message for each region that does not exist on this store yet. This happens when a new region
    /// campaigns before this store has applied the split. All loops share the map, because the message is routed by
    /// region id but the region is created in its parent's loop.
    early: Mutex<BTreeMap<RegionId, RaftMessage>>,
    /// The pending recovery jobs of each loop.
    jobs: Mutex<BTreeMap<usize, Vec<Job>>>,
    /// If set, messages from other stores are dropped.
    pub(crate) is_isolated: AtomicBool,
    /// If set, incoming snapshots are rejected.
    pub(crate) refuses_snapshots: AtomicBool,
}

/// A guard that wakes the raft loop when it is dropped, for a proposal that was queued without a wake-up.
pub(crate) struct WakeOnDrop<'a> {
    mailbox: &'a Mailbox,
    delegate: Option<Arc<ReadDelegate>>,
}

impl Drop for WakeOnDrop<'_> {
    fn drop(&mut self) {
        let is_full = || self.delegate.as_ref().is_some_and(|delegate| delegate.is_pipeline_full());
        self.mailbox.wake_unless(|| is_full() || self.mailbox.is_paced() || self.mailbox.postpone_wake());
    }
}

impl Mailboxes {
    pub(crate) fn new(delegates: Arc<ReadDelegates>, by_loop: Vec<Mailbox>) -> Self {
        Self {
            delegates,
            by_loop,
            early: Mutex::default(),
            jobs: Mutex::default(),
            is_isolated: AtomicBool::new(false),
            refuses_snapshots: AtomicBool::new(false),
        }
    }

    pub(crate) fn admit_snapshot(&self) -> Result<(), String> {
        if self.refuses_snapshots.load(Ordering::Relaxed) {
            return Err("placement has not accepted the store's disk yet".to_owned());
        }
        Ok(())
    }

    /// The mailbox of the loop that owns `region`, or would own it if it were here.
    pub(crate) fn of(&self, region: RegionId) -> &Mailbox {
        self.of_loop(self.slot_of(region))
    }

    /// The index of the loop that owns `region`, or would own it. Retired replicas are included.
    pub(crate) fn slot_of(&self, region: RegionId) -> usize {
        if self.by_loop.len() == 1 {
            return 0;
        }
        let slot = self.delegates.table().read().delegates.get(&region).map(|delegate| delegate.slot());
        slot.unwrap_or_else(|| home_loop(region, self.by_loop.len()))
    }

    /// Queues a job for a loop. The job is dropped if the loop has exited.
    pub(crate) fn submit(&self, slot: usize, job: Job) {
        self.jobs.lock().entry(slot).or_default().push(job);
        if self.of_loop(slot).push(StoreMessage::Cleared(JOBS_PENDING)).is_err() {
            self.take_jobs(slot);
        }
    }

    /// Removes and returns the jobs that are queued for a loop.
    pub(crate) fn take_jobs(&self, slot: usize) -> Vec<Job> {
        self.jobs.lock().remove(&slot).unwrap_or_default()
    }

    pub(crate) fn of_loop(&self, slot: usize) -> &Mailbox {
        self.by_loop.get(slot).expect("a store has at least one raft loop, as Config::check demands")
    }

    /// Queues a proposal for `region`. Dropping the returned guard wakes the loop, unless the proposal has to wait for
    /// entries in flight. In that case, the commit of those entries wakes the loop.
    pub(crate) fn offer_proposal(&self, region: RegionId, message: StoreMessage) -> Result<WakeOnDrop<'_>, Refused> {
        let delegate = self.delegates.get(region).ok();
        let mailbox = delegate.as_ref().map_or_else(|| self.of(region), |delegate| self.of_loop(delegate.slot()));
        mailbox.offer_unless(message, || true).map(|()| WakeOnDrop { mailbox, delegate })
    }

    /// Saves a message for a region that has no peer in the loop `slot`.
    pub(crate) fn keep_early(&self, region: RegionId, message: RaftMessage, slot: usize) {
        {
            let mut early = self.early.lock();
            early.insert(region, message);
            if early.len() > EARLY_MESSAGES_MAX {
                early.pop_first();
            }
        }
        // Another loop may have created the region after the message was routed, and checked `early` before the insert
        // above.
        let owner = self.delegates.get(region).ok().map(|delegate| delegate.slot()).filter(|owner| *owner != slot);
        if let Some(owner) = owner
            && let Some(message) = self.take_early(region)
        {
            // If the mailbox is full, the message is dropped, and Raft retransmits as needed.
            let _ = self.of_loop(owner).offer(StoreMessage::Raft(message));
        }
    }

    /// Removes and returns the message that was saved for `region`.
    pub(crate) fn take_early(&self, region: RegionId) -> Option<RaftMessage> {
        self.early.lock().remove(&region)
    }

    /// The mailboxes of all loops.
    pub(crate) fn all(&self) -> &[Mailbox] {
        &self.by_loop
    }
}

/// The loop that owns `region` after a restart.
pub(crate) fn home_loop(region: RegionId, loops: usize) -> usize {
    usize::try_from(region.0).unwrap_or(0) % loops.max(1)
}
