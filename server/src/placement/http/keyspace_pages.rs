//! `/pd/api/v2/keyspaces`, as PD has it: keyspaces created, listed, read and changed over plain HTTP. What is refused
//! is a status that is not 200 and a JSON text that says why.

use std::collections::{BTreeMap, HashMap};

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, patch, put};
use nokv_engine::Engine;
use nokv_placement::state::{Command, KeyspaceRef, Refusal};
use nokv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::pages::Page;
use crate::placement::{Placement, PlacementError};

/// The pages.
pub(crate) fn keyspace_pages<E: Engine>() -> Vec<Page<E>> {
    vec![
        ("/pd/api/v2/keyspaces", get(list::<E>).post(create::<E>)),
        ("/pd/api/v2/keyspaces/{name}", get(one::<E>)),
        ("/pd/api/v2/keyspaces/id/{id}", get(one_by_id::<E>)),
        ("/pd/api/v2/keyspaces/{name}/state", put(set_state::<E>)),
        ("/pd/api/v2/keyspaces/{name}/config", patch(configure::<E>)),
    ]
}

#[derive(Deserialize)]
struct Creation {
    name: String,
    config: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct NewState {
    state: String,
}

#[derive(Deserialize)]
struct NewConfig {
    config: BTreeMap<String, Option<String>>,
    #[serde(default)]
    preconditions: BTreeMap<String, Option<String>>,
}

async fn list<E: Engine>(
    State(placement): State<Placement<E>>,
    Query(query): Query<HashMap<String, String>>,
) -> Response {
    let number = |name: &str| match query.get(name).map(String::as_str) {
        None | Some("") => Ok(0),
        Some(text) => text.parse::<u32>(),
    };
    let (Ok(first), Ok(limit)) = (number("page_token"), number("limit")) else {
        return refuse(StatusCode::BAD_REQUEST, "page_token and limit must be numbers");
    };
    // One more, to know where the next page begins.
    let mut found = match placement.keyspaces(first, limit.saturating_add(u32::from(limit != 0))) {
        Ok(found) => found,
        Err(error) => return refuse_for(&error),
    };
    let has_more = limit != 0 && found.len() > usize::try_from(limit).unwrap_or(usize::MAX);
    let next = if has_more { found.pop().map(|next| next.id().to_string()) } else { None };
    let keyspaces: Vec<Value> = found.iter().map(keyspace_json).collect();
    Json(json!({ "keyspaces": keyspaces, "next_page_token": next.unwrap_or_default() })).into_response()
}

async fn create<E: Engine>(State(placement): State<Placement<E>>, body: Bytes) -> Response {
    match parse::<Creation>(&body) {
        Ok(Creation { name, config }) => answer(placement.create_keyspace(name, config.unwrap_or_default()).await),
        Err(problem) => refuse(StatusCode::BAD_REQUEST, problem),
    }
}

async fn one<E: Engine>(State(placement): State<Placement<E>>, Path(name): Path<String>) -> Response {
    answer(find(&placement, KeyspaceRef::Name(name)))
}

async fn one_by_id<E: Engine>(State(placement): State<Placement<E>>, Path(id): Path<String>) -> Response {
    match id.parse() {
        Ok(id) => answer(find(&placement, KeyspaceRef::Id(id))),
        Err(_) => refuse(StatusCode::BAD_REQUEST, "the keyspace id must be a number"),
    }
}

async fn set_state<E: Engine>(
    State(placement): State<Placement<E>>,
    Path(name): Path<String>,
    body: Bytes,
) -> Response {
    let wanted = match parse::<NewState>(&body) {
        Ok(wanted) => wanted.state,
        Err(problem) => return refuse(StatusCode::BAD_REQUEST, problem),
    };
    let Some(state) = KeyspaceState::from_str_name(&wanted.to_uppercase()) else {
        let problem = format!("invalid keyspace state {wanted:?}: must be enabled, disabled, archived or tombstone");
        return refuse(StatusCode::BAD_REQUEST, problem);
    };
    let command = Command::SetKeyspaceState { keyspace: KeyspaceRef::Name(name), state };
    answer(placement.decide_keyspace(command).await)
}

async fn configure<E: Engine>(
    State(placement): State<Placement<E>>,
    Path(name): Path<String>,
    body: Bytes,
) -> Response {
    match parse::<NewConfig>(&body) {
        Ok(NewConfig { config: changes, preconditions: expected }) => {
            answer(placement.decide_keyspace(Command::ConfigureKeyspace { name, changes, expected }).await)
        }
        Err(problem) => refuse(StatusCode::BAD_REQUEST, problem),
    }
}

/// PD reads any body as JSON, whatever it is called.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| format!("invalid request body: {error}"))
}

fn find<E: Engine>(placement: &Placement<E>, keyspace: KeyspaceRef) -> Result<KeyspaceMeta, PlacementError> {
    let found = placement.look(|leader| leader.state.keyspace(&keyspace).cloned())?;
    found.ok_or_else(|| Refusal::KeyspaceNotFound(keyspace).into())
}

fn answer(keyspace: Result<KeyspaceMeta, PlacementError>) -> Response {
    match keyspace {
        Ok(keyspace) => Json(keyspace_json(&keyspace)).into_response(),
        Err(error) => refuse_for(&error),
    }
}

fn refuse_for(error: &PlacementError) -> Response {
    let status = match error {
        PlacementError::NotLeader => StatusCode::SERVICE_UNAVAILABLE,
        PlacementError::Refused(Refusal::KeyspaceChanged { .. }) => StatusCode::CONFLICT,
        // PD's, for all that it refuses.
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    refuse(status, error.to_string())
}

fn refuse(status: StatusCode, problem: impl Into<String>) -> Response {
    (status, Json(Value::String(problem.into()))).into_response()
}

/// PD leaves out what is zero or empty, but for the id.
fn keyspace_json(keyspace: &KeyspaceMeta) -> Value {
    let mut page = json!({
        "id": keyspace.id(), "name": keyspace.name, "state": keyspace.state().as_str_name(),
        "created_at": keyspace.created_at, "state_changed_at": keyspace.state_changed_at, "config": keyspace.config,
    });
    if let Value::Object(fields) = &mut page {
        fields.retain(|name, value| name == "id" || (*value != json!(0) && *value != json!({})));
    }
    page
}
