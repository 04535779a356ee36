//! The status port: what operators and their tools read, over HTTP. It only looks, and never changes anything.
//!
//! `GET /health` (503 while stopping or stalled), `/status` (JSON), `/metrics` (prometheus text), `/config` (for TiKV's
//! tools), `/digest?region=ID` (reads the whole region: one number for its bytes at an applied index). The larger ones
//! have files of their own; what they share is in `pages.rs`, and what each metric means in `help.rs`.
//! `/debug/vars` (expvar JSON) is in `vars.rs`.
//! `machine.rs` and `cluster.rs` add the metrics of the process and of placement's leader.

mod cluster;
mod digest;
mod help;
mod machine;
mod metrics;
mod pages;
mod regions;
mod vars;

use std::future::IntoFuture as _;

use axum::Router;
use axum::http::{StatusCode, Uri};
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::{MethodRouter, get};
use nokv_engine::RocksEngine;
use nokv_server::access::{Access, monitors_only};
use nokv_server::audit::Audit;
use nokv_server::secure_listener::{AuditedPages, Pages as PagesBehindTls, SecureListener};
use nokv_transport::tls::Tls;
use slog::Logger;
use tokio::net::TcpListener;

use super::dashboard::{Dashboard, is_public};
use super::permissions::Permissions;

pub(super) use self::pages::Pages;

type Route = fn() -> MethodRouter<Pages<RocksEngine>>;

/// Pages for who may monitor the cluster, and for every user.
const MONITORED: &[(&str, Route)] = &[
    ("/status", || get(regions::status)),
    ("/metrics", || get(metrics::metrics)),
    ("/config", || get(pages::config)),
    ("/debug/vars", || get(vars::vars)),
    ("/digest", || get(digest::digest_of_region)),
];
const OPEN: &[(&str, Route)] = &[("/health", || get(pages::health))];

/// The body of `/metrics`.
pub(super) async fn metrics_text(pages: Pages<RocksEngine>) -> String {
    let body = metrics::metrics(axum::extract::State(pages)).await.into_body();
    String::from_utf8_lossy(&axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default()).into_owned()
}

async fn unknown_path(uri: Uri) -> Response {
    let pages: Vec<&str> = OPEN.iter().chain(MONITORED).map(|(path, _)| *path).chain(["/ui/"]).collect();
    let problem = format!("page {} not found; available pages: {}", uri.path(), pages.join(", "));
    pages::refuse(StatusCode::NOT_FOUND, &problem)
}

/// The HTTP server of the status port.
#[derive(Debug)]
pub(super) struct StatusServer {
    router: Router,
    /// Users and their tokens.
    access: Access,
    audit: Audit,
}

impl StatusServer {
    pub(super) fn new(pages: Pages<RocksEngine>, permissions: &Permissions) -> Self {
        let access = permissions.access.clone();
        permissions.audit.dropped().into_iter().for_each(|counter| pages.count(counter));
        let served = |pages: &[(&str, Route)]| {
            pages.iter().fold(Router::new(), |router, (path, route)| router.route(path, route()))
        };
        let router = served(MONITORED)
            .route_layer(from_fn_with_state(access.clone(), monitors_only))
            .merge(served(OPEN))
            .fallback(unknown_path)
            .with_state(pages);
        Self { router, access, audit: permissions.audit.clone() }
    }

    /// The same with the dashboard.
    pub(super) fn with_dashboard(self, dashboard: Dashboard) -> Self {
        Self { router: dashboard.router().merge(self.router), ..self }
    }

    /// Serves until the task is aborted.
    pub(super) async fn serve(self, listener: TcpListener, tls: Option<Tls>, log: Logger) {
        let Ok(listener) = SecureListener::new(listener, tls, "status", log) else { return };
        let pages = AuditedPages(PagesBehindTls(self.router, self.access), self.audit, is_public);
        // It ends only if the listener fails for good; the store itself goes on without it.
        let _ = axum::serve(listener, pages).into_future().await;
    }
}
