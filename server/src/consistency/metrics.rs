//! Metrics of the consistency check.
//! Checks are counted on the region's leader, bytes and inconsistent replicas on the store that has the replica.

use nokv_proto::nokvpb::check_region_response::Verdict;
use prometheus::core::Collector;
use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts};

/// The metrics.
#[derive(Debug)]
pub struct CheckMetrics {
    checks: IntCounterVec,
    pub(super) bytes: IntCounter,
    /// Commit records that were found without their value.
    pub missing_values: IntCounter,
    pub(super) inconsistent_replicas: IntGauge,
}

impl Default for CheckMetrics {
    fn default() -> Self {
        let valid = "constant names are valid";
        let counter = |name, help| IntCounter::new(name, help).expect(valid);
        let checks = Opts::new("nokv_consistency_checks_total", "Consistency checks led by this store, by result.");
        let inconsistent = "Replicas on this store that failed their last consistency check.";
        let metrics = Self {
            checks: IntCounterVec::new(checks, &["result"]).expect(valid),
            bytes: counter("nokv_consistency_hashed_bytes_total", "Bytes hashed for consistency checks."),
            missing_values: counter(
                "nokv_consistency_missing_values_total",
                "Commit records that consistency checks found without their value.",
            ),
            inconsistent_replicas: IntGauge::new("nokv_consistency_failed_replicas", inconsistent).expect(valid),
        };
        // An alert on the increase of a counter needs its zero.
        for verdict in [Verdict::Consistent, Verdict::Incomplete, Verdict::Mismatch, Verdict::NoMajority] {
            metrics.checks(verdict);
        }
        metrics
    }
}

impl CheckMetrics {
    /// The counter of the checks with this result.
    pub fn checks(&self, verdict: Verdict) -> IntCounter {
        self.checks.with_label_values(&[verdict.as_str_name().to_lowercase()])
    }

    /// All of them, to be registered.
    pub fn collectors(&self) -> Vec<Box<dyn Collector>> {
        vec![
            Box::new(self.checks.clone()),
            Box::new(self.bytes.clone()),
            Box::new(self.missing_values.clone()),
            Box::new(self.inconsistent_replicas.clone()),
        ]
    }
}
