//! `nokv snapshot create|list|drop`: the whole key space as of a moment, readable under a name as long as it stands.
//! Reading one is `get` or `scan` with `--at`.

use clap::{Args, Subcommand};
use nokv_client::{PlacementOracle, TimestampOracle as _};
use nokv_proto::nokvpb::{Snapshot, ViewResponse};
use serde_json::{Value, json};

use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::block_on;
use crate::cli::consent::ConsentArgs;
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
    Drop {
        #[command(flatten)]
        args: NameArgs,
        #[command(flatten)]
        consent: ConsentArgs,
    },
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
            SnapshotCommand::Create(args) | SnapshotCommand::Drop { args, .. } => args.cluster.output.json,
            SnapshotCommand::List(args) => args.output.json,
        }
    }
}

pub(crate) fn run(args: &SnapshotCommandArgs) -> Result<Answer, Failure> {
    match &args.command {
        SnapshotCommand::Create(args) => block_on(create(args))?,
        SnapshotCommand::List(args) => block_on(list(args))?,
        SnapshotCommand::Drop { args, consent } => block_on(fall(args, *consent))?,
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
    let ended_by = |it: &Snapshot| it.ended_by.map(|_| it.ended_by().name());
    if args.output.json {
        let one = |it: &Snapshot| json!({ "name": it.name, "timestamp": it.timestamp, "invalidated_by": ended_by(it) });
        return Ok(Answer::json(&snapshots.iter().map(one).collect::<Value>()));
    }
    let mut table = Table::new(&["NAME", "TIMESTAMP", "DATE"]);
    for it in &snapshots {
        let note = ended_by(it).map(|cause| format!(" (invalidated by {cause})")).unwrap_or_default();
        table.row([it.name.clone(), it.timestamp.to_string(), date_of(it.timestamp) + &note]);
    }
    Ok(Answer::ok(table.render()))
}

async fn fall(args: &NameArgs, consent: ConsentArgs) -> Result<Answer, Failure> {
    if consent.shows_preview() {
        let (placement, name) = (args.cluster.placement()?, &args.name);
        placement.require_operator().await?;
        let snapshot = placement.view(0).await?.snapshots.into_iter().find(|it| it.name == *name);
        let snapshot = snapshot.ok_or_else(|| Failure::not_found(format_args!("snapshot {name:?}")))?;
        let preview =
            placement.preview(format!("drop snapshot {name}")).await?.item("created", date_of(snapshot.timestamp));
        if let Some(answer) = consent.confirm(&preview, args.cluster.output.json)? {
            return Ok(answer);
        }
    }
    args.cluster.placement()?.change_snapshot(&args.name, 0).await?;
    let text = format!("snapshot {} dropped", args.name);
    Ok(said(args.cluster.output.json, text, &json!({ "name": args.name, "dropped": true })))
}
