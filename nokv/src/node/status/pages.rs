//! What the pages look at, and the smallest of them.
//! The larger ones have files of their own beside this one.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use nokv_engine::Engine;
use nokv_server::auto_split::AutoSplitState;
use nokv_server::executor::Executor;
use nokv_server::gc_worker::GcMetrics;
use nokv_server::placement::Placement;
use nokv_server::readiness::Readiness;
use nokv_server::service::Calls;
use nokv_server::stall_watch::StallWatch;
use nokv_transport::grpc::GrpcNetwork;
use prometheus::core::Collector;
use prometheus::{IntCounter, Registry};
use tokio::sync::watch;

use super::machine::Machine;

/// What the pages look at. Cheap to clone.
pub(in crate::node) struct Pages<E: Engine> {
    pub(super) executor: Executor<E>,
    pub(super) network: Arc<GrpcNetwork>,
    pub(super) registry: Registry,
    pub(super) address: SocketAddr,
    pub(super) stopping: watch::Receiver<bool>,
    readiness: Readiness,
    pub(super) auto_split: AutoSplitState,
    pub(super) stall: StallWatch,
    pub(super) machine: Machine,
    /// If it is hosted here.
    pub(super) placement: Option<Placement<E>>,
}

impl<E: Engine> Pages<E> {
    /// Pages about a node that answers gRPC at `address`.
    pub(in crate::node) fn new(
        executor: Executor<E>,
        network: Arc<GrpcNetwork>,
        calls: &Calls,
        gc: &GcMetrics,
        address: SocketAddr,
        (stopping, stall, readiness): (watch::Receiver<bool>, StallWatch, Readiness),
        auto_split: AutoSplitState,
    ) -> Self {
        let registry = Registry::new();
        let collectors = executor.raftstore().metrics().collectors().into_iter();
        let collectors = collectors.chain(calls.collectors()).chain(gc.collectors());
        for collector in collectors.chain(executor.read_collectors()) {
            registry.register(collector).expect("names and labels are constant and differ from each other");
        }
        Self {
            executor,
            network,
            registry,
            address,
            stopping,
            readiness,
            auto_split,
            stall,
            machine: Machine::default(),
            placement: None,
        }
    }

    /// Also shows the metrics of placement, if it is hosted here.
    pub(in crate::node) fn with_placement(self, placement: Option<Placement<E>>) -> Self {
        placement.iter().flat_map(Placement::collectors).for_each(|metric| self.show(metric));
        Self { placement, ..self }
    }

    /// Also shows the metrics of the consistency check.
    pub(in crate::node) fn with_checks(self, metrics: &nokv_server::consistency::CheckMetrics) -> Self {
        for collector in metrics.collectors() {
            self.registry.register(collector).expect("its name differs from the others");
        }
        self
    }

    pub(super) fn is_ready(&self) -> bool {
        self.readiness.reason().is_none() && self.stall.stalled_for().is_none()
    }

    /// Shows one more counter among the metrics.
    pub(in crate::node) fn count(&self, counter: IntCounter) {
        self.show(Box::new(counter));
    }

    /// Shows one more metric.
    pub(in crate::node) fn show(&self, metric: Box<dyn Collector>) {
        self.registry.register(metric).expect("its name differs from the others");
    }
}

impl<E: Engine> Clone for Pages<E> {
    fn clone(&self) -> Self {
        Self {
            executor: self.executor.clone(),
            network: self.network.clone(),
            registry: self.registry.clone(),
            address: self.address,
            stopping: self.stopping.clone(),
            readiness: self.readiness.clone(),
            auto_split: self.auto_split,
            stall: self.stall.clone(),
            machine: self.machine.clone(),
            placement: self.placement.clone(),
        }
    }
}

impl<E: Engine> fmt::Debug for Pages<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").field("address", &self.address).finish_non_exhaustive()
    }
}

/// What TiKV's tools read of a store's configuration to choose the form of their keys. Any form is served at any time;
/// who asks writes keys as they are (API V1).
pub(super) async fn config() -> Response {
    Json(serde_json::json!({ "storage": { "api-version": 1 } })).into_response()
}

pub(super) fn refuse(status: StatusCode, problem: &str) -> Response {
    (status, Json(serde_json::json!({ "error": problem }))).into_response()
}
