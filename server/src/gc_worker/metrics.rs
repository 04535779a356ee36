//! What garbage collection counts.
//! Looked up once, when the node starts; the pages render it.

use nokv_percolator::Timestamp;
use prometheus::core::Collector;
use prometheus::{IntCounter, IntGauge};

/// The counters.
#[derive(Debug)]
pub struct GcMetrics {
    /// The safe point's physical part, in seconds since 1970.
    safe_point: IntGauge,
    /// The same in milliseconds, for dashboards that have it under its first name.
    safe_point_ms: IntGauge,
    /// Regions that are still to be looked through.
    pub(super) regions_due: IntGauge,
    /// Regions looked through.
    pub(super) regions: IntCounter,
    /// Regions given up half-way, to be tried again.
    pub(super) given_up: IntCounter,
    /// Records looked at.
    pub(crate) seen: IntCounter,
    /// Records removed.
    pub(crate) removed: IntCounter,
    /// Bytes of the batches that removed them.
    pub(super) batch_bytes: IntCounter,
}

impl Default for GcMetrics {
    fn default() -> Self {
        let counter = |name, help| IntCounter::new(name, help).expect("constant names are valid");
        let gauge = |name, help| IntGauge::new(name, help).expect("constant names are valid");
        Self {
            safe_point: gauge(
                "nokv_gc_safe_point_unix_seconds",
                "GC safe point in seconds since the Unix epoch; 0 if not set.",
            ),
            safe_point_ms: gauge(
                "nokv_gc_safe_point_ms",
                "GC safe point in milliseconds since the Unix epoch; prefer the metric in seconds.",
            ),
            regions_due: gauge(
                "nokv_gc_regions_due",
                "Regions led by this store that are waiting for garbage collection.",
            ),
            regions: counter("nokv_gc_regions_total", "Regions scanned by garbage collection."),
            given_up: counter(
                "nokv_gc_regions_given_up_total",
                "Region scans that were interrupted and will be retried.",
            ),
            seen: counter("nokv_gc_records_seen_total", "Records scanned by garbage collection."),
            removed: counter("nokv_gc_records_removed_total", "Records deleted by garbage collection."),
            batch_bytes: counter("nokv_gc_batch_bytes_total", "Bytes of the write batches of garbage collection."),
        }
    }
}

impl GcMetrics {
    pub(super) fn safe_point_is(&self, safe_point: Timestamp) {
        let ms = i64::try_from(safe_point.physical_ms()).unwrap_or(i64::MAX);
        self.safe_point_ms.set(ms);
        self.safe_point.set(ms / 1_000);
    }

    /// Regions looked through so far.
    pub fn looked_through(&self) -> u64 {
        self.regions.get()
    }

    /// All of them, to be registered.
    pub fn collectors(&self) -> Vec<Box<dyn Collector>> {
        let gauges = [&self.safe_point, &self.safe_point_ms, &self.regions_due];
        let counters = [&self.regions, &self.given_up, &self.seen, &self.removed, &self.batch_bytes];
        let gauges = gauges.into_iter().map(|gauge| Box::new(gauge.clone()) as Box<dyn Collector>);
        gauges.chain(counters.into_iter().map(|counter| Box::new(counter.clone()) as Box<dyn Collector>)).collect()
    }
}
