//! HTTP ports behind TLS, for `axum::serve`: handshakes run beside each other, so that a slow client does not keep the
//! next one waiting. Requests find who has sent them in their extensions: `Peer::of`.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::extract::Request;
use axum::extract::connect_info::Connected;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::serve::{IncomingStream, Listener};
use futures_util::future::Either;
use nokv_transport::Seldom;
use nokv_transport::connections::Gate;
use nokv_transport::grpc::refuse_raft;
use nokv_transport::tls::{Peer, Stream, Tls, is_lost};
use slog::{Logger, warn};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tonic::codegen::Service;

use crate::access::{Access, is_guessing};
use crate::audit::{Audit, AuditedPage};

/// Connections that are ready and not taken yet.
const READY_MAX: usize = 64;
/// The name of the port to which other nodes connect.
const NODE_PORT: &str = "grpc";

/// A listener whose connections are encrypted, if there is an identity.
#[derive(Debug)]
pub struct SecureListener {
    ready: Receiver<(Stream, SocketAddr)>,
    address: SocketAddr,
}

impl SecureListener {
    /// Accepts connections from now on, in a task that ends with this; they are counted as those of `port`. To be
    /// called within a tokio runtime.
    ///
    /// # Errors
    /// If the system does not know the listener's address.
    pub fn new(listener: TcpListener, tls: Option<Tls>, port: &'static str, log: Logger) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let (sender, ready) = channel(READY_MAX);
        tokio::spawn(accept_all(listener, (tls, port), sender, log));
        Ok(Self { ready, address })
    }

    /// The same for the gRPC port of a node that does not run yet. Other nodes' Raft connections are refused.
    #[doc(hidden)]
    pub fn of_starting_node(listener: TcpListener, tls: Option<Tls>, log: Logger) -> io::Result<Self> {
        Self::new(listener, tls, NODE_PORT, log)
    }
}

async fn accept_all(
    listener: TcpListener,
    (tls, port): (Option<Tls>, &'static str),
    ready: Sender<(Stream, SocketAddr)>,
    log: Logger,
) {
    let (gate, refusals) = (Gate::new(port), Arc::new(Seldom::default()));
    loop {
        let accepted = tokio::select! {
            biased;
            () = ready.closed() => return,
            accepted = gate.accept(&listener) => accepted,
        };
        let Ok((stream, from, Some(slot))) = accepted else { continue };
        // Without it an answer waits for the acknowledgement of the one before. One that refuses is dead anyway.
        let _ = stream.set_nodelay(true);
        let (tls, ready, log, refusals) = (tls.clone(), ready.clone(), log.clone(), refusals.clone());
        tokio::spawn(async move {
            let handshake = async {
                let stream = begin(stream, tls.as_ref(), port).await?;
                if port == NODE_PORT { refuse_raft(stream, "the node is starting").await } else { Ok(stream) }
            };
            match slot.establish(handshake).await {
                // Nobody waits for it once the server has stopped.
                Ok(stream) => drop(ready.send((stream, from)).await),
                Err(error) if is_lost(&error) => {}
                Err(error) if refusals.is_due(&format!("{error} {}", from.ip())) => {
                    warn!(log, "TLS handshake failed; closed the incoming connection"; "port" => port, "from" => %from,
                          "why" => %error);
                }
                Err(_) => {}
            }
        });
    }
}

/// An accepted connection, behind TLS if there is an identity. It breaks once its certificate is not valid any more.
pub(crate) async fn begin(stream: TcpStream, tls: Option<&Tls>, port: &'static str) -> io::Result<Stream> {
    match tls {
        Some(tls) => Ok(tls.receive(stream, port).await?.until_ended()),
        None => Ok(Stream::plain(stream)),
    }
}

impl Listener for SecureListener {
    type Io = Stream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Stream, SocketAddr) {
        match self.ready.recv().await {
            Some(accepted) => accepted,
            // The runtime ends.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// Pages that learn who asks for them, for `axum::serve`; and the users whose tokens count there.
#[derive(Clone, Debug)]
pub struct Pages(pub Router, pub Access);

/// The same, with an audit log for their denials, and a test for the paths that are served without credentials.
#[derive(Clone, Debug)]
pub struct AuditedPages(pub Pages, pub Audit, pub fn(&str) -> bool);

/// The other end of a connection, for axum's `ConnectInfo`.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Caller {
    /// `None` without TLS.
    pub peer: Option<Arc<Peer>>,
    address: SocketAddr,
}

impl Connected<IncomingStream<'_, SecureListener>> for Caller {
    fn connect_info(stream: IncomingStream<'_, SecureListener>) -> Self {
        Self { peer: stream.io().peer().cloned(), address: *stream.remote_addr() }
    }
}

impl AuditedPages {
    /// Serves one request.
    #[doc(hidden)]
    pub async fn answer(&self, caller: Caller, request: Request) -> Response {
        self.of(caller).call(request).await.into_response()
    }

    fn of(&self, caller: Caller) -> PagesFor {
        PagesFor { audit: Some(AuditedPage(self.1.clone(), caller.address)), is_public: self.2, ..self.0.of(caller) }
    }
}

/// Pages for one connection.
#[derive(Clone, Debug)]
pub struct PagesFor {
    pages: Router,
    access: Access,
    peer: Option<Arc<Peer>>,
    audit: Option<AuditedPage>,
    is_public: fn(&str) -> bool,
}

impl Pages {
    fn of(&self, Caller { peer, .. }: Caller) -> PagesFor {
        PagesFor { pages: self.0.clone(), access: self.1.clone(), peer, audit: None, is_public: |_| false }
    }
}

impl Service<IncomingStream<'_, SecureListener>> for AuditedPages {
    type Response = PagesFor;
    type Error = Infallible;
    type Future = Ready<Result<PagesFor, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, stream: IncomingStream<'_, SecureListener>) -> Self::Future {
        ready(Ok(self.of(Caller::connect_info(stream))))
    }
}

impl Service<IncomingStream<'_, SecureListener>> for Pages {
    type Response = PagesFor;
    type Error = Infallible;
    type Future = Ready<Result<PagesFor, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, stream: IncomingStream<'_, SecureListener>) -> Self::Future {
        ready(Ok(self.of(Caller::connect_info(stream))))
    }
}

impl Service<Request> for PagesFor {
    type Response = <Router as Service<Request>>::Response;
    type Error = Infallible;
    type Future = Either<<Router as Service<Request>>::Future, Ready<Result<Self::Response, Infallible>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        <Router as Service<Request>>::poll_ready(&mut self.pages, cx)
    }

    fn call(&mut self, mut request: Request) -> Self::Future {
        if let Some(audit) = &self.audit {
            request.extensions_mut().insert(audit.clone());
        }
        if let Some(peer) = &self.peer {
            if peer.may_only_probe() {
                const WHY: &str = "this page requires a client certificate; only the probes need none";
                self.audit.iter().for_each(|AuditedPage(audit, from)| audit.note_handshake(*from, WHY));
                let refusal = (StatusCode::UNAUTHORIZED, [(header::CONNECTION, "close")], WHY);
                return Either::Right(ready(Ok(refusal.into_response())));
            }
            request.extensions_mut().insert(peer.clone());
            if !self.access.is_identified(request.headers(), peer) && !(self.is_public)(request.uri().path()) {
                let refusal = self.access.unidentified(request.headers(), Some(peer));
                let text = refusal.message().to_owned();
                if !is_guessing(&refusal) {
                    AuditedPage::note_denial(&request, None, &text);
                }
                return Either::Right(ready(Ok((StatusCode::UNAUTHORIZED, text).into_response())));
            }
        }
        Either::Left(self.pages.call(request))
    }
}
