//! The router passes each request to the service that its path names. It calls the key-value services directly, because
//! tonic's router costs more than a cheap read does. All other services go through tonic's router.
//!
//! The memory of a response is charged to the request's connection. A service gets the caller from the request's
//! extensions, with `RequestScope::of`.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_engine::Engine;
use nokv_proto::pb::tiny_kv_server::{SERVICE_NAME as GO_CLIENT, TinyKvServer as GoClientServer};
use nokv_proto::tikvpb::tikv_server::{SERVICE_NAME as TIKV, TikvServer};
use nokv_proto::tinykvpb::tiny_kv_server::{SERVICE_NAME as TINY_KV, TinyKvServer};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::header::USER_AGENT;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;
use tonic::{Code, Status};

use super::cluster_check::RecipientCheck;
use super::node_calls::{check, refused};
use super::nokv_go::store::GoClientService;
use super::permissions::{Authorizer, NOT_ADMITTED, NoOldClients};
use super::tikv::TikvService;
use super::tinykv::TinyKvService;
use crate::response_memory::{Connection, Within, counted_body};

/// The delay before the router rejects a request that exceeds a limit.
const REFUSED_AFTER: Duration = Duration::from_secs(1);

/// All services of a node.
pub(super) struct Router<E: Engine> {
    pub(super) tinykv: TinyKvServer<TinyKvService<E>>,
    pub(super) tikv: TikvServer<TikvService<E>>,
    pub(super) go_client: GoClientServer<GoClientService<E>>,
    pub(super) others: Routes,
    pub(super) recipient: Arc<RecipientCheck<E>>,
    /// Checks the caller's permission for each call.
    pub(super) authorizer: Arc<Authorizer>,
    /// Set by `--no-old-clients`. NoKV's Rust client is then recognized only by its headers, not by its user agent.
    pub(super) no_old_clients: Option<NoOldClients>,
}

impl<E: Engine> Clone for Router<E> {
    fn clone(&self) -> Self {
        Self {
            tinykv: self.tinykv.clone(),
            tikv: self.tikv.clone(),
            go_client: self.go_client.clone(),
            others: self.others.clone(),
            recipient: self.recipient.clone(),
            authorizer: self.authorizer.clone(),
            no_old_clients: self.no_old_clients,
        }
    }
}

impl<E: Engine> Router<E> {
    /// Checks that the caller may make this call, and attaches the caller's identity (`RequestScope`) to the request.
    fn admit(&self, request: &mut Request<Body>, connection: &Connection) -> Result<(), Status> {
        // Check first that the request is meant for this cluster. A caller that has reached another cluster would
        // otherwise get a permission error, which it does not retry.
        self.recipient.check(request.headers())?;
        if let Some(peer) = connection.peer() {
            request.extensions_mut().insert(peer.clone());
            check(peer, request, &self.authorizer.access)
                .inspect_err(|denial| self.authorizer.note_denial(request, connection, denial))?;
            if let Some(audited) = self.authorizer.audited(request.uri().path(), connection) {
                request.extensions_mut().insert(audited);
            }
        }
        if let Some(scope) = self.authorizer.admit(request, connection)? {
            scope.attach_to(request.extensions_mut());
        }
        if let Some(marker) = self.no_old_clients {
            request.extensions_mut().insert(marker);
        }
        Ok(())
    }
}

impl<E: Engine> Service<Request<Body>> for Router<E> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Responding;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Some(connection) = request.extensions().get::<Arc<Connection>>().cloned() else {
            return Responding::refusal(None, &request, Status::permission_denied(NOT_ADMITTED));
        };
        self.recipient.check_name(request.uri(), &connection);
        if takes_small_only(&request) {
            connection.keep_responses_small();
        }
        if let Err(status) = self.admit(&mut request, &connection) {
            return Responding::refusal(Some(connection), &request, status);
        }
        let response = match request.uri().path().split('/').nth(1) {
            Some(TINY_KV) => self.tinykv.call(request),
            Some(TIKV) => self.tikv.call(request),
            Some(GO_CLIENT) => self.go_client.call(request),
            _ => Box::pin(self.others.call(request)),
        };
        Responding(Within::new(Some(connection), response))
    }
}

/// True if the caller may be NoKV's Rust client, of any release. That client sends no user agent on unary calls, and
/// tonic's user agent on streams. Large responses to that client are replaced with an error: a large response would
/// break its stream, whereas the error makes the client request less data.
fn takes_small_only(request: &Request<Body>) -> bool {
    request.headers().get(USER_AGENT).is_none_or(|agent| {
        agent.as_bytes().starts_with(b"tonic/") && request.uri().path() == "/tikvpb.Tikv/BatchCommands"
    })
}

/// A request in flight.
pub(super) struct Responding(Within<BoxFuture<'static, Result<Response<Body>, Infallible>>>);

impl Responding {
    fn refusal(connection: Option<Arc<Connection>>, request: &Request<Body>, status: Status) -> Self {
        // Delay a rejection for an exceeded limit, because some clients retry without a backoff.
        let wait = if status.code() == Code::ResourceExhausted { REFUSED_AFTER } else { Duration::ZERO };
        let refused = refused(request, status);
        let later = async move {
            tokio::time::sleep(wait).await;
            Ok(refused)
        };
        Self(Within::new(connection, Box::pin(later)))
    }
}

impl Future for Responding {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Ok(response) = ready!(Pin::new(&mut self.0).poll(cx));
        Poll::Ready(Ok(match self.0.counting() {
            Some(connection) => response.map(|body| counted_body(connection.clone(), body)),
            None => response,
        }))
    }
}
