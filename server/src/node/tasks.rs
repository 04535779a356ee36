//! The background tasks of a node that have cluster logic, by name.
//! They are cancelled at any `await`, and must be deterministic: the simulator runs all of them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_engine::Engine;
use nokv_proto::metapb::Store;
use nokv_raftstore::StoreError;
use nokv_transport::AddressBook;
use tokio::sync::watch;

use super::{Assembly, Foundation};
use crate::auto_split::{AutoSplit, AutoSplitOptions, AutoSplitState};
use crate::backup::log::keep_log;
use crate::fence::{announce_fence, discard_retired};
use crate::gc_worker::{GcOptions, GcWorker};
use crate::pd_client::{KeptAddresses, Reporter, ShutdownNotice, StoreMachine, StoreSelf};
use crate::placement::{Deciding, Placement, keep_members, keep_probing, keep_safe_point, keep_shards, keep_version};
use crate::resolved_ts_worker::{Followers, ResolvedTsWorker};
use crate::stall_watch::StallWatch;

/// When a graceful shutdown cancels a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// At its beginning.
    Shutdown,
    /// After leaderships were transferred and requests have ended.
    Drained,
}

/// A task that is yet to be spawned.
pub struct Task {
    /// Its name.
    pub name: &'static str,
    /// When it is cancelled.
    pub until: Until,
    /// What it does.
    pub work: BoxFuture<'static, ()>,
}

fn task(name: &'static str, until: Until, work: impl Future<Output = ()> + Send + 'static) -> Task {
    Task { name, until, work: Box::pin(work) }
}

/// What the tasks of a store need.
pub struct StoreHalf<E: Engine> {
    /// The store, as others should know it.
    pub store: Store,
    /// Where the other stores listen.
    pub book: AddressBook,
    /// The same on disk.
    pub addresses: Arc<KeptAddresses<E>>,
    /// The way to its followers.
    pub followers: Arc<dyn Followers>,
    /// Its machine.
    pub machine: Box<dyn StoreMachine<E>>,
    /// Shows whether its Raft loops are stalled.
    pub stall: StallWatch,
    /// True once it accepts no more requests.
    pub stopping: watch::Receiver<bool>,
    /// When it splits regions.
    pub auto_split: AutoSplitOptions,
    /// How it collects garbage.
    pub gc: GcOptions,
    /// How often it resolves timestamps.
    pub resolved_ts_interval: Duration,
}

/// The tasks of a store, and what a node keeps of them.
pub struct StoreTasks<E: Engine> {
    /// The tasks.
    pub tasks: Vec<Task>,
    /// Reports a graceful shutdown, in a cluster with placement.
    pub notice: Option<ShutdownNotice<E>>,
    /// Whether regions are split automatically.
    pub auto_split: AutoSplitState,
}

/// What the tasks of placement need.
pub struct PlacementHalf<E: Engine> {
    /// From [`Placement::over`].
    pub deciding: Deciding<E>,
    /// Stops the node.
    pub on_failure: Arc<dyn Fn(StoreError) + Send + Sync>,
}

impl<E: Engine> Assembly<E> {
    /// The tasks of a node that holds data.
    pub fn store_tasks(&self, half: StoreHalf<E>) -> StoreTasks<E> {
        let Foundation { executor, handshake, disk, checker, placement, link, log, .. } = &self.base;
        let StoreHalf { store, book, addresses, followers, machine, stall, .. } = half;
        let raftstores = placement.iter().map(Placement::raftstore).chain([executor.raftstore()]).cloned().collect();
        let splitter = AutoSplit::new(self.admin.clone(), half.auto_split, log.clone());
        let resolver = ResolvedTsWorker::new(executor.clone(), followers, half.resolved_ts_interval);
        let collector = GcWorker::new(executor.clone(), half.gc, self.gc_metrics.clone());
        let auto_split = splitter.state();
        if let Some(exporter) = &self.log_exporter {
            exporter.stopping.get_or_init(|| half.stopping.clone());
        }
        let mut tasks = vec![
            task("garbage collection", Until::Shutdown, collector.run()),
            task("consistency checks", Until::Shutdown, checker.clone().run()),
            task("deadlocks", Until::Shutdown, executor.clone().refuse_deadlocks()),
            task("resolved timestamps", Until::Shutdown, resolver.run()),
            task("automatic splits", Until::Drained, splitter.run(half.stopping)),
            task("stall watch", Until::Drained, stall.clone().run::<E>(raftstores)),
        ];
        let Some(link) = link else { return StoreTasks { tasks, notice: None, auto_split } };
        let me = StoreSelf { store, handshake: handshake.clone(), workdir: disk.workdir.clone(), addresses };
        let reporter = Reporter::new(me, self.admin.clone(), book, link.clone(), log.clone());
        let reporter = reporter.beside(placement.clone()).with_stall_watch(stall).on(machine);
        let reporter = reporter.concluding(executor.old_disk_check().clone());
        let (notice, raftstore) = (Some(reporter.shutdown_notice()), executor.raftstore().clone());
        tasks.extend([
            task("fence", Until::Shutdown, announce_fence(handshake.clone(), link.clone())),
            task("retired replicas", Until::Shutdown, discard_retired(raftstore, link.clone(), log.clone())),
            task("stray replicas", Until::Shutdown, reporter.stray_task()),
            task("lost marks", Until::Shutdown, executor.clone().restore_lost_marks()),
            task("heartbeats", Until::Drained, reporter.run()),
        ]);
        StoreTasks { tasks, notice, auto_split }
    }

    /// The tasks of a node that hosts placement. They act only while it leads.
    pub fn placement_tasks(&self, half: PlacementHalf<E>) -> Vec<Task> {
        let Foundation { placement: Some(placement), client: Some(client), backup, log, .. } = &self.base else {
            return Vec::new();
        };
        let log_backup = keep_log(placement.clone(), client.clone(), backup.clone(), self.backups.log_metrics(), true);
        vec![
            task("backups", Until::Shutdown, self.backups.clone().keep_schedule()),
            task("log backup", Until::Shutdown, log_backup),
            task("restores", Until::Shutdown, self.restores.clone().keep_restoring()),
            task("shards", Until::Drained, keep_shards(placement.clone(), client.clone())),
            task("safe point", Until::Drained, keep_safe_point(placement.clone(), client.clone(), log.clone())),
            task("members", Until::Drained, keep_members(placement.clone())),
            task("probes", Until::Drained, keep_probing(placement.clone())),
            task("cluster version", Until::Drained, keep_version(placement.clone())),
            task("decisions", Until::Drained, half.deciding.run(half.on_failure)),
        ]
    }
}
