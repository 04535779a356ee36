//! The streams of one feed: one to each store, which carries the subscriptions of all parts that the store leads.
//! A task reads each, and hands the responses to their parts. A store of 0.3 gets a stream for each subscription.
//!
//! Invariant: a subscription gets its responses in order and without a gap, and then an error if the stream ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt as _};
use nokv_percolator::failpoint;
use nokv_proto::nokvpb::{FollowRequest, FollowResponse, FollowUpdate, SubscribeRequest, SubscribeResponse};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;

use crate::failpoints::FEED_MERGES_UPDATES;
use crate::rpc::feed_stream::failure;
use crate::rpc::{FeedStream, FollowStream, Rpc, RpcError};

/// A stream that is silent for so long is given up. Stores send a response every second.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Subscriptions that a store serves on one stream.
const SUBSCRIPTIONS_MAX: usize = 16_384;
/// Memory of the responses that wait for the consumer, from all stores together.
const WINDOW_BYTES: u32 = 4 << 20;
/// Memory of an event or an update besides its encoding.
const ITEM_BYTES: usize = 128;

/// A response, and the part of the window that it shares with those that arrived with it.
type Delivery = (Result<SubscribeResponse, RpcError>, Arc<OwnedSemaphorePermit>);

pub(super) struct Streams {
    rpc: Arc<dyn Rpc>,
    /// Tells this feed from the client's others.
    feed: u64,
    window: Arc<Semaphore>,
    by_address: Mutex<BTreeMap<Arc<str>, Weak<StoreStream>>>,
}

/// It closes with its last subscription.
struct StoreStream {
    requests: UnboundedSender<FollowRequest>,
    subscribers: Arc<Mutex<Subscribers>>,
    reader: JoinHandle<()>,
}

#[derive(Default)]
struct Subscribers {
    by_id: BTreeMap<u64, UnboundedSender<Delivery>>,
    last_id: u64,
    /// Another store has answered. A new stream resolves the name again.
    is_misdirected: bool,
    /// Why the stream has ended.
    ended: Option<RpcError>,
}

/// The task that reads a stream. However it ends, the subscribers are told.
struct Reader {
    subscribers: Arc<Mutex<Subscribers>>,
    window: Arc<Semaphore>,
}

/// The changes of one part from one store. Only the store ends it, unless the whole feed is dropped.
pub(super) struct Subscription {
    shared: Arc<StoreStream>,
    deliveries: UnboundedReceiver<Delivery>,
    /// For a store of 0.3. It is opened when it is first read.
    separate: FeedStream,
}

impl Streams {
    pub(super) fn new(rpc: Arc<dyn Rpc>, feed: u64) -> Arc<Self> {
        Arc::new(Self {
            rpc,
            feed,
            window: Arc::new(Semaphore::new(WINDOW_BYTES as usize)),
            by_address: Mutex::default(),
        })
    }

    pub(super) fn subscribe(&self, address: &Arc<str>, request: SubscribeRequest) -> Subscription {
        let (shared, (sender, deliveries)) = (self.stream_to(address), unbounded_channel());
        let mut subscribers = shared.subscribers.lock();
        if subscribers.ended.is_none() {
            subscribers.last_id += 1;
            let id = subscribers.last_id;
            subscribers.by_id.insert(id, sender);
            // If the stream has broken, its reader is about to say why.
            let _ = shared.requests.send(FollowRequest { id, subscribe: Some(request.clone()) });
        }
        drop(subscribers);
        let (rpc, address, feed) = (self.rpc.clone(), address.clone(), self.feed);
        let separate = stream::once(async move { rpc.subscribe(&address, feed, request) }).flatten().boxed();
        Subscription { shared, deliveries, separate }
    }

    fn stream_to(&self, address: &Arc<str>) -> Arc<StoreStream> {
        let mut by_address = self.by_address.lock();
        let known = by_address.get(address).and_then(Weak::upgrade);
        if let Some(shared) = known.filter(|shared| shared.subscribers.lock().takes_more()) {
            return shared;
        }
        let (requests, mut unsent) = unbounded_channel();
        let responses = self.rpc.follow(address, stream::poll_fn(move |cx| unsent.poll_recv(cx)).boxed());
        let subscribers = Arc::<Mutex<Subscribers>>::default();
        let reader = Reader { subscribers: subscribers.clone(), window: self.window.clone() };
        let shared = Arc::new(StoreStream { requests, subscribers, reader: tokio::spawn(reader.run(responses)) });
        by_address.insert(address.clone(), Arc::downgrade(&shared));
        shared
    }
}

impl Drop for StoreStream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Subscribers {
    /// A store of 0.3 is not asked again while it has subscriptions.
    fn takes_more(&self) -> bool {
        matches!(self.ended, None | Some(RpcError::Unimplemented(_)))
            && self.by_id.len() < SUBSCRIPTIONS_MAX
            && !self.is_misdirected
    }
}

impl Reader {
    async fn run(self, mut responses: FollowStream) {
        let error = loop {
            match next_of(&mut responses).await {
                Ok(response) => self.deliver(response).await,
                Err(error) => break error,
            }
        };
        self.subscribers.lock().ended = Some(error);
    }

    async fn deliver(&self, mut response: FollowResponse) {
        let events: usize = response.updates.iter().flat_map(|it| &it.response).map(|it| it.events.len()).sum();
        let bytes = response.encoded_len() + (events + response.updates.len()) * ITEM_BYTES;
        let room = self.window.clone().acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX).min(WINDOW_BYTES));
        let room = Arc::new(room.await.expect("the window is never closed"));
        if failpoint::is_on(FEED_MERGES_UPDATES) {
            response.updates.dedup_by_key(|update| update.id);
        }
        let mut subscribers = self.subscribers.lock();
        for FollowUpdate { id, response, code, message } in response.updates {
            let error = response.as_ref().and_then(|response| response.region_error.as_ref());
            subscribers.is_misdirected |= error.is_some_and(|error| error.store_not_match.is_some());
            let is_last = response.is_none() || error.is_some();
            let response = response.ok_or_else(|| failure(&Status::new(code.into(), message)));
            let is_sent = subscribers.by_id.get(&id).is_some_and(|it| it.send((response, room.clone())).is_ok());
            if is_last || !is_sent {
                subscribers.by_id.remove(&id);
            }
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut subscribers = self.subscribers.lock();
        subscribers.ended.get_or_insert_with(closed);
        subscribers.by_id.clear();
    }
}

impl Subscription {
    /// The next response. None follows an error or a region error.
    pub(super) async fn next(&mut self) -> Result<SubscribeResponse, RpcError> {
        if let Some((response, _room)) = self.deliveries.recv().await {
            return response;
        }
        let ended = self.shared.subscribers.lock().ended.clone();
        match ended.unwrap_or_else(closed) {
            RpcError::Unimplemented(_) => next_of(&mut self.separate).await,
            error => Err(error),
        }
    }
}

async fn next_of<T, S: Stream<Item = Result<T, RpcError>> + Unpin>(responses: &mut S) -> Result<T, RpcError> {
    let next = timeout(SILENCE_MAX, responses.next()).await;
    next.map_err(|_| RpcError::Timeout(SILENCE_MAX.as_millis()))?.unwrap_or_else(|| Err(closed()))
}

fn closed() -> RpcError {
    RpcError::Disconnected("the store closed the stream".to_owned())
}
