//! `nokv store can-stop`: whether every region and placement keep their quorum without one store.
//! The decision is in `nokv_server::maintenance`.

use std::time::Duration;

use clap::Args;
use nokv_server::maintenance::can_stop;
use serde_json::json;
use tokio::time::Instant;

use super::store_name::StoreName;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::region::args::ClusterArgs;
use crate::cli::region::cluster_admin::ANSWER_MAX;

#[derive(Clone, Debug, Args)]
pub(crate) struct CanStopArgs {
    /// Store id, or the advertised HOST:PORT of its node
    store: StoreName,
    /// Time to keep retrying until the store can be stopped, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=86_400))]
    wait: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

pub(crate) async fn run(args: &CanStopArgs) -> Result<Answer, Failure> {
    let (store, deadline) = (args.store.id(&args.cluster).await?, Instant::now() + Duration::from_secs(args.wait));
    let (placement, answer_max) = (args.cluster.placement()?, ANSWER_MAX.min(args.cluster.stores.timeout));
    let reasons = loop {
        let view = async || args.cluster.placement()?.view(0).await;
        let reasons = can_stop::check(store, placement.link(), answer_max, view).await?;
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
