//! `POST /load` and `GET /export`: any number of pairs as a stream. Only a few batches or a page of them are in memory,
//! however slow the other side is.
//!
//! The checksum of an export is at its end, so an export is spooled and verified before any of it is written. One that
//! does not fit the spool is written as it arrives; if it then turns out to be corrupt, the error says so.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use serde::Serialize;

use super::many_keys::listing;
use super::problem::{Problem, Result};
use super::query::{Query, members};
use super::routes::{Api, Target};
use super::spool::Spool;
use super::text::Item;
use crate::kv::area::Area;
use crate::kv::export::{WriteLine, exported};
use crate::kv::load::Loader;
use crate::kv::range::LIMIT_MAX;
use crate::limits::budget::{INPUT, NO_INPUT_MEMORY};
use crate::limits::memory::Held;
use crate::records::{FileEntry, Format, InvalidFile, Options, RECORD_BYTES_MAX, RecordReader, Repeats};

/// The query parameters of a load.
pub(super) const OPTIONS: [&str; 12] = {
    let ([a, b, c, d, e, f, g, h, i], [j, k, l]) = (Options::NAMES, Options::LATER_NAMES);
    [a, b, c, d, e, f, g, h, i, j, k, l]
};
const LINES: &str = "application/x-ndjson";
const BINARY: &str = "application/octet-stream";
/// Time in which the sender has to send something.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Copies of a record that a load may hold: its text, its cells, and the batch that is not sent yet.
const COPIES: usize = 3;

/// What was loaded.
#[derive(Debug, Serialize)]
pub(super) struct LoadAnswer {
    pairs: u64,
    /// Those of them that have replaced an earlier pair of the input.
    #[serde(skip_serializing_if = "Option::is_none")]
    repeated: Option<NonZeroU64>,
    /// Entries of an export that were skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    expired: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

pub(super) async fn load(
    State(api): State<Arc<Api>>,
    target: Target,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<LoadAnswer>> {
    let options = options(&target.area, &uri, &headers)?;
    let mut input = Input { spool: Spool::default(), body: Some(body) };
    let mut is_unverified = false;
    if options.format == Some(Format::Export) {
        is_unverified = !input.verify_export(options.clone()).await.map_err(Problem::nothing_loaded)?;
    }
    let mut reader = CountedReader::new(options, INPUT.open());
    let mut loader = Loader::new(api.client().clone(), target.area);
    let mut repeats = Repeats::default();
    let taken = take(&mut input, &mut reader, &mut loader, &mut repeats).await;
    let expired = loader.expired;
    match (loader.end().await, taken) {
        (Err((complete, error)), _) => Err(Problem::from(error).complete_up_to(complete)),
        (Ok(written), Err(problem)) if is_unverified => Err(unverified(problem, written)),
        (Ok(0), Err(problem)) => Err(problem.nothing_loaded()),
        (Ok(complete), Err(mut problem)) => {
            problem.detail += &format!("; pairs written before it: {complete}");
            Err(problem.complete_up_to(complete))
        }
        (Ok(pairs), Ok(())) => {
            let (repeated, mut warnings) = (repeats.finish(), reader.records.warnings());
            if repeated.is_lower_bound {
                warnings.push("repeated keys that are far apart were not counted; `nokv load` counts all".to_owned());
            }
            let (pairs, repeated) = (pairs - expired, NonZeroU64::new(repeated.records));
            Ok(Json(LoadAnswer { pairs, repeated, expired: NonZeroU64::new(expired), warnings }))
        }
    }
}

/// True for a JSON or binary load without options. Releases since 0.2 ignore the query of such a load.
pub(super) fn ignores_query(uri: &Uri, headers: &HeaderMap) -> bool {
    let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    media_type.to_ascii_lowercase().starts_with("application/")
        && !members(uri.query()).any(|(name, _)| OPTIONS.contains(&name))
}

/// The options of a load, from its content type and its query.
fn options(area: &Area, uri: &Uri, headers: &HeaderMap) -> Result<Options> {
    let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media_type = media_type.to_ascii_lowercase();
    let mut parts = media_type.split(';').map(str::trim);
    // No type that a web page may send to another site without a preflight request, such as text/plain.
    let format = match parts.next().unwrap_or_default() {
        LINES | "application/jsonl" | "application/json" => Format::Json,
        "text/csv" | "text/tab-separated-values" => Format::Csv,
        BINARY => Format::Export,
        _ => {
            let text = format!(
                "unsupported content type: send JSON lines as {LINES}, a JSON array as application/json, CSV as \
                 text/csv, or an export as {BINARY}"
            );
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "media_type", text));
        }
    };
    let mut options = Options::new(Some(format), *area != Area::Plain);
    // Only CSV has a charset: JSON is UTF-8 (RFC 8259), whatever its media type says.
    if let Some(charset) = parts.find_map(|part| part.strip_prefix("charset=")).filter(|_| format == Format::Csv) {
        options.set("encoding", charset.trim_matches('"').as_bytes()).map_err(Problem::invalid)?;
    }
    let query = Query::parse(uri.query().filter(|_| !ignores_query(uri, headers)))?;
    for name in OPTIONS {
        query.given(name).map_or(Ok(()), |value| options.set(name, &value)).map_err(Problem::invalid)?;
    }
    Ok(options)
}

impl From<InvalidFile> for Problem {
    fn from(error: InvalidFile) -> Self {
        match error.is_too_large() {
            true => Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", error.to_string()),
            false => Self::invalid(error.to_string()),
        }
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

/// A reader whose buffers are counted as input. They do not shrink, so the longest record determines their size.
struct CountedReader {
    records: RecordReader,
    held: Held,
    /// Bytes of the latest chunk, and an upper bound of those that are not yet part of a record.
    chunk_bytes: usize,
    unread_bytes: usize,
}

impl CountedReader {
    fn new(options: Options, held: Held) -> Self {
        Self { records: RecordReader::new(options), held, chunk_bytes: 0, unread_bytes: 0 }
    }

    /// Waits while other requests leave no memory for the chunk.
    async fn push(&mut self, chunk: &[u8]) -> Result<()> {
        self.chunk_bytes = chunk.len();
        self.unread_bytes = (self.unread_bytes + chunk.len()).min(RECORD_BYTES_MAX);
        if !self.held.set(self.held.bytes().max(COPIES * self.unread_bytes), SILENCE_MAX).await {
            return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", NO_INPUT_MEMORY.to_owned()));
        }
        self.records.push(chunk);
        Ok(())
    }

    fn next_record(&mut self) -> Result<Option<FileEntry>> {
        Ok(self.records.next_entry()?.inspect(|_| self.unread_bytes = self.chunk_bytes))
    }
}

/// The body of a load: the part that was spooled, then the rest.
struct Input {
    spool: Spool,
    /// `None` once it has ended.
    body: Option<Body>,
}

impl Input {
    /// Spools and verifies an export. False if the spool is full before the export ends.
    async fn verify_export(&mut self, options: Options) -> Result<bool> {
        let mut reader = CountedReader::new(options, INPUT.open());
        while let Some(chunk) = self.receive().await? {
            reader.push(&chunk).await?;
            while reader.next_record()?.is_some() {}
            if !self.spool.push(&chunk).await {
                return Ok(false);
            }
        }
        reader.records.end();
        while reader.next_record()?.is_some() {}
        Ok(true)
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
async fn take(input: &mut Input, reader: &mut CountedReader, loader: &mut Loader, repeats: &mut Repeats) -> Result<()> {
    loop {
        let chunk = input.next().await?;
        match &chunk {
            Some(chunk) => reader.push(chunk).await?,
            None => reader.records.end(),
        }
        while let Some(entry) = reader.next_record()? {
            repeats.add(&entry.record.key);
            if !loader.add_entry(entry).await {
                return Ok(());
            }
        }
        if chunk.is_none() {
            return Ok(());
        }
    }
}

pub(super) async fn export(
    State(api): State<Arc<Api>>,
    target: Target,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response> {
    let query = Query::parse(uri.query())?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::memory::Pool;

    #[tokio::test(start_paused = true)]
    async fn a_long_record_takes_shared_memory_and_a_long_file_does_not() {
        static POOL: Pool = Pool::new(100_000);
        let open = || CountedReader::new(Options::new(Some(Format::Json), false), POOL.open());
        let (mut first, mut second) = (open(), open());
        let long = format!(r#"{{"key":"a","value":"{}"#, "x".repeat(100_000));
        assert!(first.push(long.as_bytes()).await.is_ok());
        for _ in 0..5_000 {
            assert!(second.push(b"{\"key\":\"a\",\"value\":\"1\"}\n").await.is_ok());
            while matches!(second.next_record(), Ok(Some(_))) {}
        }
        assert!(second.push(long.as_bytes()).await.is_err_and(|problem| problem.detail == NO_INPUT_MEMORY));
        drop(first);
        assert!(second.push(long.as_bytes()).await.is_ok());
    }
}
