//! Guards against programs that commit at a timestamp from before their locks, through calls that take it literally.
//!
//! When keys are locked, the store notes how far they have been read: the floor. A correct client allocates its commit
//! timestamp after the response, so above it. At or below it, a primary is rolled back. A secondary has to follow its
//! primary; if a copy has passed that timestamp, the copy is invalidated first.
//!
//! So a floor must be older than the response to any attempt of the prewrite, also by another leader. It is read first,
//! and then a view shows that none can have been answered.
//!
//! How far the keys were copied is a field of their locks, so every later leader knows it. It is not `min_commit_ts`:
//! readers push that, and not every client can then commit later. A table in memory adds the reads, and serves counters
//! and clusters below version 0.4. A new leader lacks the table, so a refused transaction is rolled back first: a
//! delayed copy of its commit must not succeed elsewhere.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::{Engine, WriteBatch, failpoint};
use nokv_percolator::{BatchRollback, Holders, Key, KeyError, Prewrite, Timestamp};
use nokv_proto::version::Feature;
use nokv_raftstore::marks::Step;
use nokv_raftstore::{RegionExt as _, RegionId, RequestContext};
use parking_lot::Mutex;

use super::commit_failpoints::SET_FLOOR_AS_FORMER_LEADER;
use super::max_ts_sync::Leadership;
use super::prewrite_order::PrewriteOrder;
use super::read_timestamps::ReadTag;
use super::sequence::encoded;
use super::{Authorized, ExecuteError, Executor, PrewriteTerms};

/// Floors in each of the two generations. A commit removes its floor, so only abandoned prewrites fill them.
const GENERATION_MAX: usize = 4_096;

/// Why a transaction was rolled back instead of committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CommitRefusal {
    /// Its commit timestamp is far ahead of the cluster's clock.
    InFuture(KeyError),
    /// Its commit timestamp is older than its locks.
    TooOld,
    /// The same for a transaction that came with counters, beside a change feed or a standby.
    Counter,
    /// The same for one that would have been committed later, if all stores were known to follow.
    NotUpgraded,
}

/// What a transaction has to commit above.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Floor {
    primary: Key,
    /// Its primary is refused up to here.
    read: Timestamp,
    /// Copies lack what commits up to here.
    copied: Timestamp,
}

impl Floor {
    fn highest(&self) -> Timestamp {
        self.read.max(self.copied)
    }
}

/// The floors of the transactions that have locks on this store.
#[derive(Debug, Default)]
pub(super) struct CommitFloors {
    /// By start timestamp: the newer generation, then the older.
    generations: Mutex<[HashMap<Timestamp, Floor>; 2]>,
    pub(super) order: PrewriteOrder,
    late_commits: AtomicU64,
    /// The last leadership of each region that has invalidated the copies of its predecessors.
    invalidated: Mutex<HashMap<RegionId, Leadership>>,
}

impl CommitFloors {
    pub(super) fn note(&self, start_ts: Timestamp, mut floor: Floor) {
        if floor.highest() <= start_ts {
            return;
        }
        let [newer, older] = &mut *self.generations.lock();
        if let Some(known) = newer.remove(&start_ts).or_else(|| older.remove(&start_ts)) {
            (floor.read, floor.copied) = (floor.read.max(known.read), floor.copied.max(known.copied));
        }
        if newer.len() >= GENERATION_MAX {
            *older = std::mem::take(newer);
        }
        newer.insert(start_ts, floor);
    }

    /// The floor, if `commit_ts` is not above it. It stays then, for a repeated request and for other keys.
    fn violated_by(&self, start_ts: Timestamp, commit_ts: Timestamp) -> Option<Floor> {
        for generation in &mut *self.generations.lock() {
            match generation.get(&start_ts) {
                Some(floor) if commit_ts <= floor.highest() => return Some(floor.clone()),
                Some(_) => drop(generation.remove(&start_ts)),
                None => {}
            }
        }
        None
    }
}

impl<E: Engine> Executor<E> {
    /// How often a commit below a resolved or copied timestamp has invalidated the copies of a region.
    #[doc(hidden)]
    pub fn late_commits(&self) -> u64 {
        self.commit_floors.late_commits.load(Ordering::Relaxed)
    }

    /// Counts a late commit, and raises the region's history number: feeds report `invalidated`, and the next
    /// incremental backup and the standby copy the region again.
    pub(crate) async fn invalidate_copies(&self, context: &RequestContext) -> Result<(), ExecuteError> {
        self.commit_floors.late_commits.fetch_add(1, Ordering::Relaxed);
        self.raise_history(context).await
    }

    /// True if the locks of the transaction `start_ts` record how far their keys were copied.
    pub(super) fn records_copies(&self, start_ts: Timestamp) -> bool {
        self.max_ts_sync.has_oracle()
            && !start_ts.is_counter()
            && self.raftstore.cluster_version().get().enables(Feature::CopiedTs)
    }

    /// The floor for locks that are decided now. It must be kept until they are applied.
    pub(super) fn floor_of_new_locks(&self, leadership: Leadership, start_ts: Timestamp) -> Option<Arc<Timestamp>> {
        self.records_copies(start_ts).then(|| {
            let earlier = self.copied_before(leadership).unwrap_or_default();
            self.read_timestamps.hold_copies(leadership.region, start_ts.max(earlier))
        })
    }

    /// How far the keys of `command` have been read and copied by now.
    fn current_floor(&self, region: RegionId, command: &Prewrite) -> Floor {
        let copied = self.read_timestamps.copied(region);
        let read = match command.start_ts.is_counter() {
            true if self.resolved.has_feed(region) => copied,
            true => Timestamp::ZERO,
            false => self.read_timestamps.of(region, encoded(command), ReadTag::default()).at,
        };
        Floor { primary: Key::encode(&command.primary), read, copied }
    }

    /// How far earlier leaders may have copied the region; `None` if that is not known yet.
    fn copied_before(&self, leadership: Leadership) -> Option<Timestamp> {
        if leadership.is_first() {
            return Some(Timestamp::ZERO);
        }
        self.max_ts_sync.drawn(leadership).map(|drawn| drawn.timestamp)
    }

    /// False if no lock of the region can have a floor at or above `commit_ts`.
    fn may_be_copied(&self, region: RegionId, commit_ts: Timestamp) -> bool {
        let earlier = Leadership::here(&self.raftstore, region).and_then(|leadership| self.copied_before(leadership));
        earlier.is_none_or(|earlier| commit_ts <= earlier.max(self.read_timestamps.copied(region)))
    }

    /// True if the lease or a quorum confirms `leadership`. A store that was paused may not know of its successor.
    async fn still_leads(&self, leadership: Leadership) -> bool {
        let context = RequestContext { region_id: leadership.region, ..RequestContext::default() };
        failpoint::is_on(SET_FLOOR_AS_FORMER_LEADER)
            || self.view(&context, []).await.is_ok_and(|view| Leadership::of(&view) == leadership)
    }

    async fn raise_history(&self, context: &RequestContext) -> Result<(), ExecuteError> {
        // Below that version there are neither copies nor history numbers.
        if self.raftstore.cluster_version().require(Feature::Restore).is_err() {
            return Ok(());
        }
        let region = self.admit(context, [])?.region;
        let marks = self.raftstore.restore_marks(context.region_id);
        let is_restoring = marks.is_some_and(|marks| marks.check_open(region.range()).is_err());
        let step = match self.raftstore.standby_mark(context.region_id) {
            mark if mark.is_open() && !is_restoring => (Step::DeleteRange, 0),
            mark => (Step::Fenced, mark.epoch),
        };
        self.restore_step(context, step, region.range(), &WriteBatch::new()).await
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// The floor of a prewrite that has no view yet. If that view lacks a lock, the floor counts, whatever becomes of
    /// this attempt. `None` without an oracle: all timestamps are then the programs' own business.
    pub(super) async fn floor_on_arrival(
        &self,
        region: RegionId,
        command: &Prewrite,
        terms: &PrewriteTerms,
    ) -> Option<Floor> {
        if !self.max_ts_sync.has_oracle() {
            return None;
        }
        let mut floor = self.current_floor(region, command);
        // The standby may have passed the commit timestamp on another store. A client that sets `min_commit_ts` is
        // ready to allocate another one, and NoKV's own client, which waits for the standby, knows the rule.
        let may_be_early = self.standby_wait.is_some() && command.min_commit_ts.is_zero() && !terms.learns_bound;
        let has_passed = if command.start_ts.is_counter() {
            Box::pin(self.learns_of_standby()).await
        } else {
            may_be_early && self.has_standby()
        };
        let needs_new = has_passed && command.keys().any(|key| *key == floor.primary);
        if needs_new && let Some(now) = Box::pin(self.max_ts_sync.timestamp()).await {
            floor.read = floor.read.max(now);
        }
        Some(floor)
    }

    /// Adds what was read and copied until the locks were applied. No other two-phase attempt succeeds meanwhile: on
    /// this store by [`PrewriteOrder`], and on no other while `leadership` lasts.
    pub(super) async fn raise_commit_floor(&self, leadership: Leadership, command: &Prewrite, noted: &Floor) {
        let (start_ts, floor) = (command.start_ts, self.current_floor(leadership.region, command));
        let has_risen = floor.read > noted.read.max(start_ts) || floor.copied > noted.copied.max(start_ts);
        if has_risen && (start_ts.is_counter() || Box::pin(self.still_leads(leadership)).await) {
            self.commit_floors.note(start_ts, floor);
        }
    }

    /// To be called before `keys` are committed at exactly `commit_ts`; zero stands for a rollback. Rolls the
    /// transaction back if it must not commit there and has not yet.
    pub(crate) async fn guard_commit(
        &self,
        context: &RequestContext,
        keys: &[Key],
        (start_ts, commit_ts): (Timestamp, Timestamp),
    ) -> Result<Option<CommitRefusal>, ExecuteError> {
        if commit_ts <= start_ts {
            return Ok(None);
        }
        if let Some(refusal) = self.refuse_future(context, keys, (start_ts, commit_ts)).await? {
            return Ok(Some(refusal));
        }
        let mut floor = self.commit_floors.violated_by(start_ts, commit_ts);
        if self.max_ts_sync.has_oracle() && !start_ts.is_counter() && self.may_be_copied(context.region_id, commit_ts) {
            floor = Box::pin(self.violated_in_locks(context, keys, (start_ts, commit_ts))).await?.or(floor);
        }
        let is_refused = floor.as_ref().is_some_and(|floor| commit_ts <= floor.read && keys.contains(&floor.primary));
        if is_refused && self.roll_back(context, keys, start_ts).await? {
            return Ok(Some(if start_ts.is_counter() { CommitRefusal::Counter } else { CommitRefusal::TooOld }));
        }
        if floor.is_some_and(|floor| commit_ts <= floor.copied) {
            if Box::pin(self.has_lock(context, keys, start_ts, false)).await? {
                Box::pin(self.invalidate_copies(context)).await?;
            }
        } else if commit_ts.is_counter() {
            Box::pin(self.invalidate_earlier_copies(context, keys, start_ts)).await?;
        }
        Ok(None)
    }

    /// The floor in a lock of the transaction on one of `keys`, if `commit_ts` is not above it.
    async fn violated_in_locks(
        &self,
        context: &RequestContext,
        keys: &[Key],
        (start_ts, commit_ts): (Timestamp, Timestamp),
    ) -> Result<Option<Floor>, ExecuteError> {
        let view = self.view(context, keys.iter().map(Key::as_encoded)).await?;
        for key in keys {
            let mut holders = self.checked(Holders::load(&view.view, key))?;
            if let Some(lock) = holders.take(start_ts).filter(|_| commit_ts <= holders.copied_ts()) {
                let (primary, copied) = (Key::encode(&lock.primary), holders.copied_ts());
                return Ok(Some(Floor { primary, read: copied, copied }));
            }
        }
        Ok(None)
    }

    /// A counter lies below every copy, and those of earlier leaders are unknown here. So the first such commit of a
    /// leadership invalidates them. It is not counted: there may be none.
    async fn invalidate_earlier_copies(
        &self,
        context: &RequestContext,
        keys: &[Key],
        start_ts: Timestamp,
    ) -> Result<(), ExecuteError> {
        if !self.max_ts_sync.has_oracle() || self.raftstore.cluster_version().require(Feature::Restore).is_err() {
            return Ok(());
        }
        let leadership = Leadership::of(&self.view(context, keys.iter().map(Key::as_encoded)).await?);
        let is_done = self.commit_floors.invalidated.lock().get(&leadership.region) == Some(&leadership);
        if !is_done && !leadership.is_first() && self.has_lock(context, keys, start_ts, false).await? {
            self.raise_history(context).await?;
            self.commit_floors.invalidated.lock().insert(leadership.region, leadership);
        }
        Ok(())
    }

    /// The part of [`Authorized::guard_commit`] for timestamps in the future. A decided transaction may finish.
    pub(super) async fn refuse_future(
        &self,
        context: &RequestContext,
        keys: &[Key],
        (start_ts, commit_ts): (Timestamp, Timestamp),
    ) -> Result<Option<CommitRefusal>, ExecuteError> {
        let Err(error) = self.check_not_ahead(context, commit_ts).await else { return Ok(None) };
        let decides = Box::pin(self.has_lock(context, keys, start_ts, true)).await?;
        Ok((decides && self.roll_back(context, keys, start_ts).await?).then_some(CommitRefusal::InFuture(error)))
    }

    /// Rolls back `keys`, among which is the primary. False if the transaction has committed.
    pub(super) async fn roll_back(
        &self,
        context: &RequestContext,
        keys: &[Key],
        start_ts: Timestamp,
    ) -> Result<bool, ExecuteError> {
        Ok(Box::pin(self.write(context, &BatchRollback { keys: keys.to_vec(), start_ts })).await?.is_ok())
    }

    /// True if the transaction has a lock on one of `keys`; if `deciding`, the one whose commit decides it.
    async fn has_lock(
        &self,
        context: &RequestContext,
        keys: &[Key],
        start_ts: Timestamp,
        deciding: bool,
    ) -> Result<bool, ExecuteError> {
        let view = self.view(context, keys.iter().map(Key::as_encoded)).await?;
        for key in keys {
            let lock = self.checked(Holders::load(&view.view, key))?.take(start_ts);
            if lock.is_some_and(|lock| !deciding || lock.is_on_primary(key) && lock.async_commit.is_none()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn floor(read: u64, copied: u64) -> Floor {
        Floor { primary: Key::encode(b"p"), read: Timestamp(read), copied: Timestamp(copied) }
    }

    #[test]
    fn the_highest_floor_of_a_transaction_counts_until_it_commits_above() {
        let floors = CommitFloors::default();
        floors.note(Timestamp(1), floor(20, 5));
        floors.note(Timestamp(1), floor(10, 7));
        let commits = [(2, 5), (1, 20), (1, 20), (1, 21)];
        let violated =
            commits.map(|(start_ts, commit_ts)| floors.violated_by(Timestamp(start_ts), Timestamp(commit_ts)));
        assert_eq!(violated, [None, Some(floor(20, 7)), Some(floor(20, 7)), None]);
        assert!(floors.generations.lock().iter().all(HashMap::is_empty));
    }

    #[test]
    fn aborted_transactions_displace_the_oldest_floors() {
        let (floors, count) = (CommitFloors::default(), 3 * GENERATION_MAX as u64);
        (0..count).for_each(|start_ts| floors.note(Timestamp(start_ts), floor(u64::MAX, 0)));
        let known = (0..count).filter(|start_ts| floors.violated_by(Timestamp(*start_ts), Timestamp(count)).is_some());
        assert!(known.eq(count / 3..count));
    }
}
