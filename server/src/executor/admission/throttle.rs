//! Flow control. While flushes or compactions are behind, writes that add data wait before they take their latches, and
//! are rejected at full pressure. The backlog then stays below the one at which RocksDB stops the apply loop.
//!
//! The allowed rate halves with every ten percent of pressure. The pressure therefore settles where the rate equals
//! what compaction can take, and that rate need not be measured.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_engine::{Engine, WritePressure};
use nokv_proto::metapb::Region;
use nokv_raftstore::{RegionError, RequestContext};
use nokv_transport::StoreId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::executor::Executor;

/// The allowed rate at the lowest pressure. At full pressure it would be 256 KiB/s.
const BYTES_PER_SECOND_MAX: f64 = (256 << 20) as f64;
const HALVED_EVERY_PERCENT: f64 = 10.0;
/// What a write adds besides its keys and values: timestamps, a commit record, and RocksDB's own overhead.
const OVERHEAD_BYTES: usize = 64;
/// A client's write that would have to wait longer is rejected. The wait must stay well below the clients' timeouts.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// The same for a restore. It is shorter, so that clients go first.
const RESTORE_WAIT_MAX: Duration = Duration::from_millis(100);
/// A shorter wait is left to a later write, because timers are no finer.
const WAIT_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MS: u64 = 200;
/// The attempts of a restore's batch, with a backoff between them.
const RESTORE_ATTEMPTS: usize = 100;

/// A leaky bucket for each store that limits a region of this leader. A region whose stores keep up waits for none.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The bytes that were admitted and have not drained yet, and the time of that figure.
    buckets: Mutex<BTreeMap<StoreId, (f64, Instant)>>,
}

impl Throttle {
    /// Adds a write to the bucket of `store`, and returns the time until the earlier writes have drained. Returns
    /// `None`, and adds nothing, if the write must be rejected.
    fn reserve(&self, (store, percent): (StoreId, u8), bytes: usize, wait_max: Duration) -> Option<Duration> {
        let rate = BYTES_PER_SECOND_MAX * (-f64::from(percent) / HALVED_EVERY_PERCENT).exp2();
        let (mut buckets, now) = (self.buckets.lock(), Instant::now());
        let (level, at) = buckets.entry(store).or_insert((0.0, now));
        (*level, *at) = ((*level - rate * now.duration_since(*at).as_secs_f64()).max(0.0), now);
        let wait = Duration::from_secs_f64(*level / rate);
        (percent < WritePressure::FULL && wait <= wait_max).then(|| {
            *level += (bytes + OVERHEAD_BYTES) as f64;
            wait
        })
    }
}

impl<E: Engine> Executor<E> {
    /// Admits `bytes` of new data to a region that this store leads: checks disk space and memory, and waits for flow
    /// control. Commits, rollbacks and deletions do not call this function.
    pub(crate) async fn admit_data(
        &self,
        region: &Region,
        context: &RequestContext,
        bytes: usize,
    ) -> Result<(), RegionError> {
        self.raftstore.check_room(region, context)?;
        self.check_memory()?;
        self.throttle(region, bytes, WAIT_MAX).await
    }

    /// Like [`Executor::admit_data`], but yields to clients, and retries for 20 seconds while flow control rejects the
    /// batch. A step of a restore writes many batches, and would start again with its first batch after an error.
    pub(crate) async fn admit_restored_data(
        &self,
        region: &Region,
        context: &RequestContext,
        bytes: usize,
    ) -> Result<(), RegionError> {
        self.raftstore.check_room(region, context)?;
        self.check_memory()?;
        for _ in 1..RESTORE_ATTEMPTS {
            if self.throttle(region, bytes, RESTORE_WAIT_MAX).await.is_ok() {
                return Ok(());
            }
            sleep(Duration::from_millis(BACKOFF_MS)).await;
        }
        self.throttle(region, bytes, WAIT_MAX).await
    }

    async fn throttle(&self, region: &Region, bytes: usize, wait_max: Duration) -> Result<(), RegionError> {
        let Some(bottleneck @ (store, _)) = self.raftstore.write_bottleneck(region) else { return Ok(()) };
        let Some(wait) = self.admission.throttle.reserve(bottleneck, bytes, wait_max) else {
            let reason = format!("flushes or compactions are behind on store {store}");
            return Err(RegionError::ServerIsBusy { reason, backoff_ms: BACKOFF_MS });
        };
        if wait >= WAIT_MIN {
            // The box keeps the timer out of the future of every write.
            Box::pin(sleep(wait)).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: StoreId = StoreId(1);

    /// The KiB per second that a client achieves with writes of 64 KiB, one after the other.
    async fn kib_per_second(percent: u8) -> u64 {
        let (throttle, began, mut kib) = (Throttle::default(), Instant::now(), 0);
        while began.elapsed() < Duration::from_secs(10) {
            sleep(throttle.reserve((ONE, percent), 64 << 10, WAIT_MAX).unwrap()).await;
            kib += 64;
        }
        kib / 10
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_halves_with_every_ten_percent() {
        for (percent, expected) in [(50, 8_192), (60, 4_096), (90, 512)] {
            let rate = kib_per_second(percent).await;
            assert!(rate.abs_diff(expected) < expected / 20, "{rate} KiB/s at {percent} %");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_write_delays_later_writes_only_while_the_pressure_lasts() {
        let throttle = Throttle::default();
        assert_eq!(throttle.reserve((ONE, 90), 8 << 20, WAIT_MAX), Some(Duration::ZERO));
        assert_eq!(throttle.reserve((ONE, 90), 1, WAIT_MAX), None, "it would wait for 16 s");
        assert_eq!(
            throttle.reserve((StoreId(2), 90), 1, WAIT_MAX),
            Some(Duration::ZERO),
            "another store has its own bucket"
        );
        assert!(throttle.reserve((ONE, 10), 1, WAIT_MAX).unwrap() < Duration::from_millis(100));
    }
}
