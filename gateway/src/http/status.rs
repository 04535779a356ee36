//! What operators and tools read: is it up, what does it do, what does it offer.
//! A gateway is live if it answers, healthy if it gets a timestamp, and ready if it can read.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;

use super::problem::{Problem, Result};
use super::routes::Api;

const HEALTH_TIME_MAX: Duration = Duration::from_secs(2);
pub(super) const OPENAPI: &str = include_str!("openapi.json");

pub(super) async fn health(State(api): State<Arc<Api>>) -> Result<impl IntoResponse> {
    api.client().with_deadline(HEALTH_TIME_MAX).timestamp().await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], r#"{"status":"ok"}"#))
}

pub(super) async fn live() -> &'static str {
    "ok\n"
}

pub(super) async fn ready(State(api): State<Arc<Api>>) -> (StatusCode, &'static str) {
    match api.gateway.is_ready().await {
        true => (StatusCode::OK, "ok\n"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n"),
    }
}

pub(super) async fn metrics(State(api): State<Arc<Api>>) -> Result<impl IntoResponse> {
    let text = api.gateway.metrics().text(api.client());
    let text = text.map_err(|error| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "metrics", error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text))
}

pub(super) async fn openapi() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI)
}
