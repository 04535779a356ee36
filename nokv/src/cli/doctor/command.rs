//! `nokv doctor`: its flags and the exit code.
//! The worst finding decides the exit code.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use nokv_server::doctor::findings::Level;
use nokv_server::doctor::{AgeLimits, judge};

use super::gather::gather;
use super::{offline, report};
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::parse_age;
use crate::cli::region::args::ClusterArgs;

#[derive(Clone, Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Check this machine and the data directory of a stopped node, or an empty directory, instead of a cluster
    #[arg(long = "workdir", visible_alias = "offline", value_name = "DIR")]
    #[arg(group = "NodesArgs", conflicts_with_all = ["config", "addr"])]
    offline: Option<PathBuf>,
    /// Also print the checks that pass
    #[arg(long)]
    verbose: bool,
    /// Exit with 1 on warnings too
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    limits: AgeArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Ages from which something is reported.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct AgeArgs {
    /// Age from which the last backup is too old, such as 12h [default: two intervals of the schedule, else 24h]
    #[arg(long, value_name = "AGE", value_parser = parse_age)]
    max_backup_age: Option<Duration>,
    /// Time for which a snapshot or a service may delay garbage collection
    #[arg(long, value_name = "AGE", value_parser = parse_age, default_value = "1h")]
    max_gc_delay: Duration,
    /// Age from which a transaction's lock is too old
    #[arg(long, value_name = "AGE", value_parser = parse_age, default_value = "30m")]
    max_lock_age: Duration,
}

impl From<AgeArgs> for AgeLimits {
    fn from(AgeArgs { max_backup_age, max_gc_delay, max_lock_age }: AgeArgs) -> Self {
        Self { max_backup_age, max_gc_delay, max_lock_age }
    }
}

pub(crate) fn run(args: &DoctorArgs) -> Result<Answer, Failure> {
    let findings = match &args.offline {
        Some(directory) => offline::examine(directory)?,
        None => judge(&block_on(gather(&args.cluster))??, args.limits.into()),
    };
    let is_json = args.cluster.output.json;
    let answer = if is_json {
        Answer::json(&report::json(&findings))
    } else {
        Answer::ok(report::text(&findings, args.verbose))
    };
    let fails = findings.worst() >= if args.strict { Level::Warning } else { Level::Failure };
    Ok(if fails { answer.with_exit(Exit::Error) } else { answer })
}
