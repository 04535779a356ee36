//! `POST /txn`: conditions and operations in one transaction; `POST /timestamp` for those that take several requests.
//! What is not understood is refused before anything is read.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use nokv_client::Timestamp;
use serde::{Deserialize, Serialize};

use super::many_keys::{all_keys, version_of};
use super::once::once;
use super::one_key::{TTL_MAX, check_media_type};
use super::problem::{Problem, Result};
use super::request_body::json;
use super::routes::{Api, Target};
use super::text::{Item, given};
use crate::kv::area::{Area, NewValue};
use crate::kv::request::{Condition, Done, Operation, Request, Test, Unchanged};
use crate::kv::transact::{STEPS_MAX, WRITE_BYTES_MAX, transact};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TxnBody {
    #[serde(default, rename = "if")]
    conditions: Vec<ConditionBody>,
    #[serde(default)]
    then: Vec<OperationBody>,
    #[serde(default, rename = "else")]
    otherwise: Vec<OperationBody>,
    read_at: Option<String>,
    #[serde(default)]
    reads: Vec<String>,
    #[serde(default)]
    reads_base64: Vec<String>,
}

/// One test of one key.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConditionBody {
    key: Option<String>,
    key_base64: Option<String>,
    version: Option<String>,
    exists: Option<bool>,
    value: Option<String>,
    value_base64: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OperationBody {
    Get(PairBody),
    Put(PutBody),
    Delete(PairBody),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PutBody {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    /// Seconds, and what the value is: of buckets.
    ttl: Option<u64>,
    content_type: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PairBody {
    key: Option<String>,
    key_base64: Option<String>,
}

/// What became of it.
#[derive(Debug, Serialize)]
pub(super) struct TxnAnswer {
    succeeded: bool,
    results: Vec<Item>,
    version: String,
}

pub(super) async fn commit(
    State(api): State<Arc<Api>>,
    target: Target,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<TxnAnswer>> {
    let (asked, bytes) = json::<TxnBody>(&headers, body).await?;
    let request = request(&target, asked)?;
    let once = once(target.area.account(), (&Method::POST, &uri, &headers), &bytes, api.replay_window())?;
    let outcome = transact(api.client(), request, once).await?;
    let item = |done: &Done| {
        let item = Item::new(&done.key).with_version(done.version);
        if done.was_read { item.with_value(done.value.as_ref()) } else { item }
    };
    let results = outcome.results.iter().map(item).collect();
    Ok(Json(TxnAnswer { succeeded: outcome.succeeded, results, version: outcome.version.to_string() }))
}

fn request(target: &Target, asked: TxnBody) -> Result<Request> {
    let steps = asked.conditions.len() + asked.then.len().max(asked.otherwise.len());
    if steps > STEPS_MAX {
        return Err(too_large(format!(
            "{steps} conditions and operations exceed the limit of {STEPS_MAX} per request"
        )));
    }
    let reads = all_keys(asked.reads, asked.reads_base64)?;
    let unchanged = match asked.read_at {
        Some(text) => Some(Unchanged { since: version_of("read_at", &text)?, keys: reads }),
        None if reads.is_empty() => None,
        None => return Err(Problem::invalid("reads requires read_at")),
    };
    let request = Request {
        area: target.area.clone(),
        conditions: asked.conditions.into_iter().map(condition).collect::<Result<_>>()?,
        then: asked.then.into_iter().map(|asked| operation(asked, &target.area)).collect::<Result<_>>()?,
        otherwise: asked.otherwise.into_iter().map(|asked| operation(asked, &target.area)).collect::<Result<_>>()?,
        unchanged,
    };
    for operations in [&request.then, &request.otherwise] {
        let bytes: usize = operations.iter().map(written_bytes).sum();
        if bytes > WRITE_BYTES_MAX {
            return Err(too_large(format!("{bytes} bytes to write exceed the limit of {WRITE_BYTES_MAX} per request")));
        }
    }
    Ok(request)
}

fn too_large(text: String) -> Problem {
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", text)
}

fn written_bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Put(key, value) => key.len() + value.bytes.len(),
        Operation::Delete(key) => key.len(),
        Operation::Get(_) | Operation::Look(_) => 0,
    }
}

fn condition(asked: ConditionBody) -> Result<Condition> {
    let key = given("key", asked.key, asked.key_base64)?;
    let key = key.filter(|key| !key.is_empty()).ok_or_else(|| Problem::invalid("a condition requires a key"))?;
    let value = given("value", asked.value, asked.value_base64)?;
    let test = match (asked.version, asked.exists, value) {
        (Some(version), None, None) => Test::OneOf(vec![version_of("version", &version)?]),
        (None, Some(exists), None) => Test::Exists(exists),
        (None, None, Some(value)) => Test::Value(value),
        _ => return Err(Problem::invalid("a condition requires exactly one of version, exists and value")),
    };
    Ok(Condition { key, test })
}

fn operation(asked: OperationBody, area: &Area) -> Result<Operation> {
    let key = |name: &str, key, key_base64| {
        let key = given("key", key, key_base64)?.filter(|key| !key.is_empty());
        key.ok_or_else(|| Problem::invalid(format!("a {name} requires a key")))
    };
    match asked {
        OperationBody::Get(one) => Ok(Operation::Get(key("get", one.key, one.key_base64)?)),
        OperationBody::Delete(one) => Ok(Operation::Delete(key("delete", one.key, one.key_base64)?)),
        OperationBody::Put(put) => {
            let key = key("put", put.key, put.key_base64)?;
            let value = given("value", put.value, put.value_base64)?;
            let bytes = value.ok_or_else(|| Problem::invalid("a put requires a value"))?;
            if *area == Area::Plain && (put.ttl.is_some() || put.content_type.is_some()) {
                return Err(Problem::invalid("ttl and content_type are supported only in buckets, not for plain keys"));
            }
            if put.ttl.is_some_and(|ttl| !(1..=TTL_MAX).contains(&ttl)) {
                return Err(Problem::invalid(format!("ttl must be an integer from 1 to {TTL_MAX}")));
            }
            let media_type = put.content_type.map(check_media_type).transpose()?;
            let ttl = put.ttl.map(Duration::from_secs);
            Ok(Operation::Put(key, NewValue { bytes, ttl, expires_at_ms: None, media_type }))
        }
    }
}

/// A moment to read at.
#[derive(Debug, Serialize)]
pub(super) struct TimestampAnswer {
    version: String,
}

pub(super) async fn timestamp(State(api): State<Arc<Api>>) -> Result<Json<TimestampAnswer>> {
    let now: Timestamp = api.client().timestamp().await?;
    Ok(Json(TimestampAnswer { version: now.to_string() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Request> {
        let target = Target { area: Area::Plain, key: "".into() };
        request(&target, serde_json::from_str(text).map_err(|error| Problem::invalid(error.to_string()))?)
    }

    #[test]
    fn the_manuals_example_is_read() {
        let request = parse(
            r#"{"if": [{"key":"stock/7","version":"451"}, {"key":"order","exists":false}, {"key":"m","value":"open"}],
                "then": [{"put":{"key":"order","value":"7"}}, {"delete":{"key":"cart/1"}}, {"get":{"key":"stock/7"}}],
                "else": [{"get":{"key_base64":"/wA="}}]}"#,
        );
        let request = request.unwrap();
        assert_eq!(request.conditions[0].test, Test::OneOf(vec![Timestamp(451)]));
        assert_eq!((request.conditions.len(), request.then.len()), (3, 3));
        assert_eq!(request.otherwise[0].key(), &b"\xff\x00"[..]);
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        for (text, words) in [
            (r#"{"iff":[]}"#, "iff"),
            (r#"{"if":[{"key":"a"}]}"#, "one of version, exists and value"),
            (r#"{"if":[{"key":"a","version":451}]}"#, "string"),
            (r#"{"if":[{"exists":true}]}"#, "requires a key"),
            (r#"{"else":[{"get":{"key":""}}]}"#, "requires a key"),
            (r#"{"then":[{"put":{"key":"a"}}]}"#, "requires a value"),
            (r#"{"then":[{"get":{"key":"a","value":"1"}}]}"#, "unknown field `value`"),
            (r#"{"then":[{"put":{"key":"a","value":"1","ttl":5}}]}"#, "only in buckets"),
            (r#"{"then":[{"increment":{"key":"a"}}]}"#, "increment"),
            (r#"{"reads":["a"]}"#, "requires read_at"),
        ] {
            let error = format!("{:?}", parse(text).unwrap_err());
            assert!(error.contains(words), "{text}: {error}");
        }
        let gets = vec![r#"{"get":{"key":"a"}}"#; 1_001].join(",");
        assert_eq!(parse(&format!(r#"{{"then":[{gets}]}}"#)).unwrap_err().status, 413);
    }
}
