//! Registration of stores. One id is one directory, and a removed store stays a tombstone: each of these mistakes would
//! have two replicas speak as one. Addresses prove nothing: a store that is known may come to where another was. A new
//! one may do so in the place of one that is down.

use nokv_engine::WriteBatch;
use nokv_proto::metapb::{NodeState, Store, StoreState};
use nokv_raftstore::StoreId;

use super::records::{Records, StoreRecord};
use super::{Refusal, Reply, State};

/// Major version of the stores of this cluster; they understand each other.
pub const VERSION_MAJOR: u64 = 0;
/// The most stores that there ever were in a cluster, tombstones included.
const STORES_MAX: usize = 10_000;
/// The most labels of a store.
const LABELS_MAX: usize = 32;

impl State {
    pub(super) fn put_store(&mut self, store: Store, directory: u64, batch: &mut WriteBatch) -> Result<Reply, Refusal> {
        let at_its_address = self.stores_at(&store.address).next();
        if let Some(other) = at_its_address.filter(|_| !self.stores.contains_key(&StoreId(store.id))) {
            return Err(Refusal::AddressTaken { store: other, address: store.address });
        }
        // A replaced store that returns to its address was only started without its disk. It replaces the stand-in.
        let id = StoreId(store.id);
        let returns = self.store(id).is_some_and(|known| known.replaced && known.store.address == store.address);
        let stand_ins = Vec::from_iter(self.stores_at(&store.address).filter(|other| returns && *other != id));
        self.register(store, directory, batch)?;
        stand_ins.into_iter().try_for_each(|other| self.drain_store(other, true, batch).map(drop))?;
        Ok(Reply::Done)
    }

    /// Stores whose last known address is this one, tombstones left out.
    pub fn stores_at<'a>(&'a self, address: &'a str) -> impl Iterator<Item = StoreId> + 'a {
        let there =
            move |known: &&StoreRecord| known.store.address == address && known.state() != StoreState::Tombstone;
        self.stores().filter(there).map(StoreRecord::id)
    }

    /// Registers a new store in the place of others: they are removed, and it takes their replicas over. One that comes
    /// back after all, from elsewhere, stays.
    pub(super) fn replace_stores(
        &mut self,
        replaced: &[StoreId],
        store: Store,
        directory: u64,
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        if self.stores.contains_key(&StoreId(store.id)) {
            return self.put_store(store, directory, batch);
        }
        // A copy, so that a refusal half-way leaves nothing behind.
        let mut after = self.clone();
        let mut writes = WriteBatch::new();
        after.register(store, directory, &mut writes)?;
        for id in replaced {
            after.drain_store(*id, true, &mut writes)?;
        }
        batch.append(&writes);
        *self = after;
        Ok(Reply::Done)
    }

    fn register(&mut self, store: Store, directory: u64, batch: &mut WriteBatch) -> Result<Reply, Refusal> {
        if !self.cluster.bootstrapped {
            return Err(Refusal::NotBootstrapped);
        }
        let id = StoreId(store.id);
        check_store(&store)?;
        self.admit(&store).map_err(|_| Refusal::Version { version: store.version.clone(), ours: VERSION_MAJOR })?;
        if self.is_fenced(id, directory) {
            return Err(Refusal::StoreTombstone(id));
        }
        let record = match self.stores.get(&id) {
            Some(known) if known.state() == StoreState::Tombstone => return Err(Refusal::StoreTombstone(id)),
            Some(known) if known.directory != 0 && directory != 0 && known.directory != directory => {
                return Err(Refusal::OtherDirectory(id));
            }
            Some(known) => updated_record(known, store, directory),
            None if self.stores.len() >= STORES_MAX => {
                return Err(Refusal::Full { what: "stores", count: STORES_MAX });
            }
            None => {
                self.reserve_id(store.id, batch)?;
                let mut record = StoreRecord { store, directory, drained_from: 0, replaced: false };
                set_state(&mut record, StoreState::Up);
                record
            }
        };
        self.note_release(&record.store, batch);
        if self.stores.get(&id) != Some(&record) {
            Records(batch).store(&record);
            self.stores.insert(id, record);
        }
        Ok(Reply::Done)
    }
}

fn check_store(store: &Store) -> Result<(), Refusal> {
    if store.id == 0 {
        return Err(Refusal::Wrong("the store id must not be 0"));
    }
    if nokv_proto::values::host_and_port(&store.address).is_err() {
        return Err(Refusal::Wrong("a store address must have the form host:port"));
    }
    if store.labels.len() > LABELS_MAX || store.labels.iter().any(|label| label.key.is_empty()) {
        return Err(Refusal::Wrong("a store can have at most 32 labels, and each must have a key"));
    }
    // Clients of other makers send the version of their own product, or none: only a number is held against ours.
    let major = store.version.trim_start_matches('v').split('.').next();
    match major.and_then(|major| major.parse::<u64>().ok()) {
        Some(major) if major != VERSION_MAJOR => {
            Err(Refusal::Version { version: store.version.clone(), ours: VERSION_MAJOR })
        }
        _ => Ok(()),
    }
}

/// Record of a store, updated by its registration; its state and directory are not its to change. Only a store that was
/// replaced is up again.
fn updated_record(known: &StoreRecord, store: Store, directory: u64) -> StoreRecord {
    let drained_from = if known.replaced { 0 } else { known.drained_from };
    let directory = if known.directory == 0 { directory } else { known.directory };
    let mut record = StoreRecord { store, directory, drained_from, replaced: false };
    set_state(&mut record, if known.replaced { StoreState::Up } else { known.state() });
    record
}

/// Both forms of the state, which clients of different ages read.
pub(super) fn set_state(record: &mut StoreRecord, state: StoreState) {
    record.store.set_state(state);
    record.store.set_node_state(match state {
        StoreState::Up => NodeState::Serving,
        StoreState::Offline => NodeState::Removing,
        StoreState::Tombstone => NodeState::Removed,
    });
}
