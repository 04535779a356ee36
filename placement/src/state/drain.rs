//! A store is removed: scheduling moves its peers away, and once it holds none it becomes a tombstone.
//! Until then the request may be withdrawn. What could not be finished is refused before anything moves.

use nokv_engine::WriteBatch;
use nokv_proto::metapb::StoreState;
use nokv_raftstore::StoreId;

use super::records::Records;
use super::stores::set_state;
use super::{Refusal, Reply, State, StoreRecord};

impl State {
    /// Begins to drain a store at an administrator's request, unless the other stores are too few for the replicas.
    pub(super) fn remove_store(&mut self, id: StoreId, batch: &mut WriteBatch) -> Result<Reply, Refusal> {
        if self.living(id)?.state() == StoreState::Up {
            let remaining = self.stores_up().count() - 1;
            // An empty store may be about to receive the replicas of a store that is being removed.
            let is_unused = self.regions.on_store(id).peers() == 0
                && self.stores().all(|store| store.state() != StoreState::Offline);
            let replicas = if is_unused { 0 } else { self.wanted_replicas() };
            if remaining < replicas || remaining == 0 {
                return Err(Refusal::TooFewStores { store: id, remaining, replicas });
            }
        }
        self.drain_store(id, false, batch)
    }

    /// Begins to drain a store. A store that is only `replaced` is up again if it returns.
    pub(super) fn drain_store(
        &mut self,
        id: StoreId,
        replaced: bool,
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        let record = self.living(id)?;
        let drain = match record.state() {
            StoreState::Offline => (record.drained_from, record.replaced && replaced),
            _ => (self.regions.on_store(id).peers() as u64, replaced),
        };
        self.change_state(id, StoreState::Offline, drain, batch)
    }

    pub(super) fn keep_store(&mut self, id: StoreId, batch: &mut WriteBatch) -> Result<Reply, Refusal> {
        self.living(id)?;
        self.change_state(id, StoreState::Up, (0, false), batch)
    }

    pub(super) fn set_tombstone(&mut self, id: StoreId, batch: &mut WriteBatch) -> Result<Reply, Refusal> {
        let record = self.living(id)?;
        if record.state() != StoreState::Offline {
            return Err(Refusal::NotRemoving(id));
        }
        let peers = self.regions.on_store(id).peers();
        if peers != 0 {
            return Err(Refusal::NotEmpty { store: id, peers });
        }
        let drained_from = record.drained_from;
        self.change_state(id, StoreState::Tombstone, (drained_from, false), batch)
    }

    /// Progress of the removal of a store: peers still there, and peers there when it began.
    pub fn drain_progress(&self, id: StoreId) -> Option<(u64, u64)> {
        let record = self.store(id).filter(|record| record.state() == StoreState::Offline)?;
        let left = self.regions.on_store(id).peers() as u64;
        Some((left, record.drained_from.max(left)))
    }

    fn living(&self, id: StoreId) -> Result<&StoreRecord, Refusal> {
        let record = self.store(id).ok_or(Refusal::StoreNotFound(id))?;
        if record.state() == StoreState::Tombstone {
            return Err(Refusal::StoreTombstone(id));
        }
        Ok(record)
    }

    fn change_state(
        &mut self,
        id: StoreId,
        state: StoreState,
        (drained_from, replaced): (u64, bool),
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        let record = self.stores.get_mut(&id).ok_or(Refusal::StoreNotFound(id))?;
        if record.state() != state || record.replaced != replaced {
            set_state(record, state);
            (record.drained_from, record.replaced) = (drained_from, replaced);
            Records(batch).store(record);
        }
        Ok(Reply::Done)
    }
}
