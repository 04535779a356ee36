//! Requests to buckets: what users choose, how it is sent over HTTP, and how the response is read.
//! Users often reuse a key's last document, because unchanged values are the hard case of an index.

use std::time::Duration;

use serde_json::{Value, json};

use super::Gateways;
use super::buckets::{Bucket, Name};
use super::host::HttpRequest;
use crate::checkers::bucket::{Action, Document, Request, Response};
use crate::random::Random;

const KEYS: u64 = 5;
/// Keys that may have a time to live.
const VOLATILE_KEYS: u64 = 2;
pub(super) const EMAILS: u64 = 5;
pub(super) const GROUPS: u64 = 2;

/// The route by which a transaction is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Txn,
    /// `/kv/KEY`, for one action.
    Key,
    /// `/load`, for puts. So few are one batch, and therefore one transaction.
    Load,
}

pub(super) fn document_text(key: &str, Document { id, email, group }: Document) -> String {
    json!({"id": id, "email": format!("e{email}"), "group": group, "owner": key}).to_string()
}

impl Gateways {
    pub(super) fn some_request(&self, bucket: &Bucket, random: &mut Random) -> (Request, Route) {
        let alone = |action| (Request::Txn(Vec::new(), vec![action]), Route::Key);
        match random.below(20) {
            // While a bucket is deleted, gateways disagree on whether it exists: only single keys are linearizable.
            _ if bucket.name == Name::Scratch => alone(self.some_action(bucket, random)),
            0..8 => alone(self.some_action(bucket, random)),
            8 => (Request::List, Route::Txn),
            9 | 10 => (Request::ByGroup(random.below(GROUPS)), Route::Txn),
            11 | 12 if bucket.name == Name::Users => (Request::ByEmail(random.below(EMAILS)), Route::Txn),
            11 | 12 => {
                let puts = (0..3).map(|_| self.some_put(bucket, random.below(KEYS), None, random));
                (Request::Txn(Vec::new(), puts.collect()), Route::Load)
            }
            _ => {
                let condition = |_| {
                    let key = format!("k{}", random.below(KEYS));
                    let last = bucket.last_written.lock().get(&key).copied();
                    random.chance(300).then(|| (key, last.filter(|_| random.chance(700))))
                };
                let conditions = (0..2).filter_map(condition).collect();
                let actions = (0..random.between(2, 3)).map(|_| self.some_action(bucket, random));
                (Request::Txn(conditions, actions.collect()), Route::Txn)
            }
        }
    }

    fn some_action(&self, bucket: &Bucket, random: &mut Random) -> Action {
        let number = random.below(KEYS);
        match random.below(10) {
            0..2 => Action::Get(format!("k{number}")),
            2..4 => Action::Delete(format!("k{number}")),
            _ => {
                let ttl = (number < VOLATILE_KEYS && random.chance(800)).then(|| random.between(1, 2));
                self.some_put(bucket, number, ttl, random)
            }
        }
    }

    fn some_put(&self, bucket: &Bucket, number: u64, ttl: Option<u64>, random: &mut Random) -> Action {
        let (key, id) = (format!("k{number}"), self.next_id());
        let new = Document { id, email: random.below(EMAILS), group: random.below(GROUPS) };
        let last = bucket.last_written.lock().get(&key).copied().filter(|_| random.chance(500));
        Action::Put(key, last.map_or(new, |last| Document { id, ..last }), ttl)
    }
}

pub(super) fn to_http(bucket: Name, request: &Request, route: Route, random: &mut Random) -> HttpRequest {
    let (method, path, body) = match (request, route) {
        (Request::List | Request::Recreate, _) => ("GET", "kv?prefix=k".to_owned(), String::new()),
        (Request::ByEmail(email), _) => ("GET", format!("kv?index=email&equals=e{email}"), String::new()),
        (Request::ByGroup(group), _) => ("GET", format!("kv?index=group&equals={group}"), String::new()),
        (Request::Txn(_, actions), Route::Load) => {
            let lines = actions.iter().filter_map(|action| Some(format!("{}\n", to_json(action).get("put")?)));
            ("POST", "load".to_owned(), lines.collect())
        }
        (Request::Txn(conditions, actions), _) => match (&actions[..], route) {
            ([Action::Get(key)], Route::Key) => ("GET", format!("kv/{key}"), String::new()),
            ([Action::Delete(key)], Route::Key) => ("DELETE", format!("kv/{key}"), String::new()),
            ([Action::Put(key, document, ttl)], Route::Key) => {
                let query = ttl.map(|ttl| format!("?ttl={ttl}")).unwrap_or_default();
                ("PUT", format!("kv/{key}{query}"), document_text(key, *document))
            }
            _ => {
                let condition = |(key, document): &(String, Option<Document>)| match document {
                    Some(document) => json!({"key": key, "value": document_text(key, *document)}),
                    None => json!({"key": key, "exists": false}),
                };
                let conditions: Vec<_> = conditions.iter().map(condition).collect();
                let actions: Vec<_> = actions.iter().map(to_json).collect();
                ("POST", "txn".to_owned(), json!({"if": conditions, "then": actions}).to_string())
            }
        },
    };
    // A slow sender outlasts the time for which its gateway trusts the bucket's record.
    let delay = if route == Route::Load && random.chance(50) { random.millis(1_000, 7_000) } else { Duration::ZERO };
    HttpRequest { method, path: format!("{}/{path}", bucket.path()), body, idempotency_key: None, delay }
}

fn to_json(action: &Action) -> Value {
    match action {
        Action::Get(key) => json!({"get": {"key": key}}),
        Action::Delete(key) => json!({"delete": {"key": key}}),
        Action::Put(key, document, None) => json!({"put": {"key": key, "value": document_text(key, *document)}}),
        Action::Put(key, document, ttl) => {
            json!({"put": {"key": key, "value": document_text(key, *document), "ttl": ttl}})
        }
    }
}

/// The response in the body of a success.
pub(super) fn from_http(body: &Value) -> Response {
    let id = |document: &Value| document.get("id").and_then(Value::as_u64);
    if body.get("succeeded") == Some(&Value::Bool(false)) {
        return Response::ConditionFailed;
    }
    let Some(items) = body.get("items").or(body.get("results")).and_then(Value::as_array) else {
        return Response::Done(id(body).map(Some).into_iter().collect());
    };
    let values = items.iter().filter_map(|item| item.get("value"));
    Response::Done(values.map(|value| id(&serde_json::from_str(value.as_str()?).ok()?)).collect())
}
