//! A majority of the stores is deleted under the faults of a scenario, and the production loop recovers the regions
//! while it is interrupted, stores crash, disks fail, and old steps arrive late. Some runs lose a survivor next.
//!
//! Afterwards each recovered region has one replica, the regions cover every key once, and no acknowledged write that a
//! surviving replica held is missing. That must stay so while replicas are added, the lost stores return together, and
//! all stores restart.
//!
//! `loss.rs` picks the moment, `cluster.rs` carries the calls, `writes.rs` is the workload, `judge.rs` the checks.
//! Where there is placement, `command.rs` runs the whole of `nokv recover plan` and `apply`.

mod cluster;
mod command;
mod judge;
mod loss;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use nokv_placement::recovery::{Outcome, RecoverError, Recovery, recover};
use nokv_transport::StoreId;
use tokio::time::{sleep, timeout};

use self::cluster::SimCluster;
use self::writes::Writes;
use crate::faults::Faults;
use crate::placement_world;
use crate::random::Random;
use crate::run::{RunOptions, leaders, within, world_options};
use crate::scenario::Scenario;
use crate::workloads::{Workloads, connect};
use crate::world::{Loss, World, WorldOptions};

/// Virtual time within which each part of a run ends.
const ENDS_WITHIN: Duration = Duration::from_secs(240);
/// Number of the client that runs the commands.
const OPERATOR: u64 = 9_100;

/// Names of the scenarios, of those whose faults they have, and their stores and replicas.
const SCENARIOS: [(&str, &str, u64, u64); 8] = [
    ("recover_two_of_three", "merges_partitions_crashes", 3, 3),
    ("recover_five_replicas", "merges_partitions_crashes", 5, 5),
    ("recover_members", "merges_members_images_unreliable_crashes", 5, 3),
    ("recover_merges", "merges_unreliable", 3, 3),
    ("recover_five_replicas_merges", "merges_images_unreliable_crashes", 5, 5),
    ("recover_everything", "everything_merges", 5, 3),
    ("recover_five_replicas_members", "merges_members", 5, 5),
    ("recover_placement", "placement_merges_unreliable_crashes", 5, 3),
];

/// The scenarios. Two of three stores are lost, or three of five.
pub fn scenarios() -> Vec<Scenario> {
    let scenario = |(name, like, stores, replicas): &(&'static str, &str, u64, u64)| {
        let like = Scenario::named(like)?;
        Some(Scenario { name, stores: *stores, replicas: *replicas, regions: 4, splits: true, spares: 0, ..like })
    };
    SCENARIOS.iter().filter_map(scenario).collect()
}

/// What the recoveries of some runs had to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Regions that were rewritten.
    pub recovered: u64,
    /// Regions that were created empty.
    pub created: u64,
    /// Replicas that kept only a part of their range.
    pub trimmed: u64,
    /// Unapplied splits, merges and changes of members in the logs that were applied.
    pub pending: [u64; 3],
    /// Times that a recovery had to be run again.
    pub interruptions: u64,
    /// Acknowledged writes that had to be there afterwards, and that were lost with their stores.
    pub writes: [u64; 2],
}

/// Runs one seed, and adds to `seen`.
///
/// # Errors
/// The first violation.
///
/// # Panics
/// If the system gives no runtime.
pub fn run(options: &RunOptions, seen: &mut Seen) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime of one thread without I/O needs nothing that could be missing").block_on(async {
        let mut random = Random::new(options.seed, options.scenario.name);
        let placement = options.scenario.placement.then(|| placement_world::world(options));
        let spares = options.scenario.stores;
        let world = World::new(WorldOptions { placement, spares, ..world_options(options, &mut random) });
        tokio::spawn(world.clone().deliver());
        let cluster = SimCluster::new(&world, random.fork(), *seen);
        let outcome = tokio::select! {
            biased;
            violation = world.violated() => Err(violation),
            outcome = phases(&cluster, options, &mut random) => outcome,
        };
        *seen = *cluster.seen.lock();
        world.end();
        world.options.placement.iter().for_each(|placement| placement.end());
        world.violation().map_or(outcome, Err)
    })
}

async fn phases(cluster: &SimCluster, options: &RunOptions, random: &mut Random) -> Result<(), String> {
    let world = &cluster.world;
    world.oracle.start();
    world.options.placement.iter().for_each(World::start_all);
    world.start_all();
    within(ENDS_WITHIN, "every region has a leader", || leaders(world)).await?;
    // The safe point follows the highest timestamp.
    connect(world, 0, random).0.timestamp().await.map_err(|error| error.to_string())?;
    let writes = Writes::begin(world, random);
    let faults = Faults::begin(&Workloads::new(world.clone(), options.scenario), &options.scenario, Vec::new(), random);
    sleep(random.millis(500, options.seconds * 1_000)).await;
    let mut lost = loss::lose_majority(world, &writes, random).await;
    faults.end(world);
    judge::report_to(&mut cluster.map.lock(), world.atlas.current())?;
    loop {
        sleep(random.millis(0, 3_000)).await;
        let before = writes.held(world)?;
        let outcome = recover_all(cluster, &lost, random).await?;
        world.note(format_args!("recovered: {outcome:?}"));
        judge::one_survivor(world, &outcome)?;
        let regions = judge::serving(world).await?;
        judge::report_to(&mut cluster.map.lock(), regions)?;
        let (kept, gone) = writes.settle(before);
        cluster.count(|seen| seen.writes = [seen.writes[0] + kept, seen.writes[1] + gone]);
        writes.judge(world)?;
        let is_first = lost.len() as u64 == options.scenario.stores / 2 + 1;
        let Some(next) = random.pick(&outcome.recovered).filter(|_| is_first && random.chance(250)) else { break };
        lost.push(next.store);
        *cluster.recovery_number.lock() += 1;
        world.lose(StoreId(next.store));
    }
    world.pause_scheduling(false);
    judge::replicate(world).await?;
    writes.stop();
    if world.options.placement.is_none() {
        judge::lost_stores_return(world, &lost).await?;
    }
    for node in world.nodes() {
        world.kill(node.store, Loss::AllBut(random.below(1_001)), None);
    }
    world.start_all();
    judge::transactions_commit(world, random).await?;
    judge::replicate(world).await?;
    writes.judge(world)
}

/// Runs the recovery until it ends by itself; first, in some runs, without accepting a loss.
async fn recover_all(cluster: &SimCluster, lost: &[u64], random: &mut Random) -> Result<Outcome, String> {
    let world: &Arc<World> = &cluster.world;
    let stores = world.slots().iter().map(|slot| slot.store.0).collect();
    let mut recovery = Recovery { stores, lost: lost.to_vec(), accept_loss: random.chance(500) };
    cluster.set_faults(if random.chance(700) { random.between(1, 6) } else { 0 });
    let attempts = async {
        if let Some(link) = world.placement_link(OPERATOR) {
            return command::recover(cluster, link, lost, random).await;
        }
        loop {
            match recover(cluster, &recovery).await {
                Ok(outcome) if outcome.lost_ranges.is_empty() => return Ok(outcome),
                Ok(_) if recovery.accept_loss => return Err("an accepted loss leaves no range without a region".into()),
                Ok(_) => recovery.accept_loss = true,
                Err(error @ (RecoverError::Call(_) | RecoverError::ClaimLost(_))) => {
                    world.note(format_args!("the recovery is interrupted: {error}"));
                    cluster.count(|seen| seen.interruptions += 1);
                    sleep(random.millis(10, 1_000)).await;
                }
                Err(error) => return Err(format!("the recovery ends: {error}")),
            }
        }
    };
    let outcome = timeout(ENDS_WITHIN, attempts).await;
    cluster.set_faults(0);
    outcome.unwrap_or_else(|_| Err(format!("the recovery ends: not within {ENDS_WITHIN:?}")))
}
