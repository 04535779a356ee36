//! What each store keeps itself: its samples, slow requests and hot keys.
//! A store that does not respond is named in `unavailable`, beside the data of the others.

use std::cmp::Reverse;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use nokv_proto::nokvpb::dashboard_client::DashboardClient;
use nokv_proto::nokvpb::slow_log_client::SlowLogClient;
use nokv_proto::nokvpb::statistics_client::StatisticsClient;
use nokv_proto::nokvpb::{GetSamplesRequest, GetStoreStatisticsRequest, HotKey, ListSlowRequestsRequest};
use nokv_server::access::now_ms;
use nokv_server::dashboard::{SAMPLE_MS, points};
use serde::Deserialize;
use serde_json::{Value, json};

use super::keys::{redacted, shown};
use super::sources::{Answer, Failure, Sources};
use crate::key_view::{Names, slow_key};

/// Slow requests that are listed.
const SLOW_MAX: u32 = 200;
/// Time that all stores get to take a sample, in milliseconds. A sum without some of them would be too low.
const SAMPLE_WAIT_MS: u64 = 1_000;

#[derive(Debug, Deserialize)]
pub(super) struct StoresQuery {
    store: Option<u64>,
    after: Option<u64>,
}

type Parameters = Result<Query<StoresQuery>, QueryRejection>;

fn responses<T>(outcomes: &[(u64, Result<T, Failure>)]) -> impl Iterator<Item = (u64, &T)> {
    outcomes.iter().filter_map(|(store, outcome)| Some((*store, outcome.as_ref().ok()?)))
}

fn unavailable<T>(outcomes: &[(u64, Result<T, Failure>)]) -> Vec<&str> {
    outcomes.iter().filter_map(|(_, outcome)| Some(outcome.as_ref().err()?.1.as_str())).collect()
}

pub(super) async fn samples(State(sources): State<Sources>, query: Parameters) -> Answer {
    let Query(query) = query?;
    let request = GetSamplesRequest { after_ms: query.after.unwrap_or_default() };
    let until_ms = now_ms().saturating_sub(SAMPLE_WAIT_MS);
    let call = |channel| async move { DashboardClient::new(channel).get_samples(request).await };
    let outcomes = sources.ask_stores(query.store, call).await;
    let mut cluster = points(&responses(&outcomes).map(|(_, samples)| samples).collect::<Vec<_>>());
    cluster.retain(|point| point.time_ms <= until_ms);
    let stores =
        responses(&outcomes).map(|(store, samples)| json!({ "store_id": store, "points": points(&[samples]) }));
    Ok(Json(json!({
        "until_ms": until_ms - until_ms % SAMPLE_MS, "cluster": cluster, "stores": stores.collect::<Value>(),
        "unavailable": unavailable(&outcomes),
    })))
}

pub(super) async fn slow(State(sources): State<Sources>, query: Parameters) -> Answer {
    let request = ListSlowRequestsRequest { limit: SLOW_MAX };
    let call = |channel| async move { SlowLogClient::new(channel).list_slow_requests(request).await };
    let outcomes = sources.ask_stores(query?.store, call).await;
    let mut requests: Vec<_> =
        responses(&outcomes).flat_map(|(store, log)| log.requests.iter().map(move |it| (store, it))).collect();
    requests.sort_by_key(|(_, request)| Reverse(request.unix_ms));
    requests.truncate(SLOW_MAX as usize);
    let spaces = Names::needed_by(requests.iter().map(|(_, request)| slow_key(&request.key).0));
    let names = sources.names.get(spaces).await;
    let requests = requests.into_iter().map(|(store, it)| {
        json!({
            "store_id": store, "time_ms": it.unix_ms, "call": it.call, "outcome": it.outcome, "region_id": it.region_id,
            "key": redacted(names.slow_view(&it.key)), "keys": it.keys, "bytes": it.bytes, "user": it.user,
            "total_us": it.total_us, "latch_us": it.latch_us, "quorum_us": it.quorum_us, "disk_us": it.disk_us,
            "apply_us": it.apply_us,
        })
    });
    Ok(Json(json!({
        "requests": requests.collect::<Value>(), "unavailable": unavailable(&outcomes),
        "thresholds_ms": responses(&outcomes).map(|(_, log)| log.threshold_ms).collect::<Value>(),
    })))
}

/// One store; this node's by default.
pub(super) async fn store(State(sources): State<Sources>, query: Parameters) -> Answer {
    let store = query?.store.unwrap_or(sources.own.0.0);
    let request = GetStoreStatisticsRequest { with_region_loads: false };
    let call = |channel| async move { StatisticsClient::new(channel).get_store_statistics(request).await };
    let outcome = sources.ask_stores(Some(store), call).await.pop();
    let statistics = outcome.ok_or_else(|| Failure(StatusCode::NOT_FOUND, format!("store {store} not found")))?.1?;
    let spaces = Names::needed_by(statistics.hot_reads.iter().chain(&statistics.hot_writes).map(|it| &it.key));
    let names = sources.names.get(spaces).await;
    let hot = |it: &HotKey| {
        let key = shown(&names, &it.key, it.is_truncated);
        // A store that redacts keys returns none.
        json!({ "key": key.unwrap_or_else(|| "?".to_owned()), "is_raw": it.is_raw,
                "region_id": it.region_id, "per_second": it.count as f64 * 1_000.0 / it.window_ms.max(1) as f64 })
    };
    Ok(Json(json!({
        "uptime_ms": statistics.uptime_ms,
        "hot_reads": statistics.hot_reads.iter().map(hot).collect::<Value>(),
        "hot_writes": statistics.hot_writes.iter().map(hot).collect::<Value>(),
    })))
}
