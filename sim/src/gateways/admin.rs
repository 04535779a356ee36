//! The administrator: creates buckets, builds and drops indexes, and deletes buckets and spaces while they are used.
//! It also reads all rows now and then, because a later flush or write would hide the damage.

use std::sync::Arc;
use std::time::Duration;

use nokv_client::{Client, Error};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::buckets::Name;
use super::history::Outcome;
use super::host::{HttpRequest, reserved};
use super::requests::{GROUPS, document_text};
use super::{Gateways, think};
use crate::checkers::bucket::{Document, Request, Response};
use crate::checkers::layout::Layout;
use crate::random::Random;

/// Milliseconds from the request for an index until writers maintain it, and until it is filled.
const MAINTAINED_AFTER_MS: u64 = 16_000;
const FILLED_AFTER_MS: u64 = 30_000;
/// Documents that are loaded first, so that an index is filled in several pages.
const LOADED: u64 = 80;
/// Longer than a gateway trusts the record of a bucket, and than a request of a killed gateway may be late.
const SETTLED_AFTER: Duration = Duration::from_secs(7);

impl Gateways {
    /// The request that gives a bucket indexes on these fields, unique or not. The seed decides how it is sharded.
    fn with_indexes(&self, bucket: Name, indexes: &[(&str, bool)]) -> HttpRequest {
        let index =
            |(name, is_unique): &(&str, bool)| json!({"name": name, "path": format!("/{name}"), "unique": is_unique});
        let indexes: Vec<_> = indexes.iter().map(index).collect();
        let mut random = Random::new(self.world.options.seed, &format!("sharding of {bucket:?}"));
        let body = match random.pick(&[None, None, None, Some("hash"), Some("prefix:1"), Some("tag")]) {
            Some(Some(method)) => json!({"shard_by": method, "shards": random.between(2, 5), "indexes": indexes}),
            _ => json!({"indexes": indexes}),
        };
        HttpRequest { method: "PUT", path: bucket.path(), body: body.to_string(), ..HttpRequest::default() }
    }

    fn index_events(&self) -> HttpRequest {
        self.with_indexes(Name::Events, &[("group", false), ("owner", true)])
    }

    fn create_scratch(&self) -> HttpRequest {
        self.with_indexes(Name::Scratch, &[("group", false)])
    }

    /// Sends a request until it succeeds, or a `DELETE` finds nothing.
    async fn insist(&self, request: &HttpRequest, random: &mut Random) -> (u16, Value) {
        loop {
            let call = self.call();
            match self.some_host(random).await.send(request).await {
                Some((404, body)) if request.method == "DELETE" => return (404, body),
                Some((status @ 200..300, body)) => return (status, body),
                Some((status, body)) => {
                    self.expect_failure(call, matches!(status, 503 | 504), format_args!("{request:?}: {body}"));
                }
                None => {}
            }
            think(random).await;
        }
    }

    /// Creates the buckets, requests new indexes, and waits until a step of their build is less than `seconds` away.
    pub(super) async fn create_buckets(&self, seconds: u64, random: &mut Random) {
        let to_drop: &[_] = if random.chance(500) { &[("email", false)] } else { &[] };
        let line = |id| {
            let key = format!("loaded{id}");
            format!("{}\n", json!({"key": key, "value": document_text(&key, Document { id, email: 0, group: GROUPS })}))
        };
        let (path, body) = (format!("{}/load", Name::Events.path()), (0..LOADED).map(line).collect());
        for request in [
            self.with_indexes(Name::Users, &[("email", true), ("group", false)]),
            self.create_scratch(),
            self.with_indexes(Name::Events, to_drop),
            HttpRequest { method: "POST", path, body, ..HttpRequest::default() },
            self.index_events(),
        ] {
            self.insist(&request, random).await;
        }
        let step_ms = if random.chance(250) { MAINTAINED_AFTER_MS } else { FILLED_AFTER_MS };
        let ahead_ms = random.below(seconds * 1_000);
        sleep(Duration::from_millis(step_ms.saturating_sub(ahead_ms)).max(SETTLED_AFTER)).await;
    }

    /// Waits until the new indexes are ready. They are requested again in case the gateway that built them was killed.
    pub(super) async fn finish_indexes(&self, random: &mut Random) {
        let describe = HttpRequest { method: "GET", path: Name::Events.path(), ..HttpRequest::default() };
        loop {
            self.insist(&self.index_events(), random).await;
            let (_, body) = self.insist(&describe, random).await;
            let states = [0, 1].map(|index| body.pointer(&format!("/indexes/{index}/state")).and_then(Value::as_str));
            if states.contains(&Some("refused")) {
                return self.world.violate("an index without duplicates is built", body.to_string());
            }
            if states == [Some("ready"); 2] {
                return;
            }
            sleep(Duration::from_secs(3)).await;
        }
    }

    pub(super) async fn recreate_buckets(self: Arc<Self>, mut random: Random) {
        let delete = HttpRequest { method: "DELETE", path: Name::Scratch.path(), ..HttpRequest::default() };
        loop {
            sleep(random.millis(500, 5_000)).await;
            if self.is_stopping() {
                return;
            }
            let call = self.call();
            if let (404, _) = self.insist(&delete, &mut random).await {
                // An earlier attempt deleted it, and may not have waited for the other gateways.
                sleep(SETTLED_AFTER).await;
            }
            self.insist(&self.create_scratch(), &mut random).await;
            let done = Outcome::Done(Response::Done(Vec::new()));
            self.record_exchange(&self.buckets.scratch, call, Request::Recreate, done);
        }
    }

    /// Fills and drops a space of the client library, whose leftovers gateways sweep.
    pub(super) async fn drop_spaces(self: Arc<Self>, client: Client, mut random: Random) {
        while !self.is_stopping() {
            let (call, key) = (self.call(), self.next_id().to_string());
            let left = async {
                client.space("cache").await?.put(&key, "cached").await?;
                client.drop_space("cache").await?;
                client.space("cache").await?.get(&key).await
            };
            match left.await {
                Ok(None) => {}
                Ok(Some(_)) => self.world.violate("a dropped space is empty", format!("key {key} is left")),
                Err(error) => {
                    let is_temporary = error.is_retryable() || matches!(error, Error::Undetermined { .. });
                    self.expect_failure(call, is_temporary, format_args!("dropping a space: {error}"));
                }
            }
            sleep(random.millis(500, 3_000)).await;
        }
    }

    pub(super) async fn audit_often(self: Arc<Self>, client: Client, mut random: Random) {
        while !self.is_stopping() {
            if let Err(error) = self.audit(&client).await {
                self.world.note(format_args!("reading all rows: {error}"));
            }
            sleep(random.millis(300, 1_500)).await;
        }
    }

    async fn audit(&self, client: &Client) -> Result<Layout, Error> {
        let snapshot = client.snapshot().await?;
        let rows = snapshot.scan(reserved(), usize::MAX).await?.into_iter().collect();
        let layout = Layout { rows, at: snapshot.version() };
        self.world.expect("heads match their elements", layout.check_collections());
        self.world.expect("indexes match the values", layout.check_indexes());
        Ok(layout)
    }

    /// The same after a sweep, which must leave nothing of what was dropped.
    pub(super) async fn audit_finally(&self, client: &Client) {
        if self.scenario.unreliable {
            sleep(SETTLED_AFTER).await;
        }
        loop {
            let swept = async {
                client.sweep_spaces().await?;
                self.audit(client).await
            };
            match swept.await {
                Ok(layout) => return self.world.expect("what is dropped is deleted", layout.check_dropped()),
                Err(error) => self.world.note(format_args!("reading all rows: {error}")),
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}
