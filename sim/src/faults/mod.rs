//! Faults and their rates: drawn from the seed before a run, so that every run has weather of its own. Each kind of
//! fault is a task of its own that acts now and then; all of them end at once when the second phase begins.
//!
//! | file | what |
//! | --- | --- |
//! | `kills.rs`, `pauses.rs`, `disks.rs`, `wipes.rs` | faults of nodes |
//! | `strangers.rs` | other directories at their addresses |
//! | `network.rs`, `partitions.rs` | faults between them |
//! | `oracle.rs`, `placement.rs`, `clients.rs` | faults of timestamps, of placement, and of clients |
//! | `transfers.rs`, `promises.rs` | leaders that are asked to go; voters that are tempted to forget |
//! | `splits.rs`, `merges.rs`, `members.rs` | changes of regions meanwhile |
//! | `collections.rs` | the safe point that rises, close behind those who work |

mod clients;
pub(crate) mod collections;
mod disks;
mod kills;
mod members;
mod merges;
mod network;
mod oracle;
mod partitions;
mod pauses;
mod placement;
mod promises;
mod splits;
mod strangers;
mod transfers;
mod wipes;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nokv_engine::{FaultPlan, WritePressure};
use nokv_transport::memory::LinkFaults;
use tokio::task::JoinSet;

use crate::random::Random;
use crate::scenario::Scenario;
use crate::workloads::{Actor, Workloads};
use crate::world::{DiskSpeed, Weather, World};

pub use partitions::Shape;
pub(crate) use wipes::can_spare;

/// Faults of a run.
#[derive(Debug)]
pub struct Faults {
    tasks: JoinSet<()>,
    /// The clients at work; some die and are replaced.
    actors: Arc<parking_lot::Mutex<Vec<Actor>>>,
}

impl Faults {
    /// Starts the faults of `scenario`, as the seed has them.
    pub fn begin(workloads: &Arc<Workloads>, scenario: &Scenario, actors: Vec<Actor>, random: &mut Random) -> Self {
        let world = &workloads.world;
        let actors = Arc::new(parking_lot::Mutex::new(actors));
        let mut tasks = JoinSet::new();
        if scenario.unreliable {
            network::set_out(world, random);
            tasks.spawn(network::change(world.clone(), random.fork()));
            tasks.spawn(network::clog(world.clone(), random.fork()));
        }
        if scenario.unreliable || scenario.crashes && scenario.has_gateways() {
            tasks.spawn(clients::die(workloads.clone(), actors.clone(), random.fork()));
        }
        if scenario.partitions {
            tasks.spawn(partitions::come_and_go(world.clone(), scenario.clients, random.fork()));
        }
        if scenario.crashes {
            tasks.spawn(kills::strike(world.clone(), random.fork()));
            let of_oracle = random.fork();
            if world.options.placement.is_none() {
                tasks.spawn(oracle::fail(world.clone(), of_oracle));
            }
        }
        if scenario.crashes && scenario.partitions {
            tasks.spawn(promises::tempt(world.clone(), random.fork()));
        }
        if scenario.disks {
            disks::set_out(world, random);
            tasks.spawn(disks::fail(world.clone(), random.fork()));
            tasks.spawn(disks::fall_behind(world.clone(), Random::new(world.options.seed, "write pressure")));
        }
        if scenario.pauses {
            tasks.spawn(pauses::come_and_go(world.clone(), random.fork()));
            tasks.spawn(clients::stand_still(workloads.clone(), actors.clone()));
        }
        if random.chance(500) && !scenario.has_backups() && !scenario.has_sites() && !scenario.has_jobs() {
            tasks.spawn(collections::raise(world.clone(), random.fork()));
        }
        if scenario.transfers {
            tasks.spawn(transfers::request(world.clone(), random.fork()));
        }
        match &world.options.placement {
            // It decides what becomes of regions.
            Some(placement) => {
                placement::begin(&mut tasks, placement, scenario);
                if scenario.splits && (scenario.has_sites() || scenario.has_jobs()) {
                    tasks.spawn(splits::request(world.clone(), true, random.fork()));
                }
                if scenario.spares > 0 && !scenario.has_moves() {
                    tasks.spawn(wipes::strike(world.clone(), random.fork()));
                }
            }
            None => Self::begin_changes(&mut tasks, world, scenario),
        }
        Faults { tasks, actors }
    }

    /// Changes of regions. Their draws come from a stream of their own, so that the weather stays the same without
    /// them.
    fn begin_changes(tasks: &mut JoinSet<()>, world: &Arc<World>, scenario: &Scenario) {
        let mut random = Random::new(world.options.seed, "changes");
        world.weather.lock().old_maps_permille = if scenario.unreliable { random.below(400) } else { 0 };
        if scenario.splits {
            let at_stored_keys = scenario.has_gateways() || scenario.has_coprocessor();
            tasks.spawn(splits::request(world.clone(), at_stored_keys, random.fork()));
        }
        if scenario.members {
            tasks.spawn(members::change(world.clone(), random.fork()));
        }
        if scenario.spares > 0 {
            tasks.spawn(wipes::strike(world.clone(), random.fork()));
        }
        if scenario.strangers {
            tasks.spawn(strangers::come_and_go(world.clone(), Random::new(world.options.seed, "strangers")));
        }
        if scenario.merges {
            tasks.spawn(merges::request(world.clone(), scenario.members, random.fork()));
        }
    }

    /// Ends all faults: links deliver, disks work, paused nodes go on, dead ones start. Returns the clients.
    pub fn end(mut self, world: &Arc<World>) -> Vec<Actor> {
        self.tasks.abort_all();
        world.options.placement.iter().for_each(end_all);
        end_all(world);
        std::mem::take(&mut *self.actors.lock())
    }
}

/// Ends every fault of this world.
fn end_all(world: &Arc<World>) {
    world.note(format_args!("all faults end"));
    world.network.heal();
    world.network.set_faults_everywhere(LinkFaults::delay(Duration::from_micros(200), Duration::from_millis(1)));
    *world.weather.lock() = Weather::default();
    world.oracle.start();
    world.send_all_away();
    for slot in world.slots() {
        slot.set_faults(FaultPlan::default(), None);
        slot.disk.set_speed(DiskSpeed::INSTANT);
        slot.clock.go_on();
        if let Some(node) = slot.node() {
            node.steps_to_live.store(0, Ordering::Relaxed);
            node.executor.raftstore().note_write_pressure(WritePressure::default());
            node.process.go_on();
        }
    }
    world.start_all();
}

/// Counts a fault and adds it to the trace.
pub(crate) fn begins(world: &World, what: std::fmt::Arguments<'_>) {
    world.counts.faults.fetch_add(1, Ordering::Relaxed);
    world.note(format_args!("fault: {what}"));
}

/// Sleeps for about `ms`, from a tenth to twice as long.
pub(crate) async fn about(ms: u64, random: &mut Random) {
    tokio::time::sleep(random.millis(ms / 10, ms * 2)).await;
}
