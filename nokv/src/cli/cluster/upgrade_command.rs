//! `nokv cluster upgrade status|finish`: shows the cluster version and the release of each store, and raises the
//! cluster version after a rolling upgrade.

use std::time::Duration;

use clap::Subcommand;
use nokv_client::PlacementLeader;
use nokv_proto::nokvpb::upgrade_client::UpgradeClient;
use nokv_proto::nokvpb::{ClusterVersionRequest, FinishUpgradeResponse, StoreView, ViewResponse};
use nokv_proto::version::Version;
use nokv_proto::view::StoreCondition;
use serde_json::json;
use tonic::{Code, Response, Status};

use super::attempts::Attempts;
use super::placement_calls::said;
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

/// The leader calls the stores in three rounds, and waits 3 seconds in each for one that hangs.
const FINISH_MAX: Duration = Duration::from_secs(12);
/// The start of the refusal after which some directories are closed to the previous release.
const INTERRUPTED: &str = "the upgrade was interrupted";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show the cluster version and the release of each store
    Status(ClusterArgs),
    /// Raise the cluster version to the release that all nodes run; they cannot be downgraded afterwards. With access
    /// control enabled, this requires the admin permission
    Finish(ClusterArgs),
}

impl UpgradeCommand {
    pub(super) fn cluster(&self) -> &ClusterArgs {
        let (Self::Status(args) | Self::Finish(args)) = self;
        args
    }
}

pub(super) fn run(command: &UpgradeCommand) -> Result<Answer, Failure> {
    match command {
        UpgradeCommand::Status(args) => block_on(status(args))?,
        UpgradeCommand::Finish(args) => block_on(finish(args))?,
    }
}

/// The stores that are not removed, each with the release that it last registered with.
fn releases(view: &ViewResponse) -> impl Iterator<Item = (&StoreView, Version)> {
    let release = |view: &StoreView| Version::of_field(view.store.as_ref().map_or("", |store| &store.version));
    view.stores.iter().filter(|store| !store.is_removed()).map(move |store| (store, release(store)))
}

/// The release that the cluster is being upgraded to, and the number of stores that are still older.
fn progress(view: &ViewResponse) -> Option<(Version, usize)> {
    let newest = releases(view).map(|(_, release)| release).max()?;
    let older = releases(view).filter(|(_, release)| *release < newest).count();
    (newest > Version::of_field(&view.cluster_version)).then_some((newest, older))
}

/// The cluster version and the state of an upgrade, as one line.
pub(super) fn version_line(view: &ViewResponse) -> String {
    let state = match progress(view) {
        None => String::new(),
        Some((newest, 0)) if releases(view).all(|(store, _)| store.state() == StoreCondition::Up) => {
            format!(" (all stores run {newest}: run `nokv cluster upgrade finish`)")
        }
        Some((newest, 0)) => format!(" (all stores were upgraded to {newest}: wait until every store is well)"),
        Some((newest, older)) => {
            let all = releases(view).count();
            format!(" (upgrade in progress: {} of {all} stores run {newest})", all - older)
        }
    };
    format!("cluster version: {}{state}\n", Version::of_field(&view.cluster_version))
}

async fn status(args: &ClusterArgs) -> Result<Answer, Failure> {
    let view = args.placement()?.view(0).await?;
    let (mut table, mut stores) = (Table::new(&["STORE", "ADDRESS", "STATE", "RELEASE"]), Vec::new());
    for (view, release) in releases(&view) {
        let (store, release) = (view.store.clone().unwrap_or_default(), release.to_string());
        stores.push(json!({
            "store_id": store.id, "address": store.address, "state": view.condition, "release": release,
        }));
        table.row([store.id.to_string(), store.address, view.condition.clone(), release]);
    }
    if !args.output.json {
        return Ok(Answer::ok(format!("{}\n{}", version_line(&view), table.render())));
    }
    Ok(Answer::json(&json!({
        "cluster_version": Version::of_field(&view.cluster_version).to_string(),
        "upgrading_to": progress(&view).map(|(newest, _)| newest.to_string()),
        "stores": stores,
    })))
}

async fn finish(args: &ClusterArgs) -> Result<Answer, Failure> {
    let (placement, attempts) = (args.placement()?, Attempts::default());
    let failure = loop {
        let leader = match placement.leader().await {
            Ok(leader) => leader,
            Err(failure) => break failure,
        };
        let status = match placement.link().attempt(&leader, FINISH_MAX, attempts.send(ask_to_finish(&leader))).await {
            Ok(FinishUpgradeResponse { refused, version }) if refused.is_empty() => {
                let value = json!({ "cluster_version": version });
                return Ok(said(args.output.json, format!("cluster version: {version}"), &value));
            }
            Ok(FinishUpgradeResponse { refused, .. }) => break Failure::refused(refused),
            Err(status) => status,
        };
        if let Err(failure) = placement.pause(&placement.link().explain(&leader, status)).await {
            break failure;
        }
    };
    let advice = "do not downgrade any node; run the command again when all stores are up";
    let may_have_begun = attempts.is_in_doubt() || failure.text.contains(INTERRUPTED);
    Err(if may_have_begun { failure.after_change(advice) } else { failure })
}

async fn ask_to_finish(leader: &PlacementLeader) -> Result<FinishUpgradeResponse, Status> {
    let request = ClusterVersionRequest { cluster_id: leader.cluster_id, ..Default::default() };
    match UpgradeClient::new(leader.channel()).finish_upgrade(request).await {
        Err(status) if status.code() == Code::Unimplemented => {
            let refused = format!("the node at {} runs NoKV {}: upgrade it first", leader.address, Version::BASE);
            Ok(FinishUpgradeResponse { refused, ..FinishUpgradeResponse::default() })
        }
        response => response.map(Response::into_inner),
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::Store;

    use super::*;

    #[test]
    fn finishing_is_suggested_only_when_every_store_is_well() {
        let store = |condition: &str| StoreView {
            store: Some(Store { version: Version::CURRENT.to_string(), ..Store::default() }),
            condition: condition.to_owned(),
            ..StoreView::default()
        };
        for (condition, is_suggested) in [("well", true), ("gone", true), ("down", false)] {
            let view = ViewResponse { stores: vec![store("well"), store(condition)], ..ViewResponse::default() };
            assert_eq!(version_line(&view).contains("upgrade finish"), is_suggested, "{condition}");
        }
    }
}
