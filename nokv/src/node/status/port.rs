//! The server of the status port, and its probes. They need no credentials, and say nothing but the verdict.
//! Every other request goes through the checks of [`AuditedPages`], once the node has its pages.

use std::io;
use std::time::Duration;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use nokv_engine::RocksEngine;
use nokv_server::secure_listener::{AuditedPages, Caller, SecureListener};
use nokv_transport::tls::Tls;
use serde_json::json;
use slog::Logger;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::pages::{Pages, refuse};
use crate::node::interim::Interim;

/// The paths of the probes.
pub(super) const PROBES: [&str; 3] = ["/health", "/livez", "/readyz"];
/// Time for which a request for another page waits for the node to start.
const START_WAIT_MAX: Duration = Duration::from_secs(10);

/// `None` while the node starts.
type Served = Option<(Pages<RocksEngine>, AuditedPages)>;

/// Serves until it is dropped.
#[derive(Debug)]
pub(in crate::node) struct StatusPort {
    served: watch::Sender<Served>,
    task: JoinSet<io::Result<()>>,
}

impl StatusPort {
    pub(in crate::node) fn open(
        listener: TcpListener,
        interim: Interim,
        tls: Option<&Tls>,
        log: &Logger,
    ) -> io::Result<Self> {
        let listener = SecureListener::new(listener, tls.map(Tls::for_probes), "status", log.clone())?;
        let ((served, state), [health, livez, readyz]) = (watch::channel(None), PROBES);
        let serving = move |served| serving(served, interim.awaits_cluster());
        let probes = Router::new().route(health, get(serving)).route(livez, get(live)).route(readyz, get(ready));
        let router = probes.fallback(page).with_state(state).into_make_service_with_connect_info::<Caller>();
        let mut task = JoinSet::new();
        task.spawn(axum::serve(listener, router).into_future());
        Ok(Self { served, task })
    }

    pub(super) fn serve(&self, pages: Pages<RocksEngine>, guarded: AuditedPages) {
        self.served.send_replace(Some((pages, guarded)));
    }

    pub(in crate::node) async fn stop(mut self) {
        self.task.shutdown().await;
    }
}

fn verdict(code: StatusCode, word: &str) -> Response {
    (code, Json(json!({ "status": word }))).into_response()
}

/// Rolling restarts wait for `/health`, so it fails while a node opens its data.
async fn serving(served: State<watch::Receiver<Served>>, awaits_cluster: bool) -> Response {
    let is_starting = served.borrow().is_none() && !awaits_cluster;
    if is_starting { verdict(StatusCode::SERVICE_UNAVAILABLE, "starting") } else { live(served).await }
}

async fn live(State(served): State<watch::Receiver<Served>>) -> Response {
    let Some((pages, _)) = &*served.borrow() else { return verdict(StatusCode::OK, "starting") };
    if *pages.stopping.borrow() {
        return verdict(StatusCode::SERVICE_UNAVAILABLE, "stopping");
    }
    if let Some(stalled_for) = pages.stall.stalled_for() {
        let body = json!({ "status": "stalled", "stalled_ms": stalled_for.as_millis() });
        return (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response();
    }
    verdict(StatusCode::OK, "ok")
}

async fn ready(State(served): State<watch::Receiver<Served>>) -> Response {
    let is_ready = served.borrow().as_ref().is_some_and(|(pages, _)| pages.is_ready());
    if is_ready { verdict(StatusCode::OK, "ok") } else { verdict(StatusCode::SERVICE_UNAVAILABLE, "unready") }
}

async fn page(
    State(mut served): State<watch::Receiver<Served>>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    request: Request,
) -> Response {
    let started = async { served.wait_for(Option::is_some).await.ok()?.as_ref().map(|(_, guarded)| guarded.clone()) };
    let Ok(Some(guarded)) = timeout(START_WAIT_MAX, started).await else {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, "the node is starting; see `nokv health --ready`");
    };
    guarded.answer(caller, request).await
}
