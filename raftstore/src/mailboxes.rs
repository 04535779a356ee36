//! Routes each message to the raft loop that owns the message's region. A region that a split creates starts in its
//! parent's loop, and no region changes loops while the node runs. After a restart, the region id determines the loop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_engine::WritePressure;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::RegionId;
use parking_lot::Mutex;

use crate::message::{Mailbox, Refused, StoreMessage};
use crate::read_delegate::ReadDelegates;
use crate::region_size::RegionSize;
use crate::store::Job;

/// A sentinel that turns `StoreMessage::Cleared` into the signal "take your recovery jobs from `Mailboxes::jobs`". The
/// signal has no variant of its own because `StoreMessage` is a public, exhaustive enum, so a new variant would break
/// the crate's API. No region has id 0, so the signal cannot be mistaken for a real `Cleared` message.
pub(crate) const JOBS_PENDING: RegionId = RegionId(0);

/// The maximum number of entries in `Mailboxes::early`. Beyond it, the message with the lowest region id is dropped.
const EARLY_MESSAGES_MAX: usize = 1_024;

/// The mailboxes of all raft loops of a store.
#[derive(Debug)]
pub struct Mailboxes {
    delegates: Arc<ReadDelegates>,
    by_loop: Vec<Mailbox>,
    /// The latest message for each region that does not exist on this store yet, such as a vote request from a new
    /// region whose split this store has not applied. All loops share the map, because the loop that receives the
    /// message (chosen by region id) may differ from the loop that creates the region (the parent's loop).
    early: Mutex<BTreeMap<RegionId, RaftMessage>>,
    /// The recovery jobs that wait to be taken by a loop, by loop index. See `JOBS_PENDING`.
    jobs: Mutex<BTreeMap<usize, Vec<Job>>>,
    /// The size of each region's last received snapshot, until a snapshot of the region is ingested. The size is not a
    /// field of `ArrivedSnapshot`, because other crates can build that struct.
    pub(crate) snapshot_sizes: Mutex<BTreeMap<RegionId, RegionSize>>,
    /// If set, messages from other stores are dropped.
    pub(crate) is_isolated: AtomicBool,
    /// If set, incoming snapshots are rejected.
    pub(crate) refuses_snapshots: AtomicBool,
}

/// A guard for a proposal that was queued without waking the raft loop. Dropping the guard wakes the loop, unless the
/// proposal must wait for the loop's batch in flight anyway, or this thread will wake the loop after further proposals.
pub(crate) struct WakeOnDrop<'a>(&'a Mailbox);

impl Drop for WakeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.wake_unless(|| self.0.is_paced() || self.0.postpone_wake());
    }
}

impl Mailboxes {
    pub(crate) fn new(delegates: Arc<ReadDelegates>, by_loop: Vec<Mailbox>) -> Self {
        Self {
            delegates,
            by_loop,
            early: Mutex::default(),
            jobs: Mutex::default(),
            snapshot_sizes: Mutex::default(),
            is_isolated: AtomicBool::new(false),
            refuses_snapshots: AtomicBool::new(false),
        }
    }

    pub(crate) fn admit_snapshot(&self) -> Result<(), String> {
        if self.refuses_snapshots.load(Ordering::Relaxed) {
            return Err("placement has not accepted the store's disk yet".to_owned());
        }
        // A snapshot would add tables to level 0, and wait for the engine on the raft loop.
        if self.delegates.pressures.own().percent == WritePressure::FULL {
            return Err("flushes or compactions are behind on this store".to_owned());
        }
        Ok(())
    }

    /// The mailbox of the loop that owns `region`. For a region that is not on this store, the region id determines the
    /// loop.
    pub(crate) fn of(&self, region: RegionId) -> &Mailbox {
        self.of_loop(self.slot_of(region))
    }

    /// The index of the loop that owns `region`, even if a recovery has retired the replica. For a region that is not
    /// on this store, the region id determines the loop.
    pub(crate) fn slot_of(&self, region: RegionId) -> usize {
        if self.by_loop.len() == 1 {
            return 0;
        }
        let slot = self.delegates.table().read().delegates.get(&region).map(|delegate| delegate.slot());
        slot.unwrap_or_else(|| region.shard(self.by_loop.len()))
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
    /// the batch in flight. In that case, the commit of that batch wakes the loop.
    pub(crate) fn offer_proposal(&self, region: RegionId, message: StoreMessage) -> Result<WakeOnDrop<'_>, Refused> {
        let mailbox = self.of(region);
        mailbox.offer_unless(message, || true).map(|()| WakeOnDrop(mailbox))
    }

    /// Saves a message for a region that has no peer in the calling loop, `slot`. The loop that later creates the peer
    /// fetches the message with `take_early`.
    pub(crate) fn keep_early(&self, region: RegionId, message: RaftMessage, slot: usize) {
        {
            let mut early = self.early.lock();
            early.insert(region, message);
            if early.len() > EARLY_MESSAGES_MAX {
                early.pop_first();
            }
        }
        // Another loop may have created the region meanwhile, and called `take_early` before the insert above. That
        // loop will not look again, so forward the message to it.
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
