//! Timestamps from `nokv tso` over one persistent HTTP connection: `GET /tso?batch=N` returns
//! `{"timestamp":first,"count":N}`. All NoKV timestamp servers support HTTP, but the stream that
//! [`crate::NetworkOracle`] prefers is cheaper.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1::SendRequest;
use hyper::header::HOST;
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use nokv_percolator::Timestamp;
use nokv_proto::errors::{ErrorCode, tag};
use nokv_transport::tls::{Protocol, Tls, dial};
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::queue::{OracleQueue, OracleTransport};
use crate::error::{InvalidInput, Result};
use crate::oracle::{OracleError, TimestampOracle};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: usize = 4 << 10;

/// A client of `nokv tso` over HTTP. Calls that arrive while a request is in flight are batched into the next one.
#[derive(Debug)]
pub struct HttpOracle {
    queue: OracleQueue<HttpTransport>,
}

/// Address and timeouts of the oracle.
#[derive(Clone, Debug)]
pub(crate) struct OracleTarget {
    /// HOST:PORT.
    pub(crate) authority: String,
    /// Path, which ends with `/tso`.
    pub(crate) path: String,
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
    /// True if the URL says `https`.
    pub(crate) is_secure: bool,
    pub(crate) tls: Option<Tls>,
}

#[derive(Deserialize)]
struct Answer {
    timestamp: u64,
    count: u32,
}

impl OracleTarget {
    /// # Errors
    /// [`InvalidInput::Address`] if the URL is invalid.
    pub(crate) fn parse(url: &str) -> Result<Self> {
        let bad = |reason: &str| InvalidInput::Address { address: url.to_owned(), reason: reason.to_owned() };
        let uri: Uri = url.parse().map_err(|error: hyper::http::uri::InvalidUri| bad(&error.to_string()))?;
        let is_secure = uri.scheme_str() == Some("https");
        if !is_secure && uri.scheme_str() != Some("http") {
            return Err(bad("the URL must begin with http:// or https://").into());
        }
        let authority = uri.authority().ok_or_else(|| bad("the URL has no host"))?;
        let authority = match authority.port() {
            Some(_) => authority.to_string(),
            None => format!("{authority}:{}", if is_secure { 443 } else { 80 }),
        };
        let path = format!("{}/tso", uri.path().trim_end_matches('/').trim_end_matches("/tso"));
        let (connect_timeout, request_timeout) = (CONNECT_TIMEOUT, REQUEST_TIMEOUT);
        Ok(OracleTarget { authority, path, connect_timeout, request_timeout, is_secure, tls: None })
    }

    pub(crate) fn set_tls(&mut self, tls: Option<Tls>) {
        self.tls = if self.is_secure { tls.map(|tls| tls.never_plain()) } else { tls };
    }

    /// Returns the client's TLS identity.
    ///
    /// # Errors
    /// Fails if the URL uses `https` and no identity is configured.
    pub(crate) fn tls(&self) -> std::result::Result<Option<&Tls>, OracleError> {
        if self.is_secure && self.tls.is_none() {
            let text = format!("https://{} requires certificates (`Options::tls`, --certs-dir)", self.authority);
            return Err(OracleError::Protocol(text));
        }
        Ok(self.tls.as_ref())
    }

    pub(crate) fn unavailable(&self, error: impl std::fmt::Display) -> OracleError {
        OracleError::Unavailable(format!("{}: {error}", self.authority))
    }
}

impl HttpOracle {
    /// An oracle at `url`, `http://host:port` (a path in front of `/tso` is kept). No connection is made yet.
    ///
    /// # Errors
    /// [`InvalidInput::Address`] if the URL is invalid.
    pub fn new(url: &str) -> Result<Self> {
        Ok(HttpOracle { queue: OracleQueue::new(HttpTransport::new(OracleTarget::parse(url)?)) })
    }

    /// Sets the connect timeout (default 1 s) and the request timeout (default 2 s), which also delays queued callers.
    /// Call it before the first timestamp is allocated.
    pub fn with_timeouts(mut self, connect: Duration, request: Duration) -> Self {
        let target = &mut self.queue.transport_mut().target;
        target.connect_timeout = connect;
        target.request_timeout = request;
        self
    }

    /// Enables TLS if an identity is given. Call it before the first timestamp is allocated.
    pub fn with_tls(mut self, tls: Option<Tls>) -> Self {
        self.queue.transport_mut().target.set_tls(tls);
        self
    }
}

impl TimestampOracle for HttpOracle {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, std::result::Result<Timestamp, OracleError>> {
        Box::pin(self.queue.timestamps(count))
    }
}

/// Sends timestamp requests over one HTTP connection. A clone opens its own connection.
#[derive(Debug)]
pub(crate) struct HttpTransport {
    target: OracleTarget,
    connection: Option<SendRequest<Empty<Bytes>>>,
}

impl Clone for HttpTransport {
    fn clone(&self) -> Self {
        HttpTransport::new(self.target.clone())
    }
}

impl OracleTransport for HttpTransport {
    /// Allocates timestamps. If the existing connection is broken, reconnects and retries once.
    async fn reserve(&mut self, count: u32) -> std::result::Result<Timestamp, OracleError> {
        let kept = self.connection.take().filter(|connection| !connection.is_closed());
        if let Some(mut kept) = kept
            && let Ok(answer) = timeout(self.target.request_timeout, self.ask(&mut kept, count)).await
            && !matches!(answer, Err(OracleError::Unavailable(_)))
        {
            self.connection = Some(kept);
            return check(&answer?, count);
        }
        let mut fresh = self.connect().await?;
        let answer = timeout(self.target.request_timeout, self.ask(&mut fresh, count))
            .await
            .map_err(|_| self.target.unavailable("request timed out"))??;
        self.connection = Some(fresh);
        check(&answer, count)
    }
}

impl HttpTransport {
    pub(crate) fn new(target: OracleTarget) -> Self {
        HttpTransport { target, connection: None }
    }

    async fn connect(&self) -> std::result::Result<SendRequest<Empty<Bytes>>, OracleError> {
        let target = &self.target;
        let tls = target.tls()?;
        let connect = || async {
            let stream = TcpStream::connect(&target.authority).await?;
            // With Nagle's algorithm, a request would wait for the TCP acknowledgement of the previous request.
            stream.set_nodelay(true)?;
            Ok(stream)
        };
        let stream = timeout(target.connect_timeout, dial(tls, &target.authority, Protocol::Http1, connect)).await;
        let stream = stream.map_err(|_| target.unavailable("connection timed out"))?;
        let stream = stream.map_err(|error| target.unavailable(error))?;
        let shaken = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = shaken.map_err(|error| target.unavailable(error))?;
        // The task ends when the sender is dropped or the server disconnects. The sender reports any error.
        tokio::spawn(async move { drop(connection.await) });
        Ok(sender)
    }

    async fn ask(
        &self,
        connection: &mut SendRequest<Empty<Bytes>>,
        count: u32,
    ) -> std::result::Result<Answer, OracleError> {
        let OracleTarget { authority, path, .. } = &self.target;
        let unavailable = |error: hyper::Error| self.target.unavailable(error);
        let request = Request::get(format!("{path}?batch={count}")).header(HOST, authority).body(Empty::new());
        let mut request = request.map_err(|error| OracleError::Protocol(error.to_string()))?;
        if let Some(token) = self.target.tls.as_ref().and_then(Tls::token) {
            token.show(request.headers_mut());
        }
        connection.ready().await.map_err(unavailable)?;
        let response = connection.send_request(request).await.map_err(unavailable)?;
        let status = response.status();
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| self.target.unavailable(error))?.to_bytes();
        if !status.is_success() {
            let text = format!("{status}: {}", body.escape_ascii());
            let is_rejected = status == hyper::StatusCode::UNAUTHORIZED;
            return Err(self.target.unavailable(if is_rejected {
                tag(ErrorCode::Unauthenticated, text)
            } else {
                text
            }));
        }
        serde_json::from_slice(&body)
            .map_err(|error| OracleError::Protocol(format!("{authority}: {error} in {}", body.escape_ascii())))
    }
}

fn check(answer: &Answer, count: u32) -> std::result::Result<Timestamp, OracleError> {
    if answer.count != count {
        return Err(OracleError::Protocol(format!("requested {count} timestamps, received {}", answer.count)));
    }
    Ok(Timestamp(answer.timestamp))
}
