//! Stale reads. A replica serves reads up to the *resolved timestamp* of its region without contacting the leader, once
//! it has applied the log index that was recorded with that timestamp.
//!
//! ```text
//!   leader:    allocate ts ──► raise max_ts to ts ──► wait for in-memory locks up to ts ──► note the applied index I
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

/// How long a region's timestamps are resolved after a read last had to ask its leader.
const WANTED_FOR: Duration = Duration::from_secs(600);
/// How long a region counts as having a change feed after one has last asked for its resolved timestamp.
const FOLLOWED_FOR: Duration = Duration::from_secs(5);

/// The resolved timestamp of a region: up to it, a replica may serve reads alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedTs {
    /// The timestamp.
    pub ts: Timestamp,
    /// What a replica has to have applied.
    pub index: u64,
    /// The version of the region's epoch; of another range nothing is known.
    pub version: u64,
}

/// A timestamp on which a store believes to be the leader, and has to ask the others.
#[derive(Clone, Debug)]
pub struct Claim {
    /// Where it stands.
    pub standing: Standing,
    /// What is resolved if that is so.
    pub resolved: ResolvedTs,
}

/// What a store knows of its replicas' regions, and which of those that it leads are wanted.
#[derive(Debug, Default)]
pub(super) struct ResolvedTimestamps {
    known: Mutex<BTreeMap<RegionId, ResolvedTs>>,
    wanted: Mutex<BTreeMap<RegionId, Instant>>,
    /// When a change feed asked last.
    followed: Mutex<BTreeMap<RegionId, Instant>>,
    /// Range deletions and restore steps in flight: a guard has a clone of its region's entry.
    history_changes: Mutex<BTreeMap<RegionId, Arc<()>>>,
    /// Notified when a feed cannot start until the next turn.
    awaited: Notify,
    /// The regions of those feeds.
    starting: Mutex<BTreeSet<RegionId>>,
    /// Notified after each turn.
    started: Notify,
    /// Notified after each turn for all regions.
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

    /// In ascending order.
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

    /// The lowest resolved timestamp of the replicas here that hold keys of this range; 0 = none is resolved. Regions
    /// that nobody reads in the past do not count: a read of theirs asks the leader, and is as right.
    pub fn safe_ts(&self, range: KeyRange<'_>) -> Timestamp {
        let known = self.resolved.known.lock();
        let overlaps = |region: RegionId| {
            let status = self.raftstore.region(region)?;
            let held = status.state.region.range();
            let is_before = |end: &[u8], start: &[u8]| !end.is_empty() && end <= start;
            Some(!is_before(held.end, range.start) && !is_before(range.end, held.start))
        };
        // What nobody has wanted for long stands still.
        let wanted = self.resolved.wanted();
        let is_kept_new = |region: &RegionId| wanted.binary_search(region).is_ok() && overlaps(*region) == Some(true);
        let resolved = known.iter().filter(|(region, _)| is_kept_new(region));
        resolved.map(|(_, resolved)| resolved.ts).min().unwrap_or(Timestamp::ZERO)
    }

    /// Takes in a region's resolved timestamp from its leader.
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

    /// Keeps the resolved timestamp of a region advancing, and returns it if it belongs to `version` of the epoch.
    /// Otherwise a turn for this region begins at once.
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

    /// Notified when such a feed may have got it.
    pub(crate) fn resolved_ts_started(&self) -> &Notify {
        &self.resolved.started
    }

    /// Notified when the resolved timestamps of all regions have advanced.
    pub(crate) fn resolved_ts_advanced(&self) -> &Notify {
        &self.resolved.advanced
    }

    /// Stops the resolved timestamp of a region until the guard is dropped. An entry that raises the history number
    /// takes it before it draws its timestamp, and keeps it until it is applied. So a feed that has not seen the entry
    /// stands below the new number, and notices it when it resumes.
    pub(super) fn pause_resolved_ts(&self, region: RegionId) -> Arc<()> {
        let mut changes = self.resolved.history_changes.lock();
        changes.retain(|_, guards| Arc::strong_count(guards) > 1);
        changes.entry(region).or_default().clone()
    }

    /// Forgets regions that are not here any more.
    pub fn prune_resolved_ts(&self) {
        self.resolved.known.lock().retain(|region, _| self.raftstore.region(*region).is_some());
        self.resolved.followed.lock().retain(|_, at| at.elapsed() < FOLLOWED_FOR);
        self.commit_order.retain(|region| self.raftstore.region(region).is_some());
    }

    /// Somebody reads a region in the past that this store leads.
    pub(super) fn request_resolved_ts(&self, context: &RequestContext) {
        if context.stale_read {
            self.resolved.want(context.region_id);
        }
    }

    /// Chooses a timestamp, and returns for every region that is wanted and led here what a replica would have to have
    /// applied to be read at it. Nothing is resolved yet: see [`Standing::is_quorum`], to be asked of the other stores
    /// after this. Nobody wants anything, or there are no timestamps to be had: none.
    pub async fn claim(&self) -> Vec<Claim> {
        self.resolved.starting.lock().clear();
        self.claim_regions(self.resolved.wanted()).await
    }

    /// The same for the regions in which a feed waits for its first resolved timestamp.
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
