//! Routing of messages to raft loops: each goes to the one that owns the region. A region stays with the loop that it
//! was created in while the node runs; after a restart its id decides.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::RegionId;
use parking_lot::Mutex;

use crate::message::{Mailbox, Refused, StoreMessage};
use crate::read_delegate::{ReadDelegate, ReadDelegates};
use crate::store::Job;

/// No region has this id. In `StoreMessage::Cleared` it says that jobs wait: that enum is public, and cannot grow.
pub(crate) const JOBS_WAIT: RegionId = RegionId(0);

/// Messages kept for regions to come; further ones push out the lowest region's.
const EARLY_MESSAGES_MAX: usize = 1_024;

/// The mailboxes of all raft loops of a store.
#[derive(Debug)]
pub struct Mailboxes {
    delegates: Arc<ReadDelegates>,
    by_loop: Vec<Mailbox>,
    /// The last message to each region that this store does not have yet, since the split that creates it is not
    /// applied here while its first leader campaigns already. All loops share it: the message arrives at the loop of
    /// the region's id, and the region is created in that of its parent.
    early: Mutex<BTreeMap<RegionId, RaftMessage>>,
    /// The steps of a recovery, by loop.
    jobs: Mutex<BTreeMap<usize, Vec<Job>>>,
    /// Messages of other stores are dropped.
    pub(crate) is_isolated: AtomicBool,
    /// No snapshot may replace data.
    pub(crate) refuses_snapshots: AtomicBool,
}

/// Wakes a raft loop for a proposal that was left quietly.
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

    /// The number of that loop. Retired replicas count, too.
    pub(crate) fn slot_of(&self, region: RegionId) -> usize {
        if self.by_loop.len() == 1 {
            return 0;
        }
        let slot = self.delegates.table().read().delegates.get(&region).map(|delegate| delegate.slot());
        slot.unwrap_or_else(|| home_loop(region, self.by_loop.len()))
    }

    /// Leaves a job for a loop. It is dropped if the loop has ended.
    pub(crate) fn submit(&self, slot: usize, job: Job) {
        self.jobs.lock().entry(slot).or_default().push(job);
        if self.of_loop(slot).push(StoreMessage::Cleared(JOBS_WAIT)).is_err() {
            self.take_jobs(slot);
        }
    }

    /// Removes the jobs that were left for a loop.
    pub(crate) fn take_jobs(&self, slot: usize) -> Vec<Job> {
        self.jobs.lock().remove(&slot).unwrap_or_default()
    }

    pub(crate) fn of_loop(&self, slot: usize) -> &Mailbox {
        self.by_loop.get(slot).expect("a store has at least one raft loop, as Config::check demands")
    }

    /// Leaves a proposal for `region`; its loop is woken when the result is dropped. As long as the region's entries
    /// under way keep it from being taken up, nobody is woken for it: their commit does that.
    pub(crate) fn offer_proposal(&self, region: RegionId, message: StoreMessage) -> Result<WakeOnDrop<'_>, Refused> {
        let delegate = self.delegates.get(region).ok();
        let mailbox = delegate.as_ref().map_or_else(|| self.of(region), |delegate| self.of_loop(delegate.slot()));
        mailbox.offer_unless(message, || true).map(|()| WakeOnDrop { mailbox, delegate })
    }

    /// Keeps a message that the loop `slot` has no peer for.
    pub(crate) fn keep_early(&self, region: RegionId, message: RaftMessage, slot: usize) {
        {
            let mut early = self.early.lock();
            early.insert(region, message);
            if early.len() > EARLY_MESSAGES_MAX {
                early.pop_first();
            }
        }
        // Another loop may have created the region since the message was routed, and looked for it too soon.
        let owner = self.delegates.get(region).ok().map(|delegate| delegate.slot()).filter(|owner| *owner != slot);
        if let Some(owner) = owner
            && let Some(message) = self.take_early(region)
        {
            // A full mailbox loses the message; raft repeats what matters.
            let _ = self.of_loop(owner).offer(StoreMessage::Raft(message));
        }
    }

    /// Removes the message that was kept for `region`.
    pub(crate) fn take_early(&self, region: RegionId) -> Option<RaftMessage> {
        self.early.lock().remove(&region)
    }

    /// All of them.
    pub(crate) fn all(&self) -> &[Mailbox] {
        &self.by_loop
    }
}

/// The loop that owns `region` after a restart.
pub(crate) fn home_loop(region: RegionId, loops: usize) -> usize {
    usize::try_from(region.0).unwrap_or(0) % loops.max(1)
}
