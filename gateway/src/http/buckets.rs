//! Buckets of accounts: made, looked for, listed and removed. What is in them is served by the same code as plain keys.
//! Who may do so is the cluster's to say.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use nokv_spaces::{Index, IndexState, Sharding};
use serde::{Deserialize, Serialize};
use slog::warn;

use super::problem::{Problem, Result};
use super::request_body::{json, whole};
use super::routes::{Api, bucket_of};
use crate::kv::buckets::{BucketName, NO_BUCKET};
use crate::kv::distribution::Distribution;
use crate::kv::make_indexes::{IndexWanted, finish_indexes};

/// Bytes of what describes a bucket's indexes: eight, with names and paths of a few hundred bytes.
const INDEXES_BYTES_MAX: usize = 64 << 10;

/// Names of buckets.
#[derive(Debug, Serialize)]
pub(super) struct BucketsBody {
    buckets: Vec<String>,
}

/// What a bucket has besides entries.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct BucketBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    shard_by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shards: Option<u32>,
    indexes: Option<Vec<IndexBody>>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct IndexBody {
    name: String,
    path: String,
    #[serde(default)]
    unique: bool,
    /// In answers. What was answered may be sent again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    state: Option<String>,
}

fn name(uri: &Uri) -> Result<BucketName> {
    let (name, _) = bucket_of(uri.path())?.ok_or_else(|| Problem::invalid("the path does not specify a bucket"))?;
    Ok(name)
}

pub(super) fn missing() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "no_such_bucket", NO_BUCKET)
}

pub(super) async fn list(State(api): State<Arc<Api>>, uri: Uri) -> Result<Json<BucketsBody>> {
    let account = uri.path().split('/').nth(2).unwrap_or_default();
    Ok(Json(BucketsBody { buckets: api.buckets.list(api.client(), account).await? }))
}

/// 204 if there is nothing to say of it, else its sharding and its indexes.
pub(super) async fn get(State(api): State<Arc<Api>>, uri: Uri) -> Result<Response> {
    let bucket = api.buckets.find(api.client(), &name(&uri)?).await?.ok_or_else(missing)?;
    let index = |index: &Index| {
        let state = match index.state {
            IndexState::Filling => "being made",
            IndexState::Ready => "ready",
            IndexState::Refused => "refused",
            IndexState::Dropped => return None,
        };
        let (name, path) = (index.name.clone(), index.path.clone());
        Some(IndexBody { name, path, unique: index.is_unique, state: Some(state.to_owned()) })
    };
    let indexes: Vec<_> = bucket.indexes.iter().filter_map(index).collect();
    let sharding = bucket.layout.sharding.as_ref();
    if indexes.is_empty() && sharding.is_none() {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let (shard_by, shards) = (sharding.map(Sharding::to_string), sharding.map(|sharding| sharding.shards().into()));
    Ok(Json(BucketBody { shard_by, shards, indexes: Some(indexes) }).into_response())
}

pub(super) async fn put(State(api): State<Arc<Api>>, uri: Uri, headers: HeaderMap, body: Body) -> Result<StatusCode> {
    let name = name(&uri)?;
    // Whether there is one does not always show before it is read.
    let body = whole(&headers, body, INDEXES_BYTES_MAX).await?;
    let BucketBody { shard_by, shards, indexes } =
        if body.is_empty() { BucketBody::default() } else { json(&headers, body.into()).await?.0 };
    let distribution = Distribution::parse(shard_by.as_deref(), shards)?;
    let wanted = |index: IndexBody| IndexWanted { name: index.name, path: index.path, is_unique: index.unique };
    let wanted: Option<Vec<_>> = indexes.map(|indexes| indexes.into_iter().map(wanted).collect());
    let has_indexes = wanted.is_some();
    let is_new = api.buckets.put(api.client(), &name, &distribution, wanted).await?;
    if has_indexes && !is_new {
        tokio::spawn(async move {
            if let Err(error) = finish_indexes(api.client(), &name, api.gateway.log()).await {
                warn!(api.gateway.log(), "failed to finish building an index; will retry"; "error" => %error);
            }
        });
    }
    Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT })
}

pub(super) async fn delete(State(api): State<Arc<Api>>, uri: Uri) -> Result<StatusCode> {
    let was_there = api.buckets.remove(api.client(), name(&uri)?).await?;
    if was_there { Ok(StatusCode::NO_CONTENT) } else { Err(missing()) }
}
