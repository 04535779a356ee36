//! HTTP without a listener, for the simulator.
//! Requests enter where hyper hands them over, so only the parsing of HTTP itself is left out.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::body::Body;
use axum::http::{Error, Request, header};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http_body_util::BodyExt as _;

use super::HttpOptions;
use super::callers::Callers;
use super::routes::Api;
use super::serve::{From, answer};
use crate::Gateway;

/// The HTTP port of one gateway.
pub struct InMemoryHttp {
    api: Arc<Api>,
    callers: Arc<Callers>,
}

impl InMemoryHttp {
    /// A port with the default options.
    pub fn new(gateway: Gateway) -> Self {
        let options = HttpOptions::default();
        let api = Arc::new(Api { gateway, options, buckets: Arc::default() });
        Self { callers: Arc::new(Callers::new(api.clone())), api }
    }

    /// Serves one request. Returns the status, and the body unless that broke off.
    ///
    /// # Errors
    /// If the method, the path or a header is malformed.
    pub async fn call(
        &self,
        (method, path): (&str, &str),
        headers: &[(&str, &str)],
        body: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<(u16, Option<Bytes>), Error> {
        let head = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
        let head = headers.iter().fold(head, |head, (name, value)| head.header(*name, *value));
        let request = head.body(Body::from_stream(body.map(Ok::<_, Infallible>)))?;
        let from = Arc::new(From { address: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), peer: None });
        let Ok(response) = answer(self.api.clone(), self.callers.clone(), from, request).await;
        let status = response.status().as_u16();
        Ok((status, response.into_body().collect().await.ok().map(|body| body.to_bytes())))
    }
}

impl std::fmt::Debug for InMemoryHttp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InMemoryHttp").finish_non_exhaustive()
    }
}
