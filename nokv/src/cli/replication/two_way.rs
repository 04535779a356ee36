//! `nokv two-way create|run|status`: a space that two clusters replicate in both directions.
//! The command settles conflicts by last write wins; a merge function needs a program that uses the library.

use std::future::ready;
use std::io::Write as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use nokv_client::Client;
use nokv_replication::two_way::{Error, Event, Status, TwoWay};
use serde_json::{Value, json};
use tonic::Response;

use super::peer::LinkArgs;
use super::status::LAG_MS_USUAL_MAX;
use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::block_on;
use crate::cli::consent::{ConsentArgs, Preview};
use crate::cli::data::space_command::ShardingArgs;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::date_of;
use crate::cli::signals::interruption;
use crate::cli::table::Table;

#[derive(Clone, Debug, Args)]
pub(crate) struct TwoWayArgs {
    #[command(subcommand)]
    command: TwoWayCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum TwoWayCommand {
    /// Create a two-way space in both clusters (experimental)
    ///
    /// Succeeds if it already exists in both with the same sharding. If the command is interrupted, run it again.
    Create {
        #[command(flatten)]
        space: SpaceArgs,
        #[command(flatten)]
        sharding: ShardingArgs,
        /// Pair the existing space with this peer instead of its former one, which is lost
        #[arg(long, conflicts_with_all = ["shard_by", "shards"])]
        replace_peer: bool,
        #[command(flatten)]
        consent: ConsentArgs,
    },
    /// Replicate a two-way space in both directions until interrupted
    ///
    /// Conflicts are settled by last write wins. It resumes where it stopped, and may run on several machines at once.
    Run(SpaceArgs),
    /// Show the lag of each cluster and the number of conflicts
    ///
    /// Exits with 1 if a lag is unknown: a cluster is unreachable, or no replicator has compared all keys yet.
    Status(SpaceArgs),
}

#[derive(Clone, Debug, Args)]
struct SpaceArgs {
    /// Space name
    name: String,
    #[command(flatten)]
    clusters: LinkArgs,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let Error::Cluster { cluster, source } = error else { return Failure::refused(error.to_string()) };
        let failure = Failure::from(source);
        let advice = failure.advice.as_deref().filter(|_| failure.exit != Exit::Undetermined);
        let advice = format!("in the cluster at {cluster}: {}", advice.unwrap_or("check it, and try again"));
        failure.with_advice(advice)
    }
}

impl TwoWayArgs {
    fn space(&self) -> &SpaceArgs {
        match &self.command {
            TwoWayCommand::Create { space, .. } | TwoWayCommand::Run(space) | TwoWayCommand::Status(space) => space,
        }
    }

    pub(crate) fn json(&self) -> bool {
        self.space().clusters.cluster.output.json
    }
}

pub(crate) fn run(args: &TwoWayArgs) -> Result<Answer, Failure> {
    let (SpaceArgs { name, clusters }, json) = (args.space(), args.json());
    let sites = clusters.sites()?;
    let (first, second, names) = (sites.0.client(), sites.1.client(), [sites.0.name(), sites.1.name()]);
    let space = TwoWay::new(name, first.clone(), second.clone()).with_cluster_names(names);
    block_on(async {
        let answer = match &args.command {
            TwoWayCommand::Create { sharding, replace_peer, consent, .. } => {
                let gives_up = space.check_create(sharding.sharding()?, *replace_peer).await?;
                // The library finds this out only once it has created the space.
                let (one, other) = tokio::try_join!(cluster_id(first), cluster_id(second))?;
                if one == other {
                    let [first, second] = names;
                    let reason = format!("{first} and {second} are the same cluster; specify two clusters");
                    return Err(Failure::refused(reason));
                }
                let [here, peer] = names;
                let loss =
                    if gives_up { ", and give up its former peer with the writes that have not arrived" } else { "" };
                let preview = Preview::new(format!("pair space {name} with {peer}{loss}")).cluster(one, here);
                if let Some(answer) = consent.confirm(&preview.harmless_if(!gives_up), json)? {
                    return Ok(answer);
                }
                let paired =
                    if *replace_peer { space.replace_second().await } else { space.create(sharding.sharding()?).await };
                let remedy = "the pairing may be unfinished; remove the cause, and run the command again";
                paired.map_err(|error| Failure::from(error).after_change(remedy))?;
                let text = format!("two-way space {name} is ready; replicate it with `nokv two-way run`");
                said(json, text, &json!({ "name": name, "clusters": names }))
            }
            TwoWayCommand::Run(_) => replicate(&space, json).await?,
            TwoWayCommand::Status(_) => return status(&space, names, json).await,
        };
        // Secondary commits: whoever meets their locks would have to finish them.
        let _ = tokio::time::timeout(first.deadline(), async { tokio::join!(first.drain(), second.drain()) }).await;
        Ok(answer)
    })?
}

async fn cluster_id(client: &Client) -> nokv_client::Result<u64> {
    client.call_placement("request to placement", |leader| ready(Ok(Response::new(leader.cluster_id)))).await
}

async fn replicate(space: &TwoWay, json: bool) -> Result<Answer, Failure> {
    let stop = interruption()?;
    let report = |event: Event| {
        let line = if json { json!({ "message": event.to_string() }).to_string() } else { event.to_string() };
        let _ = writeln!(std::io::stderr(), "{line}");
    };
    tokio::select! {
        Err(error) = space.run(report) => Err(error.into()),
        _ = stop => Ok(Answer::ok("")),
    }
}

/// A cluster whose lag is unknown gets a note, and makes the exit code 1.
async fn status(space: &TwoWay, names: [&str; 2], json: bool) -> Result<Answer, Failure> {
    let both = match space.status().await {
        [Err(error), Err(_)] => return Err(error.into()),
        both => both,
    };
    let known = || names.into_iter().zip(&both).filter_map(|(name, status)| Some((name, status.as_ref().ok()?)));
    let answer = if json {
        let total: Option<u64> = both.iter().map(|status| Some(status.as_ref().ok()?.conflicts)).sum();
        let clusters: Vec<Value> = known().map(|(name, status)| status_json(name, status)).collect();
        Answer::json(&json!({ "conflicts": total, "clusters": clusters }))
    } else {
        let mut table = Table::new(&["CLUSTER", "STATE", "REPLICATED UP TO", "LAG", "CONFLICTS"]);
        for (name, status) in known() {
            let replicated = status.replicated.map(|replicated| date_of(replicated.0)).unwrap_or_default();
            let lag = status.lag.map(|lag| format!("{:.1}s", lag.as_secs_f64())).unwrap_or_default();
            table.row([name.to_owned(), state(status).to_owned(), replicated, lag, status.conflicts.to_string()]);
        }
        Answer::ok(table.render())
    };
    Ok(match both.iter().find_map(|status| status.as_ref().err()) {
        Some(error) => answer.with_note(error.to_string()).with_exit(Exit::Error),
        None if known().any(|(_, status)| status.lag.is_none()) => {
            let note = "the lag is unknown until all keys are compared; check that a replicator is running";
            answer.with_note(note.to_owned()).with_exit(Exit::Error)
        }
        None if !json && known().any(|(_, status)| status.lag > Some(Duration::from_millis(LAG_MS_USUAL_MAX))) => {
            answer.with_note("replication is behind; check that a replicator is running".to_owned())
        }
        None => answer,
    })
}

fn state(status: &Status) -> &'static str {
    match status.replicated {
        Some(_) => "following",
        None if status.is_comparing => "comparing",
        None => "waiting",
    }
}

fn status_json(name: &str, status: &Status) -> Value {
    json!({
        "address": name,
        "state": state(status),
        "replicated_ts": status.replicated.map(|replicated| replicated.0),
        "lag_seconds": status.lag.map(|lag| lag.as_millis() as f64 / 1e3),
        "conflicts": status.conflicts,
        "merge": status.merge,
    })
}
