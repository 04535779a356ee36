//! `nokv store list|show|settings|set|can-stop|remove|cancel-remove`: the stores of a cluster, through its placement.
//! Removing one is a request to placement, which moves the data; `--wait` watches it.

use std::fmt;
use std::time::Duration;

use clap::{Args, Subcommand};
use nokv_proto::errors::released;
use nokv_proto::metapb::StoreState;
use nokv_proto::nokvpb::OperatorView;
use nokv_proto::nokvpb::{StoreView, ViewResponse};
use nokv_proto::view::StoreCondition;
use nokv_server::doctor::words::counted;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::can_stop::{self, CanStopArgs};
use super::placement_calls::{mib, said};
use super::settings_command::{self, StoreSetArgs};
use super::store_name::StoreName;
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

/// How often it is looked how far a store has come.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A store whose draining moves nothing for so long is reported and no longer waited for.
const STUCK_LOOKS: u32 = 120;

/// Lists, inspects and removes the stores of a cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct StoreCommandArgs {
    #[command(subcommand)]
    pub(crate) command: StoreCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// List stores with their state, replica counts and leader counts
    List(ListArgs),
    /// Show the details of a store
    Show(OneArgs),
    /// List the settings of a store that can be changed while it runs
    Settings(OneArgs),
    /// Change a setting of a store until its node restarts. With access control enabled, this requires the admin
    /// permission
    Set(StoreSetArgs),
    /// Check that every region and the placement service keep a quorum if this store is stopped; exit code 1 if not
    CanStop(CanStopArgs),
    /// Decommission a store: move its replicas to other stores and retire its id permanently
    Remove(RemoveArgs),
    /// Cancel the removal of a store
    CancelRemove(OneArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ListArgs {
    /// Include removed stores
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct OneArgs {
    /// Store id, or the advertised HOST:PORT of its node
    store: StoreName,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    pub(crate) one: OneArgs,
    /// Wait until the store is empty and its node has left the placement service; progress goes to standard error
    #[arg(long)]
    wait: bool,
}

impl StoreCommandArgs {
    pub(crate) fn json(&self) -> bool {
        match &self.command {
            StoreCommand::List(args) => args.cluster.output.json,
            StoreCommand::Show(args) | StoreCommand::CancelRemove(args) => args.cluster.output.json,
            StoreCommand::Settings(args) => args.cluster.output.json,
            StoreCommand::Set(args) => args.cluster.output.json,
            StoreCommand::CanStop(args) => args.cluster.output.json,
            StoreCommand::Remove(args) => args.one.cluster.output.json,
        }
    }
}

pub(crate) fn run(args: &StoreCommandArgs) -> Result<Answer, Failure> {
    match &args.command {
        StoreCommand::List(args) => block_on(list(args))?,
        StoreCommand::Show(args) => block_on(show(args))?,
        StoreCommand::Settings(args) => block_on(settings_command::list_of_store(&args.store, &args.cluster))?,
        StoreCommand::Set(args) => block_on(settings_command::set_of_store(args))?,
        StoreCommand::CanStop(args) => block_on(can_stop::run(args))?,
        StoreCommand::Remove(args) => block_on(remove(args))?,
        StoreCommand::CancelRemove(args) => block_on(cancel_remove(args))?,
    }
}

async fn list(args: &ListArgs) -> Result<Answer, Failure> {
    let mut stores = args.cluster.placement()?.view(0).await?.stores;
    stores.retain(|store| args.all || !store.is_removed());
    Ok(if args.cluster.output.json {
        Answer::json(&stores.iter().map(store_json).collect())
    } else {
        Answer::ok(store_table(&stores))
    })
}

async fn show(args: &OneArgs) -> Result<Answer, Failure> {
    let view = args.cluster.placement()?.view(0).await?;
    let id = args.store.id_among(&view.stores)?;
    let store = find(&view.stores, id)?;
    if args.cluster.output.json {
        return Ok(Answer::json(&store_json(store)));
    }
    let mut text = store_table(std::slice::from_ref(store));
    text.push_str(&format!("not caught up: {}\n", counted(store.pending_peers, "peer")));
    text.push_str(&format!(
        "written: {}/s; read from its leaders: {}/s in {} lookups/s; load: {}/s\n",
        mib(store.write_bytes),
        mib(store.read_bytes),
        store.lookups,
        mib(store.cost)
    ));
    let is_here = |operator: &&OperatorView| match operator.store_ids.as_slice() {
        [] => operator.steps.iter().any(|step| released::step_names_store(step, id)),
        stores => stores.contains(&id),
    };
    let here = view.operators.iter().filter(is_here).count();
    text.push_str(&format!("operators moving to or from this store: {here}\n"));
    Ok(Answer::ok(text))
}

async fn remove(args: &RemoveArgs) -> Result<Answer, Failure> {
    let (store, json) = (args.one.store.id(&args.one.cluster).await?, args.one.cluster.output.json);
    let placement = args.one.cluster.placement()?;
    placement.change_store(store, false).await?;
    if args.wait {
        return until_removed(store, &args.one).await;
    }
    let value = json!({ "store_id": store, "state": "leaving" });
    Ok(said(json, format!("removing store {store}; follow the progress with `nokv store show {store}`"), &value))
}

async fn until_removed(store: u64, args: &OneArgs) -> Result<Answer, Failure> {
    const CONTINUES: &str = "see `nokv cluster status`; the removal continues until you run `nokv store cancel-remove`";
    let (mut last, mut stuck) = (None, 0);
    loop {
        let view = args.cluster.placement()?.view(0).await.map_err(|it| it.after_change(CONTINUES))?;
        let left = what_is_left(&view, store)?;
        if left == Left::Nothing {
            let value = json!({ "store_id": store, "state": "gone" });
            let text = format!("store {store} is empty and has been removed from the cluster; stop its node");
            return Ok(said(args.cluster.output.json, text, &value));
        }
        if last.as_ref() != Some(&left) {
            eprintln!("store {store}: {left}");
            (last, stuck) = (Some(left), 0);
        }
        stuck += 1;
        if stuck > STUCK_LOOKS {
            let left = last.unwrap_or(Left::Nothing);
            let text = format!("store {store}: {left}, with no progress for two minutes");
            let advice = match left {
                Left::Placement => "keep the node running until another node that can host placement is connected",
                _ => CONTINUES,
            };
            return Err(Failure::error(text).after_change(advice));
        }
        sleep(LOOK_EVERY).await;
    }
}

/// What a node that is to leave is still needed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Left {
    Replicas { left: u64, from: u64 },
    Placement,
    Nothing,
}

impl fmt::Display for Left {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Left::Replicas { left, from } => write!(f, "{left} of {from} replicas remaining"),
            Left::Placement => f.write_str("empty, but its node still hosts placement"),
            Left::Nothing => f.write_str("no replicas remaining"),
        }
    }
}

fn what_is_left(view: &ViewResponse, store: u64) -> Result<Left, Failure> {
    let now = find(&view.stores, store)?;
    if now.store.as_ref().is_some_and(|it| it.state() == StoreState::Up) {
        return Err(Failure::error(format!("the removal of store {store} was cancelled")));
    }
    Ok(match now.state() {
        _ if now.peers == 0 && view.member_store_ids.contains(&store) => Left::Placement,
        StoreCondition::Tombstone => Left::Nothing,
        _ => Left::Replicas { left: now.drain_left, from: now.drain_from },
    })
}

async fn cancel_remove(args: &OneArgs) -> Result<Answer, Failure> {
    let store = args.store.id(&args.cluster).await?;
    args.cluster.placement()?.change_store(store, true).await?;
    let value = json!({ "store_id": store, "state": "up" });
    Ok(said(args.cluster.output.json, format!("removal of store {store} cancelled"), &value))
}

fn find(stores: &[StoreView], id: u64) -> Result<&StoreView, Failure> {
    let found = stores.iter().find(|store| store.store.as_ref().is_some_and(|store| store.id == id));
    found.ok_or_else(|| Failure::not_found(format!("store {id}")).with_advice("see `nokv store list --all`"))
}

/// Stores as a table for people.
pub(crate) fn store_table(stores: &[StoreView]) -> String {
    let mut table = Table::new(&[
        "STORE",
        "ADDRESS",
        "STATE",
        "LAST-SEEN",
        "PEERS",
        "LEADERS",
        "DATA",
        "FREE",
        "CAPACITY",
        "LEAVING",
    ]);
    for view in stores {
        let store = view.store.clone().unwrap_or_default();
        let removing = view.drain_from > 0 && !view.is_removed();
        table.row([
            store.id.to_string(),
            store.address,
            view.condition.clone(),
            format!("{} s", view.heartbeat_age_ms / 1_000),
            view.peers.to_string(),
            view.leaders.to_string(),
            mib(view.bytes),
            of_disk(view, view.available_bytes).map(mib).unwrap_or_default(),
            of_disk(view, view.capacity_bytes).map(mib).unwrap_or_default(),
            if removing { format!("{} of {} left", view.drain_left, view.drain_from) } else { String::new() },
        ]);
    }
    table.render()
}

/// A figure of a store's disk; `None` = the store has reported none since placement's leader began.
fn of_disk(view: &StoreView, bytes: u64) -> Option<u64> {
    (view.capacity_bytes > 0).then_some(bytes)
}

/// The usual word for a store's state. `state` itself keeps the word that scripts compare.
fn standard_word(view: &StoreView) -> &str {
    match view.state() {
        StoreCondition::Up => "up",
        StoreCondition::Disconnected => "disconnected",
        StoreCondition::Removing => "removing",
        StoreCondition::Tombstone => "tombstone",
        _ => &view.condition,
    }
}

/// A store as JSON. What is not known is null.
pub(crate) fn store_json(view: &StoreView) -> Value {
    let store = view.store.clone().unwrap_or_default();
    json!({
        "store_id": store.id, "address": store.address, "version": store.version,
        "labels": store.labels.iter().map(|it| json!({ "key": it.key, "value": it.value })).collect::<Vec<_>>(),
        "state": view.condition, "condition": standard_word(view), "heartbeat_age_ms": view.heartbeat_age_ms,
        "silent_ms": view.heartbeat_age_ms, "peers": view.peers, "leaders": view.leaders,
        "bytes": view.bytes, "pending_peers": view.pending_peers,
        "capacity_bytes": of_disk(view, view.capacity_bytes),
        "available_bytes": of_disk(view, view.available_bytes), "drain_left": view.drain_left,
        "drain_from": view.drain_from, "write_bytes": view.write_bytes, "read_bytes": view.read_bytes,
        "lookups": view.lookups, "load": view.cost,
    })
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::Store;

    use super::*;

    fn store(id: u64, condition: &str) -> StoreView {
        let state = if ["leaving", "gone"].contains(&condition) { StoreState::Offline } else { StoreState::Up };
        let store = Store { id, state: state.into(), ..Store::default() };
        StoreView { store: Some(store), condition: condition.to_owned(), ..StoreView::default() }
    }

    #[test]
    fn a_node_is_needed_until_placement_has_left_it_too() {
        let removing = StoreView { peers: 3, drain_left: 3, drain_from: 9, ..store(2, "leaving") };
        let view = |stores: &[StoreView], members: &[u64]| ViewResponse {
            stores: stores.to_vec(),
            member_store_ids: members.to_vec(),
            ..ViewResponse::default()
        };
        let left = |view: &ViewResponse| what_is_left(view, 2).unwrap();
        assert_eq!(left(&view(&[store(1, "well"), removing], &[1, 2, 3])), Left::Replicas { left: 3, from: 9 });
        assert_eq!(left(&view(&[store(2, "leaving")], &[1, 2, 3])), Left::Placement);
        assert_eq!(left(&view(&[store(2, "gone")], &[1, 2, 3])), Left::Placement);
        assert_eq!(left(&view(&[store(2, "gone")], &[1, 3, 4])), Left::Nothing);
        assert!(what_is_left(&view(&[], &[1]), 2).is_err());
        assert!(what_is_left(&view(&[store(2, "down")], &[1]), 2).is_err(), "the removal was cancelled");
    }

    #[test]
    fn what_a_store_has_not_reported_is_not_known() {
        let unheard = store(1, "not heard of yet");
        let row = store_table(std::slice::from_ref(&unheard)).lines().nth(1).unwrap().to_owned();
        assert_eq!(row.split_whitespace().rev().take(3).collect::<Vec<_>>(), ["-", "-", "-"], "{row}");
        assert_eq!(store_json(&unheard)["capacity_bytes"], Value::Null);
        let full = StoreView { capacity_bytes: 5 << 20, ..store(1, "well") };
        assert!(store_table(std::slice::from_ref(&full)).contains("0 MiB  5 MiB"));
        assert_eq!(store_json(&full)["available_bytes"], 0);
        assert_eq!((&store_json(&full)["state"], &store_json(&full)["condition"]), (&"well".into(), &"up".into()));
    }
}
