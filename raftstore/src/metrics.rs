//! Metrics of the raft loops. Made once, looked up never: the node registers them with its registry. Times in seconds,
//! as the field's dashboards expect.

use prometheus::core::Collector;
use prometheus::{Histogram, HistogramOpts, IntCounter, exponential_buckets};

/// Counters and histograms of replication on one store.
#[derive(Debug)]
pub struct RaftMetrics {
    /// Messages taken in by one iteration of a raft loop.
    ready_messages: Histogram,
    /// The same under its first name, for dashboards that have it.
    round_messages: Histogram,
    /// Raft messages that the network refused at once (queue full, store unknown).
    pub messages_refused: IntCounter,
    /// Messages with entries that were dropped because apply is behind.
    pub appends_dropped: IntCounter,
    /// Reads served under the lease.
    pub lease_reads: IntCounter,
    /// Reads that asked the quorum.
    pub quorum_reads: IntCounter,
    /// Stale reads that a replica served without asking anybody.
    resolved_ts_reads: IntCounter,
    /// The same under its first name, for dashboards that have it.
    settled_reads: IntCounter,
    log_write_synced: Histogram,
    log_write_unsynced: Histogram,
}

impl Default for RaftMetrics {
    fn default() -> Self {
        let seconds = || exponential_buckets(16e-6, 2.0, 18).expect("constant buckets are valid");
        let counts = || exponential_buckets(1.0, 2.0, 13).expect("constant buckets are valid");
        let histogram = |name: &str, help: &str, buckets| {
            Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets)).expect("constant names are valid")
        };
        let counter = |name: &str, help: &str| IntCounter::new(name, help).expect("constant names are valid");
        Self {
            ready_messages: histogram(
                "nokv_raft_ready_messages",
                "Messages processed by one iteration of a raft loop.",
                counts(),
            ),
            round_messages: histogram(
                "nokv_raft_round_messages",
                "Deprecated alias of nokv_raft_ready_messages.",
                counts(),
            ),
            messages_refused: counter(
                "nokv_raft_messages_refused_total",
                "Raft messages that the transport refused to send.",
            ),
            appends_dropped: counter(
                "nokv_raft_appends_dropped_total",
                "Raft messages with entries that were dropped because this store applies too slowly.",
            ),
            lease_reads: counter("nokv_raft_lease_reads_total", "Read views served under the leader's lease."),
            quorum_reads: counter("nokv_raft_quorum_reads_total", "Read views that required confirmation by a quorum."),
            resolved_ts_reads: counter(
                "nokv_raft_resolved_ts_reads_total",
                "Read views below the resolved timestamp that were served without contacting the leader.",
            ),
            settled_reads: counter(
                "nokv_raft_settled_reads_total",
                "Deprecated alias of nokv_raft_resolved_ts_reads_total.",
            ),
            log_write_synced: histogram(
                "nokv_raft_log_write_synced_seconds",
                "Duration of a raft loop's log write with sync, in seconds.",
                seconds(),
            ),
            log_write_unsynced: histogram(
                "nokv_raft_log_write_unsynced_seconds",
                "Duration of a raft loop's log write without sync, in seconds.",
                seconds(),
            ),
        }
    }
}

impl RaftMetrics {
    /// Counts the messages that one iteration of a raft loop has taken in.
    pub fn observe_ready_messages(&self, count: usize) {
        self.ready_messages.observe(count as f64);
        self.round_messages.observe(count as f64);
    }

    /// The histogram of log writes with or without a sync.
    pub fn log_write(&self, synced: bool) -> &Histogram {
        if synced { &self.log_write_synced } else { &self.log_write_unsynced }
    }

    /// Counts a stale read that this replica served without asking anybody.
    pub fn count_resolved_ts_read(&self) {
        self.resolved_ts_reads.inc();
        self.settled_reads.inc();
    }

    /// Stale reads that this replica served without asking anybody, so far.
    pub fn resolved_ts_reads(&self) -> u64 {
        self.resolved_ts_reads.get()
    }

    /// All of them, to be registered.
    pub fn collectors(&self) -> Vec<Box<dyn Collector>> {
        vec![
            Box::new(self.ready_messages.clone()),
            Box::new(self.round_messages.clone()),
            Box::new(self.messages_refused.clone()),
            Box::new(self.appends_dropped.clone()),
            Box::new(self.lease_reads.clone()),
            Box::new(self.quorum_reads.clone()),
            Box::new(self.resolved_ts_reads.clone()),
            Box::new(self.settled_reads.clone()),
            Box::new(self.log_write_synced.clone()),
            Box::new(self.log_write_unsynced.clone()),
        ]
    }
}
