//! `GET …/changes`: the change feed of a bucket as server-sent events.
//! An id is a resolved timestamp, or on request a whole position. Either way nothing after it is missed.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::{StreamExt as _, iter, unfold};
use nokv_client::{Change, ChangeEvent, Changes, ErrorCode, FeedPosition, ScanRange, Timestamp, Versioned};
use nokv_spaces::Layout;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::buckets::missing;
use super::etags::number;
use super::problem::{Problem, Result};
use super::query::Query;
use super::routes::{Api, Target, bucket_of};
use super::text::{Item, as_text};
use crate::kv::area::{Area, common};
use crate::kv::buckets::{BucketName, read_record};
use crate::kv::read::check_past;

/// A comment is sent after this time without an event, so that proxies keep the connection.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// True once the gateway stops, which ends responses that would never end by themselves.
#[derive(Clone, Debug)]
pub(super) struct Stopping(pub(super) watch::Receiver<bool>);

struct Feed {
    api: Arc<Api>,
    name: BucketName,
    area: Area,
    layout: Layout,
    /// The user keys that were requested. In a sharded bucket the subscription covers others too.
    prefix: ScanRange,
    changes: Changes,
    /// Every event has a position as its id.
    has_positions: bool,
    /// The request had no token, and the gateway admitted everybody at that time.
    is_anonymous: bool,
}

pub(super) async fn subscribe(
    State(api): State<Arc<Api>>,
    Extension(Stopping(mut stopping)): Extension<Stopping>,
    Target { area, .. }: Target,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response> {
    let is_anonymous = !api.gateway.is_strict() && !headers.contains_key(header::AUTHORIZATION);
    let query = Query::parse(uri.query())?;
    let (name, _) = bucket_of(uri.path())?.ok_or_else(missing)?;
    let has_positions = query.flag("positions")?;
    let position = match last_event_id(&headers)?.or(query.version("from")?.map(FeedPosition::from)) {
        Some(position) => check_past(api.client(), position.timestamp()).await.map(|()| position)?,
        None => api.client().timestamp().await?.into(),
    };
    let from = position.timestamp();
    let prefix = ScanRange::prefix(query.bytes("prefix").unwrap_or_default());
    let Area::Bucket(bucket) = &area else { return Err(missing()) };
    let layout = bucket.layout.clone();
    let range = layout.cover(&prefix.start, &prefix.end).ok_or_else(|| Problem::invalid("the prefix matches no key"));
    let range = range.map(|(start, end)| ScanRange { start, end })?;
    // A missing permission and a timestamp below the safe point get their HTTP status.
    match api.client().scan_at(range.clone(), 1, from).await {
        // The feed reports a restore as `invalidated`. The next read checks the safe point.
        Err(error) if error.code() == ErrorCode::SnapshotTooOld => {}
        probed => drop(probed?),
    }
    let is_replaced = name.space_at(api.client(), from).await?.is_some_and(|space| space != layout.space);
    let replaced_at = if is_replaced { Some(api.client().timestamp().await?) } else { None };
    let changes = api.client().changes(range.clone(), from).resuming(position);
    let feed = Feed { changes, has_positions, is_anonymous, api, name, area, layout, prefix };
    let mut first = feed.with_id(resolved(from), true);
    if let Some(now) = replaced_at {
        first += &feed.range("invalidated", &range, now);
    }
    let events = unfold(Some(feed), async |feed| {
        let mut feed = feed?;
        Some(match feed.next().await {
            Ok(text) => (text, Some(feed)),
            Err(problem) => {
                (event("error", &json!({ "status": problem.status.as_u16(), "detail": problem.detail })), None)
            }
        })
    });
    let stopped = async move { drop(stopping.wait_for(|stopped| *stopped).await) };
    let body = iter([first]).chain(events).take_until(stopped).map(Ok::<_, Infallible>);
    Ok(event_stream(Body::from_stream(body)))
}

fn event_stream(body: Body) -> Response {
    // Without the last header, nginx holds the events back until its buffer is full.
    ([("content-type", "text/event-stream"), ("cache-control", "no-store"), ("x-accel-buffering", "no")], body)
        .into_response()
}

/// For the request of an `EventSource`, its last event id, which may be empty.
pub(super) fn event_source(uri: &Uri, headers: &HeaderMap) -> Option<String> {
    let accepts_events = headers.get(header::ACCEPT).is_some_and(|it| it == "text/event-stream");
    let id = headers.get("last-event-id").and_then(|id| id.to_str().ok()).or(accepts_events.then_some(""))?;
    matches!(bucket_of(uri.path()), Ok(Some((_, "/changes")))).then(|| id.to_owned())
}

/// An `EventSource` gives up after any status but 200, and reconnects after a stream that ends.
pub(super) fn keep_reconnecting(response: Response, last_id: &str) -> Response {
    let status = response.status();
    if !matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
        return response;
    }
    let error = json!({ "status": status.as_u16(), "detail": "the feed is temporarily unavailable; reconnect" });
    let wait_s = response.headers().get(header::RETRY_AFTER).and_then(|it| number(it.to_str().ok()?));
    let retry = wait_s.map(|seconds| format!("retry: {seconds}000\n")).unwrap_or_default();
    // Some clients begin each stream with an empty id, and would then resume from the present.
    event_stream(format!("id: {last_id}\n{retry}{}", event("error", &error)).into())
}

fn last_event_id(headers: &HeaderMap) -> Result<Option<FeedPosition>> {
    let Some(id) = headers.get("last-event-id").filter(|id| !id.is_empty()) else { return Ok(None) };
    let parse = |id: &str| number(id).map(|id| FeedPosition::from(Timestamp(id))).or_else(|| id.parse().ok());
    let id = id.to_str().ok().and_then(parse).filter(|id| !id.timestamp().is_zero());
    id.map(Some).ok_or_else(|| Problem::invalid("Last-Event-ID must be the id of an event"))
}

impl Feed {
    async fn next(&mut self) -> Result<String> {
        let next = tokio::time::timeout(SILENCE_MAX, self.next_wanted()).await;
        if self.is_anonymous && self.api.gateway.is_strict() {
            let text = "access control was enabled: reconnect with a token or a certificate".to_owned();
            return Err(Problem::new(StatusCode::UNAUTHORIZED, "token", text));
        }
        let next = match next {
            Ok(Err(error)) if !error.is_retryable() => return Err(error.into()),
            Ok(Ok(next)) => next,
            Ok(Err(_)) | Err(_) => return Ok(": waiting\n\n".to_owned()),
        };
        let is_resolved = matches!(next, ChangeEvent::Resolved(_));
        let text = match next {
            ChangeEvent::Change(change) => self.change(change),
            ChangeEvent::Resolved(timestamp) => self.check_bucket().await.map(|()| resolved(timestamp)),
            ChangeEvent::RangeDeleted { range, timestamp } => Ok(self.range("range_deleted", &range, timestamp)),
            ChangeEvent::Invalidated { range, timestamp } => {
                self.check_bucket().await.map(|()| self.range("invalidated", &range, timestamp))
            }
            _ => Err(nokv_client::Error::Protocol("the change feed sent an unexpected event".to_owned()).into()),
        };
        Ok(self.with_id(text?, is_resolved))
    }

    fn with_id(&self, event: String, is_resolved: bool) -> String {
        match self.changes.position() {
            position if self.has_positions => format!("id: {position}\n{event}"),
            position if is_resolved => format!("id: {}\n{event}", position.timestamp()),
            _ => event,
        }
    }

    /// The next event that is not the change of a key outside the prefix.
    async fn next_wanted(&mut self) -> nokv_client::Result<ChangeEvent> {
        loop {
            match self.changes.next().await? {
                ChangeEvent::Change(change) if !self.is_wanted(&self.area.strip(&change.key)) => {}
                event => return Ok(event),
            }
        }
    }

    fn is_wanted(&self, key: &Bytes) -> bool {
        key.starts_with(&self.prefix.start)
    }

    /// A bucket that is created again under its name has other keys. The cache would let an id pass its deletion.
    async fn check_bucket(&mut self) -> Result<()> {
        match read_record(self.api.client(), &self.name).await? {
            Some(now) if now.layout.space == self.layout.space => Ok(()),
            _ => Err(missing()),
        }
    }

    fn change(&self, change: Change) -> Result<String> {
        let (key, version) = (self.area.strip(&change.key), change.commit_ts);
        let item = Item::new(&key).with_version(Some(version.0));
        let Some(value) = change.value else { return Ok(event("delete", &json!(item))) };
        // As of the beginning of time: an entry that has expired since was still written.
        let entry = self.area.entry(&key, Versioned { value, version }, Timestamp::ZERO)?;
        Ok(event("put", &json!(item.with_value(entry.as_ref().map(|entry| &entry.value)))))
    }

    /// An open bound is left out. A deletion in some shards is no range of user keys, and only invalidates one.
    fn range(&self, name: &str, range: &ScanRange, timestamp: Timestamp) -> String {
        let (start, end, is_exact) = self.layout.deleted(&range.start, &range.end);
        let range = common(&ScanRange { start, end }, &self.prefix);
        if !range.end.is_empty() && range.end <= range.start {
            return ": waiting\n\n".to_owned();
        }
        let name = if is_exact { name } else { "invalidated" };
        let bound = |name: &str, key: &Bytes| match as_text(key) {
            Ok(text) => (!text.is_empty()).then(|| (name.to_owned(), text.into())),
            Err(base64) => Some((format!("{name}_base64"), base64.into())),
        };
        let version = Some(("version".to_owned(), timestamp.to_string().into()));
        event(
            name,
            &Value::Object(
                [bound("start", &range.start), bound("end", &range.end), version].into_iter().flatten().collect(),
            ),
        )
    }
}

fn event(name: &str, data: &Value) -> String {
    format!("event: {name}\ndata: {data}\n\n")
}

fn resolved(timestamp: Timestamp) -> String {
    event("resolved", &json!({ "version": timestamp.to_string() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_throttled_event_source_is_told_how_long_to_wait() {
        let refusal = (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, "7")]).into_response();
        let body = axum::body::to_bytes(keep_reconnecting(refusal, "5").into_body(), usize::MAX).await.unwrap();
        assert!(body.starts_with(b"id: 5\nretry: 7000\nevent: error\n"), "{body:?}");
    }
}
