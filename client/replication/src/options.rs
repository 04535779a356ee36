//! Settings of a replicator.
//! They bound its memory: about `in_flight` times `batch_bytes`, besides what the change feed has received.

use std::time::Duration;

/// Settings of a replicator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Batches of changes, or pages of a copy, that are on their way at once; fewer on a slow link. Default 16.
    pub in_flight: usize,
    /// Size at which a batch of changes is full. Default 1 MiB.
    pub batch_bytes: usize,
    /// The most keys in one step, up to 4,096, which is the default.
    pub step_keys: u32,
    /// How long a switchover waits for the standby to catch up, each time that it does. Default 30 s.
    pub catch_up_max: Duration,
}

/// The stores' limit.
const STEP_KEYS_MAX: u32 = 4_096;

impl Default for Options {
    fn default() -> Self {
        Options { in_flight: 16, batch_bytes: 1 << 20, step_keys: STEP_KEYS_MAX, catch_up_max: Duration::from_secs(30) }
    }
}

impl Options {
    pub(crate) fn within_limits(self) -> Self {
        Options {
            in_flight: self.in_flight.max(1),
            batch_bytes: self.batch_bytes.max(1),
            step_keys: self.step_keys.clamp(1, STEP_KEYS_MAX),
            ..self
        }
    }
}
