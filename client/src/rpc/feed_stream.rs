//! Streams of changes over gRPC. Each feed has connections of its own: a consumer that stops reading fills their
//! flow-control windows, and must not stall other feeds or calls.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use nokv_proto::nokvpb::change_feed_client::ChangeFeedClient;
use nokv_proto::nokvpb::store_feed_client::StoreFeedClient;
use nokv_proto::nokvpb::{FollowRequest, FollowResponse, SubscribeRequest};
use nokv_transport::buffered::connect_lazy;
use nokv_transport::tls::Tls;
use nokv_transport::unary::UnaryChannel;
use nokv_transport::{Channel, Recipient};
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::{Code, Status};

use super::grpc::{GrpcOptions, classify};
use super::{FeedStream, FollowRequests, FollowStream, RpcError};

/// Streams on one connection; a node allows 2,048.
const STREAMS_MAX: usize = 1_024;
/// The largest response: one value, and the events before it.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// As often as a store responds when it has nothing to send.
const SIGN_OF_LIFE_EVERY: Duration = Duration::from_secs(1);

/// One stream for all `requests`.
pub(super) fn follow(
    options: &GrpcOptions,
    tls: Option<Tls>,
    recipient: Recipient,
    address: &str,
    requests: FollowRequests,
) -> FollowStream {
    let (endpoint, connect_timeout) = (options.endpoint(address), options.times.connect_timeout);
    let requests = Requests(requests);
    let opened = stream::once(async move {
        let channel = connect_lazy(&endpoint?, connect_timeout, tls.as_ref()).to(recipient);
        let has_arrived = Arc::<AtomicBool>::default();
        let channel = Watched { channel, has_arrived: has_arrived.clone() };
        let mut client = StoreFeedClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let responses = client.follow(requests).await.map_err(|status| classify(&status))?.into_inner();
        let responses = responses.map_err(move |status| {
            let _open = &client;
            classify(&status)
        });
        Ok::<_, RpcError>(with_signs_of_life(responses.boxed(), has_arrived))
    });
    opened.try_flatten().boxed()
}

/// Adds empty responses while a large one arrives, so that the store is not taken for silent.
fn with_signs_of_life(responses: FollowStream, has_arrived: Arc<AtomicBool>) -> FollowStream {
    let next = |(mut responses, has_arrived): (FollowStream, Arc<AtomicBool>)| async move {
        let response = loop {
            let next = timeout(SIGN_OF_LIFE_EVERY, responses.next()).await;
            match (next, has_arrived.swap(false, Ordering::Relaxed)) {
                (Ok(response), _) => break response?,
                (Err(_), true) => break Ok(FollowResponse::default()),
                (Err(_), false) => {}
            }
        };
        Some((response, (responses, has_arrived)))
    };
    stream::unfold((responses, has_arrived), next).boxed()
}

/// A channel that notes the arrival of each part of a response.
struct Watched {
    channel: Channel,
    has_arrived: Arc<AtomicBool>,
}

impl Service<Request<Body>> for Watched {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (response, has_arrived) = (self.channel.call(request), self.has_arrived.clone());
        let note = move |frame| {
            has_arrived.store(true, Ordering::Relaxed);
            frame
        };
        Box::pin(async move { Ok(response.await?.map(|body| Body::new(body.map_frame(note)))) })
    }
}

/// Hides the lifetime of the trait object, with which the compiler cannot prove that the call is `Send`.
struct Requests(FollowRequests);

impl Stream for Requests {
    type Item = FollowRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<FollowRequest>> {
        self.0.poll_next_unpin(cx)
    }
}

/// The connections of each feed to each store of 0.3. A connection closes with its last stream.
#[derive(Debug, Default)]
pub(super) struct FeedChannels(Mutex<BTreeMap<(String, u64), Weak<UnaryChannel>>>);

impl FeedChannels {
    pub(super) fn subscribe(
        &self,
        address: &str,
        feed: u64,
        request: SubscribeRequest,
        dial: impl FnOnce() -> Result<UnaryChannel, RpcError>,
    ) -> FeedStream {
        let channel = self.channel((address.to_owned(), feed), dial);
        let opened = stream::once(async move {
            let channel = channel?;
            let mut client =
                ChangeFeedClient::new(UnaryChannel::clone(&channel)).max_decoding_message_size(RESPONSE_BYTES_MAX);
            let responses = client.subscribe(request).await.map_err(|status| failure(&status))?.into_inner();
            Ok(responses.map_err(move |status| {
                let _open = &channel;
                failure(&status)
            }))
        });
        opened.try_flatten().boxed()
    }

    pub(super) fn retire(&self, address: &str) {
        self.0.lock().retain(|(known, _), _| known != address);
    }

    fn channel(
        &self,
        key: (String, u64),
        dial: impl FnOnce() -> Result<UnaryChannel, RpcError>,
    ) -> Result<Arc<UnaryChannel>, RpcError> {
        let mut channels = self.0.lock();
        channels.retain(|_, channel| (1..STREAMS_MAX).contains(&channel.strong_count()));
        if let Some(channel) = channels.get(&key).and_then(Weak::upgrade) {
            return Ok(channel);
        }
        let channel = Arc::new(dial()?);
        channels.insert(key, Arc::downgrade(&channel));
        Ok(channel)
    }
}

/// The error of a subscription.
pub(crate) fn failure(status: &Status) -> RpcError {
    match status.code() {
        // The cluster version does not enable the call.
        Code::FailedPrecondition => RpcError::Unimplemented(status.message().to_owned()),
        _ => classify(status),
    }
}
