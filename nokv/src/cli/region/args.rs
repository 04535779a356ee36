//! The flags of `nokv region …`.
//! Regions are named by id, keys as everywhere.

use clap::{Args, Subcommand};
use nokv_topology::KeyText;

use super::list_command::RegionsArgs;
use crate::cli::args::OutputArgs;
use crate::cli::connect::StoreArgs;
use crate::cli::find_args::FindArgs;

/// Looks at regions and changes them. Each command finds the leader by itself, goes on through elections and other
/// changes, and may be run again if it was interrupted: what is done already is left alone.
#[derive(Clone, Debug, Args)]
pub(crate) struct RegionArgs {
    #[command(subcommand)]
    pub(crate) command: RegionCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RegionCommand {
    /// All regions with their leaders; the same as `nokv regions`
    List(RegionsArgs),
    /// One region: range, epoch, and how far each of its peers is
    Show(ShowArgs),
    /// Split a region at keys; its leader leads the new regions, too
    Split(SplitArgs),
    /// Have a region end in a neighbour with the same members, which goes on with both ranges
    Merge(MergeArgs),
    /// Give a region a peer on another store: a learner first, made a voter once it has caught up
    AddPeer(AddPeerArgs),
    /// Take a region's peer from a store
    RemovePeer(RemovePeerArgs),
    /// Have the peer on a store lead a region
    TransferLeader(TransferLeaderArgs),
    /// Give a store that lost its directory new peers in place of those that it lost
    Refill(RefillArgs),
}

/// What all of them need.
#[derive(Clone, Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    pub(crate) find: FindArgs,
    #[command(flatten)]
    pub(crate) stores: StoreArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ShowArgs {
    /// The region's id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) region: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct SplitArgs {
    /// The region's id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) region: u64,
    /// First keys of the new regions, each strictly inside the region
    #[arg(required = true)]
    pub(crate) keys: Vec<KeyText>,
    /// Ids for the new regions: for each key the region's, then its peers' in the order in which `nokv region show`
    /// has them. They must never have been used before [default: drawn from the timestamp server]
    #[arg(long, value_delimiter = ',', value_name = "ID,ID,…")]
    pub(crate) ids: Vec<u64>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct MergeArgs {
    /// The region that ends
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) source: u64,
    /// Its neighbour, which goes on
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) target: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct AddPeerArgs {
    /// The region's id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) region: u64,
    /// The store that is to get it; it must be in the topology file, and running
    pub(crate) store: u64,
    /// Leave it a learner: it gets everything and has no vote
    #[arg(long)]
    pub(crate) learner: bool,
    /// The peer's id, larger than those of the region's peers and never used before [default: drawn from the timestamp
    /// server]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) peer_id: Option<u64>,
    /// How long the learner is given to catch up, in seconds; afterwards it stays a learner
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    pub(crate) catch_up: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RemovePeerArgs {
    /// The region's id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) region: u64,
    /// The store that is to lose it
    pub(crate) store: u64,
    /// Remove it even if too few of the voters that remain were heard of lately: the region may lose its quorum
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct TransferLeaderArgs {
    /// The region's id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) region: u64,
    /// The store that is to lead it
    pub(crate) store: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RefillArgs {
    /// The store; it runs, with its new directory
    pub(crate) store: u64,
    /// How long each new peer is given to catch up, in seconds
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    pub(crate) catch_up: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

impl RegionArgs {
    pub(crate) fn json(&self) -> bool {
        match &self.command {
            RegionCommand::List(args) => args.output.json,
            RegionCommand::Show(args) => args.cluster.output.json,
            RegionCommand::Split(args) => args.cluster.output.json,
            RegionCommand::Merge(args) => args.cluster.output.json,
            RegionCommand::AddPeer(args) => args.cluster.output.json,
            RegionCommand::RemovePeer(args) => args.cluster.output.json,
            RegionCommand::TransferLeader(args) => args.cluster.output.json,
            RegionCommand::Refill(args) => args.cluster.output.json,
        }
    }
}
