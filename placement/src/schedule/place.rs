//! Choice of a store for a peer: one that is up and has room, that keeps the replicas apart, and that has least. One
//! view of the cluster serves many decisions; what they bring about is added to it.

use std::cell::OnceCell;
use std::sync::Arc;

use nokv_raftstore::{PeerId, StoreId};

use super::influence::Influence;
use super::stores::Heartbeats;
use super::targets::Targets;
use super::{Condition, Operator, Scheduler};
use crate::location::distance;
use crate::regions::RegionInfo;
use crate::state::State;

/// Pending peers on a store at which it gets no more.
const PENDING_MAX: usize = 64;

/// Most regions in a batch.
const BATCH_REGIONS_MAX: usize = 1_024;
/// Most regions in a batch, times the number of stores: a plan for one region may compare all stores.
const BATCH_WORK_MAX: usize = 256_000;

/// The cluster as decisions see it.
pub(super) struct Look<'a> {
    pub(super) state: &'a State,
    pub(super) heartbeats: Arc<Heartbeats>,
    pub(super) influence: Arc<Influence>,
    pub(super) now_ms: u64,
    /// Built by the first search for a store.
    targets: OnceCell<Targets>,
}

impl Look<'_> {
    /// The number of regions to plan for at once.
    pub(super) fn batch_regions(&self) -> usize {
        (BATCH_WORK_MAX / self.state.store_count().max(1)).clamp(16, BATCH_REGIONS_MAX)
    }

    /// The same cluster without operators in flight.
    pub(super) fn idle(&self) -> Self {
        Self { heartbeats: self.heartbeats.clone(), influence: Arc::default(), targets: OnceCell::new(), ..*self }
    }

    pub(super) fn condition(&self, store: StoreId) -> Condition {
        self.heartbeats.condition(self.state, store, self.now_ms)
    }

    pub(super) fn is_up(&self, store: StoreId) -> bool {
        self.condition(store) == Condition::Up
    }

    /// The stores that are up.
    pub(super) fn up(&self) -> Vec<StoreId> {
        self.state.stores_up().map(|record| record.id()).filter(|store| self.is_up(*store)).collect()
    }

    /// Bytes on a store once all operators in flight are done.
    pub(super) fn load(&self, store: StoreId) -> i64 {
        let bytes = self.state.regions().on_store(store).load_bytes;
        i64::try_from(bytes).unwrap_or(i64::MAX).saturating_add(self.influence.of(store).bytes)
    }

    /// Leaders on a store once all operators in flight are done.
    pub(super) fn leaders(&self, store: StoreId) -> i64 {
        let leaders = self.state.regions().on_store(store).leaders.len();
        i64::try_from(leaders).unwrap_or(i64::MAX).saturating_add(self.influence.of(store).leaders)
    }

    /// Cost of its regions to a store once all operators in flight are done.
    pub(super) fn cost(&self, store: StoreId) -> u64 {
        self.state.regions().on_store(store).cost.saturating_add_signed(self.influence.of(store).cost)
    }

    /// True if another peer may come to a store now.
    pub(super) fn may_receive(&self, store: StoreId) -> bool {
        let settings = self.state.settings();
        self.is_up(store)
            && self.heartbeats.has_room(settings, store)
            && self.influence.of(store).incoming < settings.moves_per_store
            && self.state.regions().on_store(store).pending < PENDING_MAX
    }

    /// True if a store is fit to lead, and its heartbeats arrive. A silent store may have no link to placement, and
    /// would then reject writes. So may a store that has sent no heartbeat since placement's leader was elected.
    pub(super) fn takes_leaders(&self, store: StoreId) -> bool {
        let heartbeats = &self.heartbeats;
        heartbeats.has_heard(store) && heartbeats.may_lead(store) && !heartbeats.is_silent(store, self.now_ms)
    }

    /// True if a peer on a store may be made leader now.
    pub(super) fn may_lead(&self, info: &RegionInfo, store: StoreId) -> bool {
        let voter = info.voters().find(|peer| peer.store_id == store.0);
        self.is_up(store)
            && self.takes_leaders(store)
            && voter.is_some_and(|peer| info.is_healthy(PeerId(peer.id)))
            && self.influence.of(store).transfers < self.state.settings().transfers_per_store
    }

    /// See [`Heartbeats::transfer_pays`].
    pub(super) fn transfer_pays(&self, from: StoreId, to: StoreId) -> bool {
        self.heartbeats.transfer_pays(from, to, self.state.settings().hot_bytes_min)
    }

    /// The store that should lead a region if `except` may not.
    pub(super) fn transferee(&self, info: &RegionInfo, except: StoreId) -> Option<StoreId> {
        let others = info.voters().map(|peer| StoreId(peer.store_id)).filter(|store| *store != except);
        others.filter(|store| self.may_lead(info, *store)).min_by_key(|store| (self.leaders(*store), *store))
    }

    /// Isolation of a place from the places of `others`; more is better.
    pub(super) fn isolation(&self, place: StoreId, others: &[StoreId]) -> u64 {
        others.iter().map(|other| self.distance(place, *other)).sum()
    }

    fn distance(&self, one: StoreId, other: StoreId) -> u64 {
        let labels = &self.state.settings().location_labels;
        let label = |store: StoreId, key: &str| self.state.store(store).and_then(|record| record.label(key));
        let differs = labels.iter().position(|key| label(one, key) != label(other, key));
        distance(labels.len(), differs)
    }

    /// The best isolation that a place beside `others` can have.
    pub(super) fn isolation_max(&self, others: &[StoreId]) -> u64 {
        distance(self.state.settings().location_labels.len(), Some(0)).saturating_mul(others.len() as u64)
    }

    /// The best store for one more peer of a region beside those on `others`: most apart, then least loaded. If those
    /// that are most apart are only busy for the moment, they are waited for: a second choice would be moved again.
    pub(super) fn best_place(&self, info: &RegionInfo, others: &[StoreId]) -> Option<StoreId> {
        self.targets.get_or_init(|| Targets::of(self)).best(self, info, others)
    }

    /// Counts an operator as done in later decisions.
    pub(super) fn count(&mut self, operator: &Operator) {
        Arc::make_mut(&mut self.influence).add(operator, self.state.regions().get(operator.region));
        if let Some(mut targets) = self.targets.take() {
            operator.steps.iter().filter_map(|step| step.store()).for_each(|store| targets.update(self, store));
            self.targets = targets.into();
        }
    }
}

impl Scheduler {
    pub(super) fn look<'a>(&self, state: &'a State, now_ms: u64) -> Look<'a> {
        let (heartbeats, influence) = (self.heartbeats.clone(), self.influence.clone());
        Look { state, heartbeats, influence, now_ms, targets: OnceCell::new() }
    }

    /// True if a region may be moved for other reasons than need.
    pub(super) fn is_free(&self, info: &RegionInfo, state: &State, now_ms: u64) -> bool {
        let wanted = usize::try_from(state.settings().replicas).unwrap_or(usize::MAX);
        !self.operators.contains_key(&info.id())
            && self.resting.get(&info.id()).is_none_or(|until_ms| *until_ms <= now_ms)
            && info.leader.is_some()
            && info.is_whole()
            && info.learners().next().is_none()
            && info.voters().count() >= state.stores_up().take(wanted).count()
    }
}
