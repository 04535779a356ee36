//! One batch of proposals in flight for each raft loop. Proposals that arrive meanwhile form the next batch, and share
//! its syncs, frames and wake-ups, as the writes to one region share an entry.
//!
//! A proposal that waits is already in its peer. Only the visit is postponed, so any other visit proposes it earlier.

use std::collections::BTreeSet;

use nokv_transport::RegionId;

use super::Store;
use crate::MonotonicTime;
use crate::peer::Peer;

/// A batch with entries of fewer regions holds nothing back: the load is light, or the regions batch by themselves.
const REGIONS_MIN: usize = 3;

/// The batch in flight, and the regions that wait for it.
///
/// Invariant: `waiting` is empty unless `until` is set.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The first entries of the batch, by region and index. A follower acknowledges a batch in one frame, so the commit
    /// of any entry stands for all.
    entries: Vec<(RegionId, u64)>,
    /// Set while the batch is in flight: the time at which proposals stop waiting for it.
    pub(super) until: Option<MonotonicTime>,
    waiting: BTreeSet<RegionId>,
}

impl Pacing {
    /// The set in which a region with a new proposal waits for its visit.
    pub(super) fn queue<'a>(&'a mut self, dirty: &'a mut BTreeSet<RegionId>) -> &'a mut BTreeSet<RegionId> {
        if self.until.is_some() { &mut self.waiting } else { dirty }
    }

    /// Notes the entry that a visit of `peer` has proposed, if any.
    pub(super) fn watch(&mut self, peer: &Peer, last_index_before: u64) {
        if self.until.is_none() && self.entries.len() < REGIONS_MIN {
            let proposed = peer.short_flight().filter(|last| *last > last_index_before);
            self.entries.extend(proposed.map(|last| (peer.region_id(), last)));
        }
    }
}

impl Store {
    /// After the visits of an iteration: further proposals wait, if it has proposed to enough regions.
    pub(super) fn begin_batch(&mut self, now: MonotonicTime) {
        if self.pacing.until.is_some() {
            return;
        }
        let wait = self.sync_interval();
        if self.pacing.entries.len() == REGIONS_MIN && !wait.is_zero() {
            self.pacing.until = Some(now + wait);
            self.context.mailboxes.of_loop(self.context.slot).set_paced(true);
        } else {
            self.pacing.entries.clear();
        }
    }

    /// Has the waiting regions visited, if the batch is no longer in flight or has taken too long.
    pub(super) fn end_batch(&mut self, now: MonotonicTime) {
        let Some(until) = self.pacing.until else { return };
        let is_in_flight = |(region, index): &(_, u64)| self.peers.get(region).is_some_and(|it| it.awaits(*index));
        if now < until && self.pacing.entries.iter().all(is_in_flight) {
            return;
        }
        self.pacing.until = None;
        self.pacing.entries.clear();
        self.dirty.append(&mut self.pacing.waiting);
        self.context.mailboxes.of_loop(self.context.slot).set_paced(false);
    }
}
