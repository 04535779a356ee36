//! Commit floors detect programs that allocate their commit timestamp before their prewrite has responded.
//!
//! The *floor* of a transaction is the timestamp of the latest read or copy of its keys before they were locked. A
//! *copy* is a read by a change feed, a backup or a standby. A correct client commits above the floor. A commit of the
//! primary key at or below the floor rolls the transaction back. A secondary key must follow its primary, so the copies
//! that have missed the commit are invalidated instead.
//!
//! A client may allocate its commit timestamp after the response to any attempt of its prewrite, on any leader. So the
//! floor must be older than all such responses. The store reads the floor first, and then uses a view to prove that no
//! attempt can have responded yet.
//!
//! Each lock stores the timestamp of the region's latest copy, so that later leaders know that part of the floor.
//! `min_commit_ts` is not used for this, because readers push that field, and not every client can then commit later.
//!
//! An in-memory table holds the rest: reads, timestamps from a program's own counter, and clusters below version 0.4. A
//! new leader lacks the table, so the store rolls a transaction back before it rejects the commit. Otherwise a delayed
//! duplicate of the commit could succeed on the new leader.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::{Engine, failpoint};
use nokv_percolator::{BatchRollback, Holders, Key, KeyError, Outcome, Prewrite, PrewriteReply, Timestamp};
use nokv_proto::version::Feature;
use nokv_raftstore::{Leadership, RegionError, RegionId, RequestContext};
use parking_lot::Mutex;

use super::prewrite_order::{Place, PrewriteOrder};
use super::{CommitOrder, ReadTag};
use crate::executor::admission::Access;
use crate::executor::commit_failpoints::SET_FLOOR_AS_FORMER_LEADER;
use crate::executor::{Authorized, ExecuteError, Executor, Rejection};

/// The capacity of each of the two generations of the table of floors. When the newer one is full, the older one is
/// dropped. A commit removes its floor, so only abandoned prewrites accumulate.
const GENERATION_MAX: usize = 4_096;

/// Why a transaction was rolled back instead of committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CommitRejection {
    /// The commit timestamp is far ahead of the cluster's clock.
    InFuture(KeyError),
    /// The commit timestamp is older than the transaction's locks.
    TooOld,
    /// The commit timestamp is from a program's own counter, so a change feed or a standby would miss the commit.
    Counter,
    /// The transaction needs a later commit timestamp, and not all stores are known to support that.
    NotUpgraded,
}

/// The timestamps above which a transaction must commit.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Floor {
    primary: Key,
    /// A commit of the primary at or below this timestamp is rejected.
    read: Timestamp,
    /// A change feed, a backup or a standby would miss a commit at or below this timestamp.
    copied: Timestamp,
}

impl Floor {
    fn highest(&self) -> Timestamp {
        self.read.max(self.copied)
    }
}

/// The floor of a two-phase prewrite in flight.
pub(in crate::executor) struct PendingFloor<'a> {
    order: &'a CommitOrder,
    /// The floor when the prewrite arrived; `None` if its timestamps are not checked.
    floor: Option<Floor>,
    /// The prewrite's place in the order of responses. Set when the prewrite is decided under its latches.
    place: Option<Place<'a>>,
    /// The leadership under which `floor` was recorded, if it was recorded.
    recorded_under: Option<Leadership>,
}

/// The floors of the transactions that have locks on this store.
#[derive(Debug, Default)]
pub(super) struct CommitFloors {
    /// The floors by start timestamp: the newer generation, then the older generation.
    generations: Mutex<[HashMap<Timestamp, Floor>; 2]>,
    prewrites: PrewriteOrder,
    late_commits: AtomicU64,
    /// For each region, the last leadership under which `invalidate_earlier_copies` has taken effect.
    invalidated: Mutex<HashMap<RegionId, Leadership>>,
}

impl CommitFloors {
    fn record(&self, start_ts: Timestamp, mut floor: Floor) {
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

    /// Returns the transaction's floor if `commit_ts` is not above it, and keeps that floor for retries and other keys.
    /// Otherwise removes the floor.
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

impl PendingFloor<'_> {
    /// Records the floor if the prewrite writes new locks. The prewrite's latches must be held.
    pub(in crate::executor) fn record_locks(
        &mut self,
        leadership: Leadership,
        command: &Prewrite,
        outcome: &Outcome<PrewriteReply>,
    ) {
        self.place = Some(self.order.floors.prewrites.enter(command.start_ts, leadership.region));
        // A retry writes nothing, and may arrive after the client has allocated its commit timestamp. So a retry must
        // not raise the floor, unless the client takes its timestamps from its own counter and allocates none.
        let holds_locks = || outcome.reply.errors.is_empty() && !command.only_checks();
        if let Some(floor) = &self.floor
            && (!outcome.batch.is_empty() || command.start_ts.is_counter() && holds_locks())
        {
            self.order.floors.record(command.start_ts, floor.clone());
            self.recorded_under = Some(leadership);
        }
    }
}

impl CommitOrder {
    /// The timestamp up to which earlier leaders may have read or copied the region; `None` if it is not known yet.
    pub(in crate::executor) fn earlier_leaders_ts(&self, leadership: Leadership) -> Option<Timestamp> {
        if leadership.is_first() { Some(Timestamp::ZERO) } else { self.leader_ts(leadership).map(|it| it.timestamp) }
    }

    /// Returns the timestamp to store in new locks: that of the region's latest copy, or `at_least` if that is higher.
    /// Change feeds, backups and standbys do not advance past that timestamp until the returned value is dropped.
    pub(in crate::executor) fn hold_copies(&self, region: RegionId, at_least: Timestamp) -> Arc<Timestamp> {
        self.reads.hold_copies(region, at_least)
    }
}

impl<E: Engine> Executor<E> {
    /// The number of commits below a resolved or copied timestamp that have invalidated the copies of a region.
    #[doc(hidden)]
    pub fn late_commits(&self) -> u64 {
        self.commit_order.floors.late_commits.load(Ordering::Relaxed)
    }

    /// Counts a late commit, and raises the region's history number. Feeds then report `invalidated`, and the next
    /// incremental backup and the standby copy the region again.
    pub(crate) async fn invalidate_copies(&self, context: &RequestContext) -> Result<(), ExecuteError> {
        self.commit_order.floors.late_commits.fetch_add(1, Ordering::Relaxed);
        self.raise_history(context).await
    }

    /// The latest read and copy of the keys of `command`.
    fn current_floor(&self, region: RegionId, command: &Prewrite) -> Floor {
        let reads = &self.commit_order.reads;
        let copied = reads.copied(region);
        let found = reads.of(region, command.keys().map(Key::as_encoded), ReadTag::default());
        // A timestamp from a program's own counter is below all timestamps of the oracle. So only reads at counters are
        // compared with it. Copies count only if the region has a change feed, which would miss the commit.
        let read = match command.start_ts.is_counter() {
            true if self.resolved.has_feed(region) => found.counter.max(copied),
            true => found.counter,
            false => found.at,
        };
        Floor { primary: Key::encode(&command.primary), read, copied }
    }

    /// False if no change feed, backup or standby can have read the region at or above `commit_ts`, under this leader
    /// or an earlier one. The commit then need not load its locks to check the floor that they store.
    fn may_be_copied(&self, region: RegionId, commit_ts: Timestamp) -> bool {
        let order = &self.commit_order;
        let earlier = Leadership::here(&self.raftstore, region).and_then(|it| order.earlier_leaders_ts(it));
        earlier.is_none_or(|earlier| commit_ts <= earlier.max(order.reads.copied(region)))
    }

    /// True if the lease or a quorum confirms `leadership`. A store that was paused may not know of its successor.
    async fn still_leads(&self, leadership: Leadership) -> bool {
        let context = RequestContext { region_id: leadership.region, ..RequestContext::default() };
        failpoint::is_on(SET_FLOOR_AS_FORMER_LEADER)
            || self
                .view(&context, [], Access::Maintain)
                .await
                .is_ok_and(|(view, _)| Leadership::of(&view) == leadership)
    }

    /// Finishes a two-phase prewrite after its locks are applied. Raises the transaction's floor (the lower bound for
    /// its commit timestamp) to the reads that ran while the locks were being replicated. Then waits until the prewrite
    /// may respond.
    ///
    /// Raising the floor is safe only if no other attempt of the prewrite has responded. [`PrewriteOrder`] holds back
    /// the attempts on this store, and no other store can respond while this store is still the leader.
    pub(in crate::executor) async fn finish_prewrite(
        &self,
        pending: PendingFloor<'_>,
        command: &Prewrite,
        reply: &PrewriteReply,
    ) -> Result<(), RegionError> {
        let start_ts = command.start_ts;
        if let Some(place) = pending.place.filter(|_| reply.errors.is_empty()) {
            if let Some((leadership, recorded)) = pending.recorded_under.zip(pending.floor) {
                let floor = self.current_floor(leadership.region, command);
                let has_risen =
                    floor.read > recorded.read.max(start_ts) || floor.copied > recorded.copied.max(start_ts);
                if has_risen && (start_ts.is_counter() || Box::pin(self.still_leads(leadership)).await) {
                    self.commit_order.floors.record(start_ts, floor);
                }
            }
            place.until_first().await;
        }
        self.commit_order.pass_unchecked_records(command).await
    }
}

impl<'a, E: Engine> Authorized<'a, E> {
    /// Computes the transaction's floor (the lower bound for its commit timestamp) before the prewrite takes its view.
    /// `record_locks` records the floor if the view lacks one of the locks, even if this attempt fails later.
    ///
    /// Without an oracle, nothing stops reads in the future, which would make the floor too high. In that case only a
    /// transaction whose timestamps come from a program's own counter gets a floor.
    pub(in crate::executor) async fn floor_on_arrival(&self, region: RegionId, command: &Prewrite) -> PendingFloor<'a> {
        let order = &self.executor.commit_order;
        let mut pending = PendingFloor { order, floor: None, place: None, recorded_under: None };
        if !order.has_oracle() && !command.start_ts.is_counter() {
            return pending;
        }
        let floor = pending.floor.insert(self.current_floor(region, command));
        // The standby may have passed an early commit timestamp on another store, which this store cannot see. So the
        // primary gets a new timestamp as its floor. A client that sets `min_commit_ts` is exempt, because it can retry
        // with a later timestamp. So is NoKV's Rust client, which never allocates its commit timestamp early.
        let may_be_early =
            self.request.standby_wait.is_some() && command.min_commit_ts.is_zero() && !self.request.is_mutate;
        let may_be_passed = if command.start_ts.is_counter() {
            Box::pin(self.learns_of_standby()).await
        } else {
            may_be_early && self.has_standby()
        };
        let needs_new = may_be_passed && command.keys().any(|key| *key == floor.primary);
        if needs_new && let Some(now) = Box::pin(order.allocate()).await {
            floor.read = floor.read.max(now);
        }
        pending
    }

    /// Checks a commit of `keys` at exactly `commit_ts`; zero stands for a rollback. Rolls the transaction back if it
    /// must not commit at that timestamp and has not committed yet.
    pub(crate) async fn check_commit(
        &self,
        context: &RequestContext,
        keys: &[Key],
        (start_ts, commit_ts): (Timestamp, Timestamp),
    ) -> Result<Option<CommitRejection>, Rejection> {
        if commit_ts <= start_ts {
            return Ok(None);
        }
        if let Some(rejection) = self.reject_future(context, keys, (start_ts, commit_ts)).await? {
            return Ok(Some(rejection));
        }
        let mut floor = self.commit_order.floors.violated_by(start_ts, commit_ts);
        if self.commit_order.is_cluster_ts(start_ts) && self.may_be_copied(context.region_id, commit_ts) {
            floor = Box::pin(self.violated_in_locks(context, keys, (start_ts, commit_ts))).await?.or(floor);
        }
        let is_rejected = floor.as_ref().is_some_and(|floor| commit_ts <= floor.read && keys.contains(&floor.primary));
        if is_rejected && self.roll_back(context, keys, start_ts).await? {
            let is_behind_copy = start_ts.is_counter() && floor.is_some_and(|floor| !floor.read.is_counter());
            return Ok(Some(if is_behind_copy { CommitRejection::Counter } else { CommitRejection::TooOld }));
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

    /// The floor that is stored in the transaction's lock on one of `keys`, if `commit_ts` is not above that floor.
    async fn violated_in_locks(
        &self,
        context: &RequestContext,
        keys: &[Key],
        (start_ts, commit_ts): (Timestamp, Timestamp),
    ) -> Result<Option<Floor>, Rejection> {
        let view = self.view_of_locks(context, keys).await?;
        for key in keys {
            let mut holders = self.checked(Holders::load(&view.view, key))?;
            if let Some(lock) = holders.take(start_ts).filter(|_| commit_ts <= holders.copied_ts()) {
                let (primary, copied) = (Key::encode(&lock.primary), holders.copied_ts());
                return Ok(Some(Floor { primary, read: copied, copied }));
            }
        }
        Ok(None)
    }

    /// Invalidates the change feeds, backups and standbys that earlier leaders may have served. They would miss a
    /// commit whose timestamp is from a program's own counter, because a counter is below all timestamps of the oracle.
    /// This runs once for each leadership. `late_commits` does not count it, because no such reader may exist.
    async fn invalidate_earlier_copies(
        &self,
        context: &RequestContext,
        keys: &[Key],
        start_ts: Timestamp,
    ) -> Result<(), Rejection> {
        if !self.commit_order.has_oracle() || self.raftstore.cluster_version().require(Feature::Restore).is_err() {
            return Ok(());
        }
        let (leadership, floors) =
            (Leadership::of(&self.view_of_locks(context, keys).await?), &self.commit_order.floors);
        let is_done = floors.invalidated.lock().get(&leadership.region) == Some(&leadership);
        if !is_done && !leadership.is_first() && self.has_lock(context, keys, start_ts, false).await? {
            self.raise_history(context).await?;
            floors.invalidated.lock().insert(leadership.region, leadership);
        }
        Ok(())
    }

    /// Rolls the transaction back if `commit_ts` is far in the future and `keys` include its two-phase primary lock.
    /// Other commits pass, because they only finish a transaction whose outcome is already decided.
    pub(super) async fn reject_future(
        &self,
        context: &RequestContext,
        keys: &[Key],
        (start_ts, commit_ts): (Timestamp, Timestamp),
    ) -> Result<Option<CommitRejection>, Rejection> {
        let Err(error) = self.check_not_ahead(context, commit_ts).await else { return Ok(None) };
        let decides = Box::pin(self.has_lock(context, keys, start_ts, true)).await?;
        Ok((decides && self.roll_back(context, keys, start_ts).await?).then_some(CommitRejection::InFuture(error)))
    }

    /// Rolls back `keys`, which include the primary. Returns false if the transaction has committed.
    pub(super) async fn roll_back(
        &self,
        context: &RequestContext,
        keys: &[Key],
        start_ts: Timestamp,
    ) -> Result<bool, Rejection> {
        Ok(Box::pin(self.run(context, &mut &BatchRollback { keys: keys.to_vec(), start_ts })).await?.is_ok())
    }

    /// True if the transaction has a lock on one of `keys`. With `deciding`, only a two-phase primary lock counts.
    pub(super) async fn has_lock(
        &self,
        context: &RequestContext,
        keys: &[Key],
        start_ts: Timestamp,
        deciding: bool,
    ) -> Result<bool, Rejection> {
        let view = self.view_of_locks(context, keys).await?;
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
        floors.record(Timestamp(1), floor(20, 5));
        floors.record(Timestamp(1), floor(10, 7));
        let commits = [(2, 5), (1, 20), (1, 20), (1, 21)];
        let violated =
            commits.map(|(start_ts, commit_ts)| floors.violated_by(Timestamp(start_ts), Timestamp(commit_ts)));
        assert_eq!(violated, [None, Some(floor(20, 7)), Some(floor(20, 7)), None]);
        assert!(floors.generations.lock().iter().all(HashMap::is_empty));
    }

    #[test]
    fn aborted_transactions_displace_the_oldest_floors() {
        let (floors, count) = (CommitFloors::default(), 3 * GENERATION_MAX as u64);
        (0..count).for_each(|start_ts| floors.record(Timestamp(start_ts), floor(u64::MAX, 0)));
        let known = (0..count).filter(|start_ts| floors.violated_by(Timestamp(*start_ts), Timestamp(count)).is_some());
        assert!(known.eq(count / 3..count));
    }
}
