//! Placement over plain HTTP, on the port of everything else: `/tso` as `nokv tso` has it, and those pages of PD's
//! `/pd/api/v1` that clients and tools read; keyspaces have a file of their own. Answers are JSON, and the leader's
//! whichever node is asked; without a leader the status is 503.

use std::collections::HashMap;

use axum::extract::{Query, Request, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use axum::{Json, Router};
use nokv_engine::Engine;
use nokv_placement::regions::RegionInfo;
use nokv_proto::metapb::Peer;
use nokv_proto::pdpb::Member;
use serde_json::{Value, json};

use super::keyspace_pages::keyspace_pages;
use super::stores_page::stores;
use super::through_leader::through_leader;
use crate::placement::leader::leader_state::LeaderState;
use crate::placement::{Placement, PlacementError};

/// Timestamps of one request.
const BATCH_MAX: u32 = 65_536;

/// The pages.
pub(crate) fn pages<E: Engine>(placement: Placement<E>) -> Router {
    let served = |pages: Vec<Page<E>>| {
        pages.into_iter().fold(Router::new(), |router, (path, methods)| router.route(path, methods))
    };
    served(by_leader())
        .route_layer(from_fn_with_state(placement.clone(), through_leader::<E>))
        .merge(served(by_anybody()))
        .with_state(placement)
}

/// A path and what is served there.
pub(crate) type Page<E> = (&'static str, MethodRouter<Placement<E>>);

/// All paths, for those who say what each of them needs.
#[cfg(test)]
pub(crate) fn paths<E: Engine>() -> Vec<&'static str> {
    by_leader::<E>().into_iter().chain(by_anybody()).map(|(path, _)| path).collect()
}

/// Pages that the leader answers, whoever is asked.
fn by_leader<E: Engine>() -> Vec<Page<E>> {
    let mut pages = vec![
        ("/tso", reading(get(tso::<E>))),
        ("/pd/api/v1/members", reading(get(members::<E>))),
        ("/pd/api/v1/stores", reading(get(stores::<E>))),
        ("/pd/api/v1/regions", reading(get(regions::<E>))),
        ("/pd/api/v1/health", reading(get(health::<E>))),
    ];
    pages.extend(keyspace_pages());
    pages
}

/// Pages that say the same everywhere. The second is of timestamp servers, for which nodes answer (`nokv tso --addr`).
fn by_anybody<E: Engine>() -> Vec<Page<E>> {
    let healthy = async || Json(json!({ "status": "ok" }));
    vec![("/pd/api/v1/version", reading(get(version))), ("/healthz", get(healthy))]
}

/// What is served nowhere. Clients of gRPC read a status, not a page.
pub(crate) async fn unknown_path(request: Request) -> Response {
    let kind = request.headers().get(CONTENT_TYPE).map(|kind| kind.as_bytes());
    if kind.is_some_and(|kind| kind.starts_with(b"application/grpc")) {
        return tonic::Status::unimplemented("not supported by this node").into_http();
    }
    let problem = "path not found; available: /tso, /pd/api/v2/keyspaces and, under /pd/api/v1, members, stores, \
         regions, health and version; status pages are on a separate port";
    refuse(StatusCode::NOT_FOUND, problem)
}

/// Clients of PD find by HEAD whether it is too old for a page; it answers that with 405, and so is this.
fn reading<E: Engine>(get: MethodRouter<Placement<E>>) -> MethodRouter<Placement<E>> {
    get.head(async || StatusCode::METHOD_NOT_ALLOWED)
}

pub(crate) fn refuse(status: StatusCode, problem: impl Into<String>) -> Response {
    (status, Json(json!({ "error": problem.into() }))).into_response()
}

pub(crate) fn unavailable(error: &PlacementError) -> Response {
    refuse(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

async fn tso<E: Engine>(
    State(placement): State<Placement<E>>,
    Query(query): Query<HashMap<String, String>>,
) -> Response {
    let count = query.get("batch").map_or(Ok(1), |text| text.parse::<u32>());
    let unknown = query.keys().any(|name| name != "batch");
    let count = match count {
        Ok(count) if (1..=BATCH_MAX).contains(&count) && !unknown => count,
        _ => {
            let problem = format!("the only parameter is batch, an integer between 1 and {BATCH_MAX}");
            return refuse(StatusCode::BAD_REQUEST, problem);
        }
    };
    match placement.grant_timestamps(count, false).await {
        Ok(grant) => Json(json!({ "timestamp": grant.first, "count": count })).into_response(),
        Err(error) => unavailable(&error),
    }
}

async fn members<E: Engine>(State(placement): State<Placement<E>>) -> Response {
    let Ok(response) = placement.get_voters() else {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, "placement has no leader at the moment");
    };
    let leader = response.leader.as_ref().map(member_json);
    Json(json!({
        "header": { "cluster_id": response.header.map_or(0, |header| header.cluster_id) },
        "members": response.members.iter().map(member_json).collect::<Vec<_>>(),
        "leader": leader,
        "etcd_leader": leader,
    }))
    .into_response()
}

fn member_json(member: &Member) -> Value {
    json!({ "name": member.name, "member_id": member.member_id, "peer_urls": member.peer_urls,
            "client_urls": member.client_urls })
}

async fn health<E: Engine>(State(placement): State<Placement<E>>) -> Response {
    let Ok(response) = placement.get_voters() else {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, "placement has no leader at the moment");
    };
    let (_, leader) = placement.members();
    let one = |member: &Member| {
        let leads = leader.is_some_and(|leader| leader.0 == member.member_id);
        json!({ "name": member.name, "member_id": member.member_id, "client_urls": member.client_urls,
                "health": leads || placement.hears(member.member_id) })
    };
    Json(response.members.iter().map(one).collect::<Vec<_>>()).into_response()
}

async fn version() -> Response {
    Json(json!({ "version": nokv_proto::version::RELEASE, "branch": "", "hash": "" })).into_response()
}

pub(crate) fn look<E: Engine>(placement: &Placement<E>, look: impl FnOnce(&mut LeaderState) -> Value) -> Response {
    match placement.look(look) {
        Ok(page) => Json(page).into_response(),
        Err(error) => unavailable(&error),
    }
}

async fn regions<E: Engine>(State(placement): State<Placement<E>>) -> Response {
    let page = crate::blocking::run(move || {
        let mut regions = Vec::new();
        placement.each_region(|info| regions.push(info.clone()))?;
        regions.sort_unstable_by_key(RegionInfo::id);
        let regions: Vec<Value> = regions.iter().map(region_json).collect();
        Ok(Json(json!({ "count": regions.len(), "regions": regions })).into_response())
    });
    page.await.unwrap_or(Err(PlacementError::Stopping)).unwrap_or_else(|error| unavailable(&error))
}

fn region_json(info: &RegionInfo) -> Value {
    let hex = |key: &[u8]| key.iter().map(|byte| format!("{byte:02X}")).collect::<String>();
    let peer = |peer: &Peer| {
        let role = format!("{:?}", peer.role());
        json!({ "id": peer.id, "store_id": peer.store_id, "role_name": role, "is_learner": peer.role == 1 })
    };
    let (start, end) = info.bounds();
    let epoch = info.region.region_epoch.unwrap_or_default();
    json!({
        "id": info.id().0, "start_key": hex(start), "end_key": hex(end),
        "epoch": { "conf_ver": epoch.conf_ver, "version": epoch.version },
        "peers": info.region.peers.iter().map(peer).collect::<Vec<_>>(),
        "leader": info.leader.as_ref().map(peer),
        "written_bytes": info.flow.write_bytes, "read_bytes": info.flow.read_bytes,
        "written_keys": info.flow.records, "read_keys": info.flow.lookups,
        "approximate_size": info.size_bytes >> 20, "approximate_keys": info.keys,
    })
}
