//! What a node has to do with placement: it hosts it, only reports its regions to it, or neither. Without it, the
//! cluster is what the topology file says.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nokv_client::{NetworkOracle, PlacementLink, PlacementOracle, TimestampOracle};
use nokv_engine::RocksEngine;
use nokv_proto::metapb::{Region, Store, StoreLabel};
use nokv_raftstore::StoreIdent;
use nokv_server::access::Access;
use nokv_server::pd_client::{PlacementIds, ShutdownNotice};
use nokv_server::placement::{HOSTS_LABEL, Placement, PlacementOptions};
use nokv_server::region_ids::RegionIds;
use nokv_server::stall_watch::StallWatch;
use nokv_transport::StoreId;
use slog::{Logger, warn};
use tokio::time::timeout;

use super::disk::Disk;
use super::placement_host::{PlacementHost, RunningPlacement};
use super::quiet_raft::raft_log;
use super::stop::{rest, transfer_leaders};
use super::{NodeError, NodeOptions, layout};

/// How long placement's loops may take to end.
const LOOPS_END_MAX: Duration = Duration::from_secs(5);

/// This node's part in placement: it hosts placement, only reports its regions to it, or neither.
#[derive(Default)]
pub(super) struct PlacementRole {
    pub(super) hosted: Option<RunningPlacement>,
    /// Watches the raft loops of the data and of placement.
    pub(super) stall: StallWatch,
    pub(super) notice: Option<ShutdownNotice<RocksEngine>>,
}

/// Whether the flags describe a whole cluster of this store alone.
pub(super) fn bootstraps_alone(options: &NodeOptions) -> bool {
    let is_named = options.stores.iter().any(|(store, _)| *store != options.store);
    options.placement.is_some() && options.join.is_empty() && options.peers.is_empty() && !is_named
}

/// How this node reaches whoever leads placement, itself perhaps; `None` in a cluster without placement.
pub(super) fn link(options: &NodeOptions, address: SocketAddr) -> Option<PlacementLink> {
    if options.placement.is_none() && options.join.is_empty() {
        return None;
    }
    let named = options.stores.iter().map(|(_, address)| address.clone());
    let peers = options.peers.iter().map(|peer| peer.address.clone());
    // One that joins is no member at first, and need not ask itself.
    let begins = options.placement.is_some() && options.join.is_empty();
    let hosting = begins.then(|| myself(options, options.store, address).address);
    let link = PlacementLink::new(options.join.iter().cloned().chain(named).chain(peers).chain(hosting));
    Some(link.with_tls(options.tls.clone()))
}

/// Where this node's new ids come from: in a cluster with placement, from nowhere else.
pub(super) fn ids(options: &NodeOptions, link: Option<&PlacementLink>) -> Option<RegionIds> {
    match link {
        Some(link) => Some(RegionIds::asked_of(Arc::new(PlacementIds::new(link.clone())))),
        None => options.ids.clone(),
    }
}

/// What names the time to those who choose timestamps here, if anything does.
pub(super) fn oracle(
    options: &NodeOptions,
    link: Option<&PlacementLink>,
) -> Result<Option<Arc<dyn TimestampOracle>>, NodeError> {
    if let Some(url) = &options.tso {
        let oracle = NetworkOracle::new(url).map_err(|error| NodeError::Flags(error.to_string()))?;
        return Ok(Some(Arc::new(oracle.with_tls(options.tls.clone()))));
    }
    Ok(link.map(|link| Arc::new(PlacementOracle::new(link.clone())) as Arc<dyn TimestampOracle>))
}

impl PlacementRole {
    /// Opens placement's directory, if it is hosted here.
    pub(super) fn open(
        options: &NodeOptions,
        disk: &Disk,
        ident: StoreIdent,
        address: SocketAddr,
        link: Option<&PlacementLink>,
        log: &Logger,
    ) -> Result<Option<PlacementHost>, NodeError> {
        let (Some(settings), Some(link)) = (&options.placement, link) else { return Ok(None) };
        let Disk { ref regions, ref book, is_new, timestamps_from_ms, .. } = *disk;
        // A store that has come to know others of a cluster is not the one with which that began.
        let knows_others = book.entries().iter().any(|(store, _)| *store != ident.store);
        let has_joined = !is_new && ident.cluster != 0 && bootstraps_alone(options) && knows_others;
        let placement = PlacementOptions {
            members: if has_joined { BTreeSet::new() } else { members(options) },
            cluster_id: ident.cluster,
            directory: ident.directory,
            first_region: first_region(options, regions),
            highest_id: highest_id(regions),
            settings: settings.clone(),
            stated: options.stated_settings.clone(),
            timestamps_from_ms,
        };
        let store = myself(options, options.store, address);
        let ways = (book.clone(), link.clone());
        let host = PlacementHost::open(&options.workdir, store, placement, ways, log, &raft_log(log))?;
        // Before a cluster exists, only `nokv cluster init --root-user` leaves a table.
        let table = Access::stored_table(&options.workdir).map_err(|error| NodeError::Workdir {
            path: options.workdir.display().to_string(),
            reason: error.to_string(),
        })?;
        if let Some(table) = table.filter(|table| table.enabled && table.revision == 1) {
            host.placement.begin_with_access(table);
        }
        Ok(Some(host))
    }

    /// Placement, if this node hosts it.
    pub(super) fn placement(&self) -> Option<Placement<RocksEngine>> {
        self.hosted.as_ref().map(|(placement, _)| placement.clone())
    }

    /// Marks this node's heartbeats as those of one that is shutting down.
    pub(super) fn begin_shutdown(&self) {
        self.notice.iter().for_each(ShutdownNotice::begin);
    }

    /// Gives placement's leadership to another node, if there is one that can take it, and reports the shutdown to the
    /// leader.
    pub(super) async fn transfer_leaders(&self, log: &Logger) {
        if let Some((placement, _)) = &self.hosted {
            transfer_leaders(placement.raftstore(), log).await;
        }
        if let Some(notice) = &self.notice {
            notice.send().await;
        }
    }

    /// Ends placement here, then brings its disk to rest.
    pub(super) async fn stop(self, log: &Logger) {
        let Some((placement, running)) = self.hosted else { return };
        placement.raftstore().stop();
        let joined = tokio::task::spawn_blocking(move || running.join());
        if timeout(LOOPS_END_MAX, joined).await.is_err() {
            warn!(log, "timed out waiting for placement's Raft loops to stop");
        }
        rest(placement.raftstore().engine().clone(), log).await;
    }
}

/// The stores whose nodes host placement from its bootstrap on: all that are known; none in a cluster that has begun.
fn members(options: &NodeOptions) -> BTreeSet<StoreId> {
    if !options.join.is_empty() {
        return BTreeSet::new();
    }
    let known = options.stores.iter().map(|(store, _)| *store);
    known.chain(options.peers.iter().map(|peer| StoreId(peer.id))).chain([options.store]).collect()
}

/// The highest id of these regions and their peers.
fn highest_id(regions: &[Region]) -> u64 {
    let ids = regions.iter().flat_map(|region| region.peers.iter().map(|peer| peer.id).chain([region.id]));
    ids.max().unwrap_or(0)
}

/// A region of this store that stands for the whole key space: the others are made known by their leaders, and take
/// their part of it then.
fn first_region(options: &NodeOptions, regions: &[Region]) -> Region {
    use nokv_raftstore::RegionExt as _;
    let here = regions.iter().find(|region| region.peer_on(options.store).is_some());
    let mut first = here.cloned().unwrap_or_else(|| layout::whole_region(options.store, &options.peers));
    first.start_key.clear();
    first.end_key.clear();
    first
}

/// A store, as others should know it.
pub(super) fn myself(options: &NodeOptions, id: StoreId, address: SocketAddr) -> Store {
    let mut labels = options.labels.clone();
    if options.placement.is_some() {
        labels.push(StoreLabel { key: HOSTS_LABEL.to_owned(), value: "yes".to_owned() });
    }
    Store {
        labels,
        id: id.0,
        address: options.advertise.clone().unwrap_or_else(|| address.to_string()),
        status_address: options.advertise_status.clone().unwrap_or_default(),
        version: options.version.clone(),
        ..Store::default()
    }
}

impl std::fmt::Debug for PlacementRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PlacementRole").field("hosted", &self.hosted.is_some()).finish_non_exhaustive()
    }
}
