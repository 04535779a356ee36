//! A stopped node's directory, opened for `nokv recover placement`: its replica of placement becomes the only one.
//! The node refuses to start from the first change to the last, so an interrupted run is repeated, never served.

use std::collections::BTreeMap;
use std::path::Path;

use nokv_engine::Engine as _;
use nokv_placement::state::State;
use nokv_proto::metapb::StoreState;
use nokv_proto::nokvpb::{Fence, FencedStore, StoreInspection};
use nokv_proto::version::{Feature, Version};
use nokv_raftstore::{ClusterVersion, StoreId};
use nokv_server::fence::{DiskParts, StoreDisk, StoreFence, remaining_stores};
use nokv_server::maintenance::placement::rewrite;
use nokv_server::pd_client::KeptAddresses;

use super::disk::OpenDirectory;
use super::{NodeOptions, placement_host};
use crate::stopped_node::StoppedNode;

type Error = Box<dyn std::error::Error + Send + Sync>;
type Database = nokv_engine::RocksEngine;

/// See the module's head.
pub(crate) struct PlacementRecovery {
    pub(crate) disk: StoreDisk<Database>,
    pub(crate) fence: StoreFence<Database>,
    placement: DiskParts<Database>,
    /// As far as it is applied.
    state: State,
    version: Version,
}

impl PlacementRecovery {
    /// Opens the directory, which no node may be using.
    pub(crate) fn open(workdir: &Path) -> Result<Self, Error> {
        // Opening for writes would create what is missing.
        if StoppedNode::open(workdir)?.is_none() {
            return Err("it is not the data directory of a node".into());
        }
        if !workdir.join(placement_host::DIRECTORY).exists() {
            return Err("this node does not host placement; `nokv recover status` shows which nodes do".into());
        }
        let mut options = NodeOptions::new(StoreId(0), workdir, "");
        let data = OpenDirectory::open_for_recovery(&mut options)?;
        let placement = placement_host::open_database(&options.workdir)?;
        let (fence, state) = (StoreFence::load(data.0.clone())?, State::load(&placement.0.view())?);
        if let Some(why) = fence.refusal().filter(|_| fence.is_excluded()) {
            return Err(why.into());
        }
        let version = ClusterVersion::stored(&data.0)?.max(state.cluster_version());
        if !version.enables(Feature::Recovery) {
            return Err(format!(
                "recovery requires cluster version {}, but this cluster has {version}; restore a backup \
                                or use `nokv db salvage`",
                Feature::Recovery.since()
            )
            .into());
        }
        let disk = StoreDisk { workdir: options.workdir, data, placement: Some(placement.clone()) };
        Ok(Self { disk, fence, placement, state, version })
    }

    /// The stores that this directory knows and that have not been removed.
    pub(crate) fn stores(&self) -> Result<Vec<FencedStore>, Error> {
        let mut stores: BTreeMap<_, _> =
            remaining_stores(&self.state).into_iter().map(|it| (it.store_id, it)).collect();
        // These come from the last leader, so they may be newer than this replica.
        for (store, address) in KeptAddresses::load(self.disk.data.0.clone())?.entries() {
            stores.entry(store.0).or_insert(FencedStore { store_id: store.0, ..FencedStore::default() }).address =
                address;
        }
        Ok(stores.into_values().filter(|store| !self.is_removed(store.store_id)).collect())
    }

    /// True if the store is a tombstone.
    pub(crate) fn is_removed(&self, store: u64) -> bool {
        self.state.store(StoreId(store)).is_some_and(|record| record.state() == StoreState::Tombstone)
    }

    /// Placement's last fence and those in its unapplied log, which may be newer than the store's.
    pub(crate) fn recorded_fences(&self) -> Result<Vec<Fence>, Error> {
        Ok(self.state.recovery().fence.iter().cloned().chain(self.disk.unapplied_fences()?).collect())
    }

    /// The bound of the timestamps that placement has issued, as far as it is applied here.
    pub(crate) fn timestamp_bound_ms(&self) -> u64 {
        self.state.timestamp_bound_ms()
    }

    /// Rewrites placement; `survivors` are the reports of all surviving stores, with watermarks. Returns the new state.
    pub(crate) fn rewrite(&self, fence: &Fence, survivors: &[StoreInspection]) -> Result<State, Error> {
        rewrite(&self.fence, &self.placement, self.version, fence, survivors, nokv_server::access::now_ms())
    }
}
