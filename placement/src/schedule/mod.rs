//! Scheduling: decisions over the state and the heartbeats, and the operators that execute them step by step. Nothing
//! here acts: a step is data, given to a region's leader as the response to its heartbeat.
//!
//! ```text
//!   heartbeats of stores ──▶ stores.rs ──┐
//!   tick ──▶ tick.rs ──┬─ replicas.rs    │   need: lost stores, missing and surplus replicas, isolation
//!                      ├─ merge.rs       ├─▶ Plan ──▶ admit.rs ──▶ Operator ──▶ heartbeat.rs ──▶ NextStep
//!                      ├─ balance.rs     │                 (limits, ids)         (each heartbeat: done? next step)
//!                      ├─ leaders.rs     │
//!                      └─ hot.rs ────────┤
//!   requests ───────▶ asked.rs ──────────┘
//! ```
//!
//! * `stores.rs`: condition of stores, by their heartbeats. `influence.rs`: operators in flight, as if they were done.
//! * `place.rs`: choice of a store for a peer. `plan.rs`, `step.rs`, `operator.rs`: from a decision to its steps.
//! * `targets.rs`: the stores that can take a peer, by location.
//! * `replicas.rs`, `merge.rs`, `balance.rs`, `leaders.rs`, `hot.rs`: the decisions, each with its reason.
//! * `space.rs`: disks that are small or nearly full.
//! * `asked.rs`: operators on request: split regions at keys, or scatter them. `keyspaces.rs`: splits where a keyspace
//!   begins and ends.
//! * `shards.rs`, `shard_balance.rs`: sharded spaces are split at shard boundaries, and each is kept even.
//! * `admit.rs`: limits. `tick.rs`: the periodic patrol. `heartbeat.rs`: an operator advances, ends or is given up.
//! * `waiting.rs`: repairs that wait for a store's limit, and begin as soon as another move ends.
//! * `pause.rs`: regions that an administrator changes by hand. `removal.rs`: the end of a store's removal.
//!
//! No call plans for more than a few batches of regions (`batch_regions`), whatever the size of the map.
//!
//! Protection against moves back and forth: operators in flight count as done; balance moves only from above the mean
//! to below it, and only if the two are further apart than the move makes up for; a region has a cooldown after each
//! move; a store that was disconnected for a moment loses nothing.

mod admit;
mod asked;
mod balance;
mod heartbeat;
mod hot;
mod influence;
mod keyspaces;
mod leaders;
mod merge;
mod operator;
mod pause;
mod place;
mod plan;
mod removal;
mod replicas;
mod shard_balance;
mod shards;
mod space;
mod step;
mod stores;
mod targets;
#[cfg(test)]
mod tests;
mod tick;
mod waiting;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use nokv_raftstore::{PeerId, RegionId, StoreId};

pub use asked::Unwilling;
pub use keyspaces::is_parted;
pub use operator::{Ended, Kind, Operator, Outcome};
pub use shards::ShardedSpace;
#[doc(hidden)]
pub use space::space_failpoints;
pub use step::{NextStep, OperatorStep, Step};
pub use stores::{Condition, CpuReport, StoreReport};
pub use tick::{PLAN_ALL_LOST, Tick};

use asked::Groups;
use influence::Influence;
use keyspaces::KeyspacePatrol;
use shards::ShardedSpaces;
use space::Unreclaimed;
use stores::Heartbeats;
use waiting::Waiting;

/// Source of ids for new peers; `None` = there are none at the moment, and nothing is begun.
pub type PeerIds<'a> = dyn FnMut() -> Option<PeerId> + 'a;

/// Number of ended operators that are remembered.
const ENDED_MAX: usize = 4_096;

/// Operators in flight and the memory of past ones. It exists on the leader alone: another leader begins anew, since
/// operators are cut short without harm.
#[derive(Debug)]
pub struct Scheduler {
    heartbeats: Arc<Heartbeats>,
    operators: BTreeMap<RegionId, Operator>,
    /// The sum of `counted`.
    influence: Arc<Influence>,
    /// The influence of each operator, as of its region's last heartbeat.
    counted: BTreeMap<RegionId, Influence>,
    waiting: Waiting,
    /// End of each region's cooldown, in milliseconds; until then only repairs move it.
    resting: BTreeMap<RegionId, u64>,
    /// The end of each region's pause, in milliseconds.
    paused: BTreeMap<RegionId, u64>,
    /// The stores being removed that have no replica in the map, and since when, in milliseconds.
    empty_since: BTreeMap<StoreId, u64>,
    /// Stores that a region was moved away from, and the time until which only repairs move it back.
    left: BTreeMap<(RegionId, StoreId), u64>,
    /// Where the next sample of a store's leaders (true) or followers goes on.
    sampled: BTreeMap<(StoreId, bool), RegionId>,
    unreclaimed: BTreeMap<StoreId, Unreclaimed>,
    /// The entries of `left`, in the order in which they expire.
    left_order: VecDeque<((RegionId, StoreId), u64)>,
    /// Regions with high load, and for how many heartbeats.
    hot: BTreeMap<RegionId, u32>,
    /// Where the next batch of `hot` begins.
    hot_next: RegionId,
    /// Stores that received a hot region, and the time until which they get no other.
    hot_resting: BTreeMap<StoreId, u64>,
    /// Regions that could not be split for their load, and the time until which it is not tried again.
    unsplit: BTreeMap<RegionId, u64>,
    /// Groups of regions that were scattered on request.
    groups: Groups,
    ended: VecDeque<Ended>,
    counts: BTreeMap<(Kind, Outcome), u64>,
    /// Position of the patrol.
    patrol: RegionId,
    /// Regions that the patrol still has to check before the next tick.
    patrol_due: usize,
    keyspaces: KeyspacePatrol,
    shards: ShardedSpaces,
    began_ms: u64,
    random: fastrand::Rng,
}

impl Scheduler {
    /// A scheduler that begins at `now_ms`: heartbeats are missed from here on.
    pub fn new(now_ms: u64, seed: u64) -> Self {
        Self {
            heartbeats: Arc::new(Heartbeats::new(now_ms)),
            operators: BTreeMap::new(),
            influence: Arc::default(),
            counted: BTreeMap::new(),
            waiting: Waiting::default(),
            resting: BTreeMap::new(),
            paused: BTreeMap::new(),
            empty_since: BTreeMap::new(),
            left: BTreeMap::new(),
            sampled: BTreeMap::new(),
            unreclaimed: BTreeMap::new(),
            left_order: VecDeque::new(),
            hot: BTreeMap::new(),
            hot_next: RegionId(0),
            hot_resting: BTreeMap::new(),
            unsplit: BTreeMap::new(),
            groups: Groups::default(),
            ended: VecDeque::new(),
            counts: BTreeMap::new(),
            patrol: RegionId(0),
            patrol_due: 0,
            keyspaces: KeyspacePatrol::default(),
            shards: ShardedSpaces::default(),
            began_ms: now_ms,
            random: fastrand::Rng::with_seed(seed),
        }
    }

    /// Operators in flight, by region.
    pub fn operators(&self) -> impl Iterator<Item = &Operator> {
        self.operators.values()
    }

    /// The operator in flight on a region.
    pub fn operator(&self, region: RegionId) -> Option<&Operator> {
        self.operators.get(&region)
    }

    /// Operators that ended last, the newest at the end.
    pub fn ended(&self) -> impl DoubleEndedIterator<Item = &Ended> {
        self.ended.iter()
    }

    /// Number of operators by kind and outcome.
    pub fn counts(&self) -> &BTreeMap<(Kind, Outcome), u64> {
        &self.counts
    }
}
