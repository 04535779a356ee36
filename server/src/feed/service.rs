//! `nokvpb.ChangeFeed` and `nokvpb.StoreFeed`: checks a request, and runs its subscription in a task of its own.
//! The task ends with the subscription, or when the node stops.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, StreamExt as _};
use nokv_client::Client;
use nokv_engine::Engine;
use nokv_percolator::Key;
use nokv_proto::nokvpb::change_feed_server::ChangeFeed;
use nokv_proto::nokvpb::store_feed_server::StoreFeed;
use nokv_proto::nokvpb::{FollowRequest, SubscribeRequest, SubscribeResponse};
use nokv_proto::version::Feature;
use nokv_raftstore::{RegionError, RegionExt as _, RequestContext};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::End;
use super::lock_table::LockMemory;
use super::outbox::{Outbox, Sink, Subscriber};
use super::shared_stream::{FollowResponses, SharedStream};
use super::subscription::Subscription;
use crate::executor::Executor;
use crate::response_memory::Connection;
use crate::service::{ClusterCheck, RequestScope, request_context};

/// Subscriptions that are served on one stream at a time.
const SUBSCRIPTIONS_MAX: usize = 16_384;

/// The memory of one subscription.
#[derive(Clone, Copy, Debug)]
pub struct FeedLimits {
    /// How far it may lag behind its region, in bytes of applied batches. Default 64 MiB.
    pub lag_bytes_max: usize,
    /// A response is sent once its events have this size. Default 256 KiB.
    pub response_bytes: usize,
}

impl Default for FeedLimits {
    fn default() -> Self {
        Self { lag_bytes_max: 64 << 20, response_bytes: 256 << 10 }
    }
}

/// The responses of one stream.
pub type Responses = mpsc::Receiver<Result<SubscribeResponse, Status>>;

/// The change feeds of a store.
#[derive(Clone, Debug)]
pub struct FeedService<E: Engine> {
    executor: Executor<E>,
    client: Option<Client>,
    stopping: watch::Receiver<bool>,
    limits: FeedLimits,
    cluster: Arc<ClusterCheck>,
    /// The memory of all lock tables.
    lock_bytes: Arc<AtomicUsize>,
}

impl<E: Engine> FeedService<E> {
    /// Serves the regions of `executor` until `stopping` is true. `client` resolves locks that were left.
    pub fn new(executor: Executor<E>, client: Option<Client>, stopping: watch::Receiver<bool>) -> Self {
        Self {
            executor,
            client,
            stopping,
            limits: FeedLimits::default(),
            cluster: Arc::default(),
            lock_bytes: Arc::default(),
        }
    }

    /// The same, refusing requests for other clusters.
    pub(crate) fn of_cluster(self, cluster: Arc<ClusterCheck>) -> Self {
        Self { cluster, ..self }
    }

    /// The same with other limits.
    #[must_use]
    pub fn with_limits(self, limits: FeedLimits) -> Self {
        Self { limits, ..self }
    }

    /// The responses to `request`, and the work that produces them, which the caller spawns.
    pub fn stream(
        &self,
        request: SubscribeRequest,
        scope: RequestScope,
    ) -> (Responses, impl Future<Output = ()> + Send + use<E>) {
        let (sender, responses) = mpsc::channel(1);
        (responses, self.work(request, Sink::Own(sender), Subscriber { scope, connection: None }))
    }

    /// The responses to all `requests`, on one stream. `spawn` runs the tasks that produce them.
    #[doc(hidden)]
    pub fn shared_stream(
        &self,
        requests: BoxStream<'static, Result<FollowRequest, Status>>,
        scope: RequestScope,
        spawn: impl Fn(BoxFuture<'static, ()>) + Clone + Send + 'static,
    ) -> FollowResponses {
        self.share(requests, Subscriber { scope, connection: None }, spawn)
    }

    fn share(
        &self,
        mut requests: BoxStream<'static, Result<FollowRequest, Status>>,
        subscriber: Subscriber,
        spawn: impl Fn(BoxFuture<'static, ()>) + Clone + Send + 'static,
    ) -> FollowResponses {
        let (stream, responses) = SharedStream::new(self.limits.response_bytes);
        let (service, places, spawn_reader) =
            (self.clone(), Arc::new(Semaphore::new(SUBSCRIPTIONS_MAX)), spawn.clone());
        spawn_reader(Box::pin(async move {
            while let Ok(place) = places.clone().acquire_owned().await {
                let request = tokio::select! {
                    biased;
                    () = stream.closed() => None,
                    request = requests.next() => request,
                };
                let FollowRequest { id, subscribe } = match request {
                    Some(Ok(request)) => request,
                    Some(Err(status)) => return stream.abort(status),
                    None => return,
                };
                let sink = Sink::Shared(stream.clone(), id);
                let work = service.work(subscribe.unwrap_or_default(), sink, subscriber.clone());
                spawn(Box::pin(async move {
                    work.await;
                    drop(place);
                }));
            }
        }));
        responses
    }

    /// One subscription, to its end.
    fn work(&self, request: SubscribeRequest, sink: Sink, subscriber: Subscriber) -> BoxFuture<'static, ()> {
        let (service, mut outbox) = (self.clone(), Outbox::new(sink, subscriber, &request, self.limits.response_bytes));
        Box::pin(async move {
            let Err(end) = service.serve(&request, &mut outbox).await;
            outbox.close(end).await;
        })
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        let mut stopping = self.stopping.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = work => {}
                _ = stopping.wait_for(|stop| *stop) => {}
            }
        });
    }

    async fn serve(&self, request: &SubscribeRequest, outbox: &mut Outbox) -> Result<Infallible, End> {
        let SubscribeRequest { start_key, end_key, .. } = request;
        self.cluster.check(request.context.as_ref()).map_err(End::Region)?;
        outbox.check_permission()?;
        if !end_key.is_empty() && end_key <= start_key {
            return Err(Status::invalid_argument("end_key must be greater than start_key, or empty").into());
        }
        let context = request_context(request.context.as_ref())?;
        let raftstore = self.executor.raftstore();
        raftstore.cluster_version().require(Feature::ChangeFeed).map_err(Status::from)?;
        let led = raftstore.enter(&context)?;
        let lower = Key::encode(start_key).into_encoded();
        let upper = if end_key.is_empty() { Bytes::new() } else { Key::encode(end_key).into_encoded() };
        led.region.check_key(&lower)?;
        let region_end = &led.region.end_key;
        if !region_end.is_empty() && (end_key.is_empty() || *end_key > Key::first_from(region_end)) {
            return Err(RegionError::EpochNotMatch { current: vec![led.region.as_ref().clone()] }.into());
        }
        let upper = if region_end.is_empty() { upper } else { upper.min(region_end.clone()) };
        let context = RequestContext { term: led.term, epoch: Some(led.region.epoch()), ..context };
        let (executor, client, lag_bytes_max) = (self.executor.clone(), self.client.clone(), self.limits.lag_bytes_max);
        let lock_memory = LockMemory { bytes: self.lock_bytes.clone(), bytes_max: raftstore.observer_bytes_max() };
        Subscription { executor, client, context, lower, upper, lag_bytes_max, lock_memory }.run(outbox).await
    }
}

#[tonic::async_trait]
impl<E: Engine> ChangeFeed for FeedService<E> {
    type SubscribeStream = ReceiverStream<Result<SubscribeResponse, Status>>;

    async fn subscribe(&self, request: Request<SubscribeRequest>) -> Result<Response<Self::SubscribeStream>, Status> {
        let ((sender, responses), subscriber) = (mpsc::channel(1), subscriber_of(&request)?);
        self.spawn(self.work(request.into_inner(), Sink::Own(sender), subscriber));
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}

#[tonic::async_trait]
impl<E: Engine> StoreFeed for FeedService<E> {
    type FollowStream = FollowResponses;

    async fn follow(&self, request: Request<Streaming<FollowRequest>>) -> Result<Response<FollowResponses>, Status> {
        let (service, subscriber) = (self.clone(), subscriber_of(&request)?);
        Ok(Response::new(self.share(request.into_inner().boxed(), subscriber, move |work| service.spawn(work))))
    }
}

fn subscriber_of<T>(request: &Request<T>) -> Result<Subscriber, Status> {
    let connection = request.extensions().get::<Arc<Connection>>().cloned();
    Ok(Subscriber { scope: RequestScope::of(request)?, connection })
}
