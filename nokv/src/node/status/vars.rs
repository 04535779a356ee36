//! `GET /debug/vars`: the store's statistics in the format of Go's expvar.
//! Go's own variables are absent: `memstats` has no meaning here, and `cmdline` may contain credentials.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use nokv_engine::RocksEngine;
use serde_json::json;

use super::pages::{Pages, refuse};
use crate::node::statistics::expvar::{VARIABLE, of_node};

pub(super) async fn vars(State(pages): State<Pages<RocksEngine>>) -> Response {
    // It lists directories, which must not hold up a request thread.
    match tokio::task::spawn_blocking(move || of_node(&pages.executor)).await {
        Ok(Ok(document)) => Json(json!({ VARIABLE: document })).into_response(),
        Ok(Err(error)) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
        Err(error) => refuse(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
    }
}
