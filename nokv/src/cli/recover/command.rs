//! The subcommands of `nokv recover`, and their flags.
//! Those that cannot be undone need the confirmation that the lost machines are off.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::{apply, placement, plan, rewound};
use crate::cli::args::OutputArgs;
use crate::cli::connect::block_on;
use crate::cli::consent::ConsentArgs;
use crate::cli::exit::{Answer, Failure};
use crate::cli::region::args::ClusterArgs;
use crate::tls_args::TlsArgs;

#[derive(Debug, Args)]
pub(in crate::cli) struct RecoverArgs {
    #[command(subcommand)]
    command: RecoverCommand,
}

#[derive(Debug, Subcommand)]
enum RecoverCommand {
    /// Show which stores do not respond, and print the next command
    ///
    /// Queries the given nodes and the stores that they know. Works while the placement service has no leader.
    Status(ClusterArgs),
    /// Make a stopped node the only member of the placement service
    ///
    /// Needed only if the placement service has lost its majority. The other surviving nodes must be running. If
    /// another node has a more advanced log of the placement service, the command names that node and changes nothing.
    Placement(PlacementArgs),
    /// Show how regions would be recovered, and write the plan to a file
    ///
    /// Changes nothing. Every store must either be running or be named as lost.
    Plan(PlanArgs),
    /// Recover the regions that have lost their majority
    ///
    /// The lost stores are rejected for ever. An interrupted recovery continues when the command is run again.
    Apply(ApplyArgs),
    /// Declare that nodes were started from old copies of their disks
    ///
    /// Begins a new history, which invalidates all change feeds and named snapshots. No key is changed.
    /// Refuses if a store does not respond, or has commits that a majority lacks.
    Rewound(RewoundArgs),
}

#[derive(Debug, Args)]
pub(super) struct RewoundArgs {
    /// Ids of stores that need not be running, because their disks are lost or as old as the others
    #[arg(long, value_name = "STORE", value_delimiter = ',')]
    pub(super) without: Vec<u64>,
    /// Accept stores whose disks are newer than the disks of the placement service
    #[arg(long)]
    pub(super) accept_loss: bool,
    #[command(flatten)]
    pub(super) consent: ConsentArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Debug, Args)]
pub(super) struct PlacementArgs {
    /// Data directory of the stopped node
    #[arg(long, value_name = "DIR")]
    pub(super) workdir: PathBuf,
    /// Ids of the stores that are permanently lost
    #[arg(long, value_name = "STORE", value_delimiter = ',', required = true)]
    pub(super) lost: Vec<u64>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    pub(super) consent: ConsentArgs,
    /// Address of another surviving node, which the directory may not have recorded; may be repeated [default:
    /// NOKV_ADDR, else none]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(super) addr: Vec<String>,
    /// Address of a lost store that now belongs to another program; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(super) reassigned: Vec<String>,
    /// What to do if the data has timestamps more than an hour in the future
    #[arg(long, value_enum, default_value_t, value_name = "ACTION")]
    pub(super) future_timestamps: FutureTimestamps,
    #[command(flatten)]
    pub(super) tls: TlsArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum FutureTimestamps {
    /// Stop with an error
    #[default]
    Refuse,
    /// Continue from the clocks: a client has made these timestamps up
    Ignore,
    /// Continue after these timestamps, which the placement service has issued. Entries with a time to live
    /// expire early
    Accept,
}

#[derive(Debug, Args)]
pub(super) struct LostArgs {
    /// Ids of the stores that are permanently lost [default: those of the recovery in progress]
    #[arg(long, value_name = "STORE", value_delimiter = ',')]
    pub(super) lost: Vec<u64>,
    /// Address of a lost store that now belongs to another program; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(super) reassigned: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct PlanArgs {
    #[command(flatten)]
    pub(super) stores: LostArgs,
    /// File to write the plan to
    #[arg(long, value_name = "FILE", default_value = "recovery-plan.json")]
    pub(super) out: PathBuf,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    /// File written by `nokv recover plan` [default: make a new plan]
    #[arg(conflicts_with_all = ["lost", "reassigned"])]
    pub(super) plan: Option<PathBuf>,
    #[command(flatten)]
    pub(super) stores: LostArgs,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    pub(super) consent: ConsentArgs,
    /// Create the ranges of which no replica is left as empty regions
    #[arg(long)]
    pub(super) accept_loss: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Debug, Args)]
struct Confirmation {
    /// Confirm that the machines of the lost stores are powered off, wiped or isolated
    #[arg(long)]
    lost_are_off: bool,
}

impl Confirmation {
    fn check(&self, consent: ConsentArgs) -> Result<(), Failure> {
        if self.lost_are_off || consent.dry_run {
            return Ok(());
        }
        let text = "recovery cannot be undone and may lose acknowledged writes, and lost nodes that still run can \
                    accept writes that are lost too";
        Err(Failure::usage(text).with_advice("power off, wipe or isolate the lost machines, then pass --lost-are-off"))
    }
}

impl RecoverArgs {
    pub(in crate::cli) fn json(&self) -> bool {
        match &self.command {
            RecoverCommand::Status(cluster) => cluster.output.json,
            RecoverCommand::Placement(args) => args.output.json,
            RecoverCommand::Plan(args) => args.cluster.output.json,
            RecoverCommand::Apply(args) => args.cluster.output.json,
            RecoverCommand::Rewound(args) => args.cluster.output.json,
        }
    }
}

pub(in crate::cli) fn run(args: &RecoverArgs) -> Result<Answer, Failure> {
    match &args.command {
        RecoverCommand::Status(cluster) => block_on(placement::status(cluster))?,
        RecoverCommand::Placement(args) => {
            args.confirmation.check(args.consent).and_then(|()| block_on(placement::run(args))?)
        }
        RecoverCommand::Rewound(args) => block_on(rewound::run(args))?,
        RecoverCommand::Plan(args) => block_on(plan::run(args))?,
        RecoverCommand::Apply(args) => args.confirmation.check(args.consent).and_then(|()| block_on(apply::run(args))?),
    }
}
