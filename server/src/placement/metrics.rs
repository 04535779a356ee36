//! Placement's metrics: those of timestamps, which are counted as they are allocated, and figures of the whole cluster,
//! which only the leader knows and which are read from its state on request.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_placement::schedule::{Condition, Outcome};
use nokv_placement::state::{StoreRecord, replication_lag_ms};
use nokv_proto::nokvpb::replication_record::Role;
use prometheus::core::Collector;
use prometheus::{Histogram, HistogramOpts, IntCounter, exponential_buckets};

use super::Placement;
use super::leader::leader_state::LeaderState;
use super::problems::census::RegionCounts;

/// Holds of the safe point that are reported, oldest first: users choose their names.
const HOLDS_MAX: usize = 32;

/// What is counted of timestamps.
#[derive(Debug)]
pub(super) struct TimestampMetrics {
    allocated: IntCounter,
    seconds: Histogram,
}

impl Default for TimestampMetrics {
    fn default() -> Self {
        let valid = "names and buckets are valid constants";
        let seconds = HistogramOpts::new("nokv_placement_timestamp_seconds", "Time to allocate a batch of timestamps.");
        Self {
            allocated: IntCounter::new("nokv_placement_timestamps_total", "Timestamps allocated.").expect(valid),
            seconds: Histogram::with_opts(seconds.buckets(exponential_buckets(4e-6, 4.0, 11).expect(valid)))
                .expect(valid),
        }
    }
}

impl TimestampMetrics {
    pub(super) fn count(&self, timestamps: u32, took: Duration) {
        self.allocated.inc_by(timestamps.into());
        self.seconds.observe(took.as_secs_f64());
    }
}

/// The cluster in numbers, as placement's leader sees it.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct ClusterFigures {
    /// Stores by state: `up`, `disconnected`, `down`, `removing` and `tombstone`.
    pub stores: BTreeMap<&'static str, u64>,
    /// All regions.
    pub regions: u64,
    /// Regions with fewer voters on connected stores than they should have.
    pub regions_under_replicated: u64,
    /// Operators that are running.
    pub operators: u64,
    /// Operators that have ended under this leader, by outcome: `done`, `timed_out` and `cancelled`.
    pub operators_ended: BTreeMap<&'static str, u64>,
    /// The setting `gc-life`; zero if the safe point does not advance by itself.
    pub gc_life: Duration,
    /// Age of the safe point that has reached every region, once the stores have reported one.
    pub safe_point_age: Option<Duration>,
    /// The oldest holds of the safe point: `service`, `snapshot` or `standby`, the name, and the timestamp's age.
    pub holds: Vec<(&'static str, String, Duration)>,
    /// The role in replication, `primary` or `standby`, and the standby's lag.
    pub replication: Option<(&'static str, Duration)>,
}

impl<E: Engine> Placement<E> {
    /// The metrics of timestamps and confirmations, to be registered.
    pub fn collectors(&self) -> Vec<Box<dyn Collector>> {
        let TimestampMetrics { allocated, seconds } = &self.inner.timestamp_metrics;
        let timestamps: [Box<dyn Collector>; 2] = [Box::new(allocated.clone()), Box::new(seconds.clone())];
        timestamps.into_iter().chain(self.inner.confirmation.collectors()).collect()
    }

    /// The figures of the cluster; `None` unless this node leads placement.
    pub fn cluster_figures(&self) -> Option<ClusterFigures> {
        let counts = loop {
            let counted = self.look(|leader| leader.count_regions(&self.inner.health.lock(), self.now_ms()));
            if let Some(counts) = counted.ok()? {
                break counts;
            }
        };
        let (now_ms, reading) = (self.now_ms(), self.reading());
        let figures = self.look(|leader| {
            let present_ms = leader.allocator.lock().present_ms(reading);
            let reached = self.inner.health.lock().delivery.reached(leader, now_ms);
            ClusterFigures::of(leader, &counts, reached, now_ms, present_ms)
        });
        figures.ok()
    }
}

impl ClusterFigures {
    /// `now_ms` is placement's own time, `present_ms` that of its timestamps.
    fn of(
        LeaderState { state, scheduler, .. }: &LeaderState,
        counts: &RegionCounts,
        reached_safe_point: Option<u64>,
        now_ms: u64,
        present_ms: u64,
    ) -> Self {
        let mut stores = BTreeMap::from(["up", "disconnected", "down", "removing", "tombstone"].map(|it| (it, 0)));
        for store in state.stores().map(StoreRecord::id) {
            let name = match scheduler.condition(state, store, now_ms) {
                Condition::Tombstone => "tombstone",
                Condition::Down => "down",
                Condition::Disconnected => "disconnected",
                Condition::Removing => "removing",
                Condition::Up => "up",
            };
            *stores.entry(name).or_default() += 1;
        }
        let ended = |wanted: Outcome| -> u64 {
            scheduler.counts().iter().filter(|((_, outcome), _)| *outcome == wanted).map(|(_, count)| count).sum()
        };
        let outcomes = [("done", Outcome::Done), ("timed_out", Outcome::TimedOut), ("cancelled", Outcome::Cancelled)];
        let age = |timestamp| Duration::from_millis(present_ms.saturating_sub(Timestamp(timestamp).physical_ms()));
        let services = state.holders().iter().filter(|(_, hold)| hold.until_ms > present_ms);
        let services = services.map(|(name, hold)| (hold.safe_point, "service", name));
        let snapshots = state.snapshots().iter().map(|(name, snapshot)| (snapshot.timestamp, "snapshot", name));
        let standby = state.replication_hold(present_ms).map(|held| (held, "standby", "standby cluster"));
        let named = services.chain(snapshots).map(|(held, kind, name)| (held, kind, name.as_str()));
        let mut holds: Vec<_> = named.chain(standby).collect();
        holds.sort_unstable();
        let role = match state.replication().role() {
            Role::None => None,
            Role::Primary => Some("primary"),
            Role::Standby => Some("standby"),
        };
        let lag = Duration::from_millis(replication_lag_ms(state.replication(), present_ms));
        Self {
            stores,
            replication: role.map(|role| (role, lag)),
            regions: state.regions().len() as u64,
            regions_under_replicated: counts.lacking_replicas,
            operators: scheduler.operators().count() as u64,
            operators_ended: outcomes.map(|(name, outcome)| (name, ended(outcome))).into(),
            gc_life: Duration::from_millis(state.settings().gc_life_ms),
            safe_point_age: reached_safe_point.map(age),
            holds: holds
                .into_iter()
                .take(HOLDS_MAX)
                .map(|(held, kind, name)| (kind, name.to_owned(), age(held)))
                .collect(),
        }
    }
}
