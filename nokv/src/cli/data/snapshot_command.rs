//! `nokv snapshot create|list|drop`: the whole key space as of a moment, readable under a name as long as it stands.
//! Reading one is `get` or `scan` with `--at`.

use clap::{Args, Subcommand};
use nokv_client::{PlacementOracle, TimestampOracle as _};
use nokv_proto::nokvpb::ViewResponse;
use serde_json::{Value, json};

use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

/// A named snapshot keeps the whole key space readable at one timestamp by holding back garbage collection.
#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotCommandArgs {
    #[command(subcommand)]
    pub(crate) command: SnapshotCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Create a snapshot of the current state, and print its timestamp
    Create(NameArgs),
    /// List snapshots
    List(ClusterArgs),
    /// Drop a snapshot, so that its old versions can be garbage collected
    Drop(NameArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct NameArgs {
    /// Snapshot name
    name: String,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

impl SnapshotCommandArgs {
    pub(crate) fn json(&self) -> bool {
        match &self.command {
            SnapshotCommand::Create(args) | SnapshotCommand::Drop(args) => args.cluster.output.json,
            SnapshotCommand::List(args) => args.output.json,
        }
    }
}

pub(crate) fn run(args: &SnapshotCommandArgs) -> Result<Answer, Failure> {
    match &args.command {
        SnapshotCommand::Create(args) => block_on(create(args))?,
        SnapshotCommand::List(args) => block_on(list(args))?,
        SnapshotCommand::Drop(args) => block_on(fall(args))?,
    }
}

async fn create(args: &NameArgs) -> Result<Answer, Failure> {
    let placement = args.cluster.placement()?;
    let drawn = PlacementOracle::new(placement.link().clone()).timestamps(1).await;
    let timestamp = drawn.map_err(|error| Failure::error(error.to_string()))?.0;
    placement.change_snapshot(&args.name, timestamp).await?;
    let text = format!("snapshot {} created at {}; read it with --at {timestamp}", args.name, date_of(timestamp));
    Ok(said(args.cluster.output.json, text, &json!({ "name": args.name, "timestamp": timestamp })))
}

async fn list(args: &ClusterArgs) -> Result<Answer, Failure> {
    let ViewResponse { snapshots, .. } = args.placement()?.view(0).await?;
    if args.output.json {
        let one = |it: &nokv_proto::nokvpb::Snapshot| json!({ "name": it.name, "timestamp": it.timestamp });
        return Ok(Answer::json(&snapshots.iter().map(one).collect::<Value>()));
    }
    let mut table = Table::new(&["NAME", "TIMESTAMP", "DATE"]);
    snapshots.iter().for_each(|it| table.row([it.name.clone(), it.timestamp.to_string(), date_of(it.timestamp)]));
    Ok(Answer::ok(table.render()))
}

async fn fall(args: &NameArgs) -> Result<Answer, Failure> {
    args.cluster.placement()?.change_snapshot(&args.name, 0).await?;
    let text = format!("snapshot {} dropped", args.name);
    Ok(said(args.cluster.output.json, text, &json!({ "name": args.name, "dropped": true })))
}
