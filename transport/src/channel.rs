//! A connection for gRPC whose requests show the identity's token, if it has one.
//! It is tonic's, unless its [`Dialer`] has a [`Carrier`] that takes the place of the network.

use std::fmt::Debug;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
#[cfg(feature = "carrier")]
use futures_util::future::{Either, FutureExt as _};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::transport::channel::{Channel as TonicChannel, ResponseFuture};
use tonic::transport::{Endpoint, Error};

use crate::Recipient;
use crate::buffered::connect_lazy;
use crate::tls::{Tls, Token};

/// Takes calls to nodes in this process, for the simulator.
#[doc(hidden)]
pub trait Carrier: Debug + Send + Sync {
    /// Sends a request to `address`. It fails with a status if the node shows no sign of life for `silence_max`.
    fn send(
        self: Arc<Self>,
        address: &str,
        silence_max: Duration,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>>;
}

/// When a connection is given up.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// Timeout for connecting.
    pub connect: Duration,
    /// Interval between pings while a call is open.
    pub ping_every: Duration,
    /// Timeout of a ping.
    pub ping: Duration,
}

impl Patience {
    /// A call to a store may take minutes. Pings notice a node that is paused or cut off long before that.
    pub const STORE: Self =
        Self { connect: Duration::from_secs(3), ping_every: Duration::from_secs(5), ping: Duration::from_secs(15) };
}

/// Makes the channels to the nodes of a cluster.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    /// The identity towards them.
    pub tls: Option<Tls>,
    /// Replaces TCP, with the feature `carrier`.
    pub carrier: Option<Arc<dyn Carrier>>,
}

impl Dialer {
    /// A channel to HOST:PORT that connects when it is used.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if that is not an address.
    pub fn dial(&self, address: &str, patience: Patience) -> Result<Channel, Status> {
        #[cfg(feature = "carrier")]
        if let Some(carrier) = self.carrier.clone() {
            let (address, silence_max) = (address.into(), patience.ping_every + patience.ping);
            let inner = Inner::InProcess { carrier, address, silence_max };
            return Ok(Channel { inner, token: None, recipient: Recipient::default() });
        }
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| Status::invalid_argument(format!("{address}: {error}")))?;
        let endpoint = endpoint.http2_keep_alive_interval(patience.ping_every).keep_alive_timeout(patience.ping);
        Ok(connect_lazy(&endpoint, patience.connect, self.tls.as_ref()))
    }
}

/// A gRPC channel that adds the identity's token, if it has one, to each request.
#[derive(Clone, Debug)]
pub struct Channel {
    inner: Inner,
    token: Option<Token>,
    recipient: Recipient,
}

#[derive(Clone, Debug)]
enum Inner {
    Tcp(TonicChannel),
    #[cfg(feature = "carrier")]
    InProcess {
        carrier: Arc<dyn Carrier>,
        address: Arc<str>,
        silence_max: Duration,
    },
}

impl Channel {
    pub(crate) fn new(inner: TonicChannel, tls: Option<&Tls>) -> Self {
        Self { inner: Inner::Tcp(inner), token: tls.and_then(Tls::token).cloned(), recipient: Recipient::default() }
    }

    /// The same channel, whose calls only `recipient` executes, also after it has reconnected. Its connection outlives
    /// a refusal: whoever keeps a channel dials a new one after a failure.
    #[doc(hidden)]
    #[must_use]
    pub fn to(self, recipient: Recipient) -> Self {
        Self { recipient, ..self }
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Error;
    // Released programs may name this type.
    #[cfg(not(feature = "carrier"))]
    type Future = ResponseFuture;
    #[cfg(feature = "carrier")]
    type Future = Either<ResponseFuture, BoxFuture<'static, Result<Response<Body>, Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        match &mut self.inner {
            Inner::Tcp(channel) => channel.poll_ready(cx),
            #[cfg(feature = "carrier")]
            Inner::InProcess { .. } => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        self.recipient.add_to(request.headers_mut());
        if let Some(token) = &self.token {
            token.show(request.headers_mut());
        }
        match &mut self.inner {
            #[cfg(not(feature = "carrier"))]
            Inner::Tcp(channel) => channel.call(request),
            #[cfg(feature = "carrier")]
            Inner::Tcp(channel) => Either::Left(channel.call(request)),
            #[cfg(feature = "carrier")]
            Inner::InProcess { carrier, address, silence_max } => {
                Either::Right(carrier.clone().send(address, *silence_max, request).map(Ok).boxed())
            }
        }
    }
}
