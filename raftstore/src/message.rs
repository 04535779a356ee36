//! The mailbox of a raft loop, and its messages: from other stores, request threads, its apply loop, the operator.
//! It holds them in order; from outside it takes a bounded number, from inside all.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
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

/// A message to a raft loop.
#[derive(Debug)]
pub enum StoreMessage {
    /// From a peer on another store.
    Raft(RaftMessage),
    /// Replicate this.
    Propose(Proposal, Waiter),
    /// Report when a view taken from then on holds every write acknowledged before now.
    Read(ReadRequest),
    /// The region's lease runs out and reads go on: renew it.
    RenewLease(RegionId),
    /// A follower serves a read: it is to know at once what is committed.
    BroadcastCommit(RegionId),
    /// Messages to this store were lost.
    Unreachable(StoreId),
    /// Entries were applied.
    Applied(Vec<Applied>),
    /// Split a region.
    Split(SplitRequest, Waiter),
    /// Raise the safe point, in the log of this region.
    RaiseSafePoint(RegionId, u64, Waiter),
    /// Change a region's members.
    ChangeMembers(MembersRequest, Waiter),
    /// Merge a region into its neighbour.
    Merge(MergeRequest, Waiter),
    /// To a target: take a prepared source, if you lead.
    CommitMerge(Box<CommitMergeRequest>),
    /// To a source: its target wants its place here.
    Claim(Box<Claim>),
    /// To a target: the source that it claimed is out of the way.
    PeerFrozen {
        /// The target.
        target: RegionId,
        /// The source.
        frozen: Box<FrozenPeer>,
        /// Whether the target's log claimed it, and not a snapshot.
        by_log: bool,
    },
    /// To a source: the snapshot that claimed it is not needed.
    UnfreezePeer(RegionId),
    /// To a source: it is merged, and stands so in its record.
    Merged(RegionId, Successor),
    /// A snapshot has arrived and is durable.
    Snapshot(Box<ArrivedSnapshot>),
    /// A snapshot that raft asked for is ready, or could not be made.
    SnapshotMade {
        /// The region.
        region: RegionId,
        /// The snapshot.
        snapshot: Option<RegionSnapshot>,
    },
    /// A snapshot has been sent, or has failed.
    SnapshotSent {
        /// The region.
        region: RegionId,
        /// The peer that it was sent to.
        peer: PeerId,
        /// Whether the peer's store has all of it.
        arrived: bool,
    },
    /// The data of a removed replica is gone.
    Cleared(RegionId),
    /// Give the leadership of a region to the peer on `to`, or to the best follower.
    TransferLeader {
        /// The region.
        region: RegionId,
        /// The store that is to lead it; `None` = the follower that is furthest.
        to: Option<StoreId>,
        /// Receives whether the transfer began; that it was done shows in the region's status.
        done: oneshot::Sender<Result<(), RegionError>>,
    },
    /// Report the progress of a region's peers.
    Progress {
        /// The region, which this store leads.
        region: RegionId,
        /// Receives what the leader knows of each peer.
        done: oneshot::Sender<Result<Vec<PeerProgress>, RegionError>>,
    },
    /// End the loop.
    Stop,
}

/// The sending end of a raft loop's mailbox.
#[derive(Clone, Debug)]
pub struct Mailbox {
    sender: Sender<StoreMessage>,
    waker: Arc<Waker>,
    waiting: Arc<AtomicUsize>,
    waiting_max: usize,
    /// Proposals wait for the batch in flight, whose end wakes the loop.
    is_paced: Arc<AtomicBool>,
}

/// The receiving end.
#[derive(Debug)]
pub struct MailboxReceiver {
    receiver: Receiver<StoreMessage>,
    waker: Arc<Waker>,
    waiting: Arc<AtomicUsize>,
}

/// A mailbox that takes `waiting_max` messages from outside before it refuses.
pub fn mailbox(waiting_max: usize) -> (Mailbox, MailboxReceiver) {
    let (sender, receiver) = crossbeam_channel::unbounded();
    let (waker, waiting) = (Arc::new(Waker::default()), Arc::new(AtomicUsize::new(0)));
    let mailbox =
        Mailbox { sender, waker: waker.clone(), waiting: waiting.clone(), waiting_max, is_paced: Arc::default() };
    (mailbox, MailboxReceiver { receiver, waker, waiting })
}

impl Mailbox {
    /// Leaves a message, unless the mailbox is full or its loop has ended.
    pub fn offer(&self, message: StoreMessage) -> Result<(), Refused> {
        self.offer_unless(message, || false)
    }

    /// As [`Mailbox::offer`], but the loop is not woken for it if, once it has been left, `can_wait` says so.
    pub fn offer_unless(&self, message: StoreMessage, can_wait: impl FnOnce() -> bool) -> Result<(), Refused> {
        if self.waiting.load(Ordering::Relaxed) >= self.waiting_max {
            return Err(Refused::Full);
        }
        self.leave(message)?;
        self.wake_unless(can_wait);
        Ok(())
    }

    /// Wakes the loop for the messages that were left, unless `can_wait` says so.
    pub(crate) fn wake_unless(&self, can_wait: impl FnOnce() -> bool) {
        // What `can_wait` sees was so after the messages were there.
        fence(Ordering::SeqCst);
        if !can_wait() {
            self.waker.wake();
        }
    }

    /// Set by the loop, which looks at its mailbox again before it sleeps.
    pub(crate) fn set_paced(&self, is_paced: bool) {
        self.is_paced.store(is_paced, Ordering::SeqCst);
    }

    pub(crate) fn is_paced(&self) -> bool {
        self.is_paced.load(Ordering::SeqCst)
    }

    /// Leaves the wake-up for a proposal to this thread's burst. False if there is none.
    pub(crate) fn postpone_wake(&self) -> bool {
        crate::burst::postpone(&self.waker)
    }

    /// Leaves a message that must not be refused for want of room: what the loop itself has under way bounds these.
    pub fn push(&self, message: StoreMessage) -> Result<(), Refused> {
        self.leave(message)?;
        self.waker.wake();
        Ok(())
    }

    fn leave(&self, message: StoreMessage) -> Result<(), Refused> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.sender.send(message).map_err(|_| Refused::Ended)
    }
}

/// Reason for which a mailbox did not take a message, which is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// Too many wait.
    Full,
    /// The loop has ended.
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
    /// The next message, if one is there.
    pub fn try_next(&self) -> Option<StoreMessage> {
        let message = self.receiver.try_recv().ok()?;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        Some(message)
    }

    /// Lets senders wake the caller, who sleeps in `poller` from now on.
    pub(crate) fn connect_waker(&self, poller: &dyn Poller) {
        self.waker.connect(poller.waker());
    }

    /// The next message, after what `poller` has read; waits there at most `timeout` for it, perhaps less.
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

    /// Messages that wait.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_is_woken_for_what_can_wait() {
        let (mailbox, receiver) = mailbox(10);
        let look = || {
            // From here on, senders see that the loop waits.
            mailbox.offer_unless(StoreMessage::Stop, || true).unwrap();
            assert!(receiver.waker.is_waiting());
            mailbox.offer_unless(StoreMessage::Stop, || false).unwrap();
            assert!(!receiver.waker.is_waiting());
            receiver.try_next()
        };
        assert!(receiver.waker.sleep(look, || panic!("something is there")).is_some());
    }
}
