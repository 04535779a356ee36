//! Timestamps from a `pdpb.PD/Tso` stream, which costs much less per request than HTTP. If the server does not support
//! the stream, the client falls back to HTTP. `nokv tso` serves both protocols on one port.

use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_percolator::Timestamp;
use nokv_proto::pdpb::TsoResponse;
use nokv_transport::buffered;
use nokv_transport::tls::Tls;
use tokio::time::timeout;
use tonic::transport::Endpoint;

use super::http::{HttpTransport, OracleTarget};
use super::queue::{OracleQueue, OracleTransport};
use super::tso_stream::{TsoStream, first_of};
use crate::error::Result;
use crate::oracle::{OracleError, TimestampOracle};
use crate::rpc::grpc::{failure, innermost};

/// A client of a timestamp server: over a stream if the server supports it, otherwise over HTTP. Calls that arrive
/// while a request is in flight are batched into the next one.
#[derive(Debug)]
pub struct NetworkOracle {
    queue: OracleQueue<FallbackTransport>,
}

impl NetworkOracle {
    /// An oracle at `url`, `http://host:port`. No connection is made yet.
    ///
    /// # Errors
    /// [`crate::InvalidInput::Address`] if the URL is invalid.
    pub fn new(url: &str) -> Result<Self> {
        let target = OracleTarget::parse(url)?;
        let stream = StreamTransport { target: target.clone(), open: None };
        let transport = FallbackTransport { stream, http: HttpTransport::new(target), served: Served::NotKnown };
        Ok(NetworkOracle { queue: OracleQueue::new(transport) })
    }

    /// Sets the connect timeout (default 1 s) and the request timeout (default 2 s), which also delays queued callers.
    /// Call it before the first timestamp is allocated.
    pub fn with_timeouts(mut self, connect: Duration, request: Duration) -> Self {
        let transport = self.queue.transport_mut();
        let target =
            OracleTarget { connect_timeout: connect, request_timeout: request, ..transport.stream.target.clone() };
        transport.http = HttpTransport::new(target.clone());
        transport.stream.target = target;
        self
    }

    /// Enables TLS if an identity is given. Call it before the first timestamp is allocated.
    pub fn with_tls(mut self, tls: Option<Tls>) -> Self {
        let transport = self.queue.transport_mut();
        transport.stream.target.set_tls(tls);
        transport.http = HttpTransport::new(transport.stream.target.clone());
        self
    }
}

impl TimestampOracle for NetworkOracle {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, std::result::Result<Timestamp, OracleError>> {
        Box::pin(self.queue.timestamps(count))
    }
}

/// Protocol that the server supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Served {
    NotKnown,
    Stream,
    Http,
}

#[derive(Clone, Debug)]
struct FallbackTransport {
    stream: StreamTransport,
    http: HttpTransport,
    served: Served,
}

impl OracleTransport for FallbackTransport {
    async fn reserve(&mut self, count: u32) -> std::result::Result<Timestamp, OracleError> {
        let (served, answer) = match self.served {
            Served::Stream => (Served::Stream, self.stream.reserve(count).await),
            Served::Http => (Served::Http, self.http.reserve(count).await),
            Served::NotKnown => match self.stream.reserve(count).await {
                Err(OracleError::Unavailable(_)) => (Served::Http, self.http.reserve(count).await),
                answer => (Served::Stream, answer),
            },
        };
        // After a failure, detect the protocol again, because the server may have been replaced.
        self.served = if answer.is_ok() { served } else { Served::NotKnown };
        answer
    }
}

/// Sends timestamp requests over one stream. A clone opens its own stream.
#[derive(Debug)]
struct StreamTransport {
    target: OracleTarget,
    open: Option<TsoStream>,
}

impl Clone for StreamTransport {
    fn clone(&self) -> Self {
        StreamTransport { target: self.target.clone(), open: None }
    }
}

impl OracleTransport for StreamTransport {
    /// Allocates timestamps. If the existing stream is broken, reconnects and retries once.
    async fn reserve(&mut self, count: u32) -> std::result::Result<Timestamp, OracleError> {
        let kept = self.open.take();
        if let Some(mut kept) = kept
            && let Ok(answer) = self.ask(&mut kept, count).await
        {
            self.open = Some(kept);
            return first_of(&answer, count);
        }
        let mut fresh = self.connect().await?;
        let answer = self.ask(&mut fresh, count).await?;
        self.open = Some(fresh);
        first_of(&answer, count)
    }
}

impl StreamTransport {
    async fn connect(&self) -> std::result::Result<TsoStream, OracleError> {
        let target = &self.target;
        let tls = target.tls()?;
        let endpoint = Endpoint::from_shared(format!("http://{}", target.authority));
        let endpoint = endpoint.map_err(|error| target.unavailable(innermost(&error)))?;
        let opening = async {
            let channel = buffered::connect_by(&endpoint, target.connect_timeout, tls).await;
            let channel = channel.map_err(|error| target.unavailable(innermost(&error)))?;
            TsoStream::open(channel).await.map_err(|status| target.unavailable(failure(&status)))
        };
        let opening_timeout = target.connect_timeout.saturating_add(target.request_timeout);
        timeout(opening_timeout, opening).await.map_err(|_| target.unavailable("connection timed out"))?
    }

    async fn ask(&self, open: &mut TsoStream, count: u32) -> std::result::Result<TsoResponse, OracleError> {
        // Cluster id 0 matches any cluster. Only the server's URL is known here.
        let asked = timeout(self.target.request_timeout, open.ask(0, count, false)).await;
        let asked = asked.map_err(|_| self.target.unavailable("request timed out"))?;
        asked.map_err(|status| self.target.unavailable(failure(&status)))
    }
}
