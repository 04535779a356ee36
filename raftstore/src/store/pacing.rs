//! Pacing keeps one batch of proposals in flight per raft loop. Proposals that arrive in the meantime form the next
//! batch, so that writes share log entries, syncs, network frames and wake-ups, within a region and across regions.
//!
//! A waiting proposal is already queued in its peer. Pacing only postpones the peer's visit by `Store::collect`, so a
//! visit for any other reason proposes the write earlier.

use std::collections::BTreeSet;

use nokv_transport::RegionId;

use super::Store;
use crate::MonotonicTime;
use crate::peer::Peer;

/// A batch of fewer writes does not delay later proposals, because the load is light.
const WRITES_MIN: usize = 3;
/// The number of entries of a batch whose commit is watched. With several, one slow region does not delay the others.
const WATCHED_MAX: usize = 3;

/// The batch in flight, and the regions that wait for it.
///
/// Invariant: `waiting` is empty unless `until` is set.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The region and index of the first entries of the batch. A follower acknowledges a whole batch in one frame, so
    /// the batch counts as committed when any of these entries is committed.
    entries: Vec<(RegionId, u64)>,
    /// Set while the batch is in flight: the time at which proposals stop waiting for it.
    pub(super) until: Option<MonotonicTime>,
    waiting: BTreeSet<RegionId>,
}

impl Pacing {
    /// Returns the set to which a region with a new proposal is added: `waiting` while a batch is in flight, or else
    /// `dirty`.
    pub(super) fn queue<'a>(&'a mut self, dirty: &'a mut BTreeSet<RegionId>) -> &'a mut BTreeSet<RegionId> {
        if self.until.is_some() { &mut self.waiting } else { dirty }
    }

    /// Records the entry that `peer` proposed during its visit, if any.
    pub(super) fn watch(&mut self, peer: &Peer, last_index_before: u64) {
        if self.until.is_none() && self.entries.len() < WATCHED_MAX {
            let proposed = peer.paced_index().filter(|last| *last > last_index_before);
            self.entries.extend(proposed.map(|last| (peer.region_id(), last)));
        }
    }
}

impl Store {
    /// Makes later proposals wait if this iteration has proposed enough writes. Called after all visits.
    pub(super) fn begin_batch(&mut self, now: MonotonicTime) {
        if self.pacing.until.is_some() {
            return;
        }
        let wait = self.sync_interval();
        if !self.pacing.entries.is_empty() && self.deferral.writes >= WRITES_MIN && !wait.is_zero() {
            self.pacing.until = Some(now + wait);
            self.context.mailboxes.of_loop(self.context.slot).set_paced(true);
        } else {
            self.pacing.entries.clear();
        }
    }

    /// Marks the waiting regions dirty if the batch is no longer in flight or has timed out.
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
