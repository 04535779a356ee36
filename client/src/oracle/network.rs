//! Timestamps from a server of `pdpb.PD/Tso`, a stream of requests and responses that costs a fraction of a request
//! over HTTP; and from a server that has only HTTP, by HTTP. `nokv tso` has both on one port.

use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_percolator::Timestamp;
use nokv_proto::pdpb::TsoResponse;
use nokv_transport::buffered;
use nokv_transport::tls::Tls;
use tokio::time::timeout;
use tonic::transport::Endpoint;

use super::http::{HttpWay, OracleTarget};
use super::queue::{OracleQueue, Way};
use super::tso_stream::{TsoStream, first_of};
use crate::error::Result;
use crate::oracle::{OracleError, TimestampOracle};
use crate::rpc::grpc::{failure, innermost};

/// A client of a timestamp server: over a stream if the server supports it, otherwise over HTTP. Calls that arrive
/// while a request is in flight are batched into the next one.
#[derive(Debug)]
pub struct NetworkOracle {
    queue: OracleQueue<EitherWay>,
}

impl NetworkOracle {
    /// An oracle at `url`, `http://host:port`. No connection is made yet.
    ///
    /// # Errors
    /// [`crate::InvalidInput::Address`] if the URL is invalid.
    pub fn new(url: &str) -> Result<Self> {
        let target = OracleTarget::parse(url)?;
        let stream = StreamWay { target: target.clone(), open: None };
        let way = EitherWay { stream, http: HttpWay::new(target), served: Served::NotKnown };
        Ok(NetworkOracle { queue: OracleQueue::new(way) })
    }

    /// Sets the connect timeout (default 1 s) and the request timeout (default 2 s), which also delays queued callers.
    /// Call it before the first timestamp is allocated.
    pub fn with_timeouts(mut self, connect: Duration, request: Duration) -> Self {
        let way = self.queue.way_mut();
        let target = OracleTarget { connect_timeout: connect, request_timeout: request, ..way.stream.target.clone() };
        way.http = HttpWay::new(target.clone());
        way.stream.target = target;
        self
    }

    /// Enables TLS if an identity is given. Call it before the first timestamp is allocated.
    pub fn with_tls(mut self, tls: Option<Tls>) -> Self {
        let way = self.queue.way_mut();
        way.stream.target.set_tls(tls);
        way.http = HttpWay::new(way.stream.target.clone());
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
struct EitherWay {
    stream: StreamWay,
    http: HttpWay,
    served: Served,
}

impl Way for EitherWay {
    async fn reserve(&mut self, count: u32) -> std::result::Result<Timestamp, OracleError> {
        let (served, answer) = match self.served {
            Served::Stream => (Served::Stream, self.stream.reserve(count).await),
            Served::Http => (Served::Http, self.http.reserve(count).await),
            Served::NotKnown => match self.stream.reserve(count).await {
                Err(OracleError::Unavailable(_)) => (Served::Http, self.http.reserve(count).await),
                answer => (Served::Stream, answer),
            },
        };
        // After a failure it may be another server, that serves otherwise.
        self.served = if answer.is_ok() { served } else { Served::NotKnown };
        answer
    }
}

/// Requests over one stream. A clone opens its own.
#[derive(Debug)]
struct StreamWay {
    target: OracleTarget,
    open: Option<TsoStream>,
}

impl Clone for StreamWay {
    fn clone(&self) -> Self {
        StreamWay { target: self.target.clone(), open: None }
    }
}

impl Way for StreamWay {
    /// Reserves timestamps. A kept stream that turns out to be dead is replaced once.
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

impl StreamWay {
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
        // Whichever cluster it is: the URL is all that is known of it.
        let asked = timeout(self.target.request_timeout, open.ask(0, count, false)).await;
        let asked = asked.map_err(|_| self.target.unavailable("request timed out"))?;
        asked.map_err(|status| self.target.unavailable(failure(&status)))
    }
}
