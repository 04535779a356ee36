//! The flags of `nokv region …`.
//! Regions are named by id, keys as everywhere.

use clap::{Args, Subcommand};
use nokv_topology::KeyText;

use super::check::{CheckRegionArgs, ReplacePeerArgs};
use super::list_command::RegionsArgs;
use crate::cli::args::OutputArgs;
use crate::cli::connect::StoreArgs;
use crate::cli::find_args::FindArgs;

/// Inspects and changes regions. Each command finds the leader and retries through elections and other changes. An
/// interrupted command can be run again: completed steps are skipped.
#[derive(Clone, Debug, Args)]
pub(crate) struct RegionArgs {
    #[command(subcommand)]
    pub(crate) command: RegionCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RegionCommand {
    /// List regions and their leaders; same as `nokv regions`
    List(RegionsArgs),
    /// Show a region's key range, epoch and replication progress
    Show(ShowArgs),
    /// Split a region at the given keys; its leader also leads the new regions
    Split(SplitArgs),
    /// Merge a region into an adjacent region that has peers on the same stores
    Merge(MergeArgs),
    /// Add a peer on a store, as a learner that is promoted to voter once it has caught up
    AddPeer(AddPeerArgs),
    /// Remove a region's peer from a store
    RemovePeer(RemovePeerArgs),
    /// Transfer the leadership of a region to a store
    TransferLeader(TransferLeaderArgs),
    /// Recreate the peers of a store that lost its data directory
    Refill(RefillArgs),
    /// Compare the replicas of a region and verify its commit records; exit code 1 unless all are consistent
    Check(CheckRegionArgs),
    /// Discard a region's replica on a store, and create a new one from the leader's data
    ReplacePeer(ReplacePeerArgs),
}

/// Flags that all region commands share.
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
    /// Region id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) region: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct SplitArgs {
    /// Region id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) region: u64,
    /// Start keys of the new regions, each strictly inside the region
    #[arg(required = true)]
    pub(crate) keys: Vec<KeyText>,
    /// Ids for the new regions: for each key, the region id followed by its peer ids in the order of `nokv region
    /// show`. They must never have been used [default: allocated from the timestamp server]
    #[arg(long, value_delimiter = ',', value_name = "ID,ID,…")]
    pub(crate) ids: Vec<u64>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct MergeArgs {
    /// Id of the region to merge, which ceases to exist
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) source: u64,
    /// Id of the adjacent region, which takes over both key ranges
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) target: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct AddPeerArgs {
    /// Region id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) region: u64,
    /// Store for the new peer; must be running and listed in the topology file
    pub(crate) store: u64,
    /// Keep the peer a learner, which replicates data but does not vote
    #[arg(long)]
    pub(crate) learner: bool,
    /// Id of the new peer; must be unused and larger than the region's other peer ids [default: allocated from the
    /// timestamp server]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) peer_id: Option<u64>,
    /// Time for the learner to catch up, in seconds; on timeout it remains a learner
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    pub(crate) catch_up: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RemovePeerArgs {
    /// Region id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) region: u64,
    /// Store to remove the peer from
    pub(crate) store: u64,
    /// Remove the peer even if too few of the remaining voters are reachable; the region may lose its quorum
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct TransferLeaderArgs {
    /// Region id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) region: u64,
    /// Store to transfer the leadership to
    pub(crate) store: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RefillArgs {
    /// Store id; the store must be running with its new directory
    pub(crate) store: u64,
    /// Time for each new peer to catch up, in seconds
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    pub(crate) catch_up: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

impl RegionArgs {
    pub(crate) fn json(&self) -> bool {
        match &self.command {
            RegionCommand::List(args) => args.cluster.output.json,
            RegionCommand::Show(args) => args.cluster.output.json,
            RegionCommand::Split(args) => args.cluster.output.json,
            RegionCommand::Merge(args) => args.cluster.output.json,
            RegionCommand::AddPeer(args) => args.cluster.output.json,
            RegionCommand::RemovePeer(args) => args.cluster.output.json,
            RegionCommand::TransferLeader(args) => args.cluster.output.json,
            RegionCommand::Refill(args) => args.cluster.output.json,
            RegionCommand::Check(args) => args.cluster.output.json,
            RegionCommand::ReplacePeer(args) => args.cluster.output.json,
        }
    }
}
