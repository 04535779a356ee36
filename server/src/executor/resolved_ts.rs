//! Stale reads. A replica serves reads up to the *resolved timestamp* of its region without contacting the leader, once
//! it has applied the log index that was recorded with that timestamp.
//!
//! ```text
//!   leader:    allocate ts ──► raise max_ts to ts ──► wait for in-memory locks up to ts ──► record applied index I
//!                 └─ a quorum confirms the leader's term ──► (ts, I) is resolved
//!   replica:   version ≤ ts, applied ≥ I, and the same region range ──► read locally; otherwise ask the leader
//! ```
//!
//! A replica that has applied I sees every transaction that commits at or below `ts`, as a lock or a commit record:
//! * In two-phase commit, the commit timestamp is allocated after the locks are applied. If the locks are not within I,
//!   that timestamp is above `ts`.
//! * In one-phase and async commit, the in-memory locks were either waited for, or taken after `max_ts` was raised.
//! * A `Mutate` has its locks within I, or is pushed above `ts` (`commit_order/later_commit.rs`).
//! * A later leader commits above a timestamp that it allocates after its election (`LeaderTs`). That timestamp is
//!   above `ts`, because a quorum still confirmed this leader's term after `ts` was allocated.
//!
//! So a resolved timestamp stays valid across leader changes. It is kept only in memory. After a restart, and in a
//! region without recent stale reads, a replica asks the leader first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nokv_engine::failpoint::{self, RESOLVE_BEFORE_IN_MEMORY_LOCKS};
use nokv_engine::{Engine, KeyRange};
use nokv_percolator::Timestamp;
use nokv_raftstore::resolved_ts::Standing;
use nokv_raftstore::{RegionExt as _, RequestContext};
use nokv_transport::RegionId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Executor;
use super::commit_failpoints::IGNORE_RESOLVED_READS;

/// How long a region's resolved timestamp keeps advancing after a stale read or a change feed last requested it.
const WANTED_FOR: Duration = Duration::from_secs(600);
/// How long a region counts as having a change feed after a feed last requested its resolved timestamp.
const FOLLOWED_FOR: Duration = Duration::from_secs(5);

/// The resolved timestamp of a region. A replica may serve reads up to this timestamp without contacting the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedTs {
    /// The timestamp.
    pub ts: Timestamp,
    /// The log index that a replica must have applied.
    pub index: u64,
    /// The version of the region's epoch. The timestamp is not valid for any other version, whose range may differ.
    pub version: u64,
}

/// A candidate resolved timestamp. It becomes valid when a quorum confirms that this store is still the leader.
#[derive(Clone, Debug)]
pub struct Claim {
    /// The leader's term and applied index.
    pub standing: Standing,
    /// The resolved timestamp, if a quorum confirms the term.
    pub resolved: ResolvedTs,
}

/// The resolved timestamps of a store's replicas, and the regions for which resolved timestamps are requested.
#[derive(Debug, Default)]
pub(super) struct ResolvedTimestamps {
    known: Mutex<BTreeMap<RegionId, ResolvedTs>>,
    wanted: Mutex<BTreeMap<RegionId, Instant>>,
    /// The time of the last request by a change feed.
    followed: Mutex<BTreeMap<RegionId, Instant>>,
    /// The range deletions and restore steps in flight. Each of them holds a clone of its region's entry as a guard.
    history_changes: Mutex<BTreeMap<RegionId, Arc<()>>>,
    /// Notified when a feed cannot start until the next round of the resolved-timestamp worker.
    awaited: Notify,
    /// The regions of those feeds.
    starting: Mutex<BTreeSet<RegionId>>,
    /// Notified after each round that had claims to confirm.
    started: Notify,
    /// Like `started`, but only for rounds that cover all requested regions.
    advanced: Notify,
}

impl ResolvedTimestamps {
    fn want(&self, region: RegionId) {
        self.wanted.lock().insert(region, Instant::now());
    }

    pub(super) fn is_changing_history(&self, region: RegionId) -> bool {
        self.history_changes.lock().get(&region).is_some_and(|guards| Arc::strong_count(guards) > 1)
    }

    pub(super) fn has_feed(&self, region: RegionId) -> bool {
        self.followed.lock().get(&region).is_some_and(|at| at.elapsed() < FOLLOWED_FOR)
    }

    pub(super) fn is_wanted(&self) -> bool {
        !self.wanted.lock().is_empty()
    }

    /// The requested regions, in ascending order. Expired requests are removed.
    fn wanted(&self) -> Vec<RegionId> {
        let mut wanted = self.wanted.lock();
        wanted.retain(|_, since| since.elapsed() < WANTED_FOR);
        wanted.keys().copied().collect()
    }
}

impl<E: Engine> Executor<E> {
    /// The resolved timestamp of a region, as far as this store knows.
    pub fn resolved_ts(&self, region: RegionId) -> Option<ResolvedTs> {
        self.resolved.known.lock().get(&region).copied()
    }

    /// The lowest resolved timestamp of this store's replicas that overlap `range`; 0 if there is none. Regions without
    /// recent stale reads or feeds are ignored. A read of such a region contacts the leader, and is still correct.
    pub fn safe_ts(&self, range: KeyRange<'_>) -> Timestamp {
        let known = self.resolved.known.lock();
        let overlaps = |region: RegionId| {
            let status = self.raftstore.region(region)?;
            let held = status.state.region.range();
            let is_before = |end: &[u8], start: &[u8]| !end.is_empty() && end <= start;
            Some(!is_before(held.end, range.start) && !is_before(range.end, held.start))
        };
        // The resolved timestamp of a region without recent requests does not advance.
        let wanted = self.resolved.wanted();
        let is_kept_new = |region: &RegionId| wanted.binary_search(region).is_ok() && overlaps(*region) == Some(true);
        let resolved = known.iter().filter(|(region, _)| is_kept_new(region));
        resolved.map(|(_, resolved)| resolved.ts).min().unwrap_or(Timestamp::ZERO)
    }

    /// Records a resolved timestamp from the region's leader.
    pub fn update_resolved_ts(&self, region: RegionId, resolved: ResolvedTs) {
        if self.raftstore.region(region).is_none() {
            return;
        }
        let mut known = self.resolved.known.lock();
        let newer = known.get(&region).is_none_or(|known| known.ts < resolved.ts);
        if newer {
            known.insert(region, resolved);
        }
    }

    /// Keeps the resolved timestamp of a region advancing, and returns that timestamp if it belongs to epoch `version`.
    /// Otherwise a round for this region starts immediately.
    pub(crate) fn follow_resolved_ts(&self, region: RegionId, version: u64) -> Option<ResolvedTs> {
        self.resolved.want(region);
        self.resolved.followed.lock().insert(region, Instant::now());
        let resolved = self.resolved_ts(region).filter(|resolved| resolved.version == version);
        if resolved.is_none() {
            self.resolved.starting.lock().insert(region);
            self.resolved.awaited.notify_one();
        }
        resolved
    }

    /// Notified when a feed waits for its first resolved timestamp.
    pub(crate) fn resolved_ts_awaited(&self) -> &Notify {
        &self.resolved.awaited
    }

    /// Notified when a waiting feed may have received its first resolved timestamp.
    pub(crate) fn resolved_ts_started(&self) -> &Notify {
        &self.resolved.started
    }

    /// Notified when the resolved timestamps of all regions have advanced.
    pub(crate) fn resolved_ts_advanced(&self) -> &Notify {
        &self.resolved.advanced
    }

    /// Keeps the resolved timestamp of a region from advancing until the guard is dropped. A command that raises the
    /// history number takes the guard before it allocates its timestamp, and holds the guard until its entry is
    /// applied. So a feed that has not seen the entry has a position below the new number, and detects the change on
    /// resuming.
    pub(super) fn pause_resolved_ts(&self, region: RegionId) -> Arc<()> {
        let mut changes = self.resolved.history_changes.lock();
        changes.retain(|_, guards| Arc::strong_count(guards) > 1);
        changes.entry(region).or_default().clone()
    }

    /// Removes the state of regions that have left this store.
    pub fn prune_resolved_ts(&self) {
        self.resolved.known.lock().retain(|region, _| self.raftstore.region(*region).is_some());
        self.resolved.followed.lock().retain(|_, at| at.elapsed() < FOLLOWED_FOR);
        self.commit_order.retain(|region| self.raftstore.region(region).is_some());
    }

    /// Requests resolved timestamps for a region that this store leads, if the request is a stale read.
    pub(super) fn request_resolved_ts(&self, context: &RequestContext) {
        if context.stale_read {
            self.resolved.want(context.region_id);
        }
    }

    /// Allocates a timestamp, and returns a claim for each requested region that this store leads. A claim is not
    /// resolved until the other stores confirm it after this call; see [`Standing::is_quorum`]. Returns no claims if no
    /// region is requested, or if the oracle is unavailable.
    pub async fn claim(&self) -> Vec<Claim> {
        self.resolved.starting.lock().clear();
        self.claim_regions(self.resolved.wanted()).await
    }

    /// Like [`Executor::claim`], for the regions in which a feed waits for its first resolved timestamp.
    pub(crate) async fn claim_starting(&self) -> Vec<Claim> {
        let starting = std::mem::take(&mut *self.resolved.starting.lock());
        self.claim_regions(starting.into_iter().collect()).await
    }

    async fn claim_regions(&self, wanted: Vec<RegionId>) -> Vec<Claim> {
        if wanted.is_empty() {
            return Vec::new();
        }
        let Some(ts) = self.commit_order.allocate().await else { return Vec::new() };
        let Ok(blocked) = self.checked(self.commit_order.begin_copy(ts)) else { return Vec::new() };
        if !failpoint::is_on(RESOLVE_BEFORE_IN_MEMORY_LOCKS) && self.wait_for_locks(blocked).await.is_err() {
            // By the next round, the blocking prewrite is applied or has lost its region.
            return Vec::new();
        }
        let needs_mark = self.needs_marks_at(ts).await;
        let claim = |region| {
            if self.resolved.is_changing_history(region) || needs_mark && !self.is_marked(region) {
                return None;
            }
            let is_noted = !failpoint::is_on(IGNORE_RESOLVED_READS);
            let ts = if is_noted { self.commit_order.record_copy(region, ts) } else { ts };
            let standing = self.raftstore.standing(region)?;
            let (index, version) = (standing.applied_index, standing.state.region.epoch().version);
            Some(Claim { standing, resolved: ResolvedTs { ts, index, version } })
        };
        wanted.into_iter().filter_map(claim).collect()
    }
}
