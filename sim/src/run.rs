//! One run: a cluster comes up, works under faults, is left alone, and must then be whole again within a bounded time.
//! It ends with a report: operations, faults, and the hash of the trace.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::Key;
use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_raftstore::Config;

use crate::faults::Faults;
use crate::placement_world;
use crate::random::Random;
use crate::scenario::Scenario;
use crate::settings::Administrators;
use crate::status::StatusWatch;
use crate::trace::Sink;
use crate::workloads::{Actor, Feeds, Workloads, connect, watch_waiters};
use crate::world::{Node, World, WorldOptions};
use crate::zones::{self, Layout};

/// Virtual time within which every region has a leader, at first and after all faults have ended.
const LEADERS_WITHIN: Duration = Duration::from_secs(10);
/// Virtual time within which every client has its responses after all faults have ended.
const ANSWERS_WITHIN: Duration = Duration::from_secs(60);
/// Virtual time within which replicas are level and no lock is left after that.
const HEALED_WITHIN: Duration = Duration::from_secs(60);
/// Time after which everything is read again if something is left undone.
const READ_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Split keys, if there are several regions.
const SPLITS: [&str; 3] = ["g", "n", "t"];

/// Options of a run.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// Seed of every choice.
    pub seed: u64,
    /// Its scenario.
    pub scenario: Scenario,
    /// Virtual seconds of the first phase.
    pub seconds: u64,
    /// Destination of the trace's text.
    pub sink: Sink,
}

/// Result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Its seed.
    pub seed: u64,
    /// Its scenario.
    pub scenario: &'static str,
    /// Virtual seconds of the first phase.
    pub seconds: u64,
    /// The first violation of a rule.
    pub violation: Option<String>,
    /// Hash of the trace.
    pub trace_hash: u64,
    /// Lines of the trace.
    pub trace_lines: u64,
    /// The trace's text, if it was to be kept.
    pub trace: Vec<String>,
    /// Virtual time that passed.
    pub virtual_time: Duration,
    /// Operations of clients; of these without success, and with unknown outcome.
    pub operations: [u64; 3],
    /// Nodes killed, disks failed, other faults.
    pub faults: [u64; 3],
    /// Snapshots applied, regions merged, regions at the end, and operator steps executed.
    pub changes: [u64; 4],
}

impl Report {
    /// The report of a run in `world`.
    pub(crate) fn of(options: &RunOptions, world: &World, violation: Option<String>) -> Self {
        let (trace_hash, trace_lines) = placement_world::digest(world);
        let count = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        let counts = &world.counts;
        Report {
            seed: options.seed,
            scenario: options.scenario.name,
            seconds: options.seconds,
            violation,
            trace_hash,
            trace_lines,
            trace: world.trace.lines(),
            virtual_time: world.now(),
            operations: [count(&counts.operations), count(&counts.refused), count(&counts.unknown)],
            faults: placement_world::faults(world),
            changes: [
                count(&counts.snapshots),
                world.atlas.merges(),
                world.atlas.current().len() as u64,
                count(&counts.steps),
            ],
        }
    }

    /// Adds the trace and the counts of another cluster of the same run.
    pub(crate) fn add(&mut self, other: Report) {
        self.trace_hash = self.trace_hash.rotate_left(2) ^ other.trace_hash;
        self.trace_lines += other.trace_lines;
        self.trace.extend(other.trace);
        let sums = self.operations.iter_mut().chain(&mut self.faults).chain(&mut self.changes);
        let more = other.operations.into_iter().chain(other.faults).chain(other.changes);
        sums.zip(more).for_each(|(sum, more)| *sum += more);
    }

    /// The command that repeats the run.
    pub fn replay(&self) -> String {
        format!("scripts/sim.sh --seed {} --scenario {} --seconds {} --trace", self.seed, self.scenario, self.seconds)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [operations, refused, unknown] = self.operations;
        let [kills, disks, others] = self.faults;
        let [snapshots, merges, regions, steps] = self.changes;
        write!(
            f,
            "seed {} {}: {:.1} virtual s, {operations} operations ({refused} refused, {unknown} unknown), \
             {kills} kills, {disks} disk failures, {others} other faults, {snapshots} snapshots, {merges} merges, \
             {regions} regions, {steps} operator steps, trace {:016x} ({} lines)",
            self.seed,
            self.scenario,
            self.virtual_time.as_secs_f64(),
            self.trace_hash,
            self.trace_lines
        )?;
        match &self.violation {
            Some(violation) => write!(f, "\nVIOLATION {violation}\nreplay: {}", self.replay()),
            None => Ok(()),
        }
    }
}

/// Runs it. Takes the calling thread, and no other.
///
/// # Panics
/// If the system gives no runtime, or if a reference to a finished world remains: thousands of them would fill the
/// memory.
pub fn run(options: &RunOptions) -> Report {
    if options.scenario.has_operator() {
        return crate::operator::run(options).0;
    }
    if options.scenario.has_sites() {
        return crate::sites::run(options);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime of one thread without I/O needs nothing that could be missing");
    let (report, over) = runtime.block_on(async {
        let mut random = Random::new(options.seed, options.scenario.name);
        let placement = options.scenario.placement.then(|| placement_world::world(options));
        let world = World::new(WorldOptions { placement: placement.clone(), ..world_options(options, &mut random) });
        world.set_layout(Layout::of(&options.scenario));
        world.checks.begin(&options.scenario);
        crate::jobs::prepare(&world, &options.scenario);
        tokio::spawn(world.clone().deliver());
        let violation = tokio::select! {
            biased;
            violation = world.violated() => Some(violation),
            violation = placement_world::violated(placement.as_ref()) => Some(violation),
            outcome = phases(&world, options, &mut random) => {
                outcome.err().or_else(|| world.violation()).or_else(|| placement.as_ref()?.violation())
            }
        };
        let report = Report::of(options, &world, violation);
        world.end();
        placement.iter().for_each(|placement| placement.end());
        (report, [Arc::downgrade(&world), placement.map(|it| Arc::downgrade(&it)).unwrap_or_default()])
    });
    drop(runtime);
    assert!(over.iter().all(|world| world.strong_count() == 0), "something holds on to a world that is over");
    report
}

pub(crate) fn world_options(options: &RunOptions, random: &mut Random) -> WorldOptions {
    let scenario = &options.scenario;
    let config = Config {
        log_entries_slack: random.between(4, 200),
        cache_bytes_max: if random.chance(500) { 4 << 20 } else { random.index(20_000) },
        entry_bytes_target: if random.chance(500) { 256 << 10 } else { random.index(4_000) + 1 },
        message_bytes_max: if random.chance(500) { 1 << 20 } else { random.between(0, 8_000) },
        entries_under_way_max: if random.chance(500) { 256 } else { random.between(1, 4) },
        inflight_messages_max: if random.chance(500) { 256 } else { random.index(8) + 1 },
        hibernate_after_ticks: if random.chance(500) { 0 } else { random.index(30) + 1 },
        ..Config::default()
    };
    // What came later has streams of its own, so that older runs stay as they were.
    let mut later = Random::new(options.seed, "images");
    let separate_log = later.chance(500);
    let config = if scenario.snapshots { with_early_compaction(config, &mut later) } else { config };
    let mut later = Random::new(options.seed, "followers that lag");
    let follower_lag_max = if later.chance(500) { Duration::ZERO } else { later.millis(1, 60) };
    let config = Config { follower_lag_max, defer_batch_size_min: later.index(3) + 1, ..config };
    let mut later = Random::new(options.seed, "batches in flight");
    let sync_interval = if later.chance(500) { Duration::ZERO } else { later.millis(1, 20) };
    let config = Config { sync_interval, ..config };
    let mut later = Random::new(options.seed, "logs cut by bytes");
    let log_bytes_slack = if later.chance(500) { config.log_bytes_slack } else { later.between(100, 20_000) };
    let config = Config { log_bytes_slack, ..config };
    let mut later = Random::new(options.seed, "refusals");
    let config = if scenario.has_hot_keys() { crate::hot_keys::with_refusals(config, &mut later) } else { config };
    WorldOptions {
        seed: options.seed,
        stores: scenario.stores,
        spares: scenario.spares,
        separate_log,
        regions: regions(scenario),
        config,
        drift_ppm_max: if scenario.drift { 45_000 } else { 100 },
        sink: options.sink.clone(),
        placement: None,
        hosts: None,
    }
}

/// Logs so short that followers fall behind them, and snapshots in many chunks.
pub(crate) fn with_early_compaction(config: Config, random: &mut Random) -> Config {
    Config {
        log_entries_slack: random.between(2, 40),
        log_entries_max: random.between(3, 60),
        log_bytes_max: if random.chance(700) { config.log_bytes_max } else { random.between(500, 20_000) },
        snapshots_ready_max: random.index(4) + 1,
        snapshots_receiving_max: random.index(4) + 1,
        snapshot_age_max: random.millis(50, 20_000),
        snapshot_chunk_bytes: random.index(3_000) + 20,
        ..config
    }
}

pub(crate) fn regions(scenario: &Scenario) -> Vec<Region> {
    let mut bounds = vec![Bytes::new()];
    let splits = if scenario.has_gateways() { crate::gateways::first_splits() } else { SPLITS.map(Bytes::from) };
    bounds
        .extend(splits.iter().take(scenario.regions.saturating_sub(1)).map(|split| Key::encode(split).into_encoded()));
    bounds.push(Bytes::new());
    (1..)
        .zip(bounds.iter().zip(bounds.iter().skip(1)))
        .map(|(id, (start, end))| Region {
            id,
            start_key: start.clone(),
            end_key: end.clone(),
            region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
            peers: (0..scenario.replicas)
                .map(
                    |number| {
                        if scenario.replicas == scenario.stores { number } else { (id + number) % scenario.stores }
                    },
                )
                .map(|number| Peer { id: id * 10 + number + 1, store_id: number + 1, ..Default::default() })
                .collect(),
            ..Default::default()
        })
        .collect()
}

/// Up, under faults, left alone, judged.
async fn phases(world: &Arc<World>, options: &RunOptions, random: &mut Random) -> Result<(), String> {
    world.oracle.start();
    if let Some(placement) = &world.options.placement {
        placement.start_all();
        within(LEADERS_WITHIN, "placement has a leader", || leaders(placement)).await?;
    }
    world.start_all();
    within(LEADERS_WITHIN, "every region has a leader", || leaders(world)).await?;
    if options.scenario.has_jobs() {
        return crate::jobs::run(world, options, random).await;
    }
    let workloads = Workloads::new(world.clone(), options.scenario);
    if options.scenario.clients == 0 {
        tokio::time::sleep(Duration::from_secs(options.seconds)).await;
        return Ok(());
    }
    let (client, _) = connect(world, 0, random);
    workloads.prepare(&client).await.map_err(|error| format!("in all quiet: {error}"))?;
    let backups = crate::backups::Backups::begin(&workloads).await?;
    let feeds = options.scenario.has_feeds().then(|| Feeds::begin(&workloads, random));
    let actors = (1..=options.scenario.clients).map(|number| Actor::begin(&workloads, number, random.fork()));
    let actors = actors.collect();
    let users = match &workloads.gateways {
        Some(gateways) => Some(gateways.begin(&client, options.seconds).await),
        None => None,
    };
    let administrators = Administrators::begin(world, &options.scenario);
    let status = StatusWatch::begin(world, None);
    let faults = Faults::begin(&workloads, &options.scenario, actors, random);
    if options.scenario.locks && options.scenario.is_still() {
        tokio::spawn(watch_waiters(world.clone()));
    }
    for _ in 0..options.seconds {
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.check_from_time_to_time();
        world.options.placement.iter().for_each(|placement| placement.check_from_time_to_time());
    }
    let actors = faults.end(world);
    if world.options.placement.is_none() {
        tokio::spawn(mend(world.clone()));
    }
    within(LEADERS_WITHIN, "every region has a leader again", || leaders(world)).await?;
    zones::lose_each(world).await?;
    crate::moves::run(world, &options.scenario).await?;
    Administrators::end(administrators, world).await?;
    workloads.stopping.store(true, Ordering::Relaxed);
    if let Some(users) = users {
        users.end().await?;
    }
    await_answers(actors).await?;
    if let Some(backups) = backups {
        backups.end().await?;
    }
    if let Some(status) = status {
        status.expect_clear().await?;
    }
    heal(world, &workloads, &client).await?;
    world.check_replicas();
    if let Some(placement) = &world.options.placement {
        within(READ_AGAIN_AFTER, "placement's replicas are level", || placement.is_healed()).await?;
        placement.check_replicas();
    }
    workloads.judge();
    if let Some(feeds) = feeds {
        feeds.judge(random).await?;
    }
    crate::replica_checks::damage_one(world, random).await?;
    crate::broken_link::check(world, &options.scenario, random).await
}

async fn await_answers(actors: Vec<Actor>) -> Result<(), String> {
    let answers = async {
        for actor in actors {
            actor.ended().await?;
        }
        Ok(())
    };
    let answered = tokio::time::timeout(ANSWERS_WITHIN, answers).await;
    answered.map_err(|_| format!("every request is answered: not within {ANSWERS_WITHIN:?}"))?
}

/// An administrator after a loss of machines: their peers are removed, until none is left.
async fn mend(world: Arc<World>) {
    loop {
        world.remove_lost_peers().await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Reads everything until that succeeds, then waits until nothing is left undone. Requests that clients sent before
/// they died may come seconds late and leave locks behind the reading: then everything is read again.
async fn heal(world: &Arc<World>, workloads: &Workloads, client: &nokv_client::Client) -> Result<(), String> {
    read_until_healed(|| read_everything(world, workloads, client), || world.is_healed()).await
}

async fn read_until_healed<F: Future<Output = Result<(), String>>>(
    read: impl Fn() -> F,
    is_healed: impl Fn() -> Result<(), String>,
) -> Result<(), String> {
    let begin = tokio::time::Instant::now();
    loop {
        read().await?;
        match within(READ_AGAIN_AFTER, "replicas are level and no lock is left", &is_healed).await {
            Err(missing) if begin.elapsed() > HEALED_WITHIN => return Err(missing),
            Err(_) => {}
            Ok(()) => return Ok(()),
        }
    }
}

async fn read_everything(
    world: &Arc<World>,
    workloads: &Workloads,
    client: &nokv_client::Client,
) -> Result<(), String> {
    let reading = async {
        while let Err(error) = workloads.read_all(client).await {
            world.note(format_args!("reading everything: {error}"));
            if !error.is_retryable() {
                return Err(format!("reading everything: {error}"));
            }
        }
        client.drain().await;
        Ok(())
    };
    let read = tokio::time::timeout(HEALED_WITHIN, reading).await;
    read.unwrap_or_else(|_| Err(format!("everything can be read: not within {HEALED_WITHIN:?}")))
}

/// Waits until `held` holds.
pub(crate) async fn within(limit: Duration, what: &str, held: impl Fn() -> Result<(), String>) -> Result<(), String> {
    let begin = tokio::time::Instant::now();
    loop {
        match held() {
            Ok(()) => return Ok(()),
            Err(missing) if begin.elapsed() > limit => {
                return Err(format!("{what}: not within {limit:?}: {missing}"));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

pub(crate) fn leaders(world: &World) -> Result<(), String> {
    for region in world.atlas.current() {
        let leads = |node: &Arc<Node>| node.handle.leader_regions().iter().any(|id| id.0 == region.id);
        let count = world.nodes().iter().filter(|node| leads(node)).count();
        if count != 1 {
            return Err(format!("region {} has {count} leaders", region.id));
        }
    }
    Ok(())
}

/// Three stores that are not started yet, with one region.
#[cfg(test)]
pub(crate) fn test_world() -> Arc<World> {
    let scenario = Scenario { regions: 1, ..crate::scenario::QUIET };
    let options = RunOptions { seed: 0, scenario, seconds: 0, sink: Sink::Hash };
    World::new(WorldOptions { separate_log: false, ..world_options(&options, &mut Random::new(0, scenario.name)) })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A delayed request may leave a lock after the final reads. The next reader resolves the lock, so it is no
    /// violation.
    #[tokio::test(start_paused = true)]
    async fn a_lock_that_comes_after_the_last_read_is_read_again() {
        let reads = Cell::new(0);
        let read = || {
            reads.set(reads.get() + 1);
            std::future::ready(Ok(()))
        };
        let locked = || Err("a lock".to_owned());
        assert_eq!(read_until_healed(read, || if reads.get() < 2 { locked() } else { Ok(()) }).await, Ok(()));
        assert!(read_until_healed(read, locked).await.is_err(), "a lock that stays is a violation");
    }
}
