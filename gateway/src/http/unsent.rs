//! A request stays in progress, for the connection limit, until the last chunk of its response is written.
//! Each chunk counts, because HTTP/2 keeps it, after the end of the body, until the client has room for it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use bytes::{Buf, Bytes};
use hyper::body::{Frame, SizeHint};
use nokv_transport::connections::InProgress;

/// The body of a response, or a chunk of it.
pub(super) struct Unsent<T> {
    data: T,
    request: Option<Arc<InProgress>>,
}

/// Keeps `request` until `response` is sent. An event stream never ends, and its client resumes it, so it is exempt.
pub(super) fn until_sent(response: Response, request: InProgress) -> Response<Unsent<Body>> {
    let ends = response.headers().get(CONTENT_TYPE).is_none_or(|it| !it.as_bytes().starts_with(b"text/event-stream"));
    response.map(|data| Unsent { data, request: ends.then(|| Arc::new(request)) })
}

impl hyper::body::Body for Unsent<Body> {
    type Data = Unsent<Bytes>;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let polled = Pin::new(&mut self.data).poll_frame(cx);
        polled.map_ok(|frame| frame.map_data(|data| Unsent { data, request: self.request.clone() }))
    }

    fn is_end_stream(&self) -> bool {
        self.data.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.data.size_hint()
    }
}

impl Buf for Unsent<Bytes> {
    fn remaining(&self) -> usize {
        self.data.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.data.chunk()
    }

    fn advance(&mut self, bytes: usize) {
        self.data.advance(bytes);
    }
}
