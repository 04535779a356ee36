//! The end of a store's removal: the store becomes a tombstone once the map has no replica on it.
//! `replicas.rs` moves the replicas, and this module also finds out when they have nowhere to go.

use nokv_proto::metapb::StoreState;
use nokv_raftstore::StoreId;

use super::Scheduler;
use super::replicas::lacks_place;
use crate::state::{Command, State, StoreRecord};

/// The number of a store's regions that are checked for a target. Regions that can move leave this sample.
const SAMPLE_REGIONS: usize = 16;

impl Scheduler {
    /// Returns the commands that make the empty stores tombstones. A running store first gets time to delete its data,
    /// but not forever: its disk may hang.
    pub(super) fn finish_removals(&mut self, state: &State, now_ms: u64) -> Vec<Command> {
        let (map, wait_ms) = (state.regions(), state.settings().store_disconnected_ms);
        let removing = state.stores().filter(|record| record.state() == StoreState::Offline).map(StoreRecord::id);
        let empty = removing.filter(|store| map.on_store(*store).peers() == 0);
        self.empty_since = empty.map(|it| (it, self.empty_since.get(&it).copied().unwrap_or(now_ms))).collect();
        let is_finished = |store: StoreId, since_ms: u64| {
            self.heartbeats.report(store).peers == 0
                || self.heartbeats.heartbeat_age_ms(store, now_ms) >= wait_ms
                // A region that is missing from the map may have a replica there.
                || (now_ms >= since_ms + wait_ms && !map.has_gap())
        };
        let finished = self.empty_since.iter().filter(|(store, since_ms)| is_finished(**store, **since_ms));
        finished.map(|(store, _)| Command::SetTombstone(*store)).collect()
    }

    /// True if `store` is being removed, and has a replica that no other store can take.
    #[doc(hidden)]
    pub fn is_removal_blocked(&self, state: &State, store: StoreId, now_ms: u64) -> bool {
        if state.store(store).is_none_or(|record| record.state() != StoreState::Offline) {
            return false;
        }
        let (look, map) = (self.look(state, now_ms).idle(), state.regions());
        let mut sample = map.on_store(store).ids().take(SAMPLE_REGIONS).filter_map(|id| map.get(id));
        sample.any(|info| !info.is_joint() && lacks_place(&look, info, store))
    }
}
