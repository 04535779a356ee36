//! A page of the regions, and the key map, from the placement leader.
//! Parts of the map are selected by the positions of regions, so that zooming works with redacted keys.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use bytes::Bytes;
use nokv_percolator::Key;
use nokv_proto::nokvpb::dashboard_client::DashboardClient;
use nokv_proto::nokvpb::get_key_map_request::Measure;
use nokv_proto::nokvpb::list_regions_request::Order;
use nokv_proto::nokvpb::{GetKeyMapRequest, ListRegionsRequest, RegionSummary, ShownBound};
use nokv_topology::KeyText;
use serde::Deserialize;
use serde_json::{Value, json};

use super::keys::shown;
use super::sources::{Answer, Failure, Sources};
use crate::key_view::Names;

/// Regions of a page.
const PAGE_REGIONS: u32 = 100;
const HOUR_MS: u64 = 3_600_000;

const ORDERS: [(&str, Order); 4] =
    [("key", Order::ByKey), ("size", Order::BySize), ("reads", Order::ByReads), ("writes", Order::ByWrites)];
const MEASURES: [(&str, Measure); 4] = [
    ("bytes-written", Measure::BytesWritten),
    ("keys-written", Measure::KeysWritten),
    ("bytes-read", Measure::BytesRead),
    ("keys-read", Measure::KeysRead),
];

/// The wire value of the choice with this name; that of the first choice if there is no name.
fn chosen<T: Copy + Into<i32>>(parameter: &str, name: Option<&str>, choices: &[(&str, T)]) -> Result<i32, Failure> {
    let choice = choices.iter().find(|(known, _)| name.is_none_or(|name| name == *known));
    choice.map(|(_, value)| (*value).into()).ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        Failure(StatusCode::BAD_REQUEST, format!("{parameter} must be one of {}", names.join(", ")))
    })
}

fn bound(names: &Names, bound: Option<&ShownBound>) -> Option<String> {
    bound.and_then(|bound| shown(names, &bound.key, bound.is_truncated))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RegionsQuery {
    key: Option<String>,
    raw: bool,
    region: u64,
    store: u64,
    unhealthy: bool,
    order: Option<String>,
    offset: u64,
}

pub(super) async fn regions(
    State(sources): State<Sources>,
    query: Result<Query<RegionsQuery>, QueryRejection>,
) -> Answer {
    let Query(query) = query?;
    let key = query.key.map(|text| text.parse::<KeyText>().and_then(KeyText::into_key)).transpose();
    let key = key.map_err(|error| Failure(StatusCode::BAD_REQUEST, error.to_string()))?;
    let request = ListRegionsRequest {
        cluster_id: 0,
        key: key.map(|key| if query.raw { Bytes::from(key) } else { Key::encode(&key).into_encoded() }),
        region_id: query.region,
        store_id: query.store,
        only_unhealthy: query.unhealthy,
        order: chosen("order", query.order.as_deref(), &ORDERS)?,
        offset: query.offset,
        limit: PAGE_REGIONS,
    };
    let page = sources.ask_leader(|leader| {
        let request = ListRegionsRequest { cluster_id: leader.cluster_id, ..request.clone() };
        async move { DashboardClient::new(leader.channel()).list_regions(request).await }
    });
    let page = page.await?;
    let spaces = Names::needed_by(page.regions.iter().flat_map(|it| [&it.start, &it.end]).flatten().map(|it| &it.key));
    let names = sources.names.get(spaces).await;
    let regions: Value = page.regions.iter().map(|region| region_json(region, &names)).collect();
    Ok(Json(json!({ "regions": regions, "matching": page.matching, "page_size": PAGE_REGIONS })))
}

fn region_json(region: &RegionSummary, names: &Names) -> Value {
    let replicas = region.replicas.iter();
    let replicas = replicas.map(|it| json!({ "store_id": it.store_id, "role": it.role, "is_healthy": it.is_healthy }));
    json!({
        "region_id": region.region_id, "start": bound(names, region.start.as_ref()),
        "end": bound(names, region.end.as_ref()),
        "replicas": replicas.collect::<Value>(), "size_bytes": region.size_bytes, "keys_read": region.keys_read,
        "keys_written": region.keys_written, "problems": region.problems, "operator": region.operator,
    })
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct KeyMapQuery {
    measure: Option<String>,
    period: Option<u64>,
    to: u64,
    first: u64,
    end: u64,
}

pub(super) async fn key_map(
    State(sources): State<Sources>,
    query: Result<Query<KeyMapQuery>, QueryRejection>,
) -> Answer {
    let Query(query) = query?;
    let request = GetKeyMapRequest {
        cluster_id: 0,
        measure: chosen("measure", query.measure.as_deref(), &MEASURES)?,
        period_ms: query.period.unwrap_or(HOUR_MS),
        to_ms: query.to,
        first_position: query.first,
        end_position: query.end,
    };
    let map = sources.ask_leader(|leader| async move {
        let request = GetKeyMapRequest { cluster_id: leader.cluster_id, ..request };
        DashboardClient::new(leader.channel()).get_key_map(request).await
    });
    let map = map.await?;
    let spaces = Names::needed_by(map.rows.iter().flat_map(|row| &row.start).chain(&map.end).map(|it| &it.key));
    let names = sources.names.get(spaces).await;
    let rows = map.rows.iter().map(|row| {
        json!({ "start": bound(&names, row.start.as_ref()), "position": row.first_position, "regions": row.regions,
                "region_id": row.first_region_id })
    });
    let rounded = |value: &f32| (f64::from(*value) * 100.0).round() / 100.0;
    let columns = map.columns.iter().map(|column| column.values.iter().map(rounded).collect::<Value>());
    Ok(Json(json!({
        "leader_store_id": map.leader_store_id, "since_ms": map.since_ms, "from_ms": map.from_ms,
        "step_ms": map.step_ms, "rows": rows.collect::<Value>(), "end": bound(&names, map.end.as_ref()),
        "columns": columns.collect::<Value>(),
    })))
}
