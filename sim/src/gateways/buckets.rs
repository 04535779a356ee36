//! HTTP users: single keys, `/txn`, `/load`, ranges and index queries on three buckets, each with its own history.
//! A write with an `Idempotency-Key` is resent to any gateway until its outcome is known, and must take effect once.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use super::history::{Call, History, Outcome};
use super::host::HttpRequest;
use super::requests::{EMAILS, GROUPS, Route, from_http, to_http};
use super::{Gateways, think};
use crate::checkers::bucket::{Action, Document, Exchange, Request, Response};
use crate::random::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    /// Has a unique index on emails, and one on groups.
    Users,
    /// Gets its indexes while it is used.
    Events,
    /// Is deleted and created again while it is used.
    Scratch,
}

#[derive(Debug)]
pub(super) struct Bucket {
    pub(super) name: Name,
    pub(super) last_written: Mutex<BTreeMap<String, Document>>,
    history: History<Exchange>,
}

#[derive(Debug)]
pub(super) struct Buckets {
    users: Bucket,
    events: Bucket,
    pub(super) scratch: Bucket,
}

impl Name {
    pub(super) fn path(self) -> String {
        format!("/accounts/shop/buckets/{self:?}").to_lowercase()
    }
}

impl Default for Buckets {
    fn default() -> Self {
        let bucket = |name| Bucket { name, last_written: Mutex::default(), history: History::default() };
        Buckets { users: bucket(Name::Users), events: bucket(Name::Events), scratch: bucket(Name::Scratch) }
    }
}

impl Buckets {
    pub(super) fn judge(&self) -> Result<(), String> {
        let check = |bucket: &Bucket| bucket.history.check().map_err(|text| format!("{:?}: {text}", bucket.name));
        [&self.users, &self.events, &self.scratch].into_iter().try_for_each(check)
    }
}

fn actions(request: &Request) -> &[Action] {
    if let Request::Txn(_, actions) = request { actions } else { &[] }
}

fn writes(request: &Request) -> bool {
    actions(request).iter().any(|action| !matches!(action, Action::Get(_)))
}

impl Gateways {
    pub(super) async fn use_buckets(self: Arc<Self>, mut random: Random) {
        while !self.is_stopping() {
            let bucket = match self.topic(6, &mut random) {
                0..3 => &self.buckets.users,
                3..5 => &self.buckets.events,
                _ => &self.buckets.scratch,
            };
            let (request, route) = self.some_request(bucket, &mut random);
            let must_be_known = bucket.history.has_many_unknown();
            let route = if must_be_known && route == Route::Load { Route::Txn } else { route };
            let mut http = to_http(bucket.name, &request, route, &mut random);
            if writes(&request) && route != Route::Load && (must_be_known || random.chance(400)) {
                http.idempotency_key = Some(self.next_id().to_string());
            }
            self.exchange(bucket, request, &http, &mut random).await;
            think(&mut random).await;
        }
    }

    /// Sends a request and records it; true if it was served.
    async fn exchange(&self, bucket: &Bucket, request: Request, http: &HttpRequest, random: &mut Random) -> bool {
        let call = self.call();
        let mut outcome = self.attempt(bucket.name, http, random).await;
        while matches!(outcome, Outcome::Unknown) && http.idempotency_key.is_some() {
            think(random).await;
            match self.attempt(bucket.name, http, random).await {
                // A refusal is not recorded under the key, so an earlier attempt may still commit.
                Outcome::Done(Response::Taken) => break,
                Outcome::Done(response) => outcome = Outcome::Done(response),
                Outcome::Refused | Outcome::Unknown => {}
            }
        }
        if matches!(outcome, Outcome::Done(Response::Done(_))) {
            for action in actions(&request) {
                if let Action::Put(key, document, _) = action {
                    bucket.last_written.lock().insert(key.clone(), *document);
                }
            }
        }
        let is_done = matches!(outcome, Outcome::Done(_));
        self.record_exchange(bucket, call, request, outcome);
        is_done
    }

    pub(super) fn record_exchange(&self, bucket: &Bucket, call: Call, request: Request, outcome: Outcome<Response>) {
        let has_unique_emails = bucket.name == Name::Users;
        self.record(&bucket.history, (call, writes(&request)), outcome, |response, now| Exchange {
            request,
            response,
            has_unique_emails,
            now,
        });
    }

    async fn attempt(&self, bucket: Name, http: &HttpRequest, random: &mut Random) -> Outcome<Response> {
        let call = self.call();
        let Some((status, body)) = self.some_host(random).await.send(http).await else { return Outcome::Unknown };
        let field = |name| body.get(name).and_then(Value::as_str).unwrap_or_default();
        match (status, field("type"), bucket) {
            (200..300, ..) => return Outcome::Done(from_http(&body)),
            (404, "not_found", _) => return Outcome::Done(Response::Done(vec![None])),
            (409, "taken", _) => return Outcome::Done(Response::Taken),
            (404, "no_such_bucket", Name::Scratch) | (503, "not_ready", Name::Events) => {}
            // The query's timestamp is older than the index.
            (410, "too_old", Name::Events) if http.path.contains("index=") => {}
            _ => self.expect_failure(call, matches!(status, 503 | 504), format_args!("{http:?}: {body}")),
        }
        if field("written") == "no" { Outcome::Refused } else { Outcome::Unknown }
    }

    /// Reads all buckets, directly and through their indexes.
    pub(super) async fn read_buckets(&self, random: &mut Random) {
        let Buckets { users, events, scratch } = &self.buckets;
        let lists = [users, events, scratch].map(|bucket| (bucket, Request::List));
        let groups = (0..GROUPS).flat_map(|group| [users, events].map(|bucket| (bucket, Request::ByGroup(group))));
        let emails = (0..EMAILS).map(|email| (users, Request::ByEmail(email)));
        for (bucket, request) in lists.into_iter().chain(groups).chain(emails).collect::<Vec<_>>() {
            let http = to_http(bucket.name, &request, Route::Txn, random);
            while !self.exchange(bucket, request.clone(), &http, random).await {
                think(random).await;
            }
        }
    }
}
