//! The events that the leader finds by itself: changes of its state, ended operators, the health of stores, and
//! replicas that failed the consistency check. They join the batch that is about to be proposed.

use std::collections::BTreeSet;

use nokv_engine::WriteBatch;
use nokv_placement::changes::{Changes, HEALTHY};
use nokv_placement::schedule::Condition;
use nokv_placement::state::EventKind;
use nokv_proto::metapb::StoreState;
use nokv_raftstore::StoreId;
use parking_lot::Mutex;

use super::health::{StoreHealth, Trouble};
use super::leader_state::LeaderState;
use crate::pd_client::stores_digest;

/// Interval between two looks at the health of the stores, in milliseconds.
const HEALTH_EVERY_MS: u64 = 500;
/// Time that stores get to find a new leader before they count as disconnected, in milliseconds.
const FIRST_HEARTBEAT_MS: u64 = 10_000;

/// What this leader has recorded.
#[derive(Debug, Default)]
pub(crate) struct EventWatch {
    changes: Changes,
    inconsistencies: BTreeSet<String>,
    next_health_ms: u64,
    /// Placement's voters; `None` before the first look.
    pub(super) members: Option<BTreeSet<StoreId>>,
}

impl EventWatch {
    pub(super) fn new(changes: Changes) -> Self {
        Self { changes, ..Self::default() }
    }
}

impl LeaderState {
    /// Adds what has happened since the last batch to this one. `now_ms` is the scheduler's time.
    pub(super) fn record_events(
        &mut self,
        health: &Mutex<StoreHealth>,
        (now_ms, wall_ms): (u64, u64),
        batch: &mut WriteBatch,
    ) {
        if self.state.cluster_id() == 0 {
            return;
        }
        if self.events.next_health_ms <= now_ms {
            self.events.next_health_ms = now_ms + HEALTH_EVERY_MS;
            let stores = self.state.stores().filter(|record| record.state() != StoreState::Tombstone);
            self.stores_digest = stores_digest(stores.map(|record| &record.store));
            let health = health.lock();
            self.note_health(&health, now_ms);
            let found = BTreeSet::from_iter(health.inconsistencies(self.state.regions()).iter().map(|it| it.text()));
            for problem in found.difference(&self.events.inconsistencies) {
                self.state.record_event(EventKind::Consistency.warning(problem.clone()), wall_ms, batch);
            }
            self.events.inconsistencies = found;
        }
        self.events.changes.record(&mut self.state, &self.scheduler, wall_ms, batch);
    }

    fn note_health(&mut self, health: &StoreHealth, now_ms: u64) {
        let Self { state, scheduler, events: EventWatch { changes, .. }, .. } = self;
        for store in state.stores().map(|record| record.id()) {
            match (scheduler.condition(state, store, now_ms), health.trouble(scheduler, store, now_ms)) {
                (Condition::Tombstone, _) => {}
                (Condition::Down, _) => changes.note_health(store, "down"),
                (_, Some(Trouble::NotHeardOf(waited_ms))) if waited_ms < FIRST_HEARTBEAT_MS => {}
                (_, Some(Trouble::NotHeardOf(_) | Trouble::Disconnected(_))) => {
                    changes.note_health(store, "disconnected")
                }
                (_, Some(own @ (Trouble::Stopping | Trouble::Stalled))) => {
                    changes.note_health(store, own.state().word())
                }
                (_, Some(reported)) => changes.note_reported_health(store, reported.state().word(), now_ms),
                (_, None) => changes.note_health(store, HEALTHY),
            }
        }
    }
}
