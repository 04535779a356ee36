//! `GET …/changes`: the change feed of a bucket as server-sent events.
//! Only `resolved` events have an id, so `Last-Event-ID` is always a timestamp from which nothing is missed.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::{StreamExt as _, iter, unfold};
use nokv_client::{Change, ChangeEvent, Changes, ScanRange, Timestamp, Versioned};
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
use crate::kv::buckets::BucketName;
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
}

pub(super) async fn subscribe(
    State(api): State<Arc<Api>>,
    Extension(Stopping(mut stopping)): Extension<Stopping>,
    Target { area, .. }: Target,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response> {
    let query = Query::parse(uri.query(), &["prefix", "from"])?;
    let (name, _) = bucket_of(uri.path())?.ok_or_else(missing)?;
    let from = match last_event_id(&headers)?.or(query.version("from")?) {
        Some(from) => check_past(api.client(), from).await.map(|()| from)?,
        None => api.client().timestamp().await?,
    };
    let prefix = ScanRange::prefix(query.bytes("prefix").unwrap_or_default());
    let Area::Bucket(bucket) = &area else { return Err(missing()) };
    let layout = bucket.layout.clone();
    let range = layout.cover(&prefix.start, &prefix.end).ok_or_else(|| Problem::invalid("the prefix matches no key"));
    let range = range.map(|(start, end)| ScanRange { start, end })?;
    // A missing permission and a timestamp below the safe point get their HTTP status.
    api.client().scan_at(range.clone(), 1, from).await?;
    let feed = Feed { changes: api.client().changes(range, from), api, name, area, layout, prefix };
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
    let body = iter([resolved(from)]).chain(events).take_until(stopped).map(Ok::<_, Infallible>);
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-store")];
    Ok((headers, Body::from_stream(body)).into_response())
}

fn last_event_id(headers: &HeaderMap) -> Result<Option<Timestamp>> {
    let Some(id) = headers.get("last-event-id").filter(|id| !id.is_empty()) else { return Ok(None) };
    let id = id.to_str().ok().and_then(number).filter(|id| *id != 0);
    id.map(|id| Some(Timestamp(id))).ok_or_else(|| Problem::invalid("Last-Event-ID must be the id of an event"))
}

impl Feed {
    async fn next(&mut self) -> Result<String> {
        let next = match tokio::time::timeout(SILENCE_MAX, self.next_wanted()).await {
            Ok(Err(error)) if !error.is_retryable() => return Err(error.into()),
            Ok(Ok(next)) => next,
            Ok(Err(_)) | Err(_) => return Ok(": waiting\n\n".to_owned()),
        };
        match next {
            ChangeEvent::Change(change) => self.change(change),
            ChangeEvent::Resolved(timestamp) => self.check_bucket().await.map(|()| resolved(timestamp)),
            ChangeEvent::RangeDeleted { range, timestamp } => Ok(self.range("range_deleted", &range, timestamp)),
            ChangeEvent::Invalidated { range, timestamp } => Ok(self.range("invalidated", &range, timestamp)),
            _ => Err(nokv_client::Error::Protocol("the change feed sent an unexpected event".to_owned()).into()),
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

    /// A bucket that is created again under its name has other keys.
    async fn check_bucket(&mut self) -> Result<()> {
        match self.api.buckets.find(self.api.client(), &self.name).await? {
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
    format!("id: {timestamp}\n{}", event("resolved", &json!({ "version": timestamp.to_string() })))
}
