//! `POST /load` and `GET /export`: any number of pairs as a stream. Only a few batches or a page of them are in memory,
//! however slow the other side is.
//!
//! The checksum of an export is at its end, so an export is spooled and verified before any of it is written. One that
//! does not fit the spool is written as it arrives; if it then turns out to be corrupt, the error says so.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use serde::{Deserialize, Serialize};

use super::many_keys::listing;
use super::problem::{Problem, Result};
use super::query::Query;
use super::request_body::check_plain;
use super::routes::{Api, Target};
use super::spool::Spool;
use super::text::{Item, given};
use crate::kv::export::{WriteLine, exported};
use crate::kv::load::Loader;
use crate::kv::pairs::{Pair, PairDecoder};
use crate::kv::range::LIMIT_MAX;

const LINES: &str = "application/x-ndjson";
const BINARY: &str = "application/octet-stream";
/// Time in which the sender has to send something.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// What was loaded.
#[derive(Debug, Serialize)]
pub(super) struct LoadAnswer {
    pairs: u64,
}

pub(super) async fn load(
    State(api): State<Arc<Api>>,
    target: Target,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<LoadAnswer>> {
    let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut decoder = match media_type.split(';').next().unwrap_or_default().trim() {
        LINES | "application/jsonl" | "application/json" => PairDecoder::of_lines(read_line),
        BINARY => PairDecoder::of_export(),
        _ => {
            let text = format!("unsupported content type: send JSON lines as {LINES}, or an export as {BINARY}");
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "media_type", text));
        }
    };
    check_plain(&headers)?;
    let mut input = Input { spool: Spool::default(), body: Some(body) };
    let mut is_unverified = false;
    if matches!(decoder, PairDecoder::Export(_)) {
        is_unverified = !input.verify_export().await.map_err(Problem::nothing_loaded)?;
    }
    let mut loader = Loader::new(api.client().clone(), target.area);
    let taken = take(&mut input, &mut decoder, &mut loader).await;
    match (loader.end().await, taken) {
        (Err((complete, error)), _) => Err(Problem::from(error).complete_up_to(complete)),
        (Ok(written), Err(problem)) if is_unverified => Err(unverified(problem, written)),
        (Ok(0), Err(problem)) => Err(problem.nothing_loaded()),
        (Ok(complete), Err(problem)) => Err(problem.complete_up_to(complete)),
        (Ok(pairs), Ok(())) => Ok(Json(LoadAnswer { pairs })),
    }
}

/// The error of a load whose checksum was not verified: none of the pairs that it wrote is known to be intact.
fn unverified(mut problem: Problem, written: u64) -> Problem {
    problem.detail = format!(
        "{}; the export did not fit the gateway's temporary space, so its first {written} pairs were written without \
         verifying the checksum and may be corrupt; load an intact export from the beginning",
        problem.detail
    );
    problem.complete_up_to(0)
}

/// The body of a load: the part that was spooled, then the rest.
struct Input {
    spool: Spool,
    /// `None` once it has ended.
    body: Option<Body>,
}

impl Input {
    /// Spools and verifies an export. False if the spool is full before the export ends.
    async fn verify_export(&mut self) -> Result<bool> {
        let mut decoder = PairDecoder::of_export();
        while let Some(chunk) = self.receive().await? {
            decoder.push(&chunk);
            while decoder.next().map_err(Problem::invalid)?.is_some() {}
            if !self.spool.push(&chunk).await {
                return Ok(false);
            }
        }
        decoder.end().map(|_| true).map_err(Problem::invalid)
    }

    async fn next(&mut self) -> Result<Option<Bytes>> {
        let spooled = self.spool.pop().await.map_err(|error| {
            let detail = format!("failed to read the temporary copy of the export: {error}");
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail)
        })?;
        if spooled.is_some() { Ok(spooled) } else { self.receive().await }
    }

    async fn receive(&mut self) -> Result<Option<Bytes>> {
        let Some(body) = &mut self.body else { return Ok(None) };
        let timed_out = |_| Problem::new(StatusCode::REQUEST_TIMEOUT, "slow", "no data received for a minute");
        let Some(frame) = tokio::time::timeout(SILENCE_MAX, body.frame()).await.map_err(timed_out)? else {
            self.body = None;
            return Ok(None);
        };
        let frame = frame.map_err(|error| Problem::invalid(format!("failed to read the request body: {error}")))?;
        Ok(Some(frame.into_data().unwrap_or_default()))
    }
}

/// Gives all pairs of the input to the loader, or as many as it wants.
async fn take(input: &mut Input, decoder: &mut PairDecoder, loader: &mut Loader) -> Result<()> {
    while let Some(chunk) = input.next().await? {
        decoder.push(&chunk);
        while let Some((key, value)) = decoder.next().map_err(Problem::invalid)? {
            if !loader.add(&key, value).await? {
                return Ok(());
            }
        }
    }
    if let Some((key, value)) = decoder.end().map_err(Problem::invalid)? {
        loader.add(&key, value).await?;
    }
    Ok(())
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
}

fn read_line(line: &[u8]) -> Result<Option<Pair>, String> {
    if line.trim_ascii().is_empty() {
        return Ok(None);
    }
    let line: Line = serde_json::from_slice(line).map_err(|error| {
        // It sees one line, and counts it as the first.
        format!("invalid key-value pair: {error}").replace(" at line 1 column ", " at column ")
    })?;
    let of = |what, text, base64| match given(what, text, base64) {
        Ok(bytes) => bytes.ok_or_else(|| format!("{what} is missing")),
        Err(problem) => Err(problem.detail),
    };
    Ok(Some((of("key", line.key, line.key_base64)?, of("value", line.value, line.value_base64)?)))
}

pub(super) async fn export(
    State(api): State<Arc<Api>>,
    target: Target,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response> {
    let query = Query::parse(uri.query(), &["prefix", "start", "end", "at"])?;
    let listing = listing(&query, LIMIT_MAX)?;
    let at = query.version("at")?;
    let is_binary = headers.get_all(header::ACCEPT).iter().any(|accepted| accepted.as_bytes() == BINARY.as_bytes());
    let (kind, write_line) = if is_binary { (BINARY, None) } else { (LINES, Some(write_line as WriteLine)) };
    // What cannot be read at all is an answer of its own, and no stream that breaks off.
    let pages = exported(api.client().clone(), target.area, listing, at, write_line).await?;
    let kind = HeaderValue::from_static(kind);
    Ok(([(header::CONTENT_TYPE, kind)], Body::from_stream(pages)).into_response())
}

fn write_line(key: &Bytes, value: &Bytes, out: &mut Vec<u8>) {
    out.extend(serde_json::to_vec(&Item::new(key).with_value(Some(value))).unwrap_or_default());
    out.push(b'\n');
}
