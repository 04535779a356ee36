//! The interface between replication and a network. Both sides return at once; waiting, retrying and forgetting are the
//! network's own business.

use std::fmt::Debug;
use std::time::Duration;

use nokv_proto::raft_serverpb::RaftMessage;

use crate::{OutgoingSnapshot, SnapshotSink, StoreId};

/// Sends raft messages to other stores. Every call returns at once: a dead or slow store costs its own messages only.
pub trait Network: Debug + Send + Sync + 'static {
    /// Queues `message` for the store `to`. Raft messages may be lost, repeated and reordered; raft copes.
    ///
    /// # Errors
    /// The message is dropped and the error says why; the sender reports to raft that the peer is unreachable.
    fn send(&self, to: StoreId, message: RaftMessage) -> Result<(), SendRefused>;

    /// Writes the messages of this thread out, as far as that needs no waiting. To be called after every run of
    /// messages; one that is never followed by it may stay in the queue.
    fn flush(&self) {}

    /// Begins to send `message` (which describes a snapshot) and its chunks to the store `to`, on a stream of their own
    /// and never faster than the receiver takes them. The report is always sent, at the latest after the network's own
    /// deadline.
    fn send_snapshot(&self, to: StoreId, message: RaftMessage, snapshot: OutgoingSnapshot);
}

/// Sleep of a raft loop's thread while it has nothing to do. With the poller of a network, the thread itself reads
/// messages; otherwise another one would have to be woken in between.
pub trait Poller: Debug + Send {
    /// Sleeps until a message arrives or the waker is called, perhaps less, and for `timeout` at most; zero only polls.
    fn sleep(&mut self, timeout: Duration);

    /// Hands the messages that had arrived by the end of the last sleep to the inbox.
    fn take_in(&mut self);

    /// Ends the sleep, or the next one if nobody sleeps.
    fn waker(&self) -> Box<dyn Fn() + Send + Sync>;
}

/// Receiver of other stores' messages. Called from network threads; every call returns at once.
pub trait Inbox: Debug + Send + Sync + 'static {
    /// A raft message for a peer of this store. It is dropped without a word when this store's mailbox is full.
    fn raft_message(&self, message: RaftMessage);

    /// Messages to `store` were lost (connection refused or broken); reported at most once per connection attempt.
    fn unreachable(&self, store: StoreId);

    /// Begins to receive a snapshot, described by `message`; its chunks go to the sink. May wait for the disk.
    ///
    /// # Errors
    /// It is not accepted, now or at all; the text says why and goes back to the sender.
    fn snapshot(&self, message: RaftMessage) -> Result<Box<dyn SnapshotSink>, String>;
}

/// Reason why a message was not queued. Whatever it is, the message is gone and raft will send again if needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendRefused {
    /// The address book has no such store. Sending again helps once the book has it.
    #[error("no address is known for the store")]
    UnknownStore,
    /// The store's queue is full: it is down, or slower than we are. Later messages may pass.
    #[error("the send queue for the store is full")]
    QueueFull,
    /// The last connection attempt failed and the next is not due yet. The attempt was reported to
    /// [`Inbox::unreachable`].
    #[error("the store is not connected, and the next attempt is not due yet")]
    Disconnected,
    /// The message is over the size that a receiver takes: it can never pass, so the sender must make smaller ones.
    #[error("the message is larger than the receiver's limit")]
    TooLarge,
}
