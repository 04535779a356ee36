//! The commands and the flags that several of them share.
//!
//! Every flag says what it is for; clap prints it and refuses what it does not know.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use nokv_topology::{ConfigError, Topology};

use super::auth::auth_command::AuthCommandArgs;
use super::auth::cert_command::CertArgs;
use super::auth::role_command::RoleCommandArgs;
use super::auth::token_command::TokenCommandArgs;
use super::auth::user_command::UserCommandArgs;
use super::backup::command::BackupCommandArgs;
use super::bench_command::BenchCommandArgs;
use super::cluster::cluster_command::ClusterCommandArgs;
use super::cluster::config_command::ConfigArgs;
use super::cluster::keyspace_command::KeyspaceCommandArgs;
use super::cluster::operator_command::{OperatorCommand, OperatorCommandArgs};
use super::cluster::slow_command::SlowArgs;
use super::cluster::store_command::StoreCommandArgs;
use super::data::bucket_command::BucketCommandArgs;
use super::data::changes_command::ChangesArgs;
use super::data::db_command::DbArgs;
use super::data::delete_command::DeleteArgs;
use super::data::export_command::{ExportArgs, SelectionArgs};
use super::data::gc_command::GcArgs;
use super::data::load_command::LoadArgs;
use super::data::locate_command::LocateArgs;
use super::data::read_command::{GetArgs, ScanArgs};
use super::data::snapshot_command::SnapshotCommandArgs;
use super::data::space_command::SpaceCommandArgs;
use super::data::txn_command::TxnArgs;
use super::data::write_command::PutArgs;
use super::doctor::bundle::BundleArgs;
use super::doctor::command::DoctorArgs;
use super::doctor::health::HealthArgs;
use super::exit::EXIT_CODES;
use super::gateway_command::GatewayArgs;
use super::job_command::JobCommand;
use super::recover::command::RecoverArgs;
use super::reference_command::{CompletionsArgs, ManArgs};
use super::region::args::RegionArgs;
use super::region::list_command::RegionsArgs;
use super::replication::command::ReplicationArgs;
use super::replication::two_way::TwoWayArgs;
use super::restore_command::RestoreArgs;
use super::shell::ShellArgs;
use super::stats::command::StatsArgs;
use super::stats::files::FilesArgs;
use super::tso_command::TsoArgs;
use crate::node::ServeArgs;

/// RocksDB chooses its checksums at compile time, by the flags in `.cargo/config.toml`; `cargo install` ignores them.
const LONG_VERSION: &str = if cfg!(all(target_arch = "x86_64", not(target_feature = "pclmulqdq"))) {
    concat!(
        env!("CARGO_PKG_VERSION"),
        "\nbuilt without hardware checksums; for faster writes, rebuild with ",
        "RUSTFLAGS=\"-C target-cpu=x86-64-v2 -C target-feature=+pclmulqdq\""
    )
} else {
    env!("CARGO_PKG_VERSION")
};

/// NoKV is a distributed, transactional key-value database
#[derive(Debug, Parser)]
#[command(name = "nokv", version, long_version = LONG_VERSION, after_help = EXIT_CODES, arg_required_else_help = true)]
pub(super) struct Cli {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Start a node
    ///
    /// Without --config, a single node is a complete cluster, and more nodes are added with --join. With --config, the
    /// topology file defines the stores and regions. The node prints a line that begins with "ready:" on standard
    /// output, and runs until SIGINT or SIGTERM shuts it down gracefully.
    // The last of a repeated flag wins, so that the defaults of the container image can be overridden.
    #[command(args_override_self = true)]
    Serve(Box<ServeArgs>),
    /// Start a gateway that serves the Redis protocol, HTTP and gRPC
    ///
    /// Prints "ready: PROTOCOL listening on HOST:PORT" on standard output for each protocol, and runs until SIGINT or
    /// SIGTERM shuts it down gracefully.
    Gateway(Box<GatewayArgs>),
    /// Get the value of a key
    ///
    /// The exit code is 1 if the key is not found.
    Get(GetArgs),
    /// List the keys and values in a range
    Scan(ScanArgs),
    /// Set the value of a key
    Put(PutArgs),
    /// Delete a key, or all keys with a prefix
    ///
    /// Succeeds even if the key does not exist.
    Delete(DeleteArgs),
    /// Run several operations in one transaction
    Txn(TxnArgs),
    /// Read and write keys at an interactive prompt, or run a script, with transactions
    Shell(ShellArgs),
    /// Load NDJSON, a JSON array, CSV or an export, overwriting existing keys
    ///
    /// The whole file is checked first, so an invalid line writes nothing. The load is not one transaction: the exit
    /// code is 3 if it fails after it has begun to write.
    Load(Box<LoadArgs>),
    /// Write plain keys, a space or a bucket to a file that `nokv load` reads
    ///
    /// The export is a snapshot: binary with a checksum, CSV, or JSON Lines. In every format, entries keep their bytes,
    /// their expiry time and their content type.
    Export(ExportArgs),
    /// Count keys
    Count(SelectionArgs),
    /// Stream committed changes
    ///
    /// Prints a line for each write and deletion until it is interrupted. A change may be printed more than once.
    Changes(ChangesArgs),
    /// Create, list or drop spaces
    ///
    /// A space is a named set of keys. Its entries may expire, and it may be sharded.
    Space(SpaceCommandArgs),
    /// Create or list buckets
    ///
    /// A bucket is a named set of keys in an account. Gateways serve buckets over HTTP and gRPC.
    Bucket(BucketCommandArgs),
    /// Show the shard, region and nodes that hold a key
    Locate(LocateArgs),
    /// List regions and their leaders
    ///
    /// Queries every store. The exit code is 1 if a region has no leader.
    Regions(RegionsArgs),
    /// Inspect, split or merge regions and manage their replicas
    Region(RegionArgs),
    /// Show the status of the cluster; initialize, configure or upgrade it
    Cluster(ClusterCommandArgs),
    /// List, inspect or remove stores
    Store(StoreCommandArgs),
    /// List scheduling operations, such as replica moves
    Operator(OperatorCommandArgs),
    /// List the most recent slow requests and what they waited for
    Slow(SlowArgs),
    /// Create, list or drop named snapshots
    ///
    /// A named snapshot keeps the whole key space readable at one timestamp by holding back garbage collection.
    Snapshot(SnapshotCommandArgs),
    /// Create, list, verify, delete or schedule backups
    Backup(BackupCommandArgs),
    /// Restore a backup into an empty cluster, or a part of it into an unused name
    ///
    /// Clients get an error for the restored keys until the restore is complete. Ctrl+C pauses the restore, and the
    /// same command continues it. If the terminal is lost, it goes on by itself.
    Restore(Box<RestoreArgs>),
    /// List, pause, resume or cancel long operations, such as backups and restores
    #[command(subcommand)]
    Job(JobCommand),
    /// Recover a cluster that has permanently lost a majority of its nodes
    ///
    /// Acknowledged writes may be lost. Use it only if the alternative is to restore a backup.
    Recover(Box<RecoverArgs>),
    /// Replicate to a standby cluster, switch over, or fail over
    Replication(Box<ReplicationArgs>),
    /// Replicate a space between two clusters that both accept writes (experimental)
    TwoWay(Box<TwoWayArgs>),
    /// Check a cluster and its machines, and suggest remedies
    ///
    /// Changes nothing. The exit code is 1 if a check fails.
    Doctor(Box<DoctorArgs>),
    /// Check that a node serves, for liveness and readiness probes
    ///
    /// The exit code is 1 if a node is unreachable, stalled or shutting down.
    Health(HealthArgs),
    /// Collect status, metrics and logs of all nodes into an archive, with keys redacted
    SupportBundle(Box<BundleArgs>),
    /// Manage keyspaces for TiKV clients
    Keyspace(KeyspaceCommandArgs),
    /// Advance the garbage collection safe point
    ///
    /// Reads below the safe point are rejected, and the old versions that only they could see are removed.
    Gc(GcArgs),
    /// Access an embedded database or a stopped node's data directory
    Db(DbArgs),
    /// Show request rates, latencies, space, the busiest regions and the hottest keys
    ///
    /// Measures all stores for one second. The exit code is 1 if a store is unavailable. With --expvar or --workdir, it
    /// shows the storage statistics of one node instead.
    Stats(StatsArgs),
    /// List the table files of a data directory by level, and its blob files
    Manifest(FilesArgs),
    /// List the blob files of a data directory, which hold large values
    Vlog(FilesArgs),
    /// Create, list or revoke TLS certificates
    Cert(CertArgs),
    /// Manage roles and their permissions
    Role(RoleCommandArgs),
    /// Manage users, their roles and their rate limits
    User(UserCommandArgs),
    /// Create, list or revoke authentication tokens
    Token(TokenCommandArgs),
    /// Enable, disable or check access control
    Auth(AuthCommandArgs),
    /// Inspect or validate a topology file
    Config(ConfigArgs),
    /// Start a standalone timestamp server
    ///
    /// Serves unique, increasing timestamps until SIGINT or SIGTERM: GET /tso?batch=N returns
    /// {"timestamp":first,"count":N}, for N from 1 to 65536.
    Tso(TsoArgs),
    /// Run benchmarks
    Bench(Box<BenchCommandArgs>),
    /// Print a completion script for a shell
    Completions(CompletionsArgs),
    /// Write a manual page for each command
    Man(ManArgs),
}

/// The topology file, where a command needs one.
#[derive(Clone, Debug, Args)]
pub(super) struct ConfigFile {
    /// Topology file that lists the stores, regions and timestamp server, such as raft_config.json
    #[arg(long, value_name = "FILE")]
    pub(super) config: PathBuf,
}

/// How results are printed.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct OutputArgs {
    /// Print JSON instead of text; errors are printed as JSON objects on standard error
    #[arg(long)]
    pub(super) json: bool,
}

impl Command {
    /// Whether errors are to be printed as JSON.
    pub(super) fn json(&self) -> bool {
        match self {
            Command::Config(args) => args.json(),
            Command::Serve(_) | Command::Tso(_) | Command::Completions(_) | Command::Man(_) => false,
            Command::Gateway(args) => args.connect.output.json,
            Command::Get(args) => args.connect.output.json,
            Command::Scan(args) => args.connect.output.json,
            Command::Put(args) => args.connect.output.json,
            Command::Delete(args) => args.connect.output.json,
            Command::Txn(args) => args.connect.output.json,
            Command::Shell(args) => args.connect.output.json,
            Command::Export(args) => args.selection.connect.output.json,
            Command::Count(args) => args.connect.output.json,
            Command::Load(args) => args.connect.output.json,
            Command::Changes(args) => args.connect.output.json,
            Command::Space(args) => args.connect().output.json,
            Command::Bucket(args) => args.connect().output.json,
            Command::Locate(args) => args.connect.output.json,
            Command::Regions(args) => args.cluster.output.json,
            Command::Region(args) => args.json(),
            Command::Cluster(args) => args.json(),
            Command::Store(args) => args.json(),
            Command::Operator(args) => {
                let OperatorCommand::List(args) = &args.command;
                args.cluster.output.json
            }
            Command::Slow(args) => args.cluster.output.json,
            Command::Snapshot(args) => args.json(),
            Command::Backup(args) => args.json(),
            Command::Keyspace(args) => args.json(),
            Command::Restore(args) => args.cluster.output.json,
            Command::Job(command) => command.json(),
            Command::Recover(args) => args.json(),
            Command::Replication(args) => args.json(),
            Command::TwoWay(args) => args.json(),
            Command::Doctor(args) => args.cluster.output.json,
            Command::Health(args) => args.output.json,
            Command::SupportBundle(args) => args.cluster.output.json,
            Command::Gc(args) => args.connect.output.json,
            Command::Db(args) => args.json,
            Command::Stats(args) => args.cluster.output.json,
            Command::Manifest(args) | Command::Vlog(args) => args.output.json,
            Command::Cert(args) => args.json,
            Command::Role(args) => args.json(),
            Command::User(args) => args.json(),
            Command::Token(args) => args.json(),
            Command::Auth(args) => args.json(),
            Command::Bench(args) => args.bench.json(),
        }
    }
}

impl ConfigFile {
    pub(super) fn load(&self) -> Result<Topology, ConfigError> {
        Topology::load(&self.config)
    }
}
