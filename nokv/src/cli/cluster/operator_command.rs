//! `nokv operator list`: what placement has under way with regions, why, and how what it began has ended.
//! Nothing is changed here: placement decides.

use clap::{Args, Subcommand};
use serde_json::json;

use super::placement_calls::{operator_json, operator_line};
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

/// Shows scheduling operations and their reasons.
#[derive(Clone, Debug, Args)]
pub(crate) struct OperatorCommandArgs {
    #[command(subcommand)]
    pub(crate) command: OperatorCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum OperatorCommand {
    /// List running and recently finished operators
    List(OperatorListArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct OperatorListArgs {
    /// Number of finished operators to show, newest first
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=4_096))]
    ended: u32,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

pub(crate) fn run(args: &OperatorCommandArgs) -> Result<Answer, Failure> {
    let OperatorCommand::List(args) = &args.command;
    let view = block_on(async { args.cluster.placement()?.view(args.ended).await })??;
    if args.cluster.output.json {
        let all = |operators: &[_]| operators.iter().map(operator_json).collect::<Vec<_>>();
        return Ok(Answer::json(&json!({ "under_way": all(&view.operators), "ended": all(&view.ended) })));
    }
    let mut table = Table::new(&["REGION", "KIND", "REASON", "STEPS", "AGE", "STATE"]);
    view.operators.iter().chain(&view.ended).for_each(|operator| table.row(operator_line(operator)));
    Ok(Answer::ok(table.render()))
}
