//! Health of each store within seconds, for operators and for the choice of placement's members. It combines the
//! store's heartbeats, what the Raft leaders of other stores report about it, and `probes.rs`. Scheduling has slower
//! limits of its own, because moving data is expensive.

use std::collections::{BTreeMap, BTreeSet};

use nokv_engine::WritePressure;
use nokv_placement::regions::RegionMap;
use nokv_placement::schedule::{Condition, Scheduler};
use nokv_proto::nokvpb::Problem;
use nokv_proto::view::StoreCondition;
use nokv_raftstore::{RegionId, StoreId};

use super::leader_state::LeaderState;
use crate::placement::problems::garbage::Delivery;

/// `StoreStats::slow_score` of a healthy store. Earlier versions send 0.
pub(crate) const SCORE_HEALTHY: u64 = 1;
/// `StoreStats::slow_score` of a stalled store.
pub(crate) const SCORE_STALLED: u64 = 100;
/// Value in `StoreStats::network_slow_scores` for a store with a follower that stays behind.
pub(crate) const SCORE_LAGGING: u64 = 50;
/// Value in `StoreStats::network_slow_scores` for a store with a follower that does not answer.
pub(crate) const SCORE_UNRESPONSIVE: u64 = 100;

/// Age of the last heartbeat from which a store is disconnected, in milliseconds: three were missed.
pub(crate) const DISCONNECTED_MS: u64 = 3_500;
/// The same for earlier versions, which send one every three seconds.
const EARLIER_DISCONNECTED_MS: u64 = 6_500;
/// Time for which probes must fail before a store is unreachable, in milliseconds.
const UNREACHABLE_MS: u64 = 3_000;

/// The write pressure, in percent, from which the status reports a store. Lower pressures allow over 8 MiB/s.
const THROTTLING_PERCENT: u32 = 50;

/// What is wrong with a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// It has sent no heartbeat to this leader, which was elected so many milliseconds ago.
    NotHeardOf(u64),
    /// Its last heartbeat is so many milliseconds old.
    Disconnected(u64),
    /// Its node is shutting down.
    Stopping,
    /// Its raft loops do not run.
    Stalled,
    /// It sends heartbeats, but does not answer these stores.
    Unreachable(Vec<StoreId>),
    /// Its replicas stay behind the leaders on these stores.
    Lagging(Vec<StoreId>),
}

impl Trouble {
    /// The state of such a store in `nokv cluster status`.
    pub(crate) fn state(&self) -> StoreCondition {
        match self {
            Trouble::NotHeardOf(_) => StoreCondition::NotHeardOf,
            Trouble::Disconnected(_) => StoreCondition::Disconnected,
            Trouble::Stopping => StoreCondition::Stopping,
            Trouble::Stalled => StoreCondition::Stalled,
            Trouble::Unreachable(_) => StoreCondition::Unreachable,
            Trouble::Lagging(_) => StoreCondition::Lagging,
        }
    }

    /// `state` is the store's state as it is shown. `here` is the store that leads placement.
    pub(crate) fn problem(self, store: StoreId, state: StoreCondition, here: StoreId) -> Problem {
        let start = match state {
            StoreCondition::Removing => format!("wait for its removal, which `nokv store show {store}` shows"),
            _ => format!(
                "start its node, or replace the store if its disk is lost; if the node runs, check the network between \
                 store {store} and store {here}, which leads placement"
            ),
        };
        let (cause, remedy) = match self {
            Trouble::NotHeardOf(ms) => (
                format!("has not sent a heartbeat since the placement leader was elected {} s ago", ms / 1_000),
                &*start,
            ),
            Trouble::Disconnected(ms) => (format!("is {}: no heartbeat for {} s", state.word(), ms / 1_000), &*start),
            Trouble::Stopping => ("is stopping: its node began a graceful shutdown".to_owned(), "restart it"),
            Trouble::Stalled => (
                "is stalled: it cannot write its Raft log, or runs on an old copy of its disk".to_owned(),
                "check its disk and its log",
            ),
            Trouble::Unreachable(from) => (
                format!("is unreachable: it sends heartbeats, but does not answer {}", listed(from)),
                "check the network and its advertised address",
            ),
            Trouble::Lagging(behind) => (
                format!("is lagging: it has replicas that stay behind their leaders on {}", listed(behind)),
                "wait after a restart, or else check its disk and load",
            ),
        };
        Problem::warning("stores", format!("store {store} {cause}"), remedy)
    }
}

/// "store 1", or "stores 1, 2".
pub(crate) fn listed(stores: impl IntoIterator<Item = StoreId>) -> String {
    let ids: Vec<String> = stores.into_iter().map(|store| store.to_string()).collect();
    format!("{} {}", if ids.len() == 1 { "store" } else { "stores" }, ids.join(", "))
}

/// What placement's leader knows of the stores beside their own heartbeats.
#[derive(Debug, Default)]
pub(crate) struct StoreHealth {
    /// By reporting store: the scores of other stores in its last heartbeat. Stores that report none are left out.
    scores: BTreeMap<StoreId, BTreeMap<u64, u64>>,
    /// The same by the store that is reported and its score: the stores that report it.
    reporters: BTreeMap<(u64, u64), BTreeSet<StoreId>>,
    /// Stores that do not answer probes: who sends these, and since when they fail, in milliseconds.
    failing: BTreeMap<StoreId, (StoreId, u64)>,
    /// By store: the regions whose replica there failed its last consistency check.
    inconsistent: BTreeMap<StoreId, Vec<u64>>,
    /// By store: the merged regions whose replicas there find no store that knows of the merge.
    stray: BTreeMap<StoreId, Vec<u64>>,
    /// The write pressure of each store that is throttling, and its cause.
    throttling: BTreeMap<StoreId, (u32, String)>,
    /// Whether they have the safe point.
    pub(crate) delivery: Delivery,
    /// For the planted bug `KEEP_SOLVED_PROBLEMS`.
    pub(crate) solved: Option<Problem>,
}

impl StoreHealth {
    /// Records the scores in a store's heartbeat.
    pub(crate) fn on_heartbeat(&mut self, store: StoreId, scores: BTreeMap<u64, u64>) {
        if self.scores.get(&store) == Some(&scores) {
            return;
        }
        for score in self.scores.remove(&store).unwrap_or_default() {
            if self.reporters.get_mut(&score).is_some_and(|by| by.remove(&store) && by.is_empty()) {
                self.reporters.remove(&score);
            }
        }
        for (of, score) in &scores {
            self.reporters.entry((*of, *score)).or_default().insert(store);
        }
        if !scores.is_empty() {
            self.scores.insert(store, scores);
        }
    }

    /// Records the regions that a store's heartbeat reports as inconsistent.
    pub(crate) fn on_inconsistent_regions(&mut self, store: StoreId, regions: Vec<u64>) {
        self.inconsistent.insert(store, regions);
    }

    /// One problem for each region with replicas that failed the check and still exist.
    pub(crate) fn inconsistencies(&self, map: &RegionMap) -> Vec<Problem> {
        let has_peer = |region, store: StoreId| {
            map.get(RegionId(region)).is_some_and(|info| info.voters().any(|peer| peer.store_id == store.0))
        };
        let mut by_region: BTreeMap<u64, Vec<StoreId>> = BTreeMap::new();
        for (store, regions) in &self.inconsistent {
            let current = regions.iter().filter(|region| has_peer(**region, *store));
            current.for_each(|region| by_region.entry(*region).or_default().push(*store));
        }
        let describe = |(region, stores): (u64, Vec<StoreId>)| {
            let cause = format!("region {region} failed the consistency check on {}", listed(stores));
            Problem::failure("consistency", cause, format!("run `nokv region check {region}`"))
        };
        by_region.into_iter().map(describe).collect()
    }

    /// Records the regions that a store's heartbeat reports as stray.
    pub(crate) fn on_stray_regions(&mut self, store: StoreId, regions: Vec<u64>) {
        self.stray.insert(store, regions);
    }

    /// The problem of a store that keeps a replica of a region which no longer exists.
    pub(crate) fn stray_problem(&self, store: StoreId, map: &RegionMap) -> Option<Problem> {
        let region = self.stray.get(&store)?.iter().find(|region| map.get(RegionId(**region)).is_none())?;
        let cause = format!("store {store} keeps a replica of the merged region {region}, which blocks its key range");
        let remedy = format!("start any node that is down; if that does not help, replace store {store}");
        Some(Problem::warning("stores", cause, remedy))
    }

    /// Records the write pressure in a store's heartbeat.
    pub(crate) fn on_pressure(&mut self, store: StoreId, percent: u32, cause: String) {
        if percent >= THROTTLING_PERCENT {
            self.throttling.insert(store, (percent, cause));
        } else {
            self.throttling.remove(&store);
        }
    }

    /// The problem of a store whose engine cannot keep up with its writes.
    pub(crate) fn throttling_problem(&self, store: StoreId) -> Option<Problem> {
        let (percent, cause) = self.throttling.get(&store)?;
        let action = if *percent >= WritePressure::FULL.into() { "rejecting" } else { "throttling" };
        let cause = format!("store {store} is {action} writes: its write pressure is {percent} % ({cause})");
        Some(Problem::warning("stores", cause, "check its disk and CPU, reduce the write load, or add nodes"))
    }

    /// Records that `store` has answered a probe.
    pub(crate) fn on_probe_answered(&mut self, store: StoreId) {
        self.failing.remove(&store);
    }

    /// Records the stores that have not answered the probes which `prober` sent at `sent_ms`, and forgets all others.
    pub(crate) fn on_probes_failed(&mut self, prober: StoreId, stores: &[StoreId], sent_ms: u64) {
        let since = |store: &StoreId| (*store, self.failing.get(store).copied().unwrap_or((prober, sent_ms)));
        self.failing = stores.iter().map(since).collect();
    }

    /// The state of a store as it is shown, and its trouble.
    pub(crate) fn condition(
        &self,
        leader: &LeaderState,
        id: StoreId,
        now_ms: u64,
    ) -> (StoreCondition, Option<Trouble>) {
        let scheduler = &leader.scheduler;
        let disconnected = Some(Trouble::Disconnected(scheduler.heartbeat_age_ms(id, now_ms)));
        match (scheduler.condition(&leader.state, id, now_ms), self.trouble(scheduler, id, now_ms)) {
            (Condition::Tombstone, _) => (StoreCondition::Tombstone, None),
            (Condition::Down, _) => (StoreCondition::Down, disconnected),
            (Condition::Disconnected, _) => (StoreCondition::Disconnected, disconnected),
            // Stores are often removed because they are dead; the progress of the removal stays visible.
            (Condition::Removing, trouble @ (None | Some(Trouble::NotHeardOf(_) | Trouble::Disconnected(_)))) => {
                (StoreCondition::Removing, trouble)
            }
            (_, Some(trouble)) => (trouble.state(), Some(trouble)),
            (_, None) => (StoreCondition::Up, None),
        }
    }

    /// The worst trouble of a store, if it has any.
    pub(crate) fn trouble(&self, scheduler: &Scheduler, store: StoreId, now_ms: u64) -> Option<Trouble> {
        if let Some(own) = own_trouble(scheduler, store, now_ms) {
            return Some(own);
        }
        // The report of a store that is in trouble itself is out of date.
        let reporting = |score: u64| -> Vec<StoreId> {
            let reporters = self.reporters.get(&(store.0, score)).into_iter().flatten();
            reporters.copied().filter(|by| own_trouble(scheduler, *by, now_ms).is_none()).collect()
        };
        let mut unanswered = reporting(SCORE_UNRESPONSIVE);
        if let Some((prober, since_ms)) = self.failing.get(&store)
            && now_ms.saturating_sub(*since_ms) >= UNREACHABLE_MS
            && !unanswered.contains(prober)
        {
            unanswered.push(*prober);
        }
        if !unanswered.is_empty() {
            return Some(Trouble::Unreachable(unanswered));
        }
        let behind = reporting(SCORE_LAGGING);
        (!behind.is_empty()).then_some(Trouble::Lagging(behind))
    }
}

/// Trouble that a store's own heartbeats show.
fn own_trouble(scheduler: &Scheduler, store: StoreId, now_ms: u64) -> Option<Trouble> {
    let Some((report, age_ms)) = scheduler.last_word(store, now_ms) else {
        return Some(Trouble::NotHeardOf(scheduler.heartbeat_age_ms(store, now_ms)));
    };
    if age_ms >= if report.slow_score == 0 { EARLIER_DISCONNECTED_MS } else { DISCONNECTED_MS } {
        Some(Trouble::Disconnected(age_ms))
    } else if report.stopping {
        Some(Trouble::Stopping)
    } else {
        (report.slow_score >= SCORE_STALLED).then_some(Trouble::Stalled)
    }
}

#[cfg(test)]
mod tests {
    use nokv_placement::schedule::StoreReport;

    use super::*;

    const ONE: StoreId = StoreId(1);
    const TWO: StoreId = StoreId(2);

    fn healthy() -> StoreReport {
        StoreReport { slow_score: SCORE_HEALTHY, ..StoreReport::default() }
    }

    /// Both stores have sent a heartbeat at `at_ms`.
    fn scheduler(second: StoreReport, at_ms: u64) -> Scheduler {
        let mut scheduler = Scheduler::new(0, 1);
        scheduler.on_store(ONE, healthy(), at_ms);
        scheduler.on_store(TWO, second, at_ms);
        scheduler
    }

    #[test]
    fn heartbeats_show_a_store_that_is_killed_stopping_or_stalled() {
        let trouble = |report, now_ms| StoreHealth::default().trouble(&scheduler(report, 0), TWO, now_ms);
        assert_eq!(trouble(healthy(), 2_500), None);
        assert_eq!(trouble(healthy(), 4_000), Some(Trouble::Disconnected(4_000)));
        assert_eq!(trouble(StoreReport { stopping: true, ..healthy() }, 0), Some(Trouble::Stopping));
        assert_eq!(trouble(StoreReport { slow_score: SCORE_STALLED, ..healthy() }, 0), Some(Trouble::Stalled));
        assert_eq!(trouble(StoreReport::default(), 4_000), None, "an earlier version reports less often");
        assert_eq!(trouble(StoreReport::default(), 7_000), Some(Trouble::Disconnected(7_000)));
        let unheard = StoreHealth::default().trouble(&Scheduler::new(0, 1), TWO, 9_500).unwrap();
        let said = unheard.problem(TWO, StoreCondition::NotHeardOf, ONE).cause;
        assert_eq!(said, "store 2 has not sent a heartbeat since the placement leader was elected 9 s ago");
    }

    #[test]
    fn reports_of_other_stores_count_while_these_are_healthy() {
        let (mut health, mut scheduler) = (StoreHealth::default(), scheduler(healthy(), 0));
        health.on_heartbeat(ONE, [(2, SCORE_LAGGING)].into());
        assert_eq!(health.trouble(&scheduler, TWO, 0), Some(Trouble::Lagging(vec![ONE])));
        health.on_heartbeat(ONE, BTreeMap::new());
        assert_eq!(health.trouble(&scheduler, TWO, 0), None);
        health.on_heartbeat(ONE, [(2, SCORE_UNRESPONSIVE)].into());
        assert_eq!(health.trouble(&scheduler, TWO, 0), Some(Trouble::Unreachable(vec![ONE])));
        scheduler.on_store(TWO, healthy(), 10_000);
        assert_eq!(health.trouble(&scheduler, TWO, 10_000), None, "store 1 has been killed");
    }

    #[test]
    fn one_failed_probe_is_no_alarm() {
        let (mut health, scheduler) = (StoreHealth::default(), scheduler(healthy(), 3_000));
        health.on_probes_failed(ONE, &[TWO], 1_000);
        assert_eq!(health.trouble(&scheduler, TWO, 3_000), None);
        health.on_probes_failed(ONE, &[TWO], 3_000);
        assert_eq!(health.trouble(&scheduler, TWO, 4_000), Some(Trouble::Unreachable(vec![ONE])));
        health.on_probe_answered(TWO);
        assert_eq!(health.trouble(&scheduler, TWO, 4_000), None);
    }
}
