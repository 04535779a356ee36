//! The calls of the change feed over gRPC. Each response is encoded into a buffer of its own, which counts as response
//! memory until it is sent. A stream of tonic's would keep a buffer as large as its largest response while it is open.

use std::convert::Infallible;

use axum::Router;
use axum::body::Body;
use axum::routing::post;
use bytes::{BufMut as _, Bytes};
use futures_util::{Stream, StreamExt as _, stream};
use http_body_util::BodyExt as _;
use nokv_engine::Engine;
use nokv_proto::codec::Codec;
use nokv_proto::nokvpb::change_feed_server::ChangeFeed;
use nokv_proto::nokvpb::store_feed_server::StoreFeed;
use prost::Message;
use tokio::sync::oneshot;
use tonic::codec::Codec as _;
use tonic::codegen::http;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::FeedService;
use crate::response_memory::count_body;

/// The compression flag and the length that precede a message.
const PREFIX_BYTES: usize = 5;

impl<E: Engine> FeedService<E> {
    /// `nokvpb.ChangeFeed` and `nokvpb.StoreFeed`.
    pub(crate) fn into_routes(self) -> Routes {
        let service = self.clone();
        let subscribe = move |request: http::Request<Body>| async move {
            respond(async { ChangeFeed::subscribe(&service, first_of(decode(request)).await?).await }.await)
        };
        let follow =
            move |request: http::Request<Body>| async move { respond(StoreFeed::follow(&self, decode(request)).await) };
        let router: Router = Router::new().route("/nokvpb.ChangeFeed/Subscribe", post(subscribe));
        Routes::from(router.route("/nokvpb.StoreFeed/Follow", post(follow)))
    }
}

fn decode<T: Message + Default + 'static>(request: http::Request<Body>) -> Request<Streaming<T>> {
    let decoder = Codec::<(), T>::default().decoder();
    Request::from_http(request.map(|body| Streaming::new_request(decoder, body, None, None)))
}

async fn first_of<T>(request: Request<Streaming<T>>) -> Result<Request<T>, Status> {
    let (metadata, extensions, mut messages) = request.into_parts();
    let message = messages.message().await?.ok_or_else(|| Status::invalid_argument("the request has no message"))?;
    Ok(Request::from_parts(metadata, extensions, message))
}

fn respond<T, S>(response: Result<Response<S>, Status>) -> http::Response<Body>
where
    T: Message + 'static,
    S: Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
{
    let messages = match response {
        Ok(response) => response.into_inner(),
        Err(status) => return status.into_http(),
    };
    count_body();
    let (fail, failure) = oneshot::channel::<Status>();
    let chunks = stream::unfold((messages, fail), |(mut messages, fail)| async move {
        match messages.next().await?.and_then(|message| encode(&message)) {
            Ok(chunk) => Some((Ok::<_, Infallible>(chunk), (messages, fail))),
            Err(status) => {
                let _ = fail.send(status);
                None
            }
        }
    });
    let trailers = async move {
        let (status, mut trailers) = (failure.await.unwrap_or_else(|_| Status::ok("")), http::HeaderMap::new());
        Some(status.add_header(&mut trailers).map(|()| trailers).map_err(axum::Error::new))
    };
    let mut response = http::Response::new(Body::new(Body::from_stream(chunks).with_trailers(trailers)));
    response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static("application/grpc"));
    response
}

fn encode(message: &impl Message) -> Result<Bytes, Status> {
    let bytes = message.encoded_len();
    let mut chunk = Vec::with_capacity(PREFIX_BYTES + bytes);
    chunk.put_u8(0);
    chunk.put_u32(u32::try_from(bytes).map_err(|_| Status::resource_exhausted("the response is too large"))?);
    message.encode(&mut chunk).map_err(|error| Status::internal(error.to_string()))?;
    Ok(chunk.into())
}
