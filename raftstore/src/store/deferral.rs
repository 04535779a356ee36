//! What a raft loop decides for all of its regions about deferred followers: whether it has enough writes
//! to defer any, which stores are needed for the quorums, and when deferred work is due.
//!
//! All regions rank the other stores alike, so a store is either needed by most regions or by few. It then writes its
//! log once for each iteration of this loop, or once for each release.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_transport::{RegionId, StoreId};

use super::Store;
use crate::peer::Peer;
use crate::{Config, MonotonicTime};

/// The timer fires so many times within [`Config::follower_lag_max`].
const RELEASES_PER_LAG: u32 = 5;

/// The loop's part in deferring, as its peers see it during an iteration.
#[derive(Debug, Default)]
pub(crate) struct Deferral {
    /// Writes that have arrived since the last entry was proposed.
    pub(super) arrived: usize,
    /// Writes of the newest batches: see [`Deferral::note_proposed`].
    writes: usize,
    /// Stores that were late with an acknowledgement, the most recent last.
    late: Vec<StoreId>,
    /// The ranking has changed, so what was deferred under the earlier ranking is due.
    is_reranked: bool,
}

impl Deferral {
    /// Notes that the writes which have arrived form a batch. If the store paces its batches, they count as at least
    /// half of those before: a straggler between large batches must not cost every follower a sync.
    pub(crate) fn note_proposed(&mut self, config: &Config) {
        if self.arrived > 0 {
            let earlier = if config.sync_interval.is_zero() { 0 } else { self.writes / 2 };
            self.writes = std::mem::take(&mut self.arrived).max(earlier);
        }
    }

    /// Whether the loop has enough writes for CPU to be what they wait for.
    pub(crate) fn is_worthwhile(&self, config: &Config) -> bool {
        !config.follower_lag_max.is_zero() && self.writes >= config.defer_batch_size_min
    }

    /// Followers on the stores of the lowest ranks make the quorum.
    pub(crate) fn rank(&self, store: StoreId) -> impl Ord + use<> {
        (self.late.iter().position(|late| *late == store), store)
    }

    /// Gives `store` the highest rank.
    pub(crate) fn note_late(&mut self, store: StoreId) {
        if self.late.last() != Some(&store) {
            self.late.retain(|late| *late != store);
            self.late.push(store);
            self.is_reranked = true;
        }
    }
}

/// The time between two releases, and for which a needed follower is waited for.
pub(crate) fn release_interval(config: &Config) -> Duration {
    config.follower_lag_max / RELEASES_PER_LAG
}

/// The last release within [`Config::follower_lag_max`] after `since`. Regions share releases.
pub(crate) fn release_for(since: MonotonicTime, config: &Config) -> MonotonicTime {
    let latest = (since + config.follower_lag_max).0;
    let interval = u64::try_from(release_interval(config).as_nanos()).unwrap_or(u64::MAX);
    MonotonicTime(latest - latest.checked_rem(interval).unwrap_or(0))
}

/// The one timer for the deferred messages and the delayed apply of all regions.
///
/// Invariant: a peer that has a [`Peer::next_due`] is in `waiting` or is about to be visited, and `next` is not later.
#[derive(Debug, Default)]
pub(super) struct ReleaseTimer {
    /// With the time at which each peer was due at its last visit, so that a release touches no other peers.
    waiting: BTreeMap<RegionId, MonotonicTime>,
    pub(super) next: Option<MonotonicTime>,
}

impl ReleaseTimer {
    /// Notes what a visit has left in `peer`.
    pub(super) fn watch(&mut self, peer: &Peer) {
        if let Some(due) = peer.next_due() {
            self.waiting.insert(peer.region_id(), due);
            self.next = Some(self.next.map_or(due, |next| next.min(due)));
        }
    }
}

impl Store {
    /// Has the peers visited whose deferred work is due.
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

    /// After a store was found late: has all peers visited, so that they send to the followers that they need now.
    pub(super) fn release_reranked(&mut self) {
        if std::mem::take(&mut self.deferral.is_reranked) {
            self.dirty.extend(std::mem::take(&mut self.release.waiting).into_keys());
        }
    }
}
