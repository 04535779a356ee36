//! Limits and timeouts of the gRPC network. Receiver and sender read the same numbers, so every node of a cluster
//! should run with the same ones.

use std::time::Duration;

/// Limits and timeouts of the gRPC network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrpcOptions {
    /// Maximum number of messages queued for one store.
    pub queue_messages_max: usize,
    /// Maximum size of the messages queued for one store, encoded. One message is always queued, whatever its size.
    pub queue_bytes_max: usize,
    /// Maximum size of a raft message, encoded. Larger ones are refused when sent and when received.
    pub message_bytes_max: usize,
    /// Maximum size of a frame's messages, encoded (a larger message has a frame of its own).
    pub batch_bytes_max: usize,
    /// Timeout of a connection attempt, name lookup included.
    pub connect_timeout: Duration,
    /// Time without data after which a connection is probed …
    pub keepalive_interval: Duration,
    /// … and the timeout of that probe.
    pub keepalive_timeout: Duration,
    /// Stall timeout: a connection that accepts no bytes for this long while messages wait is closed. It has to be long
    /// enough for the largest message on the slowest line: 16 MiB in 5 s is 27 Mbit/s.
    pub stall_timeout: Duration,
    /// The pause after a failed attempt; it doubles with each further one …
    pub backoff_min: Duration,
    /// … up to this. Each pause is shortened at random by up to a half, so that stores do not dial in step.
    pub backoff_max: Duration,
    /// Maximum number of snapshots that are sent at the same time, and of those that are received; further ones wait in
    /// turn.
    pub snapshots_sending_max: usize,
    /// Rate at which each snapshot is sent, in bytes a second. 0 = as fast as the receiver takes it.
    pub snapshot_bytes_per_s_max: u64,
    /// Stall timeout: a snapshot fails if no chunk of it moves for this long.
    pub snapshot_stall_timeout: Duration,
    /// Timeout for reading a chunk of a snapshot, and for the receiver's response to the last one.
    pub snapshot_timeout: Duration,
}

impl Default for GrpcOptions {
    fn default() -> GrpcOptions {
        GrpcOptions {
            queue_messages_max: 32_768,
            queue_bytes_max: 32 << 20,
            message_bytes_max: 16 << 20,
            batch_bytes_max: 1 << 20,
            connect_timeout: Duration::from_secs(2),
            keepalive_interval: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(3),
            stall_timeout: Duration::from_secs(5),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(2),
            snapshots_sending_max: 4,
            snapshot_bytes_per_s_max: 100 << 20,
            snapshot_stall_timeout: Duration::from_secs(30),
            snapshot_timeout: Duration::from_secs(600),
        }
    }
}

impl GrpcOptions {
    /// Maximum size of a frame from a sender with these options: a receiver must be willing to decode it.
    #[must_use]
    pub fn frame_bytes_max(&self) -> usize {
        // A message in a frame is preceded by its tag and its length.
        self.batch_bytes_max.max(self.message_bytes_max + 16)
    }
}
