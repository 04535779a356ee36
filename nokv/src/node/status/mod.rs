//! The status port: what operators and their tools read, over HTTP. It only looks, and never changes anything.
//!
//! The probes are in `port.rs`. `GET /status` (JSON), `/metrics` (prometheus text), `/config` (for TiKV's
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
mod port;
mod regions;
mod vars;

use axum::Router;
use axum::http::{StatusCode, Uri};
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::{MethodRouter, get};
use nokv_engine::RocksEngine;
use nokv_server::access::{Access, monitors_only};
use nokv_server::audit::Audit;
use nokv_server::secure_listener::{AuditedPages, Pages as PagesBehindTls};

use super::dashboard::{Dashboard, is_public};
use super::permissions::Permissions;

pub(super) use self::pages::Pages;
pub(super) use self::port::StatusPort;

type Route = fn() -> MethodRouter<Pages<RocksEngine>>;

/// Pages for who may monitor the cluster.
const MONITORED: &[(&str, Route)] = &[
    ("/status", || get(regions::status)),
    ("/metrics", || get(metrics::metrics)),
    ("/config", || get(pages::config)),
    ("/debug/vars", || get(vars::vars)),
    ("/digest", || get(digest::digest_of_region)),
];

/// The body of `/metrics`.
pub(super) async fn metrics_text(pages: Pages<RocksEngine>) -> String {
    let body = metrics::metrics(axum::extract::State(pages)).await.into_body();
    String::from_utf8_lossy(&axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default()).into_owned()
}

async fn unknown_path(uri: Uri) -> Response {
    let pages: Vec<&str> =
        port::PROBES.into_iter().chain(MONITORED.iter().map(|(path, _)| *path)).chain(["/ui/"]).collect();
    let problem = format!("page {} not found; available pages: {}", uri.path(), pages.join(", "));
    pages::refuse(StatusCode::NOT_FOUND, &problem)
}

/// The pages of the status port that need credentials.
#[derive(Debug)]
pub(super) struct StatusServer {
    router: Router,
    pages: Pages<RocksEngine>,
    /// Users and their tokens.
    access: Access,
    audit: Audit,
}

impl StatusServer {
    pub(super) fn new(pages: Pages<RocksEngine>, permissions: &Permissions) -> Self {
        let access = permissions.access.clone();
        permissions.audit.dropped().into_iter().for_each(|counter| pages.count(counter));
        let router = MONITORED
            .iter()
            .fold(Router::new(), |router, (path, route)| router.route(path, route()))
            .route_layer(from_fn_with_state(access.clone(), monitors_only))
            .fallback(unknown_path)
            .with_state(pages.clone());
        Self { router, pages, access, audit: permissions.audit.clone() }
    }

    /// The same with the dashboard.
    pub(super) fn with_dashboard(self, dashboard: Dashboard) -> Self {
        Self { router: dashboard.router().merge(self.router), ..self }
    }

    /// Serves them from now on.
    pub(super) fn serve(self, port: &StatusPort) {
        port.serve(self.pages, AuditedPages(PagesBehindTls(self.router, self.access), self.audit, is_public));
    }
}
