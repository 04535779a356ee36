//! `nokv doctor`: its flags, the order of the checks, and the exit code.
//! The worst finding decides the exit code.

use std::path::PathBuf;

use clap::Args;

use super::data_checks::AgeLimits;
use super::findings::{Findings, Level};
use super::gather::{Facts, gather};
use super::{data_checks, machine_checks, offline, store_checks};
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::region::args::ClusterArgs;

#[derive(Clone, Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Check this machine and the data directory of a stopped node, or an empty directory, instead of a cluster
    #[arg(long, value_name = "DIR", group = "NodesArgs", conflicts_with_all = ["config", "addr"])]
    offline: Option<PathBuf>,
    /// Also print the checks that pass
    #[arg(long)]
    verbose: bool,
    /// Exit with 1 on warnings too
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    limits: AgeLimits,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

pub(crate) fn run(args: &DoctorArgs) -> Result<Answer, Failure> {
    let findings = match &args.offline {
        Some(directory) => offline::examine(directory)?,
        None => judge(&block_on(gather(&args.cluster))??, args.limits),
    };
    let is_json = args.cluster.output.json;
    let answer = if is_json { Answer::json(&findings.json()) } else { Answer::ok(findings.text(args.verbose)) };
    let fails = findings.worst() >= if args.strict { Level::Warning } else { Level::Failure };
    Ok(if fails { answer.with_exit(Exit::Error) } else { answer })
}

pub(super) fn judge(facts: &Facts, limits: AgeLimits) -> Findings {
    let mut findings = Findings::default();
    for (id, node) in facts.nodes() {
        machine_checks::check(&node.report, node.ping.stalled_ms, Some(id), &mut findings);
    }
    store_checks::check(facts, &mut findings);
    data_checks::check(facts, limits, &mut findings);
    findings
}
