//! `GET`, `PUT` and `DELETE` of one key: the path is the key, the body is the value, the tag is the version.
//! A write without conditions reads nothing first.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use super::etags::{Conditions, etag};
use super::once::once;
use super::problem::{Problem, Result};
use super::query::Query;
use super::request_body::whole;
use super::routes::{Api, Target};
use super::text::Item;
use crate::kv::area::{Area, Entry, NewValue};
use crate::kv::read;
use crate::kv::request::{Condition, Operation, Outcome, Request, Test};
use crate::kv::transact::{delete as delete_key, put as put_value, transact};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const BINARY: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// A stored document runs no scripts in a browser, and does not share the gateway's origin.
const SANDBOX: HeaderValue = HeaderValue::from_static("sandbox");
/// The longest time to live, a hundred years: in seconds.
pub(crate) const TTL_MAX: u64 = 3_155_760_000;

pub(super) async fn get(State(api): State<Arc<Api>>, target: Target, uri: Uri, headers: HeaderMap) -> Result<Response> {
    let at = Query::parse(uri.query())?.version("at")?;
    let conditions = Conditions::of(&headers)?;
    let entry = read::get(api.client(), &target.area, &target.key, at).await?;
    // Conditions do not apply to a request that fails without them (RFC 9110, section 13.2.1).
    let entry = entry.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "not_found", "key not found"))?;
    let version = entry.version.0;
    match conditions.tests.iter().find(|test| !test.holds(Some(&entry))) {
        Some(Test::Exists(false) | Test::NoneOf(_)) => {
            // The policy also reaches a copy that was cached without it.
            let answered = [(header::ETAG, etag(version)), (header::CONTENT_SECURITY_POLICY, SANDBOX)];
            Ok((StatusCode::NOT_MODIFIED, answered).into_response())
        }
        Some(_) => Err(Problem::condition(Some(version))),
        None => Ok(answer(&target.key, entry, &headers)),
    }
}

/// The value as it is, or in JSON for who takes nothing else.
fn answer(key: &Bytes, entry: Entry, headers: &HeaderMap) -> Response {
    let version = entry.version.0;
    let media_type = entry.media_type.as_deref().and_then(|text| HeaderValue::from_str(text).ok());
    let (media_type, body) = match media_type {
        Some(media_type) => (media_type, entry.value),
        None if wants_json(headers) => {
            let item = Item::new(key).with_value(Some(&entry.value)).with_version(Some(version));
            (JSON, serde_json::to_vec(&item).unwrap_or_default().into())
        }
        None => (BINARY, entry.value),
    };
    let mut response = Response::new(Body::from(body));
    let answered = response.headers_mut();
    answered.insert(header::CONTENT_TYPE, media_type);
    answered.insert(header::ETAG, etag(version));
    // Whoever keeps a copy asks whether it is still true.
    answered.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    answered.insert(header::VARY, HeaderValue::from_static("accept"));
    // A value is data, whatever it looks like: no page of this host's.
    answered.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answered.insert(header::CONTENT_SECURITY_POLICY, SANDBOX);
    response
}

/// True if JSON is accepted and other types are not: many libraries name JSON first and take anything.
fn wants_json(headers: &HeaderMap) -> bool {
    let mut accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok()).peekable();
    let is_json =
        |kind: &str| kind.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case("application/json");
    accepted.peek().is_some() && accepted.all(|value| value.split(',').all(is_json))
}

pub(super) async fn put(
    State(api): State<Arc<Api>>,
    target: Target,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    let bytes = whole(&headers, body, api.client().options().value_bytes_max).await?;
    let value = new_value(&target, &uri, &headers, bytes)?;
    let conditions = Conditions::of(&headers)?;
    let once = once(target.area.account(), (&Method::PUT, &uri, &headers), &value.bytes, api.replay_window())?;
    let status = if conditions.is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    if conditions.is_empty() && once.is_none() {
        let version = put_value(api.client(), &target.area, &target.key, value).await?;
        return Ok((status, [(header::ETAG, etag(version.0))]).into_response());
    }
    let request = on_condition(&target, conditions, Operation::Put(target.key.clone(), value));
    let version = held(&transact(api.client(), request, once).await?)?;
    Ok((status, [(header::ETAG, etag(version))]).into_response())
}

fn new_value(target: &Target, uri: &Uri, headers: &HeaderMap, bytes: Bytes) -> Result<NewValue> {
    let query = Query::parse(uri.query())?;
    if query.given("ttl").is_some_and(|ttl| ttl.is_empty()) {
        return Err(Problem::invalid("ttl is empty: specify the time to live in seconds, or omit it"));
    }
    let ttl = query.number("ttl", 1..=TTL_MAX)?.map(Duration::from_secs);
    let media_type = headers.get(header::CONTENT_TYPE).filter(|_| target.area != Area::Plain);
    let media_type = media_type.and_then(|value| value.to_str().ok()).map(str::to_owned);
    Ok(NewValue { bytes, ttl, expires_at_ms: None, media_type: media_type.map(check_media_type).transpose()? })
}

/// Refuses a media type that has no room beside its value.
pub(super) fn check_media_type(text: String) -> Result<String> {
    match text.len() {
        0..=255 => Ok(text),
        _ => Err(Problem::invalid("Content-Type exceeds 255 bytes")),
    }
}

pub(super) async fn delete(
    State(api): State<Arc<Api>>,
    target: Target,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response> {
    let conditions = Conditions::of(&headers)?;
    let once = once(target.area.account(), (&Method::DELETE, &uri, &headers), &Bytes::new(), api.replay_window())?;
    if conditions.is_empty() && once.is_none() {
        delete_key(api.client(), &target.area, &target.key).await?;
    } else {
        let request = on_condition(&target, conditions, Operation::Delete(target.key.clone()));
        held(&transact(api.client(), request, once).await?)?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn on_condition(target: &Target, conditions: Conditions, operation: Operation) -> Request {
    let key = &target.key;
    let conditions = conditions.tests.into_iter().map(|test| Condition { key: key.clone(), test }).collect();
    let otherwise = vec![Operation::Look(key.clone())];
    Request { area: target.area.clone(), conditions, then: vec![operation], otherwise, unchanged: None }
}

/// The version of what was written, if the conditions held.
fn held(outcome: &Outcome) -> Result<u64> {
    match outcome.succeeded {
        true => Ok(outcome.version),
        false => Err(Problem::condition(outcome.results.first().and_then(|done| done.version))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_for_who_takes_nothing_else() {
        let wants = |accept: &str| {
            wants_json(&[(header::ACCEPT, HeaderValue::from_str(accept).unwrap())].into_iter().collect())
        };
        assert!(wants("application/json") && wants("Application/JSON; charset=utf-8"));
        // Those of curl, axios and a browser.
        for accept in ["*/*", "application/json, text/plain, */*", "text/html,application/xml;q=0.9,*/*;q=0.8"] {
            assert!(!wants(accept), "{accept}");
        }
        assert!(!wants_json(&HeaderMap::new()));
    }
}
