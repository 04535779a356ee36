//! Stores that are short of disk space, this one included. Each says so with every message to the others, as those of
//! TiKV do.
//!
//! What adds data is refused where the leader is short of it, or so many replicas that no majority would be left: disks
//! that fill up at the same time would else end all of them at the same time, and then nobody could delete anything.
//! Everything else goes on, since it frees space, ends what was begun, or is small.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_proto::disk_usage::DiskUsage;
use nokv_proto::metapb::{PeerRole, Region};
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::StoreId;
use parking_lot::RwLock;

use crate::shrinking::Shrinking;
use crate::{RegionError, RegionExt as _};

/// Disks that are nearly full: this store's, and those of the stores that it hears from.
#[derive(Debug, Default)]
pub struct LowDisks {
    /// Whether `stores` has any, so that nobody looks in vain.
    any: AtomicBool,
    stores: RwLock<BTreeSet<StoreId>>,
    pub(crate) shrinking: Arc<Shrinking>,
}

impl LowDisks {
    /// Notes whether the disk of `store` is low.
    pub fn note(&self, store: StoreId, is_low: bool) {
        if !is_low && !self.any.load(Ordering::Relaxed) {
            return;
        }
        let mut stores = self.stores.write();
        if is_low {
            stores.insert(store)
        } else {
            stores.remove(&store)
        };
        self.any.store(!stores.is_empty(), Ordering::Relaxed);
    }

    /// Notes what a message says of its sender's disk.
    pub(crate) fn heard(&self, message: &RaftMessage) {
        if let Some(from) = message.from_peer {
            self.note(StoreId(from.store_id), message.disk_usage() != DiskUsage::Normal);
        }
    }

    /// Disk usage that a message reports for `store`.
    pub(crate) fn usage(&self, store: StoreId) -> DiskUsage {
        if self.is_low(store) { DiskUsage::AlmostFull } else { DiskUsage::Normal }
    }

    /// Whether any store's disk is low, as far as is known.
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Whether the disk of `store` is low, as far as is known.
    pub fn is_low(&self, store: StoreId) -> bool {
        self.any() && self.stores.read().contains(&store)
    }

    /// Whether this `store` may write `bytes` more to catch up. A full store is sent what it has missed once its region
    /// needs it for a majority, and would crash if that did not fit. A small backlog always fits.
    pub(crate) fn admits_backlog(&self, store: StoreId, bytes: u64) -> bool {
        const SMALL_BYTES_MAX: u64 = 256 << 10;
        !self.is_low(store) || bytes <= SMALL_BYTES_MAX || self.shrinking.take_room(bytes)
    }

    /// Refuses to add data to a region that `leader` leads, if there is no room for it. `is_short`: its leader found
    /// that those with room of which it hears make no majority.
    ///
    /// # Errors
    /// [`RegionError::DiskFull`] with the stores that are in the way.
    pub(crate) fn check_room(&self, region: &Region, leader: StoreId, is_short: bool) -> Result<(), RegionError> {
        if !self.any() {
            return Ok(());
        }
        let low = self.stores.read();
        let voters = || region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
        let stores: Vec<StoreId> =
            voters().map(|peer| StoreId(peer.store_id)).filter(|store| low.contains(store)).collect();
        let majority_has_room = (voters().count() - stores.len()) * 2 > voters().count();
        if majority_has_room && !stores.contains(&leader) && !is_short {
            return Ok(());
        }
        Err(RegionError::DiskFull { region: region.region_id(), stores })
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::Peer;

    use super::*;

    #[test]
    fn room_is_wanted_on_the_leader_and_on_a_majority_of_voters() {
        let peer = |store_id, role: PeerRole| Peer { id: store_id, store_id, role: role.into(), ..Peer::default() };
        let peers = vec![
            peer(1, PeerRole::Voter),
            peer(2, PeerRole::Voter),
            peer(3, PeerRole::Voter),
            peer(4, PeerRole::Learner),
        ];
        let region = Region { id: 7, peers, ..Region::default() };
        let disks = LowDisks::default();
        let refused = |leader| match disks.check_room(&region, StoreId(leader), false) {
            Ok(()) => Vec::new(),
            Err(RegionError::DiskFull { stores, .. }) => stores.into_iter().map(|store| store.0).collect(),
            Err(error) => panic!("{error}"),
        };
        assert!(refused(1).is_empty());
        disks.note(StoreId(4), true);
        disks.note(StoreId(2), true);
        assert_eq!((refused(1), refused(2)), (vec![], vec![2]), "one follower does not matter, nor does a learner");
        disks.note(StoreId(3), true);
        assert_eq!(refused(1), [2, 3]);
        disks.note(StoreId(2), false);
        assert_eq!((refused(1), refused(3)), (vec![], vec![3]));
        assert!(disks.check_room(&region, StoreId(1), true).is_err(), "store 2 is not heard of");
    }
}
