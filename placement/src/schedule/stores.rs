//! Condition of each store by its heartbeats: up, disconnected or down, full or slow. A leader that has just begun has
//! got no heartbeat yet, and counts the time without one from its own beginning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nokv_engine::failpoint;
use nokv_proto::metapb::StoreState;
use nokv_raftstore::StoreId;

use super::Scheduler;
use super::space::space_failpoints::LEAD_ON_FULL_STORES;
use crate::regions::Flow;
use crate::state::{Settings, State};

/// Slow score (of 100) from which a store gets no leaders, whatever the others report. Lower scores stand for the
/// duration of a sync, and earlier versions ignore them.
const STALLED_SCORE: u64 = 80;
/// Duration of a sync for each point of the slow score, in milliseconds.
const SYNC_MS_PER_POINT: u64 = 5;
/// A store is slow if its syncs take this many milliseconds, and this many times as long as those of most others. It
/// stays so until it is below half of either.
const SLOW_SYNC_MS: u64 = 50;
const SLOW_FACTOR: u64 = 4;
/// Age up to which another store's heartbeat is compared with, in milliseconds.
const COMPARED_MS: u64 = 60_000;
/// The age of its last heartbeat from which a store is given no leaders, in milliseconds.
const SILENT_MS: u64 = 3_500;
/// A thread is saturated if it is busy for this share of the time.
const SATURATED_PERCENT: u64 = 60;
/// A store loses its leaders at this write pressure, in percent, if it has been above `CALM_PERCENT` for `PRESSED_MS`,
/// and most other stores have been below for `COMPARED_MS`. The writes of the other leaders would otherwise keep its
/// pressure full, and starve the regions that it leads. Pressure rises and falls with each compaction, so stores that
/// are equally slow differ for seconds. The leaders may return once the store's pressure is below `CALM_PERCENT`.
const OVERLOADED_PERCENT: u32 = 90;
const CALM_PERCENT: u32 = 25;
const PRESSED_MS: u64 = 20_000;
/// A machine has spare CPU if this share of one core is idle.
const SPARE_PERCENT: u64 = 75;
/// The idle times of two machines are equal if they differ by less than this share of one core.
const IDLE_NOISE_PERCENT: u64 = 30;

/// Heartbeat of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreReport {
    /// Bytes of its disk; 0 = not reported.
    pub capacity_bytes: u64,
    /// Bytes free.
    pub available_bytes: u64,
    /// Number of its peers.
    pub peers: u64,
    /// It takes in nothing more at the moment.
    pub busy: bool,
    /// It is about to stop.
    pub stopping: bool,
    /// Slow score of its disk, from 1 to 100.
    pub slow_score: u64,
}

impl StoreReport {
    /// The slow score of a store that is not stalled, and whose syncs take this long.
    #[doc(hidden)]
    pub fn slow_score_of(sync: Duration) -> u64 {
        (u64::try_from(sync.as_millis()).unwrap_or(u64::MAX) / SYNC_MS_PER_POINT + 1).min(STALLED_SCORE - 1)
    }

    /// The least duration of its syncs, in milliseconds; `None` if it is stalled.
    fn sync_ms(&self) -> Option<u64> {
        (self.slow_score < STALLED_SCORE).then(|| self.slow_score.saturating_sub(1) * SYNC_MS_PER_POINT)
    }

    /// True if it rejects writes that add data: such a store reports no free space.
    pub(super) fn is_full(&self) -> bool {
        self.capacity_bytes > 0 && self.available_bytes == 0
    }
}

/// CPU figures of a store's heartbeat, in percent of one core. Each is the lowest of the past few seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CpuReport {
    /// Time for which the busiest thread that serves requests was running or waiting for a core.
    pub busiest_thread_percent: u64,
    /// Idle time of all cores of its machine.
    pub idle_percent: u64,
}

impl CpuReport {
    /// The report of these figures.
    pub fn new(busiest_thread_percent: u64, idle_percent: u64) -> Self {
        Self { busiest_thread_percent, idle_percent }
    }

    fn is_saturated(&self) -> bool {
        self.busiest_thread_percent >= SATURATED_PERCENT
    }
}

/// Why a store should lead nothing, from the mildest reason to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unfit {
    Slow,
    Full,
    Stalled,
    Stopping,
}

/// The condition of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// Its heartbeats arrive.
    Up,
    /// Its heartbeats have been missing for a short time: it is given nothing, and loses nothing.
    Disconnected,
    /// Its heartbeats have been missing for long: its replicas are made anew elsewhere.
    Down,
    /// It is being removed: its peers are moved away.
    Removing,
    /// It was removed, or was never there.
    Tombstone,
}

/// The last period in which a store's write pressure was at least `CALM_PERCENT`.
#[derive(Clone, Copy, Debug, Default)]
struct Pressed {
    /// The start of the period in milliseconds; `None` once the period has ended.
    since_ms: Option<u64>,
    last_ms: u64,
    /// The pressure costs the store its leaders.
    is_overloaded: bool,
}

/// Last heartbeat of each store.
#[derive(Clone, Debug)]
pub(super) struct Heartbeats {
    began_ms: u64,
    heard: BTreeMap<StoreId, (u64, StoreReport)>,
    slow: BTreeSet<StoreId>,
    pressed: BTreeMap<StoreId, Pressed>,
    cpus: BTreeMap<StoreId, CpuReport>,
    /// The load of each store by its own count. The sum of its regions' flows drops for seconds after a split.
    loads: BTreeMap<StoreId, u64>,
    /// The last time at which no leader could reach a learner on the store.
    unreached_ms: BTreeMap<StoreId, u64>,
}

impl Heartbeats {
    pub(super) fn new(began_ms: u64) -> Self {
        Self {
            began_ms,
            heard: BTreeMap::new(),
            slow: BTreeSet::new(),
            pressed: BTreeMap::new(),
            cpus: BTreeMap::new(),
            loads: BTreeMap::new(),
            unreached_ms: BTreeMap::new(),
        }
    }

    pub(super) fn heartbeat_age_ms(&self, store: StoreId, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.heard.get(&store).map_or(self.began_ms, |(at_ms, _)| *at_ms))
    }

    pub(super) fn note_unreached(&mut self, store: StoreId, now_ms: u64) {
        self.unreached_ms.insert(store, now_ms);
    }

    /// True if a move to the store has recently failed because no leader could reach the store.
    pub(super) fn was_unreached(&self, store: StoreId, now_ms: u64) -> bool {
        const REMEMBERED_MS: u64 = 10 * 60_000;
        self.unreached_ms.get(&store).is_some_and(|at_ms| now_ms < at_ms + REMEMBERED_MS)
    }

    pub(super) fn has_heard(&self, store: StoreId) -> bool {
        self.heard.contains_key(&store)
    }

    pub(super) fn report(&self, store: StoreId) -> StoreReport {
        self.heard.get(&store).map(|(_, report)| *report).unwrap_or_default()
    }

    pub(super) fn condition(&self, state: &State, store: StoreId, now_ms: u64) -> Condition {
        let heartbeat_age_ms = self.heartbeat_age_ms(store, now_ms);
        let settings = state.settings();
        match state.store(store).map(|record| record.state()) {
            None | Some(StoreState::Tombstone) => Condition::Tombstone,
            Some(_) if heartbeat_age_ms >= settings.store_down_ms => Condition::Down,
            Some(StoreState::Offline) => Condition::Removing,
            Some(StoreState::Up) if heartbeat_age_ms >= settings.store_disconnected_ms => Condition::Disconnected,
            Some(StoreState::Up) => Condition::Up,
        }
    }

    /// True if its disk and its own report allow that peers come to it.
    pub(super) fn has_room(&self, settings: &Settings, store: StoreId) -> bool {
        let report = self.report(store);
        let needed = u128::from(report.capacity_bytes) * u128::from(settings.free_permille_min) / 1_000;
        let needed = needed.min(settings.free_bytes_enough.into());
        !report.busy && !report.stopping && !report.is_full() && u128::from(report.available_bytes) >= needed
    }

    /// True if work that moves from one store to the other leaves a saturated thread for spare CPU. That is assumed of
    /// a store that reports no CPU figures, such as one of release 0.4.
    pub(super) fn gains_cpu(&self, from: StoreId, to: StoreId) -> bool {
        let has_spare = |cpu: &CpuReport| !cpu.is_saturated() && cpu.idle_percent >= SPARE_PERCENT;
        from != to
            && self.cpus.get(&from).is_none_or(CpuReport::is_saturated)
            && self.cpus.get(&to).is_none_or(has_spare)
    }

    /// False if `from` has a load of at least `load_min`, and the machine of `to` has neither spare CPU nor more idle
    /// time than the machine of `from`. The leaders of one store share syncs and frames, so such a transfer lowers the
    /// rate. Only balancing obeys this rule; evictions do not.
    pub(super) fn transfer_pays(&self, from: StoreId, to: StoreId, load_min: u64) -> bool {
        let is_loaded = load_min != 0 && self.loads.get(&from).is_some_and(|load| *load >= load_min);
        let idle = |store| self.cpus.get(&store).map(|cpu| cpu.idle_percent);
        !is_loaded
            || idle(from).zip(idle(to)).is_none_or(|(from, to)| to >= SPARE_PERCENT.min(from + IDLE_NOISE_PERCENT))
    }

    /// True if a store has missed three heartbeats. A store that reports no slow score is of an earlier release, which
    /// sends a heartbeat only every three seconds.
    pub(super) fn is_silent(&self, store: StoreId, now_ms: u64) -> bool {
        self.heard.get(&store).is_none_or(|(_, report)| report.slow_score != 0)
            && self.heartbeat_age_ms(store, now_ms) >= SILENT_MS
    }

    /// True if it may be given leaders.
    pub(super) fn may_lead(&self, store: StoreId) -> bool {
        self.unfit(store).is_none()
    }

    /// The worst reason against leaders on a store, if there is one.
    pub(super) fn unfit(&self, store: StoreId) -> Option<Unfit> {
        match self.report(store) {
            report if report.stopping => Some(Unfit::Stopping),
            report if report.slow_score >= STALLED_SCORE => Some(Unfit::Stalled),
            report if report.is_full() && !failpoint::is_on(LEAD_ON_FULL_STORES) => Some(Unfit::Full),
            _ => (self.slow.contains(&store) || self.pressed.get(&store).is_some_and(|it| it.is_overloaded))
                .then_some(Unfit::Slow),
        }
    }

    fn record(&mut self, store: StoreId, report: StoreReport, now_ms: u64) {
        self.heard.insert(store, (now_ms, report));
        let Some(sync_ms) = report.sync_ms() else { return };
        let sync_ms = if self.slow.remove(&store) { sync_ms * 2 } else { sync_ms };
        if sync_ms < SLOW_SYNC_MS {
            return;
        }
        let recent = self.heard.iter().filter(|(id, (at_ms, _))| **id != store && at_ms + COMPARED_MS > now_ms);
        let others = recent.filter_map(|(_, (_, other))| other.sync_ms());
        if others.clone().filter(|other_ms| other_ms * SLOW_FACTOR <= sync_ms).count() * 2 > others.count() {
            self.slow.insert(store);
        }
    }
}

impl Scheduler {
    /// Records a store's heartbeat.
    pub fn on_store(&mut self, store: StoreId, report: StoreReport, now_ms: u64) {
        Arc::make_mut(&mut self.heartbeats).record(store, report, now_ms);
    }

    /// Records the CPU figures of a store's heartbeat, or that it has none.
    pub fn on_store_cpu(&mut self, store: StoreId, cpu: Option<CpuReport>) {
        let cpus = &mut Arc::make_mut(&mut self.heartbeats).cpus;
        match cpu {
            Some(cpu) => cpus.insert(store, cpu),
            None => cpus.remove(&store),
        };
    }

    /// Records the write pressure in a store's heartbeat, in percent.
    pub fn on_store_pressure(&mut self, store: StoreId, percent: u32, now_ms: u64) {
        let Heartbeats { heard, pressed, .. } = Arc::make_mut(&mut self.heartbeats);
        if percent < CALM_PERCENT {
            pressed.entry(store).and_modify(|it| *it = Pressed { last_ms: it.last_ms, ..Pressed::default() });
            return;
        }
        let before = pressed.get(&store).copied().unwrap_or_default();
        let since_ms = before.since_ms.unwrap_or(now_ms);
        let is_calm = |id: &StoreId| pressed.get(id).is_none_or(|it| it.last_ms + COMPARED_MS <= now_ms);
        let others = heard.iter().filter(|(id, (at_ms, _))| **id != store && at_ms + COMPARED_MS > now_ms);
        let is_alone = others.clone().filter(|(id, _)| is_calm(id)).count() * 2 > others.count();
        let is_high = before.is_overloaded || (percent >= OVERLOADED_PERCENT && now_ms >= since_ms + PRESSED_MS);
        pressed
            .insert(store, Pressed { since_ms: Some(since_ms), last_ms: now_ms, is_overloaded: is_alone && is_high });
    }

    /// Records the load of all replicas of a store, from its heartbeat.
    pub fn on_store_flow(&mut self, store: StoreId, flow: Flow) {
        Arc::make_mut(&mut self.heartbeats).loads.insert(store, flow.leader_cost());
    }

    /// If a store's disk is much slower than those of most others: the least duration of its syncs, in milliseconds.
    #[doc(hidden)]
    pub fn slow_sync_ms(&self, store: StoreId) -> Option<u64> {
        self.heartbeats.report(store).sync_ms().filter(|_| self.heartbeats.slow.contains(&store))
    }

    /// The condition of a store.
    pub fn condition(&self, state: &State, store: StoreId, now_ms: u64) -> Condition {
        self.heartbeats.condition(state, store, now_ms)
    }

    /// Milliseconds since a store's last heartbeat; at most since this leader began.
    pub fn heartbeat_age_ms(&self, store: StoreId, now_ms: u64) -> u64 {
        self.heartbeats.heartbeat_age_ms(store, now_ms)
    }

    /// A store's last heartbeat, and its age in milliseconds; `None` if there was none.
    pub fn last_word(&self, store: StoreId, now_ms: u64) -> Option<(StoreReport, u64)> {
        let (at_ms, report) = self.heartbeats.heard.get(&store)?;
        Some((*report, now_ms.saturating_sub(*at_ms)))
    }
}
