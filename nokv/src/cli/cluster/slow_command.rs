//! `nokv slow`: the most recent slow requests of all stores, newest first.
//! It asks the stores directly, so it also works without placement.

use std::cmp::Reverse;

use clap::Args;
use futures_util::future::join_all;
use nokv_client::PlacementLink;
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::SlowRequest;
use serde_json::{Value, json};
use tonic::Code;

use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::find_args::not_served;
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;
use crate::cli::region::cluster_admin::whole_story;
use crate::cli::table::Table;
use crate::key_view::{Names, slow_key};

#[derive(Clone, Debug, Args)]
pub(crate) struct SlowArgs {
    /// Maximum number of requests to show; each store keeps its last 1000
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Show only the requests of this store
    #[arg(long, value_name = "ID")]
    store: Option<u64>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

pub(crate) fn run(args: &SlowArgs) -> Result<Answer, Failure> {
    block_on(list(args))?
}

async fn list(args: &SlowArgs) -> Result<Answer, Failure> {
    let found = args.cluster.find_stores().await?;
    let admin = &found.admin;
    let stores: Vec<u64> = admin.store_ids().filter(|id| args.store.is_none_or(|only| only == *id)).collect();
    if let (Some(store), []) = (args.store, &stores[..]) {
        return Err(Failure::not_found(format!("store {store}")));
    }
    let answers = join_all(stores.iter().map(|store| admin.slow_requests(*store, args.limit))).await;
    let (mut requests, mut missing, mut has_answer) = (Vec::new(), Vec::new(), false);
    for (store, answer) in stores.into_iter().zip(answers) {
        has_answer |= answer.is_ok();
        match answer {
            Ok(answer) if answer.threshold_ms == 0 => missing.push((store, "--slow-request-ms is 0".to_owned())),
            Ok(answer) => requests.extend(answer.requests.into_iter().map(|request| (store, request))),
            Err(status) if status.code() == Code::Unimplemented => {
                missing.push((store, "its release has no slow-request log".to_owned()));
            }
            Err(status) if PlacementLink::is_refused(&status) => return Err(not_served(&status)),
            Err(status) => missing.push((store, whole_story(&status))),
        }
    }
    let why: Vec<String> = missing.iter().map(|(store, why)| format!("store {store}: {why}")).collect();
    if !has_answer {
        return Err(Failure::error(format!("no store has returned its slow requests: {}", why.join("; "))));
    }
    requests.sort_by_key(|(_, request)| Reverse(request.unix_ms));
    requests.truncate(usize::try_from(args.limit).unwrap_or(usize::MAX));
    if args.cluster.output.json {
        let missing: Vec<Value> = missing.iter().map(|(id, why)| json!({ "store_id": id, "reason": why })).collect();
        let requests: Vec<Value> = requests.iter().map(request_json).collect();
        return Ok(Answer::json(&json!({ "requests": requests, "missing": missing })));
    }
    let names = args.cluster.names_for(requests.iter().map(|(_, request)| slow_key(&request.key).0)).await;
    let note = (!why.is_empty()).then(|| format!("not included: {}", why.join("; ")));
    Ok(found.noted(Answer::ok(table(&requests, &names)), note))
}

pub(crate) fn table(requests: &[(u64, SlowRequest)], names: &Names) -> String {
    let times = ["TOTAL_MS", "LATCH", "QUORUM", "DISK", "APPLY"];
    let heading = [&["TIME", "STORE", "CALL", "OUTCOME", "REGION"][..], &times, &["KEYS", "BYTES", "USER", "KEY"]];
    let mut table = Table::new(&heading.concat());
    for (store, it) in requests {
        let time = date_of(Timestamp::compose(it.unix_ms, 0).0);
        let what = [time, store.to_string(), it.call.clone(), it.outcome.clone(), it.region_id.to_string()];
        let times = [it.total_us, it.latch_us, it.quorum_us, it.disk_us, it.apply_us];
        let times = times.map(|us| format!("{:.1}", us as f64 / 1_000.0));
        let rest = [it.keys.to_string(), it.bytes.to_string(), it.user.clone(), names.slow_view(&it.key).line()];
        table.row(what.into_iter().chain(times).chain(rest));
    }
    table.render()
}

fn request_json((store, it): &(u64, SlowRequest)) -> Value {
    json!({
        "store_id": store, "unix_ms": it.unix_ms, "call": it.call, "outcome": it.outcome, "region_id": it.region_id,
        "key": it.key, "keys": it.keys, "bytes": it.bytes, "user": it.user, "start_ts": it.start_ts,
        "total_us": it.total_us, "latch_us": it.latch_us, "quorum_us": it.quorum_us, "disk_us": it.disk_us,
        "apply_us": it.apply_us,
    })
}
