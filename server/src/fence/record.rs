//! A store's own fence, kept as record `19` of its database: `01` · standing · `nokvpb.Fence`.
//! It is in the same database as the store's identity, so it cannot go missing by itself.

use std::collections::BTreeSet;

use nokv_engine::{Cf, Engine, WriteBatch, raft_keys};
use nokv_proto::nokvpb::{Fence, Hello};
use nokv_proto::version::Feature;
use nokv_raftstore::{ClusterVersion, RegionId, StoreError, StoreIdent, load_regions};
use parking_lot::Mutex;
use prost::Message as _;

const FORMAT: u8 = 1;
/// Addresses that may wait for an exchange of fences.
const ADDRESSES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Standing {
    #[default]
    Member = 0,
    /// The cluster was recovered without this store.
    Excluded = 1,
    /// `nokv recover placement` has begun to change this directory.
    RewritingPlacement = 2,
}

/// What a store knows of recoveries.
#[derive(Debug)]
pub struct StoreFence<E> {
    engine: E,
    state: Mutex<(Standing, Fence)>,
    /// Held during a write. `state` is not, so that readers do not wait for the disk.
    writing: Mutex<()>,
    /// Addresses of nodes that have called with another number.
    differing: Mutex<BTreeSet<String>>,
}

fn decode(bytes: &[u8]) -> Option<(Standing, Fence)> {
    let [FORMAT, standing, fence @ ..] = bytes else { return None };
    let all = [Standing::Member, Standing::Excluded, Standing::RewritingPlacement];
    let standing = all.into_iter().find(|it| *it as u8 == *standing)?;
    Some((standing, Fence::decode(fence).ok().filter(|fence| fence.number != 0)?))
}

fn names_as_lost(fence: &Fence, store: u64, directory: u64) -> bool {
    fence.lost.iter().any(|lost| lost.store_id == store || (directory != 0 && lost.directory_id == directory))
}

impl<E: Engine> StoreFence<E> {
    /// The fence in `engine`.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn load(engine: E) -> Result<Self, StoreError> {
        let damaged = StoreError::Unreadable { region: RegionId(0), what: "the recovery number" };
        let state = match engine.get(Cf::Raft, &raft_keys::fence_key())? {
            Some(bytes) => decode(&bytes).ok_or(damaged)?,
            None => Default::default(),
        };
        Ok(Self { engine, state: Mutex::new(state), writing: Mutex::default(), differing: Mutex::default() })
    }

    /// The recovery number; 0 if the store has seen no recovery.
    pub fn number(&self) -> u64 {
        self.state.lock().1.number
    }

    /// The last fence that the store has seen.
    pub fn get(&self) -> Fence {
        self.state.lock().1.clone()
    }

    /// True if the cluster was recovered without this store.
    pub fn is_excluded(&self) -> bool {
        self.state.lock().0 == Standing::Excluded
    }

    /// True if `nokv recover placement` has not finished in this directory.
    pub fn is_rewriting_placement(&self) -> bool {
        self.state.lock().0 == Standing::RewritingPlacement
    }

    /// Why the store must not run, and what to do.
    pub fn refusal(&self) -> Option<String> {
        let (standing, number) = (self.is_excluded(), self.number());
        if self.is_rewriting_placement() {
            return Some("`nokv recover placement` was interrupted in this directory; run it again".to_owned());
        }
        standing.then(|| {
            format!(
                "the cluster was recovered without this store (recovery {number}), so its data is outdated; move the \
                 directory aside, and start the node with an empty one, --join and a new store id"
            )
        })
    }

    /// Takes over `fence` if it is of this cluster and newer. The store stays a member if it is a survivor, or if it is
    /// not lost and has never had a region; otherwise it is excluded. Blocks on the disk.
    ///
    /// # Errors
    /// The disk fails.
    pub fn learn(&self, me: &StoreIdent, fence: &Fence) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        if me.cluster == 0 || fence.cluster_id != me.cluster || fence.number <= self.number() || self.is_excluded() {
            return Ok(());
        }
        let is_member = !names_as_lost(fence, me.store.0, me.directory)
            && (fence.surviving_store_ids.contains(&me.store.0) || load_regions(&self.engine)?.is_empty());
        self.store(if is_member { Standing::Member } else { Standing::Excluded }, fence.clone())
    }

    /// Stores `fence`, and keeps the node from starting until this is called again with `is_finished`.
    ///
    /// # Errors
    /// The disk fails.
    pub fn note_placement_rewrite(&self, fence: &Fence, is_finished: bool) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        self.store(if is_finished { Standing::Member } else { Standing::RewritingPlacement }, fence.clone())
    }

    fn store(&self, standing: Standing, fence: Fence) -> Result<(), StoreError> {
        // An older release would ignore the record.
        ClusterVersion::fence(&self.engine, Feature::Recovery.since())?;
        let record = [&[FORMAT, standing as u8][..], &fence.encode_to_vec()].concat();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, &raft_keys::fence_key(), &record);
        self.engine.write(&batch, true)?;
        *self.state.lock() = (standing, fence);
        Ok(())
    }

    /// Refuses a node of this cluster that is lost or has another number.
    pub(crate) fn admit(&self, caller: &Hello) -> Result<(), String> {
        let state = self.state.lock();
        let (ours, theirs, store) = (state.1.number, caller.recovery_number, caller.store_id);
        let why = if names_as_lost(&state.1, store, caller.directory_id) {
            format!("store {store} was declared lost in a recovery; stop its node")
        } else if ours != theirs {
            format!("recovery number mismatch: this store has {ours}, but store {store} has {theirs}")
        } else {
            return Ok(());
        };
        let mut differing = self.differing.lock();
        if differing.len() < ADDRESSES_MAX {
            differing.insert(caller.address.clone());
        }
        Err(why)
    }

    /// The addresses of the lost stores, and of the nodes that were refused since the last call.
    pub(super) fn take_addresses(&self) -> BTreeSet<String> {
        let mut addresses = std::mem::take(&mut *self.differing.lock());
        addresses.extend(self.get().lost.into_iter().map(|lost| lost.address));
        addresses.remove("");
        addresses
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::{MemoryEngine, SharedRaftLog};
    use nokv_proto::metapb::{Peer, Region};
    use nokv_proto::nokvpb::FencedStore;
    use nokv_raftstore::{StoreId, bootstrap_as};
    use nokv_transport::{AddressBook, Doorkeeper as _};

    use super::*;
    use crate::admin::StoreHandshake;

    fn node(store: u64, directory: u64, has_region: bool) -> StoreHandshake<MemoryEngine> {
        let engine = MemoryEngine::new();
        let ident = StoreIdent { cluster: 7, ..StoreIdent::new(StoreId(store), directory) };
        let peers = vec![Peer { id: 9, store_id: if has_region { store } else { 99 }, ..Peer::default() }];
        let regions = [Region { id: 1, peers, ..Region::default() }];
        bootstrap_as(&engine, &SharedRaftLog::new(engine.clone()), &ident, &regions).unwrap();
        let node = StoreHandshake::new(engine, AddressBook::new()).unwrap();
        node.listens_on(format!("now-{store}:1"));
        node
    }

    /// Store 2 is lost; stores 1 and 3 survive.
    fn fence(cluster_id: u64, number: u64) -> Fence {
        let lost = vec![FencedStore { store_id: 2, directory_id: 22, address: "two:1".to_owned() }];
        Fence { cluster_id, number, lost, surviving_store_ids: vec![1, 3] }
    }

    /// The number and whether the store may run, after a restart.
    fn after(node: &StoreHandshake<MemoryEngine>, fence: &Fence) -> (u64, bool) {
        node.fence().learn(&node.ident(), fence).unwrap();
        let restarted = StoreFence::load(node.fence().engine.clone()).unwrap();
        (restarted.number(), restarted.refusal().is_none())
    }

    #[test]
    fn only_survivors_and_new_stores_continue_after_a_higher_number() {
        let nodes = [node(1, 11, true), node(5, 55, false), node(2, 23, false), node(6, 22, false), node(4, 44, true)];
        assert_eq!(nodes.each_ref().map(|it| after(it, &fence(8, 3))), [(0, true); 5], "another cluster");
        assert_eq!(nodes[0].fence().engine.get(Cf::Raft, &[0x19]).unwrap(), None);
        let expected = [(2, true), (2, true), (2, false), (2, false), (2, false)];
        assert_eq!(nodes.each_ref().map(|it| after(it, &fence(7, 2))), expected);
        assert_eq!(nodes.each_ref().map(|it| after(it, &fence(7, 1))), expected, "an older fence");
        assert_eq!(after(&nodes[4], &Fence { surviving_store_ids: vec![4], ..fence(7, 3) }), (2, false));
    }

    #[test]
    fn raft_connections_need_the_same_number() {
        let (one, two, three) = (node(1, 11, true), node(2, 22, true), node(3, 33, true));
        let calls = |from: &StoreHandshake<MemoryEngine>, to: &StoreHandshake<MemoryEngine>| {
            to.admit(&from.introduce(to.ident().store).unwrap()).is_ok()
        };
        assert!(calls(&two, &one) && one.fence().take_addresses().is_empty());
        after(&one, &fence(7, 1));
        assert_eq!([one.recovery_number(), two.recovery_number()], [1, 0], "open connections end");
        assert_eq!([calls(&two, &one), calls(&one, &two), calls(&three, &one), calls(&one, &three)], [false; 4]);
        assert_eq!(Vec::from_iter(one.fence().take_addresses()), ["now-2:1", "now-3:1", "two:1"]);
        assert_eq!(Vec::from_iter(one.fence().take_addresses()), ["two:1"]);
        after(&three, &fence(7, 1));
        after(&two, &fence(7, 1));
        assert_eq!([calls(&three, &one), calls(&one, &three), calls(&two, &one)], [true, true, false]);
    }

    #[test]
    fn a_damaged_record_and_an_unfinished_rewrite_stop_the_start() {
        let engine = MemoryEngine::new();
        let refusal = || StoreFence::load(engine.clone()).map(|fence| fence.refusal());
        for is_finished in [false, true] {
            StoreFence::load(engine.clone()).unwrap().note_placement_rewrite(&fence(7, 1), is_finished).unwrap();
            assert_eq!(refusal().unwrap().is_none(), is_finished);
        }
        for record in [&[][..], &[1], &[1, 0], &[2, 0, 16, 1], &[1, 3, 16, 1], &[1, 0, 16]] {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Raft, &raft_keys::fence_key(), record);
            engine.write(&batch, true).unwrap();
            assert!(refusal().is_err(), "{record:?}");
        }
    }
}
