//! The mailbox of a raft loop and its message types. Messages come from other stores, request threads, the apply loop
//! and the operator, and are delivered in order. External messages are rejected when the mailbox is full. Internal
//! messages are always accepted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};
use futures_channel::oneshot;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::{PeerId, Poller, RegionId, StoreId};

use crate::RegionError;
use crate::apply::Applied;
use crate::merge::{Claim, CommitMergeRequest, FrozenPeer, MergeRequest, Successor};
use crate::request::{MembersRequest, PeerProgress, Proposal, ReadRequest, SplitRequest, Waiter};
use crate::snapshot::{ArrivedSnapshot, RegionSnapshot};
use crate::waker::Waker;

/// The maximum number of messages that an iteration takes after its wait. This bounds the time between two syncs, and
/// between two polls of the network.
const MESSAGES_PER_ITERATION_MAX: usize = 4_096;

/// A message to a raft loop.
#[derive(Debug)]
pub enum StoreMessage {
    /// A Raft message from a peer on another store.
    Raft(RaftMessage),
    /// Replicate a write.
    Propose(Proposal, Waiter),
    /// A ReadIndex request. It completes when a new view would contain every write acknowledged before the request.
    Read(ReadRequest),
    /// Renew the region's lease, which is about to expire while reads continue.
    RenewLease(RegionId),
    /// Send the commit index to the followers immediately, because a follower read is waiting for it.
    BroadcastCommit(RegionId),
    /// Messages to the given store were lost.
    Unreachable(StoreId),
    /// Entries were applied.
    Applied(Vec<Applied>),
    /// Split a region.
    Split(SplitRequest, Waiter),
    /// Raise the safe point, in the log of this region.
    RaiseSafePoint(RegionId, u64, Waiter),
    /// Change a region's members.
    ChangeMembers(MembersRequest, Waiter),
    /// Merge a region into an adjacent region.
    Merge(MergeRequest, Waiter),
    /// Sent to the target of a merge: if the peer is the leader, it proposes to commit the merge of the prepared
    /// source.
    CommitMerge(Box<CommitMergeRequest>),
    /// Sent to the source of a merge: the target needs the source's key range on this store.
    Claim(Box<Claim>),
    /// Sent to the target of a merge: the source peer that it claimed is now frozen.
    PeerFrozen {
        /// The target region.
        target: RegionId,
        /// The frozen source peer.
        frozen: Box<FrozenPeer>,
        /// True if the claim came from the target's log, false if it came from a snapshot.
        by_log: bool,
    },
    /// Sent to the source of a merge: the snapshot that claimed its range is no longer needed.
    UnfreezePeer(RegionId),
    /// Sent to the source of a merge: the merge is complete and is stored in the source's region record.
    Merged(RegionId, Successor),
    /// A snapshot has arrived and is durable.
    Snapshot(Box<ArrivedSnapshot>),
    /// A snapshot that Raft requested was generated, or the generation failed.
    SnapshotMade {
        /// The region.
        region: RegionId,
        /// The snapshot, or `None` after a failure.
        snapshot: Option<RegionSnapshot>,
    },
    /// A snapshot has been sent, or has failed.
    SnapshotSent {
        /// The region.
        region: RegionId,
        /// The peer that it was sent to.
        peer: PeerId,
        /// Whether the peer's store received the whole snapshot.
        arrived: bool,
    },
    /// The data of a removed replica has been deleted.
    Cleared(RegionId),
    /// Transfer the leadership of a region.
    TransferLeader {
        /// The region.
        region: RegionId,
        /// The store of the new leader. `None` selects the most up-to-date follower.
        to: Option<StoreId>,
        /// Receives whether the transfer started. The region's status shows when it has finished.
        done: oneshot::Sender<Result<(), RegionError>>,
    },
    /// Report the progress of a region's peers.
    Progress {
        /// The region, which this store leads.
        region: RegionId,
        /// Receives the replication progress of each peer.
        done: oneshot::Sender<Result<Vec<PeerProgress>, RegionError>>,
    },
    /// Stop the loop.
    Stop,
}

/// The numbers of messages that have entered and left a mailbox.
#[derive(Debug, Default)]
struct Counts {
    queued: AtomicU64,
    taken: AtomicU64,
}

impl Counts {
    fn waiting(&self) -> usize {
        // On a sender's thread, the loop may take newer messages between the two loads.
        let waiting = self.queued.load(Ordering::Relaxed).saturating_sub(self.taken.load(Ordering::Relaxed));
        usize::try_from(waiting).unwrap_or(usize::MAX)
    }
}

/// The sending end of a raft loop's mailbox.
#[derive(Clone, Debug)]
pub struct Mailbox {
    sender: Sender<StoreMessage>,
    waker: Arc<Waker>,
    counts: Arc<Counts>,
    waiting_max: usize,
    /// Set while new proposals wait for the batch in flight. The commit of that batch wakes the loop.
    is_paced: Arc<AtomicBool>,
}

/// The receiving end of a raft loop's mailbox.
#[derive(Debug)]
pub struct MailboxReceiver {
    receiver: Receiver<StoreMessage>,
    waker: Arc<Waker>,
    counts: Arc<Counts>,
}

/// Creates a mailbox that rejects external messages while `waiting_max` messages are queued.
pub fn mailbox(waiting_max: usize) -> (Mailbox, MailboxReceiver) {
    let (sender, receiver) = crossbeam_channel::unbounded();
    let (waker, counts) = (Arc::new(Waker::default()), Arc::new(Counts::default()));
    let mailbox =
        Mailbox { sender, waker: waker.clone(), counts: counts.clone(), waiting_max, is_paced: Arc::default() };
    (mailbox, MailboxReceiver { receiver, waker, counts })
}

impl Mailbox {
    /// Queues a message and wakes the loop. Fails if the mailbox is full or the loop has exited.
    pub fn offer(&self, message: StoreMessage) -> Result<(), Refused> {
        self.offer_unless(message, || false)
    }

    /// Like [`Mailbox::offer`], but does not wake the loop if `can_wait` returns true. `can_wait` is called after the
    /// message is queued.
    pub fn offer_unless(&self, message: StoreMessage, can_wait: impl FnOnce() -> bool) -> Result<(), Refused> {
        if self.counts.waiting() >= self.waiting_max {
            return Err(Refused::Full);
        }
        self.push_to_queue(message)?;
        self.wake_unless(can_wait);
        Ok(())
    }

    /// Wakes the loop to process the queued messages, unless `can_wait` returns true.
    pub(crate) fn wake_unless(&self, can_wait: impl FnOnce() -> bool) {
        // The fence orders the loads in `can_wait` after the messages were queued.
        fence(Ordering::SeqCst);
        if !can_wait() {
            self.waker.wake();
        }
    }

    /// Only the loop calls this. It must check its mailbox again before it sleeps.
    pub(crate) fn set_paced(&self, is_paced: bool) {
        self.is_paced.store(is_paced, Ordering::SeqCst);
    }

    pub(crate) fn is_paced(&self) -> bool {
        self.is_paced.load(Ordering::SeqCst)
    }

    /// Postpones the wake-up until this thread's burst of proposals ends. Returns false if the thread is not in a
    /// burst.
    pub(crate) fn postpone_wake(&self) -> bool {
        crate::burst::postpone(&self.waker)
    }

    /// Queues an internal message even if the mailbox is full. The loop's own work in flight bounds the number of these
    /// messages.
    pub fn push(&self, message: StoreMessage) -> Result<(), Refused> {
        self.push_to_queue(message)?;
        self.waker.wake();
        Ok(())
    }

    /// The number of messages that have been queued since the mailbox was created.
    pub(crate) fn queued(&self) -> u64 {
        self.counts.queued.load(Ordering::Relaxed)
    }

    /// The number of messages that the loop has taken since the mailbox was created.
    pub(crate) fn taken(&self) -> u64 {
        self.counts.taken.load(Ordering::Relaxed)
    }

    fn push_to_queue(&self, message: StoreMessage) -> Result<(), Refused> {
        self.counts.queued.fetch_add(1, Ordering::Relaxed);
        self.sender.send(message).map_err(|_| Refused::Ended)
    }
}

/// The reason why a mailbox rejected a message. The message is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// Too many messages are queued.
    Full,
    /// The loop has exited.
    Ended,
}

impl From<Refused> for RegionError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Full => {
                let reason = "too many requests are queued for the raft loop".to_owned();
                RegionError::ServerIsBusy { reason, backoff_ms: 50 }
            }
            Refused::Ended => RegionError::stopping(),
        }
    }
}

impl MailboxReceiver {
    /// Returns the next message without blocking.
    pub fn try_next(&self) -> Option<StoreMessage> {
        let message = self.receiver.try_recv().ok()?;
        self.counts.taken.fetch_add(1, Ordering::Relaxed);
        Some(message)
    }

    /// Returns the messages of one iteration without blocking.
    pub fn next_batch(&self) -> impl Iterator<Item = StoreMessage> {
        std::iter::from_fn(|| self.try_next()).take(MESSAGES_PER_ITERATION_MAX)
    }

    /// Makes senders wake `poller`, in which the raft loop sleeps from now on.
    pub(crate) fn connect_waker(&self, poller: &dyn Poller) {
        self.waker.connect(poller.waker());
    }

    /// Polls the network and returns the next message. If the mailbox is empty, sleeps in `poller` for at most
    /// `timeout`, and may return early.
    pub fn next_within(&self, poller: &mut dyn Poller, timeout: Duration) -> Option<StoreMessage> {
        let mut message = self.try_next();
        if message.is_some() || timeout.is_zero() {
            poller.sleep(Duration::ZERO);
        } else {
            message = self.waker.sleep(|| self.try_next(), || poller.sleep(timeout));
        }
        poller.take_in();
        message.or_else(|| self.try_next())
    }

    /// The number of queued messages.
    pub fn waiting(&self) -> usize {
        self.counts.waiting()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_that_can_wait_does_not_wake_the_loop() {
        let (mailbox, receiver) = mailbox(10);
        let look = || {
            // From here on, senders see that the loop is waiting.
            mailbox.offer_unless(StoreMessage::Stop, || true).unwrap();
            assert!(receiver.waker.is_waiting());
            mailbox.offer_unless(StoreMessage::Stop, || false).unwrap();
            assert!(!receiver.waker.is_waiting());
            receiver.try_next()
        };
        assert!(receiver.waker.sleep(look, || panic!("something is there")).is_some());
    }
}
