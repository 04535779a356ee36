//! The flags of `nokv serve`. NoKV's own are `--workdir`, `--store-id`, `--addr` and `--peer`.
//! Without `--config`, the flags themselves describe a topology.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use nokv_proto::values::host_and_port;
use nokv_raftstore::SizeLimits;
use nokv_topology::Topology;
use nokv_transport::StoreId;

use super::advertise::{self, is_everywhere};
use super::memory::MemoryArgs;
use super::options::{ExtraOptions, READ_THREADS, SLOW_REQUEST_MS, ids_of};
use super::parallelism::{CORES_MAX, Parallelism, RAFT_LOOPS_MAX};
use super::placement_args::PlacementArgs;
use super::replica_check::CheckArgs;
use super::{NodeError, NodeOptions, PeerFlag};
use crate::log_file::LogFileArgs;
use crate::logging::LogArgs;
use crate::protocols::ProtocolArgs;
use crate::scope_arg::ScopeArg;
use crate::tls_args::ServerTlsArgs;

/// The default status port is the gRPC port and this.
const STATUS_PORT_OFFSET: u16 = 1_000;
/// Where a node listens by default.
pub(crate) const DEFAULT_LISTEN: &str = "127.0.0.1:20160";
/// What `--status-addr` takes for "none".
const STATUS_OFF: &str = "off";

/// Runs one store: gRPC, and status pages over HTTP (/status, /metrics, /health, /digest). Prints its regions and then
/// a line that begins with "ready:" on standard output.
///
/// To run a cluster, give every node the same --join list, and run `nokv cluster init` once. Without --join, a new
/// directory becomes a cluster at once: alone, or with the nodes of --initial-cluster or --peer. With --config, the
/// topology file defines the stores and regions.
#[derive(Clone, Debug, Args)]
pub struct ServeArgs {
    /// Data directory; created if missing, and used by one process at a time
    #[arg(long, value_name = "DIR")]
    workdir: PathBuf,
    /// Store id, recorded permanently in the data directory [default: the recorded id; for a new directory, assigned by
    /// the cluster that it joins, else 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    store_id: Option<u64>,
    /// Address to listen on for gRPC [default: the store's listen address in the topology file, else 127.0.0.1:20160]
    #[arg(long, value_name = "HOST:PORT")]
    addr: Option<String>,
    /// Address at which clients and other stores reach this store, if it differs from --addr, as in a container network
    /// or with 0.0.0.0 [default: from the topology file, else --addr]
    #[arg(long, value_name = "HOST:PORT", value_parser = advertise::parse)]
    advertise_addr: Option<String>,
    /// Default of --advertise-addr for a node without --join, --peer, --initial-cluster and --config
    #[arg(long, value_name = "HOST:PORT", value_parser = advertise::parse, help_heading = "Identity and addresses")]
    standalone_addr: Option<String>,
    /// Address of another store; ID is its store id or the id of one of its peers. May be repeated
    #[arg(long = "peer", value_name = "ID=HOST:PORT", value_delimiter = ',')]
    peers: Vec<PeerFlag>,
    /// Topology file that lists the stores and regions
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Set of addresses to use from the topology file
    #[arg(long, value_enum, default_value_t, value_name = "SCOPE")]
    scope: ScopeArg,
    /// URL of the timestamp server, as http://HOST:PORT. Enables one-phase and async commit [default: tso.advertise_url
    /// in the topology file]
    #[arg(long, value_name = "URL")]
    tso: Option<String>,
    /// Address to listen on for status pages, or "off" [default: the gRPC address with its port increased by 1000]
    #[arg(long, value_name = "HOST:PORT")]
    status_addr: Option<String>,
    #[command(flatten)]
    memory: MemoryArgs,
    /// Minimum size of values that are stored in blob files, which compaction does not rewrite, in KiB; 0 = no blob
    /// files
    #[arg(long, value_name = "KIB", default_value_t = 4)]
    blob_value_min_kib: u32,
    /// Number of processor cores that the node is tuned for. It sets the default numbers of threads and how writes are
    /// batched; it does not limit CPU usage [default: NOKV_CORES, else the cores available to the process]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(CORES_MAX)))]
    cores: Option<u16>,
    /// Number of Raft threads; each owns a share of the regions [default: NOKV_RAFT_LOOPS, else 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(RAFT_LOOPS_MAX)))]
    raft_loops: Option<u16>,
    /// Number of threads that serve requests, including short reads [default: half of --cores, at least one]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_024))]
    rpc_threads: Option<u16>,
    /// Number of low-priority threads for long scans and coprocessor requests [default: half of --cores, at least two]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_024))]
    read_threads: Option<u16>,
    /// Number of threads for RocksDB's flushes and compactions [default: half of --cores plus one, from 2 to 16]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(2..=256))]
    background_jobs: Option<u16>,
    /// Number of RocksDB's files that are kept open, at most half the open file limit [default: 32 for each MiB of
    /// block cache, from 2048 to 65535]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(64..))]
    pub(crate) max_open_tables: Option<u16>,
    /// Approximate size in MiB at which a region is split into parts of two thirds of that size; 0 = no automatic
    /// splits
    #[arg(long, value_name = "MIB", default_value_t = 144)]
    region_max_mib: u32,
    /// Free disk space in MiB below which writes that add data are rejected; deletes, reads and other operations
    /// continue. 0 = no reserve [default: 5% of the disk, at most 4096; up to 10% of a disk smaller than 5 GiB]
    #[arg(long, value_name = "MIB")]
    disk_reserve_mib: Option<u32>,
    /// Maximum writes per second to one key; further writes are rejected with server_is_busy, and clients retry. 0 = no
    /// limit
    #[arg(long, value_name = "N", default_value_t = 0)]
    max_writes_per_key: u32,
    /// In a static cluster, commit a transaction of NoKV's Go client later if its commit timestamp has been read,
    /// instead of rolling it back. Set it only when all nodes run release 0.4 or later
    #[arg(long)]
    later_commits: bool,
    /// Treat every client that does not declare itself as another project's client. Set it when no NoKV client or
    /// gateway older than release 0.5 remains, and before a tikv-client with tonic 0.14 connects
    #[arg(long)]
    no_old_clients: bool,
    /// Idle time after which a region hibernates, in seconds; 0 = never
    #[arg(long, value_name = "SECONDS", default_value_t = 10,
          value_parser = clap::value_parser!(u32).range(0..=86_400))]
    hibernate_after: u32,
    #[command(flatten)]
    check: CheckArgs,
    #[command(flatten)]
    protocols: ProtocolArgs,
    #[command(flatten)]
    tls: ServerTlsArgs,
    /// File with the roles, users and tokens of a cluster without the placement service, in the format of `nokv auth
    /// export`. Must be the same on all nodes; reloaded when it changes
    #[arg(long, value_name = "FILE", requires = "config")]
    auth_file: Option<PathBuf>,
    /// File for the audit log, in JSON lines: denied requests, cluster changes, and the reads and writes of roles with
    /// the audit permission. Until `nokv auth enable`, only changes of users, roles and tokens are logged
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) backup: super::backup_args::BackupArgs,
    #[command(flatten)]
    placement: PlacementArgs,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    pub(crate) log_file: LogFileArgs,
    /// Log requests that take at least this many milliseconds, and keep the last 1000 for `nokv slow`; 0 = off
    #[arg(long, value_name = "MS", default_value_t = SLOW_REQUEST_MS)]
    slow_request_ms: u32,
}

impl ServeArgs {
    /// How to log.
    pub fn log(&self) -> LogArgs {
        self.log
    }

    /// Threads that serve requests.
    pub fn rpc_threads(&self) -> usize {
        usize::from(self.rpc_threads.unwrap_or(self.half_the_cores()))
    }

    fn half_the_cores(&self) -> u16 {
        // `options` reports a variable that is not valid.
        self.parallelism().unwrap_or_else(|_| Parallelism::of_machine()).half_the_cores()
    }

    fn parallelism(&self) -> Result<Parallelism, NodeError> {
        Parallelism::resolve(self.cores, self.raft_loops).map_err(NodeError::Flags)
    }

    /// What the node needs to know.
    ///
    /// # Errors
    /// The topology file is wrong or lacks the store, or flags do not go together.
    pub fn options(&self) -> Result<NodeOptions, NodeError> {
        let store = self.store_id.map(StoreId);
        let mut options = match (&self.config, store) {
            (Some(file), Some(store)) => NodeOptions::from_file(store, &self.workdir, file, self.scope.into())?,
            (Some(_), None) => return Err(NodeError::Flags("--config requires --store-id".to_owned())),
            (None, None) if !self.peers.is_empty() => {
                return Err(NodeError::Flags("--peer requires --store-id".to_owned()));
            }
            (None, store) => NodeOptions::new(store.unwrap_or(StoreId(0)), &self.workdir, DEFAULT_LISTEN),
        };
        if let Some(addr) = &self.addr {
            options.listen.clone_from(addr);
        }
        let begun_at = || self.placement.initial_address(store).filter(|_| is_everywhere(&options.listen));
        options.advertise = self.advertise_addr.clone().or_else(begun_at);
        options.status = self.status(&options.listen)?;
        options.peers.clone_from(&self.peers);
        options.peers.extend(self.placement.initial_peers(store)?);
        if self.tso.is_some() {
            options.tso.clone_from(&self.tso);
        }
        self.memory.apply(&mut options).map_err(NodeError::Flags)?;
        options.rocks.blob_value_bytes_min = u64::from(self.blob_value_min_kib) << 10;
        options.raft.hibernate_after_ticks = ticks(self.hibernate_after, options.raft.tick);
        options.disk_reserve_bytes = self.disk_reserve_mib.map(|count| u64::from(count) << 20);
        self.parallelism()?.apply(&mut options.raft);
        options.rocks.background_jobs = self.background_jobs.unwrap_or(self.parallelism()?.background_jobs());
        let region_max_bytes = u64::from(self.region_max_mib) << 20;
        options.auto_split.limits = (region_max_bytes > 0).then(|| SizeLimits::of_bytes(region_max_bytes));
        options.protocols = Some(self.protocols.clone());
        options.tls = self.tls.load().map_err(NodeError::Flags)?;
        if let (Some(file), Some(tls)) = (&self.config, &options.tls) {
            options.ids = ids_of(&Topology::load(file)?, Some(tls))?;
        }
        options.auth_file.clone_from(&self.auth_file);
        options.audit_log.clone_from(&self.audit_log);
        self.placement.apply(self.config.is_some(), &mut options);
        if self.config.is_none() && options.join.is_empty() && options.peers.is_empty() && !options.names_cluster {
            options.advertise = options.advertise.or_else(|| self.standalone_addr.clone());
        }
        Ok(options)
    }

    /// What the node needs to know beside [`NodeOptions`].
    pub(crate) fn extra_options(&self) -> ExtraOptions {
        ExtraOptions {
            check: self.check.options(),
            read_threads: self.read_threads.unwrap_or(self.half_the_cores().max(READ_THREADS)),
            // `options` reports a limit that is not valid.
            memory_limit_bytes: self.memory.limit(Path::new("/")).unwrap_or_default(),
            slow_request: Duration::from_millis(self.slow_request_ms.into()),
            writes_per_key_max: self.max_writes_per_key,
            later_commits: self.later_commits,
            no_old_clients: self.no_old_clients,
            cluster_name: self.placement.cluster_name.clone().unwrap_or_default(),
        }
    }

    fn status(&self, listen: &str) -> Result<Option<String>, NodeError> {
        match self.status_addr.as_deref() {
            Some(STATUS_OFF) => return Ok(None),
            Some(addr) => return Ok(Some(addr.to_owned())),
            None => {}
        }
        let Ok((host, port)) = host_and_port(listen) else {
            return Err(NodeError::Flags(format!("invalid listen address {listen:?}: expected HOST:PORT")));
        };
        // Port 0 takes a free one, here as there.
        let port = if port == 0 { Some(0) } else { port.checked_add(STATUS_PORT_OFFSET) };
        let port = port.ok_or_else(|| {
            NodeError::Flags(format!(
                "the default status port, {STATUS_PORT_OFFSET} above {listen}, is out of range; specify --status-addr"
            ))
        })?;
        Ok(Some(format!("{host}:{port}")))
    }
}

/// Seconds in ticks; one at least, unless it is 0.
fn ticks(seconds: u32, tick: Duration) -> usize {
    let ticks = Duration::from_secs(seconds.into()).as_millis() / tick.as_millis().max(1);
    usize::try_from(ticks).unwrap_or(usize::MAX).max(usize::from(seconds > 0))
}
