//! The command line of `nokv bench`: targets, workload, load, duration, and output. Every flag has a default that makes
//! sense on a laptop.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use nokv_client::Tls;

use crate::keys::Distribution;
use crate::limits::Part;
use crate::workload::Workload;

/// Placement takes this many split keys in one request.
const REGIONS_MAX: u64 = 4_096;

/// Benchmark a cluster, and compare it with another system or with the limits of the machine.
#[derive(Args, Clone, Debug)]
pub struct BenchArgs {
    #[command(subcommand)]
    pub(crate) command: BenchCommand,
    /// Number of threads that run the clients (default: half of the cores). Requests that are ready on one thread are
    /// sent together; the servers need the remaining cores.
    #[arg(long, global = true, value_parser = clap::value_parser!(u16).range(1..))]
    threads: Option<u16>,
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum BenchCommand {
    /// Run a workload against one target, or alternately against two.
    Run(RunArgs),
    /// Measure the limits of this machine: RPC, disk, RocksDB and in-memory Raft.
    Limits(LimitsArgs),
}

impl BenchArgs {
    /// Threads of the runtime that the benchmark is to run on.
    pub fn threads(&self) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        self.threads.map_or((cores / 2).max(1), usize::from)
    }

    /// Whether a target asks for TLS.
    #[doc(hidden)]
    pub fn names_https(&self) -> bool {
        matches!(&self.command, BenchCommand::Run(args) if args.names_https())
    }

    /// Sets the credentials for NoKV targets.
    #[doc(hidden)]
    pub fn set_tls(&mut self, tls: Option<Tls>) {
        if let BenchCommand::Run(args) = &mut self.command {
            args.tls = tls;
        }
    }

    /// True if errors are to be printed as JSON.
    pub fn json(&self) -> bool {
        match &self.command {
            BenchCommand::Run(args) => args.json,
            BenchCommand::Limits(args) => args.json,
        }
    }
}

/// One workload against one or two targets.
#[derive(Args, Clone, Debug)]
pub struct RunArgs {
    /// Target to measure: `nokv:CONFIG.json` (uses the timestamp server in that file), `nokv:HOST:PORT` (any node of
    /// the cluster), `nokv-unary:CONFIG.json` (one call per request instead of batches on a stream),
    /// `nokv-space:NAME@HOST:PORT` (an existing space) or `etcd:HOST:PORT,HOST:PORT…`.
    #[arg(long, value_name = "TARGET")]
    pub target: String,
    /// Second target, measured alternately with the first; the ratio is printed.
    #[arg(long, value_name = "TARGET")]
    pub vs: Option<String>,
    /// Workload to run.
    #[arg(long, value_enum, default_value = "raw-put")]
    pub workload: Workload,
    /// Workload for the second target, if it differs (for example, to compare a transaction with etcd's put).
    #[arg(long, value_enum)]
    pub vs_workload: Option<Workload>,
    /// Number of clients, each with one operation in flight. A comma-separated list is measured in sequence, to show
    /// how latency grows with load.
    #[arg(long, default_value = "64", value_delimiter = ',')]
    pub clients: Vec<u64>,
    /// Number of connections to each server.
    #[arg(long, default_value_t = 1)]
    pub connections: usize,
    /// Number of keys.
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// Split the keys evenly over this many regions before the run, on each NoKV target (default: do not split). The
    /// cluster merges small regions again unless its `region-min-mib` is 0. With a raw workload, do not use a cluster
    /// that serves TiKV's transactional clients: they cannot decode a boundary between raw keys.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=REGIONS_MAX))]
    pub regions: Option<u64>,
    /// Key size in bytes; the key's number is padded with zeros.
    #[arg(long, default_value_t = 16, value_name = "BYTES")]
    pub key_bytes: usize,
    /// Value size in bytes.
    #[arg(long, default_value_t = 256, value_name = "BYTES")]
    pub value_bytes: usize,
    /// Distribution of the keys that operations use.
    #[arg(long, value_enum, default_value = "uniform")]
    pub distribution: Distribution,
    /// Number of keys in a multi-key transaction, and of rows in a scan.
    #[arg(long, default_value_t = 8)]
    pub rows: usize,
    /// Total operations per second (default: unlimited). At a fixed rate, latency is measured from the scheduled start
    /// of each operation, so stalls are included.
    #[arg(long, value_name = "PER_SECOND")]
    pub rate: Option<u64>,
    /// Duration of each turn, in seconds.
    #[arg(long, default_value_t = 10, value_name = "SECONDS")]
    pub seconds: u64,
    /// Warm-up time before measuring, in seconds.
    #[arg(long, default_value_t = 2, value_name = "SECONDS")]
    pub warmup_seconds: u64,
    /// Number of turns; with two targets, each turn measures both, and they alternate in going first.
    #[arg(long, default_value_t = 1)]
    pub turns: usize,
    /// Skip loading the keys before the run.
    #[arg(long)]
    pub no_load: bool,
    /// Comma-separated process ids of the first target's servers, to measure their CPU time and bytes written.
    #[arg(long, value_delimiter = ',')]
    pub pids: Vec<u32>,
    /// Comma-separated process ids of the second target's servers.
    #[arg(long, value_delimiter = ',')]
    pub vs_pids: Vec<u32>,
    /// Random seed for keys and values.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print JSON instead of a table.
    #[arg(long)]
    pub json: bool,
    /// Also write an HTML report with charts to this file.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    #[arg(skip)]
    tls: Option<Tls>,
}

impl RunArgs {
    fn names_https(&self) -> bool {
        self.vs.iter().chain([&self.target]).any(|target| target.contains("https://"))
    }

    /// The credentials for a target. Beside one with `https://`, one without it is plain, so that they can be compared.
    pub(crate) fn tls_of(&self, target: &str) -> Option<Tls> {
        self.tls.clone().filter(|_| target.contains("https://") || !self.names_https())
    }
}

/// Limits of the machine.
#[derive(Args, Clone, Debug)]
pub struct LimitsArgs {
    /// Directory on the disk to measure; a temporary subdirectory is created in it.
    #[arg(long = "workdir", visible_alias = "dir", value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    /// Number of clients in the RPC measurements.
    #[arg(long, default_value_t = 64)]
    pub clients: usize,
    /// Value size in bytes.
    #[arg(long, default_value_t = 256, value_name = "BYTES")]
    pub value_bytes: usize,
    /// Number of keys loaded into RocksDB before it is measured.
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// Comma-separated list of the parts to measure.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub only: Vec<Part>,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 3, value_name = "SECONDS")]
    pub seconds: u64,
    /// Print JSON instead of a table.
    #[arg(long)]
    pub json: bool,
}
