//! `nokvpb.ChangeFeed`: checks a request, and runs its stream in a task of its own.
//! The task ends with the stream, or when the node stops.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use nokv_client::Client;
use nokv_engine::Engine;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::nokvpb::change_feed_server::ChangeFeed;
use nokv_proto::nokvpb::{SubscribeRequest, SubscribeResponse};
use nokv_proto::version::Feature;
use nokv_raftstore::{RegionError, RegionExt as _, RequestContext};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::End;
use super::outbox::Outbox;
use super::subscription::Subscription;
use crate::executor::Executor;
use crate::service::{ClusterCheck, RequestScope, request_context};

/// The memory of one stream.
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
}

impl<E: Engine> FeedService<E> {
    /// Serves the regions of `executor` until `stopping` is true. `client` resolves locks that were left.
    pub fn new(executor: Executor<E>, client: Option<Client>, stopping: watch::Receiver<bool>) -> Self {
        Self { executor, client, stopping, limits: FeedLimits::default(), cluster: Arc::default() }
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
        let keys = (request.start_key.clone(), request.end_key.clone());
        let (service, mut outbox) =
            (self.clone(), Outbox::new(sender, scope, keys, Timestamp(request.from_ts), self.limits.response_bytes));
        let work = async move {
            let Err(end) = service.serve(&request, &mut outbox).await;
            outbox.close(end).await;
        };
        (responses, work)
    }

    async fn serve(&self, request: &SubscribeRequest, outbox: &mut Outbox) -> Result<Infallible, End> {
        let SubscribeRequest { start_key, end_key, .. } = request;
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
        Subscription { executor, client, context, lower, upper, lag_bytes_max }.run(outbox).await
    }
}

#[tonic::async_trait]
impl<E: Engine> ChangeFeed for FeedService<E> {
    type SubscribeStream = ReceiverStream<Result<SubscribeResponse, Status>>;

    async fn subscribe(&self, request: Request<SubscribeRequest>) -> Result<Response<Self::SubscribeStream>, Status> {
        if let Err(error) = self.cluster.check(request.get_ref().context.as_ref()) {
            let (sender, responses) = mpsc::channel(1);
            let refusal = SubscribeResponse { region_error: Some(error), ..Default::default() };
            sender.try_send(Ok(refusal)).expect("a new channel has room");
            return Ok(Response::new(ReceiverStream::new(responses)));
        }
        let scope = RequestScope::of(&request)?;
        let (responses, work) = self.stream(request.into_inner(), scope);
        let mut stopping = self.stopping.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = work => {}
                _ = stopping.wait_for(|stop| *stop) => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}
