//! The subcommands of `nokv backup`, and their flags.
//! A backup's id is its timestamp.

use std::time::Duration;

use clap::builder::{NonEmptyStringValueParser, TypedValueParser as _};
use clap::{Args, Subcommand};

use super::log::{self, LogCommand};
use super::{catalog, create, policy, schedule};
use crate::cli::connect::block_on;
use crate::cli::consent::ConsentArgs;
use crate::cli::conventions::{parse_duration, parse_location};
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::parse_age;
use crate::cli::region::args::ClusterArgs;
use crate::node::backup_args::BackupKeyArgs;

#[derive(Clone, Debug, Args)]
pub(crate) struct BackupCommandArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum BackupCommand {
    /// Enable full and incremental backups, the log backup and retention
    ///
    /// The command returns when the first backup is complete. Run it again to change the settings.
    Enable(EnableArgs),
    /// Show the times that can be restored, and check that every store can use the location
    ///
    /// The exit code is 1 if there is a problem.
    Status(ClusterArgs),
    /// Stop the schedule, the log backup and retention; the backups are kept
    Disable(ClusterArgs),
    /// Back up the whole cluster
    ///
    /// Interrupting the command stops the backup; --resume continues it.
    Create(CreateArgs),
    /// List the backups in a location, and the times to which a log backup can restore
    List(ReadArgs),
    /// Read and check every file of a backup and of those that it depends on
    ///
    /// The exit code is 1 if a file is missing or damaged.
    Verify(VerifyArgs),
    /// Delete a backup, unless another one depends on it
    ///
    /// The backup that takes its place is verified first. Log files that no remaining backup needs are deleted too.
    Delete(DeleteArgs),
    /// Set, show or remove the schedule by which the cluster backs itself up
    #[command(subcommand)]
    Schedule(ScheduleCommand),
    /// Start, show or stop the log backup, which allows a restore to any point in time
    #[command(subcommand)]
    Log(LogCommand),
}

#[derive(Clone, Debug, Args)]
pub(super) struct LocationArgs {
    /// An absolute path or s3://BUCKET/PREFIX [default: the cluster's location, or the nodes' first --backup-location]
    #[arg(long, value_name = "URL", default_value = "", hide_default_value = true, value_parser = parse_location)]
    pub(super) location: String,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct OwnerArgs {
    /// Use a location that was replaced or belongs to another cluster. That cluster's backups then stop
    #[arg(long)]
    pub(super) take_over: bool,
}

#[derive(Clone, Debug, Args)]
pub(super) struct EnableArgs {
    /// The absolute path of a directory that is mounted on all nodes, or s3://BUCKET/PREFIX
    #[arg(value_name = "LOCATION", value_parser = NonEmptyStringValueParser::new().try_map(|it| parse_location(&it)))]
    pub(super) url: String,
    /// Retention period, such as 7d. Any time within this period can be restored
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    pub(super) keep: Duration,
    /// Interval between backups
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_age)]
    pub(super) every: Duration,
    /// Interval between full backups; the other backups are incremental [default: 1d, or --every if that is longer]
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    pub(super) full_every: Option<Duration>,
    /// Interval between uploads of the log, at most 60s. Commits since the last upload are lost with the cluster
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    pub(super) flush_interval: Duration,
    /// Leave out users, roles and tokens
    #[arg(long)]
    pub(super) without_users: bool,
    #[command(flatten)]
    pub(super) owner: OwnerArgs,
    #[command(flatten)]
    pub(super) consent: ConsentArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(super) struct CreateArgs {
    /// Copy only the changes since the newest backup. If its versions have been garbage collected, the backup is full
    #[arg(long)]
    pub(super) incremental: bool,
    /// Hold back garbage collection for this long, such as 25h or 7d, so that the next backup can be incremental
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    pub(super) hold_for: Option<Duration>,
    /// Leave out users, roles and tokens
    #[arg(long)]
    pub(super) without_users: bool,
    /// Continue an unfinished backup
    #[arg(long, value_name = "ID", conflicts_with_all = ["incremental", "without_users"], value_parser = id())]
    pub(super) resume: Option<u64>,
    #[command(flatten)]
    pub(super) owner: OwnerArgs,
    #[command(flatten)]
    pub(super) at: LocationArgs,
}

#[derive(Clone, Debug, Args)]
pub(super) struct ReadArgs {
    /// Read --location from this machine, without a cluster
    #[arg(long, requires = "location", group = "NodesArgs")]
    pub(super) offline: bool,
    #[command(flatten)]
    pub(super) keys: BackupKeyArgs,
    #[command(flatten)]
    pub(super) at: LocationArgs,
}

#[derive(Clone, Debug, Args)]
pub(super) struct VerifyArgs {
    /// Backup id [default: all backups, and the log]
    #[arg(value_parser = id())]
    pub(super) id: Option<u64>,
    #[command(flatten)]
    pub(super) read: ReadArgs,
}

#[derive(Clone, Debug, Args)]
pub(super) struct DeleteArgs {
    /// Backup id
    #[arg(value_parser = id())]
    pub(super) id: u64,
    /// Also delete the backups that depend on it
    #[arg(long)]
    pub(super) cascade: bool,
    /// Also delete a stopped log backup that cannot be restored without it
    #[arg(long)]
    pub(super) with_log: bool,
    #[command(flatten)]
    pub(super) owner: OwnerArgs,
    #[command(flatten)]
    pub(super) consent: ConsentArgs,
    #[command(flatten)]
    pub(super) at: LocationArgs,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ScheduleCommand {
    /// Set or replace the schedule; the first backup starts at once
    Set(ScheduleArgs),
    /// Show the schedule, its newest backup and its last error
    Show(ClusterArgs),
    /// Remove the schedule; its backups are kept
    Remove(ClusterArgs),
}

#[derive(Clone, Debug, Args)]
pub(super) struct ScheduleArgs {
    /// Interval between backups, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    pub(super) every: Duration,
    /// Interval between full backups; those in between are incremental [default: every backup is full]
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    pub(super) full_every: Option<Duration>,
    /// Retention period, such as 7d. Older scheduled backups are deleted, except for the last two full backups
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    pub(super) keep: Duration,
    /// Run all checks and show the backups that retention can delete, but change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Leave out users, roles and tokens
    #[arg(long)]
    pub(super) without_users: bool,
    #[command(flatten)]
    pub(super) owner: OwnerArgs,
    #[command(flatten)]
    pub(super) at: LocationArgs,
}

fn id() -> clap::builder::RangedU64ValueParser {
    clap::value_parser!(u64).range(1..)
}

impl ScheduleCommand {
    pub(super) fn cluster(&self) -> &ClusterArgs {
        match self {
            Self::Set(args) => &args.at.cluster,
            Self::Show(cluster) | Self::Remove(cluster) => cluster,
        }
    }
}

impl BackupCommandArgs {
    pub(crate) fn json(&self) -> bool {
        match &self.command {
            BackupCommand::Enable(args) => args.cluster.output.json,
            BackupCommand::Status(cluster) | BackupCommand::Disable(cluster) => cluster.output.json,
            BackupCommand::Create(args) => args.at.cluster.output.json,
            BackupCommand::List(args) => args.at.cluster.output.json,
            BackupCommand::Verify(args) => args.read.at.cluster.output.json,
            BackupCommand::Delete(args) => args.at.cluster.output.json,
            BackupCommand::Schedule(command) => command.cluster().output.json,
            BackupCommand::Log(command) => command.cluster().output.json,
        }
    }
}

pub(crate) fn run(args: &BackupCommandArgs) -> Result<Answer, Failure> {
    match &args.command {
        BackupCommand::Enable(args) => block_on(Box::pin(policy::enable(args)))?,
        BackupCommand::Status(cluster) => block_on(policy::status(cluster))?,
        BackupCommand::Disable(cluster) => block_on(Box::pin(policy::disable(cluster)))?,
        BackupCommand::Create(args) => block_on(args.owner.run(&args.at, Box::pin(create::run(args))))?,
        BackupCommand::List(args) => block_on(catalog::list(args))?,
        BackupCommand::Verify(args) => block_on(catalog::verify(args))?,
        BackupCommand::Delete(args) => block_on(catalog::delete(args))?,
        BackupCommand::Schedule(command @ ScheduleCommand::Set(args)) if !args.dry_run => {
            block_on(args.owner.run(&args.at, Box::pin(schedule::run(command))))?
        }
        BackupCommand::Log(command @ LogCommand::Start(args)) => {
            block_on(args.owner.run(&args.at, Box::pin(log::run(command))))?
        }
        BackupCommand::Schedule(command) => block_on(schedule::run(command))?,
        BackupCommand::Log(command) => block_on(log::run(command))?,
    }
}
