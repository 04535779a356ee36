//! One life of one store: the production parts on the simulated edges, and the tasks that stand in for its threads.
//! Only its disk outlives it; everything here is made anew each time.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use nokv_engine::{Engine as _, Error as EngineError, MemoryEngine, RaftLog};
use nokv_percolator::Error as MvccError;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_raftstore::read_delegate::ReadDelegate;
use nokv_raftstore::records::{ApplyRecord, Liveness};
use nokv_raftstore::store::Store;
use nokv_raftstore::{Config, LoopParts, Raftstore, StoreError, StoreInbox, bootstrap_as, load_regions, open};
use nokv_server::executor::Executor;
use nokv_server::node::{Assembly, Task};
use nokv_server::placement::Placement;
use nokv_server::service::{Calls, GoClientService, TikvService, TinyKvService};
use nokv_transport::grpc::{GrpcNetwork, GrpcOptions};
use nokv_transport::memory::MemoryEndpoint;
use nokv_transport::{AddressBook, Inbox, RegionId, SnapshotSink, StoreId};
use parking_lot::Mutex;
use protobuf::Message as _;
use raft::eraftpb::Message;
use tokio::sync::watch;
use tonic::service::Routes;

use super::apply_task::{ApplyQueue, ApplyTaskLoop, run_snapshot_loop};
use super::assembly::{Assembled, assemble, no_log};
use super::raft_task::RaftTask;
use super::stranger::ident_of;
use super::{ClientLink, Loss, Process, SimClock, Slot, World};
use crate::random::Random;

/// A store that is up.
pub struct Node {
    /// The store.
    pub store: StoreId,
    /// Number of its life.
    pub life: u64,
    /// Its process.
    pub process: Arc<Process>,
    /// Replication's handle.
    pub handle: Raftstore<MemoryEngine>,
    /// Service of TinyKV's calls.
    pub service: TinyKvService<MemoryEngine>,
    /// Service of TiKV's calls.
    pub tikv: TikvService<MemoryEngine>,
    /// Service of NoKV's client in Go.
    pub go: GoClientService<MemoryEngine>,
    /// The links of its own client of the cluster.
    pub(super) link: Arc<ClientLink>,
    /// Placement, if it is hosted here.
    pub placement: Option<Placement<MemoryEngine>>,
    /// Its executor.
    pub executor: Executor<MemoryEngine>,
    /// Its consistency checker, in the scenarios that watch it.
    pub checker: Option<Arc<nokv_server::consistency::Checker<MemoryEngine>>>,
    /// Its clock.
    pub clock: Arc<SimClock>,
    /// The delegates of its replicas, as of its raft loop's last iteration.
    delegates: Mutex<Vec<(RegionId, Arc<ReadDelegate>)>>,
    /// Its raft log.
    pub log: Arc<dyn RaftLog>,
    /// Its disk.
    pub engine: MemoryEngine,
    /// Applied index of each region, as its engine has it.
    pub applied: Mutex<BTreeMap<RegionId, u64>>,
    /// Steps until it is killed, counted down; 0 = it is not going to be.
    pub steps_to_live: AtomicU64,
    assembly: Assembly<MemoryEngine>,
    routes: OnceLock<Routes>,
    /// Never set: a simulated node is killed.
    _stopping: watch::Sender<bool>,
    waiting: Mutex<Option<Parts>>,
}

/// Parts that its tasks will own.
struct Parts {
    parts: LoopParts,
    endpoint: Arc<MemoryEndpoint>,
    random: Random,
    tasks: Vec<Task>,
}

/// Applied index of each replica when this life began.
fn applied_indexes(engine: &MemoryEngine) -> Result<BTreeMap<RegionId, u64>, StoreError> {
    let mut applied = BTreeMap::new();
    for (region, record) in load_regions(engine)? {
        if matches!(record.liveness, Liveness::Normal | Liveness::Merging(_)) {
            applied.insert(region, ApplyRecord::load(&engine.view(), region)?.applied_index);
        }
    }
    Ok(applied)
}

impl Node {
    pub(super) fn start(world: &Arc<World>, slot: &Slot, life: u64) -> Result<Arc<Node>, StoreError> {
        let store = slot.store;
        let engine = slot.engine();
        let log = slot.raft_log();
        bootstrap_as(&engine, log.as_ref(), &ident_of(world, store), &world.options.regions)?;
        let mut random = world.random();
        let config = Config { seed: random.number(), ..world.options.config.clone() };
        let logger = no_log();
        let opened = open(engine.clone(), log.clone(), store, config, slot.clock.clone(), &logger).map(upgraded)?;
        let (_stopping, stopping) = watch::channel(false);
        let Assembled { assembly, tasks, link, placement, checker } =
            assemble(world, slot, &opened.handle, stopping.clone())?;
        let executor = assembly.executor();
        let endpoint = world.network.endpoint(store);
        let process = Arc::new(Process::default());
        let inbox = Arc::new(WakingInbox {
            inner: opened.inbox,
            process: process.clone(),
            world: Arc::downgrade(world),
            store,
        });
        world.network.attach(store, inbox.clone());
        // Serves the calls of TinyKv's own nodes, which nobody makes here; it dials nothing.
        let unused = GrpcNetwork::start(
            store,
            AddressBook::new(),
            GrpcOptions::default(),
            tokio::runtime::Handle::current(),
            &logger,
        );
        let calls = Arc::new(Calls::default());
        let tikv = TikvService::new(executor.clone(), assembly.admin.clone(), calls.clone(), stopping);
        let (raft, _) = unused.attach(inbox).map_err(|error| StoreError::Mismatch(error.to_string()))?;
        let service = TinyKvService::new(executor.clone(), raft, calls.clone());
        let parts = opened.loops.into_iter().next().ok_or(StoreError::Mismatch("no raft loop".to_owned()))?;
        let applied = applied_indexes(&engine)?;
        world.note(format_args!("store {store} is up, life {life}"));
        Ok(Arc::new(Node {
            store,
            life,
            process,
            checker,
            handle: opened.handle,
            service,
            tikv,
            go: GoClientService::new(executor.clone(), calls),
            link,
            placement,
            executor,
            clock: slot.clock.clone(),
            delegates: Mutex::new(delegates_of(&parts.store)),
            log,
            engine,
            applied: Mutex::new(applied),
            steps_to_live: AtomicU64::new(0),
            assembly,
            routes: OnceLock::new(),
            _stopping,
            waiting: Mutex::new(Some(Parts { parts, endpoint, random, tasks })),
        }))
    }

    /// Starts its tasks.
    pub(super) fn run(self: &Arc<Self>, world: &Arc<World>) {
        let Some(Parts { parts, endpoint, mut random, tasks }) = self.waiting.lock().take() else { return };
        let queue = Arc::new(ApplyQueue::default());
        let (snapshot_loop, actions) = tokio::sync::mpsc::unbounded_channel();
        let apply = ApplyTaskLoop {
            world: world.clone(),
            node: self.clone(),
            applier: parts.applier,
            mailbox: parts.mailbox.clone(),
            queue: queue.clone(),
            snapshot_loop,
            random: random.fork(),
        };
        let reports = parts.mailbox.clone();
        let raft = RaftTask {
            world: world.clone(),
            node: self.clone(),
            store: parts.store,
            receiver: parts.receiver,
            mailbox: parts.mailbox,
            endpoint,
            queue,
            random: random.fork(),
        };
        let snapshots = run_snapshot_loop((world.clone(), self.clone()), actions, reports, random.fork());
        let (a, b, c) = (world.clone(), world.clone(), world.clone());
        let store = self.store;
        self.spawn_part("raft loop", false, world, async move { a.ended(store, raft.run().await) });
        self.spawn_part("apply loop", true, world, async move { b.ended(store, apply.run().await) });
        self.spawn_part("snapshot loop", true, world, async move { c.ended(store, snapshots.await) });
        tasks.into_iter().for_each(|task| self.spawn_part(task.name, true, world, task.work));
    }

    /// The services that other nodes and operators call.
    pub(super) fn routes(&self) -> Routes {
        self.routes.get_or_init(|| self.assembly.routes()).clone()
    }

    /// The delegates of its replicas, those included that wait for their first snapshot.
    pub fn delegates(&self) -> Vec<(RegionId, Arc<ReadDelegate>)> {
        self.delegates.lock().clone()
    }

    /// The delegate of its replica of `region`.
    pub fn delegate(&self, region: RegionId) -> Option<Arc<ReadDelegate>> {
        self.delegates.lock().iter().find(|(id, _)| *id == region).map(|(_, delegate)| delegate.clone())
    }

    /// Updates the delegates: replicas may have come and gone.
    pub fn see(&self, store: &Store) {
        *self.delegates.lock() = delegates_of(store);
    }

    /// Runs `work`, which serves a request, in this node's process.
    pub fn spawn(&self, world: &Arc<World>, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_part("request", true, world, work);
    }

    fn spawn_part(
        &self,
        name: &'static str,
        wakes: bool,
        world: &Arc<World>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let (world, store) = (world.clone(), self.store);
        let on_panic = move |text| world.violate("nothing panics", format!("store {store}, {name}: {text}"));
        self.process.spawn(wakes, work, on_panic);
    }

    /// A moment between two steps: the node may be held up here, or die.
    pub(super) async fn step(&self, world: &Arc<World>, random: &mut Random) {
        let left = self.steps_to_live.load(Ordering::Relaxed);
        if left > 0 {
            self.steps_to_live.store(left - 1, Ordering::Relaxed);
            if left == 1 {
                let (loss, downtime) = (
                    Loss::AllBut(random.below(1_001)),
                    if random.chance(500) { random.millis(0, 50) } else { random.millis(0, 3_000) },
                );
                world.kill(self.store, loss, Some(downtime));
                return std::future::pending().await;
            }
        }
        let hold_up = world.weather.lock().hold_up_permille;
        if random.chance(hold_up) {
            if random.chance(500) {
                tokio::task::yield_now().await;
            } else {
                tokio::time::sleep(random.millis(1, 20)).await;
            }
        }
    }
}

/// Enables every feature: all simulated nodes run this release.
fn upgraded(opened: nokv_raftstore::OpenStore<MemoryEngine>) -> nokv_raftstore::OpenStore<MemoryEngine> {
    opened.handle.cluster_version().assume(nokv_proto::version::Version::CURRENT);
    opened
}

fn delegates_of(store: &Store) -> Vec<(RegionId, Arc<ReadDelegate>)> {
    store.peers().map(|peer| (peer.region_id(), peer.delegate().clone())).collect()
}

impl World {
    fn ended(self: &Arc<Self>, store: StoreId, result: Result<(), StoreError>) {
        match result {
            Ok(()) => self.violate("loops run on", format!("a loop of store {store} ended")),
            Err(error) => self.store_failed(store, &error),
        }
    }

    pub(super) fn command_failed(self: &Arc<Self>, store: StoreId, error: &MvccError) {
        match error {
            MvccError::Engine(EngineError::Closed) => {}
            MvccError::Engine(error) => self.store_failed(store, &StoreError::Engine(error.clone())),
            other => self.violate("records can be read", format!("store {store}: {other}")),
        }
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("store", &self.store).finish_non_exhaustive()
    }
}

/// The store's inbox; wakes the raft loop, as a channel's thread would be woken.
#[derive(Debug)]
struct WakingInbox {
    inner: StoreInbox,
    process: Arc<Process>,
    world: Weak<World>,
    store: StoreId,
}

impl Inbox for WakingInbox {
    fn raft_message(&self, message: RaftMessage) {
        if let Some(world) = self.world.upgrade() {
            world.trace.aside(world.now(), || format!("store {} gets {}", self.store, describe(&message)));
        }
        self.inner.raft_message(message);
        self.process.woken.notify_one();
    }

    fn unreachable(&self, store: StoreId) {
        self.inner.unreachable(store);
        self.process.woken.notify_one();
    }

    fn snapshot(&self, message: RaftMessage) -> Result<Box<dyn SnapshotSink>, String> {
        let sink = self.inner.snapshot(message)?;
        Ok(Box::new(WakingSink { sink, process: self.process.clone() }))
    }
}

/// A snapshot that is being received; wakes the raft loop when it is complete.
#[derive(Debug)]
struct WakingSink {
    sink: Box<dyn SnapshotSink>,
    process: Arc<Process>,
}

impl SnapshotSink for WakingSink {
    fn chunk(&mut self, chunk: Bytes) -> Result<(), String> {
        self.sink.chunk(chunk)
    }

    fn finish(self: Box<Self>) -> Result<(), String> {
        let finished = self.sink.finish();
        self.process.woken.notify_one();
        finished
    }
}

/// A raft message in words.
fn describe(envelope: &RaftMessage) -> String {
    let from = envelope.from_peer.map_or(0, |peer| peer.store_id);
    match Message::parse_from_bytes(&envelope.message) {
        Ok(message) => format!(
            "{:?} of region {} from {from}: term {}, index {}, log term {}, commit {}, {} entries, reject {}",
            message.get_msg_type(),
            envelope.region_id,
            message.term,
            message.index,
            message.log_term,
            message.commit,
            message.entries.len(),
            message.reject
        ),
        Err(error) => format!("a message that cannot be read: {error}"),
    }
}
