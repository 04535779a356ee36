//! The rate limit of a node's backups. Full backups and the log backup each keep to it separately.
//! A change applies from the next file.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Bytes per second, or 0 for no limit, which is the default. Clones share the value.
#[derive(Clone, Debug, Default)]
pub struct BackupRate(Arc<AtomicU64>);

impl BackupRate {
    /// The limit.
    pub fn bytes_per_s(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Changes the limit.
    pub fn set(&self, bytes_per_s: u64) {
        self.0.store(bytes_per_s, Ordering::Relaxed);
    }

    /// The time that so many bytes must take at least.
    pub(crate) fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_micros(bytes.saturating_mul(1_000_000).checked_div(self.bytes_per_s()).unwrap_or(0))
    }
}
