//! The one assembly of a node: its cluster services here, and its tasks in `tasks.rs`.
//! The program and the simulator both call it, so neither has a list of its own.
//!
//! The caller opens the disks, runs the Raft loops and spawns the tasks. A node has a store half and a placement half;
//! a simulated process runs one of them.

mod tasks;

use std::sync::Arc;

use nokv_client::{Client, PlacementLink};
use nokv_engine::Engine;
use slog::Logger;
use tonic::service::Routes;

pub use self::tasks::{PlacementHalf, StoreHalf, StoreTasks, Task, Until};
use crate::admin::{RegionAdmin, StoreHandshake};
use crate::backup::log_export::LogExporter;
use crate::backup::{BackupService, ExportOptions};
use crate::consistency::Checker;
use crate::executor::Executor;
use crate::fence::{FenceService, RecoveryService, StoreDisk};
use crate::gc_worker::GcMetrics;
use crate::pd_client::{AgreedSafePoint, PlacementDetector};
use crate::placement::Placement;
use crate::region_ids::RegionIds;
use crate::restore::RestoreService;
use crate::service::{GrpcServer, cluster_routes, go_placement_routes, merged};

/// What a node is built on.
pub struct Foundation<E: Engine> {
    /// Its executor, which does not know placement yet.
    pub executor: Executor<E>,
    /// The source of ids for new regions.
    pub ids: Option<RegionIds>,
    /// Its identity.
    pub handshake: StoreHandshake<E>,
    /// Its directory.
    pub disk: StoreDisk<E>,
    /// Its part in consistency checks.
    pub checker: Arc<Checker<E>>,
    /// Placement, if it is hosted here.
    pub placement: Option<Placement<E>>,
    /// The way to placement and to other nodes; `None` in a cluster without placement.
    pub link: Option<PlacementLink>,
    /// The node as a client of that cluster.
    pub client: Option<Client>,
    /// Its backup locations.
    pub backup: ExportOptions,
    /// Its log.
    pub log: Logger,
}

/// The components of a node, connected to each other and not running yet.
pub struct Assembly<E: Engine> {
    base: Foundation<E>,
    /// Changes its regions.
    pub admin: RegionAdmin<E>,
    /// Its part in backups.
    pub backups: BackupService<E>,
    log_exporter: Option<LogExporter>,
    /// Its part in restores.
    pub restores: RestoreService<E>,
    /// The metrics of its garbage collection.
    pub gc_metrics: Arc<GcMetrics>,
}

impl<E: Engine> Assembly<E> {
    /// Builds the services.
    pub fn new(mut base: Foundation<E>) -> Self {
        base.executor = base.executor.with_log(base.log.clone());
        if let Some(link) = &base.link {
            let detector = Arc::new(PlacementDetector::new(link.clone(), base.executor.raftstore().store_id()));
            let keeper = Arc::new(AgreedSafePoint::new(link.clone()));
            base.executor = base.executor.with_safe_point_keeper(keeper).with_deadlock_detector(detector);
        }
        base.placement.iter().for_each(|placement| placement.report_problems_of(&base.handshake));
        let Foundation { executor, backup, log, .. } = &base;
        let host = base.placement.clone().zip(base.client.clone());
        let backups = BackupService::hosted(executor.clone(), host.clone(), backup.clone(), log.clone());
        let restores = RestoreService::new(executor.clone(), backup.locations.clone(), host, log.clone());
        Self {
            admin: RegionAdmin::new(executor.raftstore().clone(), base.ids.clone()),
            log_exporter: base.client.clone().map(|it| LogExporter::new(it, backup.clone(), backups.log_metrics())),
            backups,
            restores: restores.forwarding(base.client.clone().zip(base.link.clone())),
            gc_metrics: Arc::default(),
            base,
        }
    }

    /// The executor for the services of clients.
    pub fn executor(&self) -> Executor<E> {
        self.base.executor.clone()
    }

    /// Adds the services to the node's server.
    pub fn add_to(&self, server: GrpcServer<E>) -> GrpcServer<E> {
        server.with_change_feed(self.executor(), self.base.client.clone()).with_services(self.services())
    }

    /// What other nodes and operators call, without a server. The caller attaches the scope of each request.
    pub fn routes(&self) -> Routes {
        let (routes, _) = cluster_routes(self.admin.clone(), self.base.handshake.clone(), self.base.placement.as_ref());
        merged(routes, self.services()).prepare()
    }

    fn services(&self) -> Routes {
        let Foundation { executor, handshake, disk, checker, placement, .. } = &self.base;
        let services = [
            checker.routes(Arc::new(handshake.clone())),
            self.backups.routes(),
            self.log_exporter.as_ref().map(|it| it.routes(executor.raftstore().clone())).unwrap_or_default(),
            self.restores.routes(),
            FenceService::routes(handshake.clone(), disk.clone(), placement.clone()),
            RecoveryService::routes(executor.raftstore().clone(), handshake.clone()),
        ];
        let standby = placement.clone().map(|it| crate::standby::routes(executor.clone(), it, handshake.clone()));
        // Other stores probe this service. A node that hosts placement serves it with placement's routes.
        let forwarded = self.base.link.clone().filter(|_| placement.is_none()).map(go_placement_routes);
        services.into_iter().chain(standby).chain(forwarded).fold(Routes::default(), merged)
    }
}
