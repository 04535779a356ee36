//! What a node needs to know: from the flags alone, or from the flags and a topology file.
//! Where both speak, the flag wins.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nokv_client::HttpOracle;
use nokv_engine::RocksOptions;
use nokv_placement::state::Settings;
use nokv_proto::metapb::{Region, StoreLabel};
use nokv_raftstore::Config;
use nokv_server::auto_split::AutoSplitOptions;
use nokv_server::consistency::CheckOptions;
use nokv_server::executor::ExecutorOptions;
use nokv_server::gc_worker::GcOptions;
use nokv_server::placement::StatedSetting;
use nokv_server::region_ids::RegionIds;
use nokv_server::response_memory::ResponseMemory;
use nokv_topology::{AddressScope, Topology};
use nokv_transport::grpc::GrpcOptions;
use nokv_transport::tls::Tls;
use nokv_transport::{RegionId, StoreId};

use super::parallelism::Parallelism;
use super::{NodeError, PeerFlag};
use crate::protocols::ProtocolArgs;

/// Ten seconds: longer than the pauses of a region that is in use, and soon enough for the others.
const HIBERNATE_AFTER_TICKS: usize = 100;

/// As fresh as people who read in the past expect, and two small messages a second for each pair of stores.
const RESOLVED_TS_INTERVAL: Duration = Duration::from_secs(1);

/// The default of `--slow-request-ms`.
pub(super) const SLOW_REQUEST_MS: u32 = 300;

/// Threads of the read pool, at least: with one, a long coprocessor request would hold up every other long read.
pub(super) const READ_THREADS: u16 = 2;

/// Options that [`NodeOptions`] cannot take: it is released with public fields, and must not gain any.
#[derive(Clone, Debug)]
pub(crate) struct ExtraOptions {
    /// The consistency check between replicas.
    pub(super) check: CheckOptions,
    /// Duration from which a request is logged as slow; zero = never.
    pub(super) slow_request: Duration,
    /// Threads of the read pool.
    pub(super) read_threads: u16,
    /// Writes of one key in a second; 0 = no limit.
    pub(super) writes_per_key_max: u32,
    /// All stores of this static cluster run release 0.4 or later.
    pub(super) later_commits: bool,
    /// `--no-old-clients`.
    pub(super) no_old_clients: bool,
    /// `--cluster-name`; empty without.
    pub(super) cluster_name: String,
    /// Resident memory that the node stays below. The pools are sized for it in [`NodeOptions`].
    pub(super) memory_limit_bytes: Option<usize>,
}

impl Default for ExtraOptions {
    fn default() -> Self {
        Self {
            check: CheckOptions::default(),
            read_threads: READ_THREADS,
            memory_limit_bytes: None,
            slow_request: Duration::from_millis(SLOW_REQUEST_MS.into()),
            writes_per_key_max: 0,
            later_commits: false,
            no_old_clients: false,
            cluster_name: String::new(),
        }
    }
}

/// What a node needs to know.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// This store; 0 = the one that the directory belongs to, else one that the cluster gives.
    pub store: StoreId,
    /// Its directory; made if missing.
    pub workdir: PathBuf,
    /// HOST:PORT for gRPC; port 0 takes a free one.
    pub listen: String,
    /// HOST:PORT at which others reach this store, port 0 being the one that it listens on; `None` = as the topology
    /// file has it, else where it listens.
    pub advertise: Option<String>,
    /// HOST:PORT for status pages; `None` = there are none.
    pub status: Option<String>,
    /// HOST:PORT at which others reach them; found out when the node listens.
    pub advertise_status: Option<String>,
    /// The cluster's regions, all stores'; `None` = those of the directory, or one region that holds everything.
    pub regions: Option<Vec<Region>>,
    /// Who is to lead which region first, all stores'.
    pub first_leaders: Vec<(RegionId, StoreId)>,
    /// Where the stores of the topology file listen, this one included.
    pub stores: Vec<(StoreId, String)>,
    /// What flags say of other stores.
    pub peers: Vec<PeerFlag>,
    /// Where new ids of regions and peers come from; `None` = who makes regions or peers has to give them.
    pub ids: Option<RegionIds>,
    /// URL of the timestamp server; `None` = transactions always commit in two phases here, and their clients learn it.
    pub tso: Option<String>,
    /// When regions are split by themselves.
    pub auto_split: AutoSplitOptions,
    /// Placement is hosted here and on the nodes of all other stores that are known, with these settings if the cluster
    /// is new; `None` = it is not.
    pub placement: Option<Settings>,
    /// What of these settings the flags ask for.
    pub stated_settings: Vec<StatedSetting>,
    /// This program's version, as reported to the cluster: it must be the cluster version or the next one.
    pub version: String,
    /// Where this store is: host, zone and the like, by which replicas are kept apart.
    pub labels: Vec<StoreLabel>,
    /// Where nodes that host placement listen, of a cluster that this store joins.
    pub join: Vec<String>,
    /// The flags name the stores of a new cluster, be it this one alone. Where nobody does, a node that begins one by
    /// default ends if another cluster turns out to have a store at its address.
    pub names_cluster: bool,
    /// The engine's options.
    pub rocks: RocksOptions,
    /// Replication's options.
    pub raft: Config,
    /// Bytes that are to stay free on the disk: with less, nothing is written that adds data. `None` = a twentieth of
    /// it, within bounds; 0 = none.
    pub disk_reserve_bytes: Option<u64>,
    /// The executor's options.
    pub executor: ExecutorOptions,
    /// Memory for responses, until their clients have taken them.
    pub response_memory: ResponseMemory,
    /// Garbage collection's options.
    pub gc: GcOptions,
    /// Interval in which resolved timestamps advance, for stale reads: a follower is up to two of these behind.
    pub resolved_ts_interval: Duration,
    /// The network's options.
    pub grpc: GrpcOptions,
    /// Protocols of other databases to serve beside the store.
    pub protocols: Option<ProtocolArgs>,
    /// Identity on all ports; `None` = plain connections.
    pub tls: Option<Tls>,
    /// Roles, users and tokens of a cluster without placement.
    pub auth_file: Option<PathBuf>,
    /// File of the audit log.
    pub audit_log: Option<PathBuf>,
}

impl NodeOptions {
    /// A store that knows of no other yet, with all else at its default.
    pub fn new(store: StoreId, workdir: impl Into<PathBuf>, listen: impl Into<String>) -> Self {
        let mut raft =
            Config { seed: rand::random(), hibernate_after_ticks: HIBERNATE_AFTER_TICKS, ..Config::default() };
        // `nokv serve` refuses a variable that is not valid; here it is ignored.
        Parallelism::resolve(None, None).unwrap_or_else(|_| Parallelism::of_machine()).apply(&mut raft);
        Self {
            store,
            workdir: workdir.into(),
            listen: listen.into(),
            advertise: None,
            status: None,
            advertise_status: None,
            regions: None,
            first_leaders: Vec::new(),
            stores: Vec::new(),
            peers: Vec::new(),
            ids: None,
            tso: None,
            auto_split: AutoSplitOptions::default(),
            placement: None,
            stated_settings: Vec::new(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            labels: Vec::new(),
            join: Vec::new(),
            names_cluster: false,
            rocks: RocksOptions { write_buffer_percent: write_buffer_percent(store), ..RocksOptions::default() },
            raft,
            disk_reserve_bytes: None,
            executor: ExecutorOptions::default(),
            response_memory: ResponseMemory::default(),
            gc: GcOptions::default(),
            resolved_ts_interval: RESOLVED_TS_INTERVAL,
            grpc: GrpcOptions::default(),
            protocols: None,
            tls: None,
            auth_file: None,
            audit_log: None,
        }
    }

    /// A store of a topology file.
    ///
    /// # Errors
    /// [`NodeError::Config`], or [`NodeError::UnknownStore`].
    pub fn from_file(
        store: StoreId,
        workdir: impl Into<PathBuf>,
        file: &Path,
        scope: AddressScope,
    ) -> Result<Self, NodeError> {
        let topology = Topology::load(file)?;
        let Some(here) = topology.store(store) else {
            let known = topology.stores.iter().map(|store| store.store_id).collect();
            return Err(NodeError::UnknownStore { file: file.display().to_string(), store, known });
        };
        let first_leaders = topology.regions.iter().filter_map(|region| Some((region.id, region.leader_store_id?)));
        let stores = topology.stores.iter().map(|store| (store.store_id, store.advertised(scope).to_owned()));
        Ok(Self {
            ids: ids_of(&topology, None)?,
            regions: Some(topology.regions.iter().map(|region| region.to_metapb()).collect()),
            first_leaders: first_leaders.collect(),
            stores: stores.collect(),
            tso: topology.tso.as_ref().map(|tso| tso.advertise_url.clone()),
            ..Self::new(store, workdir, here.listen(scope))
        })
    }
}

/// Where new ids come from in a static cluster: its timestamps are unique.
pub(super) fn ids_of(topology: &Topology, tls: Option<&Tls>) -> Result<Option<RegionIds>, NodeError> {
    let oracle = topology.tso.as_ref().map(|tso| HttpOracle::new(&tso.advertise_url)).transpose();
    let oracle =
        oracle.map_err(|error| NodeError::Flags(format!("invalid timestamp server in the topology file: {error}")))?;
    Ok(oracle.map(|oracle| RegionIds::new(Arc::new(oracle.with_tls(tls.cloned())))))
}

/// Stores whose ids follow each other, as those of replicas do, flush at different times.
fn write_buffer_percent(store: StoreId) -> u8 {
    match store.0 % 3 {
        0 => 100,
        1 => 85,
        _ => 115,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_do_not_flush_at_the_same_time() {
        let percents = [1, 2, 3].map(|store| NodeOptions::new(StoreId(store), "", "").rocks.write_buffer_percent);
        let [first, second, third] = percents;
        let nearest = first.abs_diff(second).min(second.abs_diff(third)).min(third.abs_diff(first));
        assert!(nearest >= 10, "{percents:?}");
    }
}
