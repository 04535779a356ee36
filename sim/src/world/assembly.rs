//! What a simulated node gives to the production assembly, `nokv_server::node`: links, clocks and options.
//! A node of the data's world runs the store half, and one of placement's world the placement half.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nokv_backup::{Locations, MemoryTarget, Target};
use nokv_client::{Client, Options, PlacementLink};
use nokv_engine::MemoryEngine;
use nokv_percolator::Error as MvccError;
use nokv_placement::clock::ClockReading;
use nokv_proto::metapb::{Store, StoreLabel};
use nokv_proto::pdpb::RegionHeartbeatResponse;
use nokv_proto::version::RELEASE;
use nokv_raftstore::{Clock as _, Raftstore, RegionExt as _, RegionId, StoreError};
use nokv_server::admin::{AdminError, RegionAdmin, StoreHandshake};
use nokv_server::auto_split::AutoSplitOptions;
use nokv_server::backup::ExportOptions;
use nokv_server::consistency::Checker;
use nokv_server::executor::{Executor, ExecutorOptions};
use nokv_server::fence::StoreDisk;
use nokv_server::gc_worker::GcOptions;
use nokv_server::node::{Assembly, Foundation, PlacementHalf, StoreHalf, Task};
use nokv_server::pd_client::{KeptAddresses, PlacementIds, StoreMachine, describe, execute};
use nokv_server::placement::{HOSTS_LABEL, Machine, Placement};
use nokv_server::region_ids::RegionIds;
use nokv_server::stall_watch::StallWatch;
use nokv_transport::{AddressBook, StoreId};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::link::{PLACEMENT_CLIENTS, STORE_CLIENTS};
use super::{ClientLink, NodesDirectory, OracleLink, Slot, StoreLink, World, merge_of};
use crate::coverage::{LATE_STORE, SURVIVOR_IS_UNREGISTERED, is_arranged};
use crate::random::Random;
use crate::zones::ZONE_LABEL;

/// Reported size of each disk, in bytes.
const DISK_BYTES: u64 = 1 << 40;

/// The options of nodes that a scenario may choose.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Tuning {
    /// When regions are split.
    pub auto_split: AutoSplitOptions,
    /// Backup locations, and the size of files.
    pub backup: ExportOptions,
}

impl Tuning {
    pub(super) fn new(target: &MemoryTarget, seed: u64) -> Self {
        let (mut backup, target): (_, Arc<dyn Target>) = (ExportOptions::default(), Arc::new(target.clone()));
        backup.locations = Locations::new(vec![("file:///backups".parse().expect("a valid constant"), target)], None);
        backup.in_background = false;
        backup.file_bytes = 100 + Random::new(seed, "backup files").index(2_900);
        Self { auto_split: AutoSplitOptions::default(), backup }
    }
}

/// A node's components, and its tasks.
pub(super) struct Assembled {
    pub(super) assembly: Assembly<MemoryEngine>,
    pub(super) tasks: Vec<Task>,
    pub(super) link: Arc<ClientLink>,
    pub(super) placement: Option<Placement<MemoryEngine>>,
    /// In the scenarios that watch it.
    pub(super) checker: Option<Arc<Checker<MemoryEngine>>>,
}

pub(super) fn no_log() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

pub(super) fn assemble(
    world: &Arc<World>,
    slot: &Slot,
    handle: &Raftstore<MemoryEngine>,
    stopping: watch::Receiver<bool>,
) -> Result<Assembled, StoreError> {
    let (store, mut random) = (slot.store, world.random());
    limit_logs(world, handle);
    let data = world.data.get().and_then(Weak::upgrade).unwrap_or_else(|| world.clone());
    let first_client = if world.options.hosts.is_some() { PLACEMENT_CLIENTS } else { STORE_CLIENTS };
    let (stores, link) = (StoreLink::new(world, store), ClientLink::new(&data, first_client + store.0));
    let (to_placement, Tuning { auto_split, backup }) = (link.placement_link(), data.tuning.lock().clone());
    let (placement, half) = to_placement.clone().and_then(|to| host(world, &data, slot, handle, to)).unzip();
    let (checks, clock) = (crate::replica_checks::options(world), slot.clock.clone());
    let (is_watched, wall_ms) = (checks.is_some(), Box::new(move || clock.wall_ms()));
    let checker = Checker::new(handle.clone(), stores.clone(), checks.unwrap_or_default(), wall_ms, no_log());
    let (book, options) = (AddressBook::new(), Options { seed: random.number(), ..Options::default() });
    let handshake = StoreHandshake::new(slot.engine(), book.clone())?;
    handshake.listens_on(world.address(store));
    let assembly = Assembly::new(Foundation {
        executor: executor_of(world, handle, &stores, &link, to_placement.clone()),
        ids: to_placement.clone().map(|to| RegionIds::asked_of(Arc::new(PlacementIds::new(to)))),
        handshake,
        disk: StoreDisk { workdir: "/nonexistent".into(), data: (slot.engine(), slot.raft_log()), placement: None },
        checker: checker.clone(),
        placement: placement.clone(),
        client: to_placement.clone().map(|to| link.client_of(to, options)),
        link: to_placement.clone(),
        backup,
        log: no_log(),
    });
    let tasks = if let Some(half) = half {
        assembly.placement_tasks(half)
    } else {
        let (records_max, batch_bytes_max) = (1 + random.index(100), 1 + random.index(4_000));
        let pace = random.millis(20, 500);
        let half = StoreHalf {
            store: described(world, store),
            book,
            addresses: Arc::new(KeptAddresses::load(slot.engine())?),
            followers: stores,
            machine: Box::new(SimMachine(world.clone())),
            stall: StallWatch::default(),
            stopping,
            auto_split,
            gc: GcOptions { poll: pace, revisit: pace * 4, busy_percent: 100, records_max, batch_bytes_max },
            resolved_ts_interval: pace,
        };
        assembly.store_tasks(half).tasks.into_iter().map(|task| delay_registration(world, store, task)).collect()
    };
    Ok(Assembled { assembly, tasks, link, placement, checker: is_watched.then_some(checker) })
}

/// While [`SURVIVOR_IS_UNREGISTERED`] is arranged, one store sends its first heartbeat after the recovery has begun.
fn delay_registration(world: &World, store: StoreId, task: Task) -> Task {
    if !(is_arranged(SURVIVOR_IS_UNREGISTERED) && store == LATE_STORE && task.name == "heartbeats") {
        return task;
    }
    let wait = tokio::time::sleep(Duration::from_secs(20).saturating_sub(world.now()));
    Task { work: Box::pin(wait.then(|()| task.work)), ..task }
}

/// In half of the runs with short logs, each store gets a limit for all its logs that a few regions reach.
fn limit_logs(world: &World, handle: &Raftstore<MemoryEngine>) {
    let mut random = Random::new(world.options.seed, "log limits");
    if world.options.config.log_entries_max < 100 && random.chance(500) {
        handle.limit_logs(random.between(1_000, 10_000) * handle.store_id().0);
    }
}

/// A store, as others should know it.
pub(crate) fn described(world: &World, store: StoreId) -> Store {
    let label = |key: &str, value: String| StoreLabel { key: key.to_owned(), value };
    let labels = |zone: char| vec![label(ZONE_LABEL, zone.to_string()), label(HOSTS_LABEL, "yes".to_owned())];
    let labels = world.layout().and_then(|layout| layout.zone(store)).map(labels).unwrap_or_default();
    Store { id: store.0, labels, address: world.address(store), version: RELEASE.to_owned(), ..Store::default() }
}

/// The executor of a store, with its links to the other stores.
fn executor_of(
    world: &Arc<World>,
    handle: &Raftstore<MemoryEngine>,
    stores: &Arc<StoreLink>,
    link: &Arc<ClientLink>,
    placement: Option<PlacementLink>,
) -> Executor<MemoryEngine> {
    let (fatal, store) = (world.clone(), handle.store_id());
    let on_failure = move |error: &MvccError| fatal.command_failed(store, error);
    let mut options = ExecutorOptions { latch_slots: 64, ..ExecutorOptions::default() };
    // Without a margin, new leaders skip lookups at once. Readers of two sites bring timestamps of the other's clock,
    // which can move a commit ahead of this one's.
    if world.distance.lock().delay.is_zero() {
        options.ahead_of_clock_max = Duration::ZERO;
    }
    let executor = Executor::new(handle.clone(), options, Arc::new(on_failure));
    if world.options.hosts.is_some() {
        return executor;
    }
    let executor = executor.with_oracle(OracleLink::new(world, u64::MAX - store.0)).with_leaders(stores.clone());
    let options = Options { seed: world.random().number(), ..Options::default() };
    let oracle = OracleLink::new(world, STORE_CLIENTS + store.0);
    let executor = executor.with_histories(placement.is_some());
    executor.with_client(Client::new(link.clone(), oracle, NodesDirectory::with_placement(world, placement), options))
}

/// Placement on this slot's clocks, if this is its world.
fn host(
    world: &Arc<World>,
    data: &World,
    slot: &Slot,
    handle: &Raftstore<MemoryEngine>,
    link: PlacementLink,
) -> Option<(Placement<MemoryEngine>, PlacementHalf<MemoryEngine>)> {
    let (options, store, clock) = (world.options.hosts.clone()?, slot.store, slot.clock.clone());
    let reading = move || ClockReading { wall_ms: clock.wall_ms(), steady_ms: clock.now().0 / 1_000_000 };
    let draws = Mutex::new(world.random());
    let draw = move || draws.lock().number();
    let machine = Machine { reading: Box::new(reading), draw: Box::new(draw), has_slow_disk: false };
    let book = AddressBook::new();
    for other in world.all_slots() {
        book.set(other.store, &world.address(other.store)).expect("the address has a port");
    }
    let first = options.first_region.peers.first().map_or(store, |peer| StoreId(peer.store_id));
    let me = described(world, store);
    let (placement, deciding) = Placement::over(handle.clone(), me, options, (book, link), machine, no_log());
    placement.assume_one_release();
    placement.begin_with(described(data, first));
    let world = world.clone();
    Some((placement, PlacementHalf { deciding, on_failure: Arc::new(move |error| world.store_failed(store, &error)) }))
}

/// A disk that never fills, and operator steps that are traced, counted and checked.
struct SimMachine(Arc<World>);

impl StoreMachine<MemoryEngine> for SimMachine {
    fn disk_space(&self, _: &Path) -> (u64, u64) {
        (DISK_BYTES, DISK_BYTES)
    }

    fn execute<'a>(
        &'a self,
        admin: &'a RegionAdmin<MemoryEngine>,
        step: RegionHeartbeatResponse,
    ) -> BoxFuture<'a, Result<bool, AdminError>> {
        Box::pin(async move {
            let (world, region, store) = (&self.0, RegionId(step.region_id), admin.raftstore().store_id());
            if world.is_scheduling_paused.load(Ordering::Relaxed) {
                return Ok(false);
            }
            world.note(format_args!("placement to store {store}, region {region}: {}", describe(&step)));
            let (epoch, target) = (step.region_epoch.unwrap_or_default(), step.merge.clone().and_then(|it| it.target));
            let merge = target.map(|target| merge_of(region, epoch, target.region_id(), target.epoch()));
            merge.into_iter().for_each(|merge| world.merge_begins(merge));
            let done = execute(admin, step).await;
            match (merge, &done) {
                (Some(merge), Ok(_)) => world.merge_ends(region, merge, Some(Ok(()))),
                (Some(merge), Err(AdminError::Region(why))) => world.merge_ends(region, merge, Some(Err(why.clone()))),
                _ => world.note(format_args!("region {region} as placement wants it: {done:?}")),
            }
            world.counts.steps.fetch_add(u64::from(done.is_ok()), Ordering::Relaxed);
            done
        })
    }
}
