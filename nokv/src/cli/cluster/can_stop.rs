//! `nokv store can-stop`: whether every region and placement keep their quorum without one store. It gathers fresh
//! evidence, because a node that was killed a moment ago still looks healthy; `stop_verdict.rs` judges it.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use nokv_proto::nokvpb::ViewResponse;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::stop_verdict::{Evidence, reasons_against};
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::region::args::ClusterArgs;
use crate::cli::region::cluster_admin::ClusterAdmin;

/// Time that followers get to apply what was committed, and the interval between two looks at the heartbeats.
const CATCH_UP: Duration = Duration::from_millis(500);
/// Longest wait for a new heartbeat of every store. Earlier versions send one every three seconds.
const HEARTBEATS_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, Args)]
pub(crate) struct CanStopArgs {
    /// Store id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    store: u64,
    /// Time to keep retrying until the store can be stopped, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=86_400))]
    wait: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

pub(crate) async fn run(args: &CanStopArgs) -> Result<Answer, Failure> {
    let (store, deadline) = (args.store, Instant::now() + Duration::from_secs(args.wait));
    let reasons = loop {
        let reasons = reasons_against(store, &gather(args).await?);
        if reasons.is_empty() || Instant::now() >= deadline {
            break reasons;
        }
    };
    let answer = if args.cluster.output.json {
        Answer::json(&json!({ "store_id": store, "can_stop": reasons.is_empty(), "reasons": reasons }))
    } else if reasons.is_empty() {
        Answer::ok(format!("store {store} can be stopped: every region and placement keep a quorum without it\n"))
    } else {
        let lines: String = reasons.iter().map(|reason| format!("reason: {reason}\n")).collect();
        Answer::ok(format!("store {store} cannot be stopped safely\n{lines}"))
    };
    Ok(if reasons.is_empty() { answer } else { answer.with_exit(Exit::Error) })
}

async fn gather(args: &CanStopArgs) -> Result<Evidence, Failure> {
    let (cluster, began) = (&args.cluster, Instant::now());
    let placement = cluster.placement()?;
    let first = placement.view(0).await?;
    let addresses: BTreeMap<u64, String> = (first.stores.iter().filter(|view| view.condition != "gone"))
        .filter_map(|view| view.store.as_ref())
        .map(|store| (store.id, store.address.clone()))
        .collect();
    if !first.stores.iter().filter_map(|view| view.store.as_ref()).any(|store| store.id == args.store) {
        return Err(Failure::not_found(format!("store {}", args.store)).with_advice("see `nokv store list --all`"));
    }
    let admin = ClusterAdmin::at(addresses, cluster.stores, placement.link().tls().as_ref())?;
    let before = admin.replicas().await?;
    let (view, waited_ms) = loop {
        sleep(CATCH_UP).await;
        // Taken before the request: a heartbeat younger than this arrived after the check began.
        let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let view = cluster.placement()?.view(0).await?;
        if !awaits_heartbeat(&view, waited_ms) || began.elapsed() >= HEARTBEATS_MAX {
            break (view, waited_ms);
        }
    };
    Ok(Evidence { view, waited_ms, before, after: admin.replicas().await? })
}

/// True if a store that looks healthy has sent no heartbeat in the last `waited_ms`.
fn awaits_heartbeat(view: &ViewResponse, waited_ms: u64) -> bool {
    view.stores.iter().any(|store| match store.condition.as_str() {
        "well" | "leaving" => store.heartbeat_age_ms > waited_ms,
        condition => condition == "not heard of yet",
    })
}
