//! One part of a feed's range, which lies within a region, and its stream.
//! After a split both halves continue from the part's resolved timestamp; after a merge the parts stay apart.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::errorpb;
use nokv_proto::nokvpb::{SubscribeRequest, SubscribeResponse};
use nokv_proto::version::Feature;
use tokio::time::timeout;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::read::scan::ScanRange;
use crate::routing::budget::Budget;
use crate::routing::router::{Route, Verdict};
use crate::rpc::{FeedStream, RpcError};

/// A stream that is silent for so long is given up. Stores send a response every second.
const SILENCE_MAX: Duration = Duration::from_secs(5);

pub(super) struct Part {
    client: Client,
    /// Shared by the parts of one feed.
    feed: u64,
    range: ScanRange,
    resolved: Timestamp,
    stream: Option<(Route, FeedStream)>,
}

pub(super) enum Step {
    /// A response, and whether it is the first of its stream.
    Received(SubscribeResponse, bool),
    /// The part ends at a region's boundary; this is the rest of its former range.
    Split(Box<Part>),
}

enum Failure {
    Rpc(RpcError),
    Region(Box<errorpb::Error>),
}

impl Part {
    pub(super) fn new(client: Client, feed: u64, range: ScanRange, from: Timestamp) -> Self {
        Self { client, feed, range, resolved: from, stream: None }
    }

    pub(super) fn position(&self) -> (Timestamp, Bytes) {
        (self.resolved, self.range.start.clone())
    }

    pub(super) fn resolve(&mut self, resolved: Timestamp) {
        self.resolved = self.resolved.max(resolved);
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
                        return Ok(Step::Split(Box::new(rest)));
                    }
                    let stream = self.subscribe(&route);
                    (route, stream)
                }
            };
            let failure = match timeout(SILENCE_MAX, stream.next()).await {
                Ok(Some(Ok(SubscribeResponse { region_error: Some(error), .. }))) => Failure::Region(error),
                Ok(Some(Ok(response))) => {
                    if budget.is_some() {
                        client.inner.router.succeeded(&route);
                    }
                    self.stream = Some((route, stream));
                    return Ok(Step::Received(response, budget.is_some()));
                }
                Ok(Some(Err(error))) => Failure::Rpc(error),
                Ok(None) => Failure::Rpc(RpcError::Disconnected("the store closed the stream".to_owned())),
                Err(_) => Failure::Rpc(RpcError::Timeout(SILENCE_MAX.as_millis())),
            };
            drop(stream);
            recover(&client, &route, failure, budget.get_or_insert_with(new_budget)).await?;
        }
    }

    /// Cuts off the keys at and behind a region's end, if there are any.
    fn split_at(&mut self, region_end: &[u8]) -> Option<Part> {
        let bound = Bytes::from(Key::first_from(region_end));
        if region_end.is_empty() || (!self.range.end.is_empty() && self.range.end <= bound) {
            return None;
        }
        let range = ScanRange { start: bound.clone(), end: std::mem::replace(&mut self.range.end, bound) };
        Some(Part { client: self.client.clone(), feed: self.feed, range, resolved: self.resolved, stream: None })
    }

    fn subscribe(&self, route: &Route) -> FeedStream {
        let ScanRange { start: start_key, end: end_key } = self.range.clone();
        let request = SubscribeRequest { context: Some(route.context()), start_key, end_key, from_ts: self.resolved.0 };
        self.client.inner.rpc.subscribe(&route.address, self.feed, request)
    }
}

/// Learns from the end of a stream, and pauses before the next one.
async fn recover(client: &Client, route: &Route, failure: Failure, budget: &mut Budget) -> Result<()> {
    let store = route.peer.store_id;
    let verdict = match failure {
        Failure::Region(error) => {
            budget.note(format!("store {store}: {}", error.message));
            client.inner.router.region_failed(route, *error)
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
            budget.note_unreached(format!("store {store} at {}: {error}", route.address));
            client.inner.router.rpc_failed(route, error)
        }
    };
    match verdict {
        Verdict::Again { wait, at_least, .. } => budget.back_off(wait, at_least).await,
        Verdict::Final { error, .. } => Err(error),
    }
}
