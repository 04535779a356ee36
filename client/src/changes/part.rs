//! One part of a feed's range, which lies within a region, and its subscription.
//! After a split both halves continue from the part's resolved timestamp; after a merge the parts stay apart.

use std::sync::Arc;

use bytes::Bytes;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::errorpb;
use nokv_proto::nokvpb::{SubscribeRequest, SubscribeResponse};
use nokv_proto::version::Feature;
use tokio::time::Instant;

use super::streams::{SILENCE_MAX, Streams, Subscription};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::read::scan::ScanRange;
use crate::routing::budget::Budget;
use crate::routing::router::{Route, Verdict};
use crate::rpc::RpcError;

/// Parts that are cut off in one step.
const PARTS_AT_ONCE: usize = 1_024;

pub(super) struct Part {
    client: Client,
    /// Shared by the parts of one feed.
    streams: Arc<Streams>,
    range: ScanRange,
    resolved: Timestamp,
    /// Its stream has not raised `resolved` yet, so it may still be sending what was committed before it began.
    is_catching_up: bool,
    stream: Option<(Route, Subscription)>,
}

pub(super) enum Step {
    /// A response, and whether it is the first of its stream.
    Received(SubscribeResponse, bool),
    /// The part ends at a region's boundary; these are the rest of its former range.
    Split(Vec<Part>),
}

enum Failure {
    Rpc(RpcError),
    Region(Box<errorpb::Error>),
}

impl Part {
    pub(super) fn new(client: Client, streams: Arc<Streams>, range: ScanRange, from: Timestamp) -> Self {
        Self { client, streams, range, resolved: from, is_catching_up: true, stream: None }
    }

    pub(super) fn position(&self) -> (Timestamp, Bytes) {
        (self.resolved, self.range.start.clone())
    }

    /// Takes in the resolved timestamp of a response. True if its events may be from before its stream began.
    pub(super) fn resolve(&mut self, resolved: Timestamp, is_first: bool) -> bool {
        let is_past = is_first || self.is_catching_up;
        self.is_catching_up = is_past && resolved <= self.resolved;
        self.resolved = self.resolved.max(resolved);
        is_past
    }

    /// Waits for the next response, subscribing again as often as the client's deadline allows.
    pub(super) async fn step(&mut self) -> Result<Step> {
        // It starts with the first failure: the consumer may have paused while the stream was being waited for.
        let mut budget = None;
        let client = self.client.clone();
        loop {
            let new_budget = || client.budget("change feed");
            let (route, mut stream) = match self.stream.take() {
                Some(open) => open,
                None => {
                    let first = Key::encode(&self.range.start);
                    let route = client.inner.router.locate(first.as_encoded(), budget.get_or_insert_with(new_budget));
                    let route = route.await?;
                    if let Some(rest) = self.split_at(&route.region.end_key) {
                        return Ok(Step::Split(Box::pin(rest.divide(&mut new_budget())).await));
                    }
                    let stream = self.subscribe(&route);
                    (route, stream)
                }
            };
            let waiting_since = Instant::now();
            let failure = match stream.next().await {
                Ok(SubscribeResponse { region_error: Some(error), .. }) => Failure::Region(error),
                Ok(response) => {
                    if budget.is_some() {
                        client.succeeded(&route);
                    }
                    self.stream = Some((route, stream));
                    return Ok(Step::Received(response, budget.is_some()));
                }
                Err(error) => Failure::Rpc(error),
            };
            drop(stream);
            // A silent store is given up sooner, so the time was spent by the consumer or by other subscriptions.
            budget.take_if(|_| waiting_since.elapsed() > SILENCE_MAX + SILENCE_MAX / 4);
            recover(&client, &route, failure, budget.get_or_insert_with(new_budget)).await?;
        }
    }

    /// Divides the part at the bounds of its first regions. Where that fails, the last part goes on by itself.
    async fn divide(mut self, budget: &mut Budget) -> Vec<Part> {
        let (client, mut parts) = (self.client.clone(), Vec::new());
        let (router, mut first) = (&client.inner.router, Key::encode(&self.range.start).into_encoded());
        let end = if self.range.end.is_empty() { Bytes::new() } else { Key::encode(&self.range.end).into_encoded() };
        router.prefetch(&first, &end).await;
        while parts.len() < PARTS_AT_ONCE && router.known_region(&first).is_some() {
            // It also learns the addresses of stores, for which the parts would otherwise all ask at once.
            let Ok(route) = router.locate(&first, budget).await else { break };
            let Some(rest) = self.split_at(&route.region.end_key) else { break };
            first = Key::encode(&rest.range.start).into_encoded();
            parts.push(std::mem::replace(&mut self, rest));
        }
        parts.push(self);
        parts
    }

    /// Cuts off the keys at and behind a region's end, if there are any.
    fn split_at(&mut self, region_end: &[u8]) -> Option<Part> {
        let bound = Bytes::from(Key::first_from(region_end));
        if region_end.is_empty() || (!self.range.end.is_empty() && self.range.end <= bound) {
            return None;
        }
        let range = ScanRange { start: bound.clone(), end: std::mem::replace(&mut self.range.end, bound) };
        Some(Part::new(self.client.clone(), self.streams.clone(), range, self.resolved))
    }

    fn subscribe(&self, route: &Route) -> Subscription {
        let ScanRange { start: start_key, end: end_key } = self.range.clone();
        let request = SubscribeRequest { context: Some(route.context()), start_key, end_key, from_ts: self.resolved.0 };
        self.streams.subscribe(&route.address, request)
    }
}

/// Learns from the end of a stream, and pauses before the next one.
async fn recover(client: &Client, route: &Route, failure: Failure, budget: &mut Budget) -> Result<()> {
    budget.note_store(route.peer.store_id);
    let store = route.peer.store_id;
    let verdict = match failure {
        Failure::Region(error) => {
            budget.note(route.describe(&error));
            client.region_failed(route, *error, budget.elapsed())
        }
        Failure::Rpc(RpcError::Unimplemented(reason)) => {
            let version = client.cluster_version().await;
            if let Ok(Err(disabled)) = version.map(|version| version.require(Feature::ChangeFeed)) {
                return Err(Error::Refused { address: route.address.to_string(), reason: disabled.to_string() });
            }
            // The store has not learned of the cluster version yet.
            budget.note(format!("store {store}: {reason}"));
            client.inner.router.rpc_failed(route, RpcError::Other(reason))
        }
        Failure::Rpc(error) => {
            budget.note_unreachable(format!("store {store} at {}: {error}", route.address));
            client.inner.router.rpc_failed(route, error)
        }
    };
    match verdict {
        Verdict::Again { wait, at_least, .. } => budget.back_off(wait, at_least).await,
        Verdict::Final { error, .. } => Err(error),
    }
}
