//! The traits between Raft replication and the network. Sending and delivering a message never block: the network
//! implementation does all queueing, reconnecting and dropping.

use std::fmt::Debug;
use std::time::Duration;

use nokv_proto::raft_serverpb::RaftMessage;

use crate::{OutgoingSnapshot, SnapshotSink, StoreId};

/// Sends Raft messages to other stores. No call blocks, so a dead or slow store delays only its own messages.
pub trait Network: Debug + Send + Sync + 'static {
    /// Queues `message` for the store `to`. Messages may be lost, duplicated or reordered, which Raft tolerates.
    ///
    /// # Errors
    /// If the message was dropped. The caller should report the peer as unreachable to Raft.
    fn send(&self, to: StoreId, message: RaftMessage) -> Result<(), SendRefused>;

    /// Writes as many queued messages as possible without blocking. Call this after every series of sends, or the
    /// messages may stay in the queue.
    fn flush(&self) {}

    /// Starts to send a snapshot, described by `message`, to the store `to`. The chunks use a separate stream with flow
    /// control. The result is always reported, at the latest when the network's deadline expires.
    fn send_snapshot(&self, to: StoreId, message: RaftMessage, snapshot: OutgoingSnapshot);

    /// How long every snapshot to the store `to` has failed for lack of a connection. Zero once the store has accepted
    /// or rejected a snapshot.
    fn snapshot_outage(&self, _to: StoreId) -> Duration {
        Duration::ZERO
    }
}

/// Blocks a raft loop's thread while it is idle. With a network's poller, that thread also reads the incoming messages
/// itself, which saves waking another thread.
pub trait Poller: Debug + Send {
    /// Blocks until a message arrives, the waker is called or `timeout` expires. It may return early. A zero timeout
    /// only polls.
    fn sleep(&mut self, timeout: Duration);

    /// Delivers to the inbox the messages that had arrived when the last `sleep` returned.
    fn take_in(&mut self);

    /// Returns a function that interrupts the current `sleep`, or the next one if the thread is not sleeping.
    fn waker(&self) -> Box<dyn Fn() + Send + Sync>;
}

/// Receives messages from other stores. It is called from network threads, and only `snapshot` may block.
pub trait Inbox: Debug + Send + Sync + 'static {
    /// Delivers a Raft message to a peer on this store. The message is silently dropped if the mailbox is full.
    fn raft_message(&self, message: RaftMessage);

    /// Messages to `store` were lost (connection refused or broken); reported at most once per connection attempt.
    fn unreachable(&self, store: StoreId);

    /// Starts to receive the snapshot that `message` describes, and returns the sink for its chunks. May block on the
    /// disk.
    ///
    /// # Errors
    /// If the snapshot is rejected, temporarily or permanently. The reason is returned to the sender.
    fn snapshot(&self, message: RaftMessage) -> Result<Box<dyn SnapshotSink>, String>;
}

/// The reason why a message was not queued. The message is dropped in every case, and Raft retransmits as needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendRefused {
    /// The store is not in the address book. A retry can succeed after the store is added.
    #[error("no address is known for the store")]
    UnknownStore,
    /// The store's queue is full, because the store is down or slow. Later messages may be accepted.
    #[error("the send queue for the store is full")]
    QueueFull,
    /// The last connection attempt failed and the next is not due yet. The attempt was reported to
    /// [`Inbox::unreachable`].
    #[error("the store is not connected, and the next attempt is not due yet")]
    Disconnected,
    /// The message exceeds the receiver's size limit. A retry cannot succeed, so the sender must build smaller
    /// messages.
    #[error("the message is larger than the receiver's limit")]
    TooLarge,
}
