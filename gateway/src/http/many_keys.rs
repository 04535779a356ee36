//! Many keys in one answer: a page of a range, or those that are named. All of them are as of one moment, whose version
//! is in the answer, so that further pages can be of the same.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use nokv_client::ScanRange;
use serde::{Deserialize, Serialize};

use super::problem::{Problem, Result};
use super::query::Query;
use super::request_body::json;
use super::routes::{Api, Target};
use super::text::{Item, as_text, given};
use crate::kv::area::{Area, common};
use crate::kv::find::{Search, Wanted, find};
use crate::kv::range::{LIMIT_MAX, Listing, page};
use crate::kv::read::{check_answer, check_past, get_many};
use crate::kv::transact::STEPS_MAX;

/// Entries on a page, unless it is said how many.
const LIMIT: usize = 100;
/// The beginning of a cursor whose rest is a key in base64.
const ENCODED: &str = "~nokv~base64~";

/// A page of a range.
#[derive(Debug, Serialize)]
pub(super) struct PageBody {
    items: Vec<Item>,
    at: String,
    /// The `after` of the next page; null at the end.
    next: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_base64: Option<String>,
}

pub(super) async fn list(State(api): State<Arc<Api>>, target: Target, uri: Uri) -> Result<Json<PageBody>> {
    let query = Query::parse(uri.query())?;
    let listing = listing(&query, LIMIT)?;
    let search = search(&query)?;
    let at = match query.version("at")? {
        Some(at) => {
            check_past(api.client(), at).await?;
            at
        }
        None => api.client().timestamp().await?,
    };
    let page = match (search, &target.area) {
        (None, area) => page(api.client(), area, &listing, at).await?,
        (Some(search), Area::Bucket(bucket)) => find(api.client(), bucket, &search, &listing, at).await?,
        (Some(_), Area::Plain) => {
            return Err(Problem::invalid("indexes are supported only in buckets, not for plain keys"));
        }
    };
    let last = page.items.last().filter(|_| page.has_more).map(|(key, _)| key);
    let (next, next_base64) = (last.map(cursor), last.and_then(|key| as_text(key).err()));
    let item = |(key, value): &(Bytes, Option<Bytes>)| match value {
        None => Item::new(key),
        Some(value) => Item::new(key).with_value(Some(value)),
    };
    Ok(Json(PageBody { items: page.items.iter().map(item).collect(), at: at.to_string(), next, next_base64 }))
}

/// The text that stands for `key` in `next` and `after`: the key itself, unless it is binary or looks encoded.
fn cursor(key: &Bytes) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.starts_with(ENCODED) => text.to_owned(),
        _ => format!("{ENCODED}{}", URL_SAFE_NO_PAD.encode(key)),
    }
}

fn key_of_cursor(cursor: Bytes) -> Bytes {
    let decoded = cursor.strip_prefix(ENCODED.as_bytes()).and_then(|rest| URL_SAFE_NO_PAD.decode(rest).ok());
    decoded.map_or(cursor, Bytes::from)
}

/// What a query asks of an index, if it names one.
fn search(query: &Query) -> Result<Option<Search>> {
    let text = |name, bytes: Option<Bytes>| match bytes.map(|bytes| String::from_utf8(bytes.to_vec())).transpose() {
        Ok(text) => Ok(text),
        Err(_) => Err(Problem::invalid(format!("{name} is not valid UTF-8"))),
    };
    // An empty value is one that can be looked for; an empty end is none.
    let equals = text("equals", query.given("equals"))?;
    let (from, to) = (text("from", query.bytes("from"))?, text("to", query.bytes("to"))?);
    let Some(index) = text("index", query.bytes("index"))? else {
        let is_asked = equals.is_some() || from.is_some() || to.is_some();
        return if is_asked {
            Err(Problem::invalid("equals, from and to require the index parameter"))
        } else {
            Ok(None)
        };
    };
    if ["prefix", "start", "end"].into_iter().any(|name| query.bytes(name).is_some()) {
        return Err(Problem::invalid("an index query takes equals, or from and to, not key bounds"));
    }
    match (equals, from, to) {
        (Some(text), None, None) => Ok(Some(Search { index, wanted: Wanted::Equal(text) })),
        (None, from, to) => Ok(Some(Search { index, wanted: Wanted::Between(from, to) })),
        _ => Err(Problem::invalid("specify either equals for one value, or from and to for a range")),
    }
}

/// What a query asks for.
pub(super) fn listing(query: &Query, limit: usize) -> Result<Listing> {
    let of = |name| query.bytes(name).unwrap_or_default();
    let range = ScanRange { start: of("start"), end: of("end") };
    if !range.end.is_empty() && range.start > range.end {
        return Err(Problem::invalid("the range ends before it starts"));
    }
    let asked = query.number("limit", 1..=LIMIT_MAX as u64)?;
    Ok(Listing {
        range: common(&range, &ScanRange::prefix(of("prefix"))),
        after: query.bytes("after").map(key_of_cursor),
        limit: asked.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(limit),
        reverse: query.flag("reverse")?,
        keys_only: query.flag("keys_only")?,
    })
}

/// Keys that are named.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeysBody {
    #[serde(default)]
    keys: Vec<String>,
    #[serde(default)]
    keys_base64: Vec<String>,
    at: Option<String>,
}

/// Their entries.
#[derive(Debug, Serialize)]
pub(super) struct ItemsBody {
    items: Vec<Item>,
    at: String,
}

pub(super) async fn get(
    State(api): State<Arc<Api>>,
    target: Target,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ItemsBody>> {
    let (asked, _) = json::<KeysBody>(&headers, body).await?;
    let keys = all_keys(asked.keys, asked.keys_base64)?;
    let at = match asked.at {
        Some(text) => {
            let at = version_of("at", &text)?;
            check_past(api.client(), at).await?;
            at
        }
        None => api.client().timestamp().await?,
    };
    let entries = get_many(api.client(), &target.area, &keys, at).await?;
    check_answer(keys.iter().filter_map(|key| entries.get(key)).map(|entry| entry.value.len()).sum())?;
    let item = |key: &Bytes| {
        let entry = entries.get(key);
        Item::new(key).with_value(entry.map(|entry| &entry.value)).with_version(entry.map(|entry| entry.version.0))
    };
    Ok(Json(ItemsBody { items: keys.iter().map(item).collect(), at: at.to_string() }))
}

/// Keys given as text and as base64, within the bound of one request.
pub(super) fn all_keys(keys: Vec<String>, keys_base64: Vec<String>) -> Result<Vec<Bytes>> {
    if keys.len() + keys_base64.len() > STEPS_MAX {
        let text = format!("a request is limited to {STEPS_MAX} keys");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", text));
    }
    let decoded = keys_base64.into_iter().map(|key| given("keys", None, Some(key)).map(Option::unwrap_or_default));
    keys.into_iter().map(|key| Ok(key.into())).chain(decoded).collect()
}

/// A version in JSON, where it is text: it is too large for many programs' numbers.
pub(super) fn version_of(what: &str, text: &str) -> Result<nokv_client::Timestamp> {
    super::etags::version(text).ok_or_else(|| Problem::invalid(format!("{what} is not a valid version: {text:?}")))
}
