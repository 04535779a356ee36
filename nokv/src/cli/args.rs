//! The commands and the flags that several of them share.
//!
//! Every flag says what it is for; clap prints it and refuses what it does not know.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use nokv_bench::BenchArgs;
use nokv_topology::{ConfigError, Topology};

use super::auth::auth_command::AuthCommandArgs;
use super::auth::cert_command::CertArgs;
use super::auth::role_command::RoleCommandArgs;
use super::auth::token_command::TokenCommandArgs;
use super::auth::user_command::UserCommandArgs;
use super::cluster::cluster_command::{ClusterCommand, ClusterCommandArgs};
use super::cluster::config_command::ConfigArgs;
use super::cluster::keyspace_command::KeyspaceCommandArgs;
use super::cluster::operator_command::{OperatorCommand, OperatorCommandArgs};
use super::cluster::store_command::StoreCommandArgs;
use super::data::db_command::DbArgs;
use super::data::gc_command::GcArgs;
use super::data::read_command::{GetArgs, ScanArgs};
use super::data::snapshot_command::SnapshotCommandArgs;
use super::data::txn_command::TxnArgs;
use super::data::write_command::{DeleteArgs, PutArgs};
use super::exit::EXIT_CODES;
use super::gateway_command::GatewayArgs;
use super::region::args::RegionArgs;
use super::region::list_command::RegionsArgs;
use super::tso_command::TsoArgs;
use crate::node::ServeArgs;

/// A multi-Raft, transactional key-value store
#[derive(Debug, Parser)]
#[command(name = "nokv", version, after_help = EXIT_CODES, arg_required_else_help = true)]
pub(super) struct Cli {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Show and check a topology file
    Config(ConfigArgs),
    /// Serve one store until SIGINT or SIGTERM
    Serve(Box<ServeArgs>),
    /// Serve a cluster over the Redis protocol, HTTP and gRPC until SIGINT or SIGTERM
    Gateway(Box<GatewayArgs>),
    /// Serve timestamps over HTTP until SIGINT or SIGTERM
    Tso(TsoArgs),
    /// Read one key; exit code 1 if it is not there
    Get(GetArgs),
    /// Read a range of keys in order
    Scan(ScanArgs),
    /// Write one key
    Put(PutArgs),
    /// Remove one key, whether it is there or not
    Delete(DeleteArgs),
    /// Read and write several keys as one transaction
    Txn(TxnArgs),
    /// Ask every store which regions it leads; exit code 1 if a region has no leader
    Regions(RegionsArgs),
    /// Look at one region, split it, give it other members or another leader
    Region(RegionArgs),
    /// Look at the whole cluster: stores, regions, what is under way, what is wrong
    Cluster(ClusterCommandArgs),
    /// Look at the stores of a cluster, and have them leave
    Store(StoreCommandArgs),
    /// See what is moved between stores, and why
    Operator(OperatorCommandArgs),
    /// Keep the whole key space readable as of a moment, under a name
    Snapshot(SnapshotCommandArgs),
    /// Create keyspaces, which TiKV's clients open by name, and change their state
    Keyspace(KeyspaceCommandArgs),
    /// Set the safe point of garbage collection: old versions below it go
    Gc(GcArgs),
    /// Read and write a directory without a server: a program's own, or, read only, a stopped node's
    Db(DbArgs),
    /// Make, list and revoke the certificates of a cluster
    Cert(CertArgs),
    /// Say what users may do: roles with permissions for ranges of keys
    Role(RoleCommandArgs),
    /// Create users, and give them roles and limits
    User(UserCommandArgs),
    /// Make and revoke tokens, for programs without a certificate
    Token(TokenCommandArgs),
    /// Have permissions count, or see what they come to
    Auth(AuthCommandArgs),
    /// Measure a cluster, beside another and beside what the machine can do
    Bench(BenchArgs),
}

/// The topology file, where a command needs one.
#[derive(Clone, Debug, Args)]
pub(super) struct ConfigFile {
    /// The topology file (stores, regions, timestamp server), for instance raft_config.json
    #[arg(long, value_name = "FILE")]
    pub(super) config: PathBuf,
}

/// How results are printed.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct OutputArgs {
    /// Print JSON for programs instead of text for people; errors become JSON objects on standard error
    #[arg(long)]
    pub(super) json: bool,
}

impl Command {
    /// Whether errors are to be printed as JSON.
    pub(super) fn json(&self) -> bool {
        match self {
            Command::Config(args) => args.json(),
            Command::Serve(_) | Command::Tso(_) => false,
            Command::Gateway(args) => args.connect.output.json,
            Command::Get(args) => args.connect.output.json,
            Command::Scan(args) => args.connect.output.json,
            Command::Put(args) => args.connect.output.json,
            Command::Delete(args) => args.connect.output.json,
            Command::Txn(args) => args.connect.output.json,
            Command::Regions(args) => args.output.json,
            Command::Region(args) => args.json(),
            Command::Cluster(args) => {
                let ClusterCommand::Status(args) = &args.command;
                args.output.json
            }
            Command::Store(args) => args.json(),
            Command::Operator(args) => {
                let OperatorCommand::List(args) = &args.command;
                args.cluster.output.json
            }
            Command::Snapshot(args) => args.json(),
            Command::Keyspace(args) => args.json(),
            Command::Gc(args) => args.connect.output.json,
            Command::Db(args) => args.json,
            Command::Cert(args) => args.json,
            Command::Role(args) => args.json(),
            Command::User(args) => args.json(),
            Command::Token(args) => args.json(),
            Command::Auth(args) => args.json(),
            Command::Bench(args) => args.json(),
        }
    }
}

impl ConfigFile {
    pub(super) fn load(&self) -> Result<Topology, ConfigError> {
        Topology::load(&self.config)
    }
}
