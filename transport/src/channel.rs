//! A connection for gRPC whose requests show the identity's token, if it has one.
//! In all else it is tonic's.

use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Error;
use tonic::transport::channel::{Channel as TonicChannel, ResponseFuture};

use crate::tls::{Tls, Token};

/// A gRPC channel that adds the identity's token, if it has one, to each request.
#[derive(Clone, Debug)]
pub struct Channel {
    inner: TonicChannel,
    token: Option<Token>,
}

impl Channel {
    pub(crate) fn new(inner: TonicChannel, tls: Option<&Tls>) -> Self {
        Self { inner, token: tls.and_then(Tls::token).cloned() }
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> ResponseFuture {
        if let Some(token) = &self.token {
            token.show(request.headers_mut());
        }
        self.inner.call(request)
    }
}
