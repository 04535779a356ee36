//! Influence of operators in flight, as if they were done: the load that they add to each store, and their number
//! there. Scores without it would have everything sent to the one store that is empty now.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_raftstore::{RegionId, StoreId};

use super::{Operator, Scheduler, Step};
use crate::regions::{Flow, RegionInfo, load_bytes};

/// Changes of a store's load by operators in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Coming {
    /// Bytes of data.
    pub(super) bytes: i64,
    /// Leaders.
    pub(super) leaders: i64,
    /// Peers that are on their way to it.
    pub(super) incoming: u32,
    /// Peers that leave it.
    pub(super) outgoing: u32,
    /// Cost of these peers and leaders.
    pub(super) cost: i64,
    /// Leaders that are on their way to it.
    pub(super) transfers: u32,
}

/// Influence of all operators in flight, by store.
#[derive(Clone, Debug, Default)]
pub(super) struct Influence {
    by_store: BTreeMap<StoreId, Coming>,
    /// Merges in flight.
    pub(super) merges: u32,
}

impl Scheduler {
    /// Updates the sum of all influences after a region's operator has begun, advanced or ended.
    pub(super) fn recount(&mut self, id: RegionId, info: Option<&RegionInfo>) {
        let sum = Arc::make_mut(&mut self.influence);
        if let Some(before) = self.counted.remove(&id) {
            sum.subtract(&before);
        }
        if let Some(operator) = self.operators.get(&id) {
            sum.add(operator, info);
            self.counted.entry(id).or_default().add(operator, info);
        }
    }
}

impl Influence {
    fn subtract(&mut self, part: &Self) {
        self.merges -= part.merges;
        for (store, Coming { bytes, leaders, incoming, outgoing, cost, transfers }) in &part.by_store {
            let sum = self.by_store.entry(*store).or_default();
            sum.bytes -= bytes;
            sum.leaders -= leaders;
            sum.incoming -= incoming;
            sum.outgoing -= outgoing;
            sum.cost -= cost;
            sum.transfers -= transfers;
        }
    }

    pub(super) fn of(&self, store: StoreId) -> Coming {
        self.by_store.get(&store).copied().unwrap_or_default()
    }

    /// Adds the remaining steps of an operator.
    pub(super) fn add(&mut self, operator: &Operator, info: Option<&RegionInfo>) {
        let bytes = i64::try_from(load_bytes(info.map_or(0, |info| info.size_bytes))).unwrap_or(i64::MAX);
        let cost = |of: fn(Flow) -> u64| info.map_or(0, |info| i64::try_from(of(info.flow)).unwrap_or(i64::MAX));
        // A peer brings a follower's part; whoever leads adds the rest.
        let peers = cost(Flow::follower_cost);
        let leads = cost(Flow::leader_cost) - peers;
        let mut leader = info.and_then(RegionInfo::leader_store);
        for step in operator.remaining() {
            match *step {
                Step::AddLearner(store) => {
                    let coming = self.by_store.entry(store).or_default();
                    coming.bytes += bytes;
                    coming.cost += peers;
                    coming.incoming += 1;
                }
                Step::Promote(store) if operator.current() == Some(*step) => {
                    self.by_store.entry(store).or_default().incoming += 1;
                }
                Step::Transfer(store) => {
                    let coming = self.by_store.entry(store).or_default();
                    coming.leaders += 1;
                    coming.cost += leads;
                    coming.transfers += 1;
                    if let Some(from) = leader.replace(store) {
                        let source = self.by_store.entry(from).or_default();
                        source.leaders -= 1;
                        source.cost -= leads;
                    }
                }
                Step::Remove(store) => {
                    let coming = self.by_store.entry(store).or_default();
                    coming.bytes -= bytes;
                    coming.cost -= peers;
                    coming.outgoing += 1;
                }
                Step::MergeInto(_) => self.merges += 1,
                Step::Promote(_) | Step::Split | Step::TakeIn(_) => {}
            }
        }
    }
}
