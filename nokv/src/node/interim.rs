//! What the gRPC port answers while a node starts: that it is alive, and what it waits for.
//! During a quick start nothing is accepted, so early callers wait in the listen backlog and are then served.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use nokv_proto::nokvpb::diagnostics_server::{Diagnostics, DiagnosticsServer};
use nokv_proto::nokvpb::{CollectRequest, CollectResponse, ExamineRequest, NodeReport, PingRequest, PingResponse};
use nokv_server::readiness::Readiness;
use nokv_server::secure_listener::{Caller, SecureListener};
use nokv_transport::Recipient;
use nokv_transport::tls::Tls;
use slog::Logger;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tonic::Status;
use tonic::codegen::Service as _;
use tonic::service::Routes;

use super::certificates::keep_current;
use super::diagnostics::unix_ms;

/// The longest time for which callers are left in the backlog.
const QUICK_START: Duration = Duration::from_secs(5);

/// The server of a node that is starting. Clones are the same.
#[derive(Clone, Debug, Default)]
pub(super) struct Interim {
    pub(super) readiness: Readiness,
    services: Arc<OnceLock<Router>>,
    is_needed: Arc<Notify>,
    awaits_init: Arc<AtomicBool>,
}

impl Interim {
    /// Gives callers this reason from now on.
    pub(super) fn waits_for(&self, reason: &str) {
        self.readiness.deny(reason);
        self.is_needed.notify_one();
    }

    /// Records whether the node has found no cluster to join. A script waits for that state before `nokv cluster init`.
    pub(super) fn set_awaits_init(&self, awaits_init: bool) {
        self.awaits_init.store(awaits_init, Ordering::Relaxed);
    }

    /// Serves `routes` until the node runs; behind TLS, only to callers with a certificate. The first call counts.
    pub(super) fn serve_also(&self, routes: Routes) {
        let readiness = self.readiness.clone();
        let others = move |request: Request| std::future::ready(refusal(&readiness, &request));
        self.services.get_or_init(|| routes.into_axum_router().fallback(others));
        self.is_needed.notify_one();
    }

    /// Whether it is an empty node that waits for a cluster.
    pub(super) fn awaits_cluster(&self) -> bool {
        self.services.get().is_some()
    }

    /// Serves until the sender of `starting` is dropped, and then closes its connections gracefully.
    pub(super) async fn serve(
        self,
        listener: TcpListener,
        tls: Option<Tls>,
        mut starting: watch::Receiver<()>,
        log: Logger,
    ) {
        tokio::select! {
            biased;
            _ = starting.changed() => return,
            _ = timeout(QUICK_START, self.is_needed.notified()) => {}
        }
        let Ok(listener) = SecureListener::of_starting_node(listener, tls.clone(), log.clone()) else { return };
        let reloading = tls.map(|tls| tokio::spawn(keep_current(tls, log)));
        let ping = Router::new().route_service("/nokvpb.Diagnostics/Ping", DiagnosticsServer::new(self.clone()));
        let router = ping.fallback(others).with_state(self).into_make_service_with_connect_info::<Caller>();
        let started = async move {
            let _ = starting.changed().await;
            reloading.iter().for_each(tokio::task::JoinHandle::abort);
        };
        // Its listener never fails.
        let _ = axum::serve(listener, router).with_graceful_shutdown(started).await;
    }
}

async fn others(
    State(interim): State<Interim>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    mut request: Request,
) -> Response {
    let is_known = caller.peer.as_ref().is_none_or(|peer| peer.is_identified() && !peer.is_proxied());
    let Some(mut services) = interim.services.get().filter(|_| is_known).cloned() else {
        return refusal(&interim.readiness, &request);
    };
    if let Some(peer) = caller.peer {
        request.extensions_mut().insert(peer);
    }
    services.call(request).await.into_response()
}

fn unavailable(readiness: &Readiness) -> Status {
    Recipient::refusal(format!("this node does not serve yet: {}", readiness.reason().unwrap_or_default()))
}

fn refusal(readiness: &Readiness, request: &Request) -> Response {
    let status = unavailable(readiness);
    match request.headers().get(header::CONTENT_TYPE) {
        Some(kind) if kind.as_bytes().starts_with(b"application/grpc") => status.into_http(),
        _ => (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", status.message())).into_response(),
    }
}

#[tonic::async_trait]
impl Diagnostics for Interim {
    async fn ping(&self, _: tonic::Request<PingRequest>) -> Result<tonic::Response<PingResponse>, Status> {
        Ok(tonic::Response::new(PingResponse {
            unix_ms: unix_ms(),
            // By this, `nokv health --ready` of release 0.3 fails.
            regions_without_leader: 1,
            unready_reason: Some(self.readiness.reason().unwrap_or_default()),
            starting: !self.awaits_init.load(Ordering::Relaxed),
            ..PingResponse::default()
        }))
    }

    async fn examine(&self, _: tonic::Request<ExamineRequest>) -> Result<tonic::Response<NodeReport>, Status> {
        Err(unavailable(&self.readiness))
    }

    async fn collect(&self, _: tonic::Request<CollectRequest>) -> Result<tonic::Response<CollectResponse>, Status> {
        Err(unavailable(&self.readiness))
    }
}
