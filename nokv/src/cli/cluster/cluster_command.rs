//! `nokv cluster status`: stores, regions, leaders, space, what is under way and what is wrong, at one look.
//! What is wrong decides the exit code, so that scripts can wait for a healthy cluster.

use clap::{Args, Subcommand};
use nokv_client::PlacementLeader;
use nokv_proto::nokvpb::formation_client::FormationClient;
use nokv_proto::nokvpb::{DescribeRequest, ViewResponse};
use nokv_proto::version::Version;
use nokv_server::doctor::words::{counted, printable};
use serde_json::{Value, json};

use super::events_command::{self, EventsArgs};
use super::init_command::{self, InitArgs};
use super::placement_calls::{PlacementCalls, operator_json, operator_line};
use super::settings_command::{self, SetArgs};
use super::store_command::{store_json, store_table};
use super::upgrade_command::{self, UpgradeCommand, version_line};
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;
use crate::replication_view::{replication_json, replication_line};

/// Shows the state of the cluster as the placement service reports it.
#[derive(Clone, Debug, Args)]
pub(crate) struct ClusterCommandArgs {
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create a cluster from nodes that wait with the same --join list; safe to repeat
    ///
    /// Returns when the data has its replicas. With TLS, creating a cluster requires a node certificate.
    Init(InitArgs),
    /// Show stores, regions, running operators and problems; exit code 1 if there is a problem
    Status(ClusterArgs),
    /// List the cluster's settings, with the time and the user of their last change
    Settings(ClusterArgs),
    /// Change a setting while the cluster runs. With access control enabled, this requires the admin permission
    Set(SetArgs),
    /// Show the event log: stores, the placement service, operators, settings, backups, recoveries and upgrades
    Events(EventsArgs),
    /// Check or finish a rolling upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
}

impl ClusterCommandArgs {
    pub(crate) fn json(&self) -> bool {
        match &self.command {
            ClusterCommand::Status(args) | ClusterCommand::Settings(args) => args.output.json,
            ClusterCommand::Init(args) => args.output.json,
            ClusterCommand::Set(args) => args.cluster.output.json,
            ClusterCommand::Events(args) => args.cluster.output.json,
            ClusterCommand::Upgrade(command) => command.cluster().output.json,
        }
    }
}

pub(crate) fn run(args: &ClusterCommandArgs) -> Result<Answer, Failure> {
    let args = match &args.command {
        ClusterCommand::Status(args) => args,
        ClusterCommand::Init(args) => return block_on(init_command::run(args))?,
        ClusterCommand::Settings(args) => return block_on(settings_command::list(args))?,
        ClusterCommand::Set(args) => return block_on(settings_command::set(args))?,
        ClusterCommand::Events(args) => return block_on(events_command::run(args))?,
        ClusterCommand::Upgrade(command) => return upgrade_command::run(command),
    };
    let (view, name) = block_on(async {
        let placement = args.placement()?;
        Ok::<_, Failure>((placement.view(0).await?, cluster_name(&placement).await))
    })??;
    let answer = if args.output.json {
        let mut status = status_json(&view);
        if let Some(fields) = status.as_object_mut() {
            fields.insert("cluster_name".to_owned(), json!(name));
        }
        Answer::json(&status)
    } else {
        Answer::ok(text(&view, name.as_deref()))
    };
    Ok(if view.problems.is_empty() { answer } else { answer.with_exit(Exit::Error) })
}

/// The `--cluster-name` of the placement leader's node. The status is shown without a name if this request fails.
async fn cluster_name(placement: &PlacementCalls) -> Option<String> {
    let describe = |leader: PlacementLeader| async move {
        FormationClient::new(leader.channel()).describe(DescribeRequest::default()).await
    };
    Some(placement.link().ask(describe).await.ok()?.cluster_name).filter(|name| !name.is_empty())
}

fn text(view: &ViewResponse, name: Option<&str>) -> String {
    let members: Vec<_> = view.member_store_ids.iter().map(ToString::to_string).collect();
    let mut text = format!(
        "cluster {}: {}, {}\nplacement: led by store {}, hosted by stores {}\nsafe point: {} ({})\n",
        view.cluster_id,
        counted(view.stores.iter().filter(|store| !store.is_removed()).count() as u64, "store"),
        counted(view.regions, "region"),
        view.leader_store_id,
        members.join(", "),
        view.safe_point,
        date_of(view.safe_point),
    );
    let reached = view.reached_safe_point;
    if (1..view.safe_point).contains(&reached) {
        text.push_str(&format!("reached every region: {reached} ({})\n", date_of(reached)));
    }
    let snapshots = view.snapshots.iter().map(|it| (it.timestamp, format!("snapshot {}", it.name)));
    let holders = view.holders.iter().map(|it| (it.safe_point, it.name.clone()));
    if let Some((timestamp, name)) = snapshots.chain(holders).min() {
        text.push_str(&format!("held back at {timestamp} ({}) by {name}\n", date_of(timestamp)));
    }
    text.push_str(&replication_line(view));
    text.push_str(&version_line(view));
    if let Some(it) = view.generation.filter(|it| it.cause() != nokv_proto::history::Cause::Created) {
        let date = crate::cli::moment::date_of(it.begin_ts);
        text.push_str(&format!("history: {:016x} since {date}, when {}\n", it.id, it.cause().clause()));
        text.extend(it.restored_from.map(|from| {
            let history =
                if from.generation == 0 { String::new() } else { format!("history {:016x} of ", from.generation) };
            format!("parent: {history}cluster {}, as of timestamp {}\n", from.cluster_id, from.timestamp)
        }));
    }
    text.extend(name.map(|name| format!("name: {}\n", printable(name))));
    text.push('\n');
    text.push_str(&store_table(&view.stores));
    text.push('\n');
    if view.operators.is_empty() {
        text.push_str("no operators running\n");
    } else {
        let mut table = Table::new(&["REGION", "KIND", "REASON", "STEPS", "AGE", "STATE"]);
        view.operators.iter().for_each(|operator| table.row(operator_line(operator)));
        text.push_str(&table.render());
    }
    let done: Vec<_> =
        view.counts.iter().map(|count| format!("{} {} {}", count.count, count.kind, count.outcome)).collect();
    if !done.is_empty() {
        text.push_str(&format!(
            "operators finished since store {} became placement leader: {}\n",
            view.leader_store_id,
            done.join(", ")
        ));
    }
    if view.problems.is_empty() {
        text.push_str("no problems found\n");
    }
    view.problems.iter().for_each(|problem| text.push_str(&format!("problem: {}\n", printable(problem))));
    text
}

fn history_json(it: nokv_proto::history::History) -> Value {
    let (parent, branch_ts) =
        it.restored_from.map_or((it.parent_id, it.branch_ts), |from| (from.generation, from.timestamp));
    let [id, parent] = [it.id, parent].map(|id| (id != 0).then(|| format!("{id:016x}")));
    json!({ "id": id, "cause": it.cause().name(), "parent": parent, "branch_ts": branch_ts, "begin_ts": it.begin_ts })
}

pub(crate) fn status_json(view: &ViewResponse) -> Value {
    json!({
        "cluster_id": view.cluster_id,
        "cluster_version": Version::of_field(&view.cluster_version).to_string(),
        "history": view.generation.map(history_json),
        "placement": { "leader_store_id": view.leader_store_id, "member_store_ids": view.member_store_ids },
        "stores": view.stores.iter().map(store_json).collect::<Vec<_>>(),
        "regions": view.regions,
        "regions_without_leader": view.regions_without_leader,
        "regions_lacking_replicas": view.regions_lacking_replicas,
        "operators": view.operators.iter().map(operator_json).collect::<Vec<_>>(),
        "ended": view.counts.iter().map(|it| json!({ "kind": it.kind, "outcome": it.outcome, "count": it.count }))
            .collect::<Vec<_>>(),
        "safe_point": view.safe_point,
        "reached_safe_point": (view.reached_safe_point != 0).then_some(view.reached_safe_point),
        "holders": view.holders.iter().map(|it| json!({
            "name": it.name, "safe_point": it.safe_point, "ttl_s": it.ttl_s })).collect::<Vec<_>>(),
        "snapshots": view.snapshots.iter().map(|it| json!({ "name": it.name, "timestamp": it.timestamp }))
            .collect::<Vec<_>>(),
        "replication": replication_json(view),
        "problems": view.problems,
        "problem_details": view.has_problem_details.then(|| view.problem_details.iter().map(|it| json!({
            "check": it.check, "cause": it.cause, "remedy": it.remedy, "is_failure": it.is_failure }))
            .collect::<Vec<_>>()),
    })
}
