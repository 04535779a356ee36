//! How the coordinator of a backup or of a restore reaches the store that leads the region of a key.
//! It runs on placement's leader, and so reads the region map directly.

use std::collections::BTreeMap;

use nokv_client::PlacementLink;
use nokv_engine::Engine;
use nokv_placement::state::State;
use nokv_raftstore::StoreId;
use nokv_transport::Channel;
use parking_lot::Mutex;

use crate::placement::{Placement, PlacementError};

/// Where to send a request.
pub(crate) struct Route {
    pub(crate) region_id: u64,
    pub(crate) store: StoreId,
    pub(crate) channel: Channel,
}

/// Connections to stores, by id and address.
#[derive(Default)]
pub(crate) struct Stores(Mutex<BTreeMap<(u64, String), Channel>>);

impl Stores {
    /// The route to the region at `key`; `None` until it has reported from a store with a valid address.
    pub(crate) fn route<E: Engine>(
        &self,
        placement: &Placement<E>,
        key: &[u8],
        failures: usize,
    ) -> Result<Option<Route>, PlacementError> {
        let found = placement.read_state(|state| choose(state, key, failures))?;
        Ok(found.and_then(|(region_id, store, address)| {
            if failures > 0 {
                self.forget(store.0, &address);
            }
            Some(Route { region_id, store, channel: self.channel(&placement.link(), store.0, &address)? })
        }))
    }

    /// `None` if the address is invalid. A `store` of 0 is any store of the cluster.
    pub(crate) fn channel(&self, link: &PlacementLink, store: u64, address: &str) -> Option<Channel> {
        let (mut channels, key) = (self.0.lock(), (store, address.to_owned()));
        let channel = channels.get(&key).cloned().or_else(|| link.dial_store(store, address).ok())?;
        channels.insert(key, channel.clone());
        Some(channel)
    }

    /// After a failure: the connection may lead to another node than its name does by now.
    pub(crate) fn forget(&self, store: u64, address: &str) {
        self.0.lock().remove(&(store, address.to_owned()));
    }
}

/// After failures the followers are asked in turn: the map may be behind, and a request wakes a region that hibernates.
fn choose(state: &State, key: &[u8], failures: usize) -> Option<(u64, StoreId, String)> {
    let region = state.regions().holding(key)?;
    let voters: Vec<_> = region.voters().map(|peer| StoreId(peer.store_id)).collect();
    let in_turn = voters.get((failures / 2).checked_rem(voters.len())?).copied();
    let store = region.leader_store().filter(|_| failures.is_multiple_of(2)).or(in_turn)?;
    Some((region.id().0, store, state.store(store)?.store.address.clone()))
}
