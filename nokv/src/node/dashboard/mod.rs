//! The dashboard under `/ui/` on the status port. It is read-only. Its files are in `nokv/ui/`.
//!
//! ```text
//!   browser ──▶ assets.rs: the same files for everybody
//!      └──────▶ /ui/api/…, with `monitor` ──▶ sources.rs ──▶ the placement leader, and each store
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `assets.rs` | the embedded files, and the headers of all responses |
//! | `sources.rs` | calls to other nodes, each limited to two seconds |
//! | `cluster.rs`, `stores.rs`, `regions.rs` | JSON from placement; from the stores; about regions and the key map |
//! | `keys.rs` | keys with the names of their spaces, as `--redact-keys` allows them |
//!
//! The node makes its calls with its own permissions, so a page must check any permission above `monitor` itself.

mod assets;
mod cluster;
mod keys;
mod regions;
mod sources;
mod stores;

use axum::Router;
use axum::middleware::{from_fn_with_state, map_response};
use axum::routing::get;
use nokv_engine::RocksEngine;
use nokv_server::access::monitors_only;
use nokv_server::dashboard::History;
use nokv_server::placement::Placement;
use tonic::service::Routes;

pub(super) use self::assets::is_public;
pub(super) use self::sources::Sources;
use super::statistics::Collector;

/// A node's part in the dashboard. Cheap to clone.
#[derive(Clone)]
pub(super) struct Dashboard {
    sources: Sources,
    statistics: Collector,
    history: History<RocksEngine>,
}

impl Dashboard {
    pub(super) fn new(sources: Sources, statistics: Collector, placement: Option<Placement<RocksEngine>>) -> Self {
        Self { sources, statistics, history: History::new(placement) }
    }

    /// The gRPC service that the dashboards of all nodes call.
    pub(super) fn routes(&self) -> Routes {
        self.history.routes()
    }

    /// Keeps the history up to date, also on a node without a status port.
    pub(super) async fn record(self) {
        let Self { statistics, history, .. } = self;
        history.record(move || statistics.store_statistics(false)).await;
    }

    /// The routes of the status port.
    pub(super) fn router(self) -> Router {
        Router::new()
            .route("/ui/api/cluster", get(cluster::cluster))
            .route("/ui/api/events", get(cluster::events))
            .route("/ui/api/jobs", get(cluster::jobs))
            .route("/ui/api/settings", get(cluster::settings))
            .route("/ui/api/backups", get(cluster::backups))
            .route("/ui/api/regions", get(regions::regions))
            .route("/ui/api/key-map", get(regions::key_map))
            .route("/ui/api/samples", get(stores::samples))
            .route("/ui/api/slow", get(stores::slow))
            .route("/ui/api/store", get(stores::store))
            .route_layer(from_fn_with_state(self.sources.access.clone(), monitors_only))
            .with_state(self.sources)
            .merge(assets::router())
            .layer(map_response(assets::with_security_headers))
    }
}
