//! The state of deferred replication that all regions of a raft loop share: whether the write load is high enough to
//! defer appends, which stores form the quorums, and when deferred work is due. See also `peer/deferred.rs`.
//!
//! All regions rank the other stores in the same order, so a store is in the quorum of either most regions or few. In
//! the first case, the store writes its log once per iteration of this loop. In the second case, it writes once per
//! release, which is when the timer sends the deferred appends.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_transport::{RegionId, StoreId};

use super::Store;
use crate::peer::Peer;
use crate::{Config, MonotonicTime};

/// The release timer fires this many times within [`Config::follower_lag_max`].
const RELEASES_PER_LAG: u32 = 5;

/// The loop-wide state from which a peer decides whether to defer an append.
#[derive(Debug, Default)]
pub(crate) struct Deferral {
    /// The number of writes that have arrived since the last entry was proposed.
    pub(super) arrived: usize,
    /// The smoothed number of writes per batch. See [`Deferral::note_proposed`].
    pub(super) writes: usize,
    /// Stores that were late with an acknowledgement, the most recent last.
    late: Vec<StoreId>,
    /// The ranking has changed, so what was deferred under the earlier ranking is due.
    is_reranked: bool,
}

impl Deferral {
    /// Records that the arrived writes were proposed as one batch. With pacing enabled, `writes` drops by at most half
    /// per batch, so that one small batch between large ones does not cost every follower a sync.
    pub(crate) fn note_proposed(&mut self, config: &Config) {
        if self.arrived > 0 {
            let earlier = if config.sync_interval.is_zero() { 0 } else { self.writes / 2 };
            self.writes = std::mem::take(&mut self.arrived).max(earlier);
        }
    }

    /// Whether deferral is enabled and the batches are large enough for the CPU to be the bottleneck.
    pub(crate) fn is_worthwhile(&self, config: &Config) -> bool {
        !config.follower_lag_max.is_zero() && self.writes >= config.defer_batch_size_min
    }

    /// The sort key of a store. The followers on the lowest-ranked stores form the quorum.
    pub(crate) fn rank(&self, store: StoreId) -> impl Ord + use<> {
        (self.late.iter().position(|late| *late == store), store)
    }

    /// Records that `store` acknowledged late, which moves it to the end of the ranking.
    pub(crate) fn note_late(&mut self, store: StoreId) {
        if self.late.last() != Some(&store) {
            self.late.retain(|late| *late != store);
            self.late.push(store);
            self.is_reranked = true;
        }
    }
}

/// The interval between two releases. It is also the time after which a follower in the quorum counts as late.
pub(crate) fn release_interval(config: &Config) -> Duration {
    config.follower_lag_max / RELEASES_PER_LAG
}

/// The time of the last release within [`Config::follower_lag_max`] after `since`. Releases are aligned to multiples of
/// the interval, so that all regions share them.
pub(crate) fn release_for(since: MonotonicTime, config: &Config) -> MonotonicTime {
    let latest = (since + config.follower_lag_max).0;
    let interval = u64::try_from(release_interval(config).as_nanos()).unwrap_or(u64::MAX);
    MonotonicTime(latest - latest.checked_rem(interval).unwrap_or(0))
}

/// The one timer for the deferred messages and the delayed apply of all regions.
///
/// Invariant: a peer that has a [`Peer::next_due`] time is in `waiting` or is about to be visited, and `next` is not
/// later than that time.
#[derive(Debug, Default)]
pub(super) struct ReleaseTimer {
    /// The due time of each peer as of its last visit, so that a release visits only the peers that are due.
    waiting: BTreeMap<RegionId, MonotonicTime>,
    pub(super) next: Option<MonotonicTime>,
}

impl ReleaseTimer {
    /// Schedules the deferred work that `peer` has after a visit, if any.
    pub(super) fn watch(&mut self, peer: &Peer) {
        if let Some(due) = peer.next_due() {
            self.waiting.insert(peer.region_id(), due);
            self.next = Some(self.next.map_or(due, |next| next.min(due)));
        }
    }
}

impl Store {
    /// Marks the peers whose deferred work is due as dirty.
    pub(super) fn release_due(&mut self, now: MonotonicTime) {
        let Self { release: ReleaseTimer { waiting, next }, peers, dirty, .. } = self;
        if next.take_if(|next| *next <= now).is_none() {
            return;
        }
        waiting.retain(|region, due| {
            if *due > now {
                *next = Some(next.map_or(*due, |next| next.min(*due)));
            } else if peers.get(region).and_then(Peer::next_due).is_some() {
                dirty.insert(*region);
            }
            *due > now
        });
    }

    /// If the ranking has changed, marks all peers with deferred work as dirty, so that they send to their new quorum.
    pub(super) fn release_reranked(&mut self) {
        if std::mem::take(&mut self.deferral.is_reranked) {
            self.dirty.extend(std::mem::take(&mut self.release.waiting).into_keys());
        }
    }
}
