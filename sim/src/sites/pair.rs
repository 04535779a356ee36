//! The two clusters of a run, and what lies between them: a delay, and partitions in one direction or both. Each has
//! a seed of its own, and the kinds of faults that this seed picks from the scenario's.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_all;
use nokv_client::{Client, ErrorCode};
use nokv_percolator::Timestamp;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::faults::{Faults, about, begins, collections};
use crate::gateways::clear_locks;
use crate::placement_world;
use crate::random::Random;
use crate::run::{RunOptions, leaders, within, world_options};
use crate::scenario::Scenario;
use crate::status::StatusWatch;
use crate::workloads::go::GoClient;
use crate::workloads::{TikvClient, Workloads, connect};
use crate::world::{ClientLink, FAR_CLIENTS, PlacementWay, World, WorldOptions};

/// Virtual time within which what has to happen after the faults does.
const HEALED_WITHIN: Duration = Duration::from_secs(60);
/// Time after which locks are resolved again: late requests may have left new ones.
const RESOLVE_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// The number of the client that collects garbage.
const COLLECTOR: u64 = 901;
/// Longest time until a killed program runs again, in milliseconds.
const RESTART_MS_MAX: u64 = 200;
/// Longest delay between the sites, each way, in milliseconds.
const DELAY_MS_MAX: u64 = 40;

/// One of the two sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The first primary.
    East,
    /// The first standby.
    West,
}

impl Side {
    /// East and west.
    pub const BOTH: [Side; 2] = [Side::East, Side::West];

    /// The other one.
    #[must_use]
    pub fn other(self) -> Side {
        *self.of(&[Side::West, Side::East])
    }

    /// Either.
    pub fn any(random: &mut Random) -> Side {
        if random.chance(500) { Side::East } else { Side::West }
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        if self == Side::East { "east" } else { "west" }
    }

    /// Its element of a pair.
    pub fn of<T>(self, [east, west]: &[T; 2]) -> &T {
        if self == Side::East { east } else { west }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Two clusters.
#[derive(Debug)]
pub struct Sites {
    /// The world and the scenario of each.
    clusters: [Arc<Workloads>; 2],
    faults_last: Duration,
    is_calm: watch::Sender<bool>,
    have_faults_begun: AtomicBool,
    clients: AtomicU64,
}

impl Sites {
    pub(super) fn new(options: &RunOptions, random: &mut Random) -> Arc<Self> {
        let delay = random.millis(1, DELAY_MS_MAX);
        let clusters = Side::BOTH.map(|side| {
            let scenario = some_faults(options.scenario, random);
            let options = RunOptions { seed: random.number(), scenario, ..options.clone() };
            let placement = placement_world::world(&options);
            let world = WorldOptions { placement: Some(placement.clone()), ..world_options(&options, random) };
            let world = World::new(world);
            for world in [&world, &placement] {
                world.site.get_or_init(|| side.name());
            }
            world.distance.lock().delay = delay;
            *world.invariants.history.lock() = Some(Default::default());
            tokio::spawn(world.clone().deliver());
            Workloads::new(world, scenario)
        });
        let faults_last = Duration::from_secs(options.seconds);
        Arc::new(Sites {
            clusters,
            faults_last,
            is_calm: watch::Sender::new(false),
            have_faults_begun: AtomicBool::new(false),
            clients: AtomicU64::new(0),
        })
    }

    pub(super) async fn start(&self) -> Result<(), String> {
        self.worlds().for_each(World::start_all);
        within(HEALED_WITHIN, "every region has a leader", || self.worlds().try_for_each(|it| leaders(it))).await
    }

    /// The world of one site's data.
    pub fn world(&self, side: Side) -> &Arc<World> {
        &side.of(&self.clusters).world
    }

    /// The world of one site's data, with its scenario.
    pub(super) fn cluster(&self, side: Side) -> &Arc<Workloads> {
        side.of(&self.clusters)
    }

    /// The worlds of both sites' data and placement.
    pub(super) fn worlds(&self) -> impl Iterator<Item = &Arc<World>> {
        self.clusters.iter().flat_map(|cluster| cluster.world.options.placement.iter().chain([&cluster.world]))
    }

    /// Watches the status of both clusters.
    pub(super) fn watch_status(&self) -> Vec<(Side, StatusWatch)> {
        let watch = |side: Side| Some((side, StatusWatch::begin(self.world(side), Some(self.world(side.other())))?));
        Side::BOTH.into_iter().filter_map(watch).collect()
    }

    pub(super) async fn violated(&self) -> String {
        select_all(self.worlds().map(|world| Box::pin(world.violated()))).await.0
    }

    /// The highest commit timestamp that any replica at `side` has applied.
    pub(super) fn highest_commit(&self, side: Side) -> Timestamp {
        let history = self.world(side).invariants.history.lock();
        Timestamp(history.iter().flat_map(|it| it.commits.keys()).map(|(_, commit_ts)| *commit_ts).max().unwrap_or(0))
    }

    /// A new client of the cluster at `side`, in a program that runs at `from`.
    pub fn connect(&self, side: Side, from: Side, random: &mut Random) -> (Client, Arc<ClientLink>) {
        connect(self.world(side), self.number(side, from), random)
    }

    /// Our client and client-go, in one program at `side`.
    pub(super) fn connect_both(&self, side: Side, random: &mut Random) -> (Client, GoClient) {
        let number = self.number(side, side);
        let (client, link) = connect(self.world(side), number, random);
        let calls = Arc::new(TikvClient::new(self.world(side), link, number));
        (client, GoClient::new(self.cluster(side).clone(), calls))
    }

    /// The number of a new client of the cluster at `side`, in a program that runs at `from`.
    pub(super) fn number(&self, side: Side, from: Side) -> u64 {
        let number = self.clients.fetch_add(1, Ordering::Relaxed) + 1;
        if side == from { number } else { FAR_CLIENTS.start + number }
    }

    /// Starts the faults. They end by themselves after the run's seconds.
    pub fn begin_faults(self: &Arc<Self>, random: &mut Random) {
        self.have_faults_begun.store(true, Ordering::Relaxed);
        let faults = self.clusters.each_ref().map(|cluster| {
            // Partitions also part the first clients from stores.
            let scenario = Scenario { clients: 6, ..cluster.scenario };
            Faults::begin(cluster, &scenario, Vec::new(), random)
        });
        let (sites, random) = (self.clone(), random.fork());
        tokio::spawn(async move {
            let _ = timeout(sites.faults_last, sites.partition(random)).await;
            for (faults, side) in faults.into_iter().zip(Side::BOTH) {
                faults.end(sites.world(side));
                sites.world(side).distance.lock().is_cut = false;
            }
            sites.is_calm.send_replace(true);
        });
    }

    /// Parts the sites now and then, for ever.
    async fn partition(&self, mut random: Random) {
        let (pace_ms, lasts_ms) = (random.between(300, 5_000), random.between(50, 1_500));
        loop {
            about(pace_ms, &mut random).await;
            let sides = if random.chance(700) { Side::BOTH.to_vec() } else { vec![Side::any(&mut random)] };
            for side in &sides {
                begins(self.world(*side), format_args!("cut off from the other site"));
                self.world(*side).distance.lock().is_cut = true;
            }
            about(lasts_ms, &mut random).await;
            for side in sides {
                self.world(side).note(format_args!("reachable from the other site"));
                self.world(side).distance.lock().is_cut = false;
            }
        }
    }

    /// True once the faults have ended.
    pub fn is_calm(&self) -> bool {
        *self.is_calm.borrow()
    }

    /// True while the faults last.
    pub fn has_faults(&self) -> bool {
        self.have_faults_begun.load(Ordering::Relaxed) && !self.is_calm()
    }

    /// Waits until the faults have ended.
    pub async fn calm(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_calm.subscribe().wait_for(|is_calm| *is_calm).await;
    }

    /// Awaits `work`, which has to end within a bounded time once the faults have.
    ///
    /// # Errors
    /// The broken `rule`, if it does not.
    pub async fn eventually<T>(&self, rule: &str, work: impl Future<Output = T>) -> Result<T, String> {
        let limit = async {
            if self.has_faults() {
                self.calm().await;
            }
            sleep(HEALED_WITHIN).await;
        };
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = limit => Err(format!("{rule}: not within {HEALED_WITHIN:?} after the faults")),
        }
    }

    /// Runs `program` in a process at either site, with clients of east and west. While the faults last, it is killed
    /// at any await point and started again. Returns the result of the first life that ends by itself.
    pub async fn outlive<T, F>(
        &self,
        name: &str,
        mut random: Random,
        mut program: impl FnMut(Side, [Client; 2]) -> F,
    ) -> T
    where
        F: Future<Output = T>,
    {
        let longest_ms = random.between(300, 4_000);
        // Otherwise the programs report no jobs, as those of release 0.3.
        let owns_jobs = self.world(Side::East).options.seed.is_multiple_of(2);
        loop {
            let at = Side::any(&mut random);
            let [(east, east_link), (west, west_link)] = Side::BOTH.map(|side| {
                let plain = self.connect(side, at, &mut random);
                let options = owns_jobs.then(|| plain.0.options().clone());
                options.and_then(|it| self.world(side).placement_client(self.number(side, at), it)).unwrap_or(plain)
            });
            let lifetime = random.millis(1, longest_ms);
            let killed = async {
                sleep(lifetime).await;
                while !self.has_faults() && !self.is_calm() {
                    sleep(lifetime).await;
                }
                if self.is_calm() {
                    std::future::pending::<()>().await;
                }
            };
            self.world(at).note(format_args!("{name} starts"));
            tokio::select! {
                biased;
                done = program(at, [east, west]) => return done,
                () = killed => begins(self.world(at), format_args!("{name} is killed")),
            }
            east_link.die();
            west_link.die();
            sleep(random.millis(0, RESTART_MS_MAX)).await;
        }
    }

    /// Until the faults end, raises the safe point at `side` to a moment not long ago, as far as its placement allows.
    pub async fn collect_garbage(self: Arc<Self>, side: Side, mut random: Random) {
        let (pace_ms, back_ms_max) = (random.between(300, 3_000), random.between(0, 3_000));
        self.raise_safe_point(side, random, pace_ms, back_ms_max).await;
    }

    /// Raises the safe point about every `pace_ms`, to at most `back_ms_max` before the newest timestamp.
    pub(super) async fn raise_safe_point(
        self: Arc<Self>,
        side: Side,
        mut random: Random,
        pace_ms: u64,
        back_ms_max: u64,
    ) {
        let world = self.world(side);
        let Some(way) = PlacementWay::new(world, COLLECTOR) else { return };
        while !self.is_calm() {
            let now = world.invariants.timestamps.newest().physical_ms();
            let target = Timestamp::compose(now.saturating_sub(random.between(0, back_ms_max)), 0);
            let raised = way.ask(move |placement| async move { placement.raise_safe_point(target.0).await }).await;
            if let Some(safe_point) = raised.map(Timestamp).filter(|it| !it.is_zero()) {
                begins(world, format_args!("the safe point rises to {safe_point}"));
                world.raise_safe_point(safe_point);
                // Half-way is fine as well.
                let _ = timeout(RESOLVE_AGAIN_AFTER, collections::raise_to(world, safe_point)).await;
            }
            about(pace_ms, &mut random).await;
        }
    }

    /// After the faults, when nobody writes any more: resolves the locks at the `writable` sites, waits until no site
    /// has any and all replicas are level, and compares these.
    ///
    /// # Errors
    /// What is left undone.
    pub async fn heal(&self, writable: &[Side], random: &mut Random) -> Result<(), String> {
        let is_healed = || Side::BOTH.iter().try_for_each(|side| self.world(*side).is_healed());
        let mut missing = Ok(());
        let healing = async {
            while is_healed().is_err() {
                for side in writable {
                    let client = self.connect(*side, *side, random).0;
                    let cleared = match clear_locks(self.world(*side), &client).await {
                        // A fenced cluster cannot be read, so its locks end as in a rejoin.
                        Err(error) if error.code() == ErrorCode::ReadOnly => {
                            client.resolve_locks_of_primaries(&[Bytes::new()]).await
                        }
                        cleared => cleared,
                    };
                    if let Err(error) = cleared {
                        self.world(*side).note(format_args!("resolving locks: {error}"));
                    }
                }
                missing = within(RESOLVE_AGAIN_AFTER, "last", is_healed).await;
            }
        };
        let healed = self.eventually("replicas are level and no lock is left", healing).await;
        healed.map_err(|rule| format!("{rule}: {missing:?}"))?;
        Side::BOTH.iter().for_each(|side| self.world(*side).check_replicas());
        Ok(())
    }
}

/// `all`, with each kind of fault left out half of the time.
fn some_faults(all: Scenario, random: &mut Random) -> Scenario {
    let mut some = |is_on: bool| is_on && random.chance(500);
    Scenario {
        // With a store to spare, placement moves replicas.
        stores: if some(true) && some(true) { all.stores } else { all.replicas },
        unreliable: some(all.unreliable),
        partitions: some(all.partitions),
        crashes: some(all.crashes),
        disks: some(all.disks),
        pauses: some(all.pauses),
        transfers: some(all.transfers),
        drift: some(all.drift),
        snapshots: some(all.snapshots),
        splits: some(all.splits),
        merges: some(all.merges),
        ..all
    }
}
