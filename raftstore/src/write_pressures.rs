//! The write pressure of this store and of the stores that it exchanges Raft messages with. Each message carries its
//! sender's pressure, so that a leader can slow its writes down for a majority that cannot keep up.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_engine::WritePressure;
use nokv_engine::failpoint::{self, KEEP_WRITE_PRESSURE};
use nokv_proto::metapb::{PeerRole, Region};
use nokv_transport::StoreId;
use parking_lot::{Mutex, RwLock};

/// The last known pressure of each store, in percent.
#[derive(Debug, Default)]
pub(crate) struct WritePressures {
    own: Mutex<WritePressure>,
    /// True if any store has a pressure above 0. While it is false, messages and writes take no lock.
    any: AtomicBool,
    /// `None` for a store that is unreachable. A store without an entry has no pressure.
    stores: RwLock<BTreeMap<StoreId, Option<u8>>>,
}

impl WritePressures {
    /// This store's pressure, with its cause.
    pub(crate) fn own(&self) -> WritePressure {
        *self.own.lock()
    }

    pub(crate) fn set_own(&self, store: StoreId, pressure: WritePressure) {
        *self.own.lock() = pressure;
        self.set(store, pressure.percent);
    }

    /// Records the pressure that `store` has reported.
    pub(crate) fn set(&self, store: StoreId, percent: u8) {
        if percent > 0 || (self.any.load(Ordering::Relaxed) && !failpoint::is_on(KEEP_WRITE_PRESSURE)) {
            self.replace(store, Some(percent));
        }
    }

    /// Records that `store` cannot be part of a majority until its next message.
    pub(crate) fn set_unreachable(&self, store: StoreId) {
        self.replace(store, None);
    }

    /// The pressure of `store`; 0 if the store is unreachable.
    pub(crate) fn of(&self, store: StoreId) -> u8 {
        if self.any.load(Ordering::Relaxed) { self.get(store).unwrap_or(0) } else { 0 }
    }

    /// True if `store` is reachable and accepts writes.
    pub(crate) fn keeps_up(&self, store: StoreId) -> bool {
        !self.any.load(Ordering::Relaxed) || self.get(store).is_some_and(|percent| percent < WritePressure::FULL)
    }

    /// The store that limits the writes of `region`, and its pressure; `None` if that pressure is 0. It is the leader
    /// or the slowest store of the fastest majority, whichever has the higher pressure.
    pub(crate) fn bottleneck(&self, region: &Region, leader: StoreId) -> Option<(StoreId, u8)> {
        if !self.any.load(Ordering::Relaxed) {
            return None;
        }
        let voters = region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
        let followers = voters.clone().map(|peer| StoreId(peer.store_id)).filter(|store| *store != leader);
        let mut reachable: Vec<_> = followers.filter_map(|store| Some((self.get(store)?, store))).collect();
        reachable.sort_unstable();
        let majority = reachable.into_iter().take(voters.count() / 2).chain([(self.of(leader), leader)]);
        majority.max().filter(|(percent, _)| *percent > 0).map(|(percent, store)| (store, percent))
    }

    fn get(&self, store: StoreId) -> Option<u8> {
        self.stores.read().get(&store).copied().unwrap_or(Some(0))
    }

    fn replace(&self, store: StoreId, percent: Option<u8>) {
        if self.get(store) != percent {
            let mut stores = self.stores.write();
            stores.insert(store, percent);
            self.any.store(stores.values().flatten().any(|percent| *percent > 0), Ordering::Relaxed);
        }
    }
}
