//! Detects clients that break the protocol by allocating their commit timestamp before their prewrite has succeeded.
//!
//! The *lower bound* of a transaction is the highest timestamp at which a client, a change feed, a backup or a standby
//! read its keys before they were locked. A correct client always commits above the lower bound. A commit of the
//! primary key at or below the lower bound rolls the transaction back. A secondary key must follow its primary, so its
//! commit is accepted, and the change feeds, backups and standbys that have missed the commit are invalidated.
//!
//! A correct client may allocate its commit timestamp as soon as any attempt of its prewrite succeeds, on any leader.
//! Later reads must not raise the lower bound. So the store looks up the reads first, and then takes a read
//! view to confirm that no attempt has succeeded yet.
//!
//! A two-phase prewrite stores in its locks how far change feeds, backups and standbys have read the region, so later
//! leaders know that part of the lower bound. The lock's `min_commit_ts` is not used for this, because readers push
//! that field, and not every client can retry with a later commit timestamp.
//!
//! All else is only in memory: ordinary reads, the bounds of client-generated timestamps (not from the oracle), and all
//! bounds below cluster version 0.4. A new leader lacks these bounds, and could accept a delayed duplicate of a
//! rejected commit. To prevent that, the store rolls the transaction back before it rejects the commit.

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

/// The capacity of each of the two maps in `LowerBounds::generations`. When the newer map is full, it replaces the
/// older map. This evicts the entries that `check_commit` never removes, such as those of abandoned prewrites.
const GENERATION_MAX: usize = 4_096;

/// Why a transaction was rolled back instead of committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CommitRejection {
    /// The commit timestamp is far ahead of the cluster's clock.
    InFuture(KeyError),
    /// The commit timestamp was allocated too early, before the transaction's keys were locked.
    TooOld,
    /// The commit timestamp is client-generated (not from the oracle), so a change feed or standby would miss it.
    Counter,
    /// The transaction needs a later commit timestamp, and not all stores are known to support that.
    NotUpgraded,
}

/// The timestamps above which a transaction must commit.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LowerBound {
    primary: Key,
    /// A commit of the primary at or below this timestamp is rejected.
    read: Timestamp,
    /// A change feed, a backup or a standby would miss a commit at or below this timestamp.
    copied: Timestamp,
}

impl LowerBound {
    fn highest(&self) -> Timestamp {
        self.read.max(self.copied)
    }
}

/// The lower bound for the commit timestamp of a two-phase prewrite that is in flight.
pub(in crate::executor) struct PendingBound<'a> {
    order: &'a CommitOrder,
    /// The lower bound for the commit timestamp, as of the prewrite's arrival; `None` if the commit is not checked.
    bound: Option<LowerBound>,
    /// The prewrite's position in [`PrewriteOrder`], which makes retries respond after it. Set by `record_locks`.
    place: Option<Place<'a>>,
    /// The term and key range under which `record_locks` stored `bound`; `None` if `bound` was not stored.
    recorded_under: Option<Leadership>,
}

/// The lower bounds for the commit timestamps of the transactions that have locks on this store.
#[derive(Debug, Default)]
pub(super) struct LowerBounds {
    /// The lower bounds by start timestamp, in two maps: the newer entries, then the older entries.
    generations: Mutex<[HashMap<Timestamp, LowerBound>; 2]>,
    prewrites: PrewriteOrder,
    late_commits: AtomicU64,
    /// For each region, the last term and key range under which `invalidate_earlier_copies` has taken effect.
    invalidated: Mutex<HashMap<RegionId, Leadership>>,
}

impl LowerBounds {
    fn record(&self, start_ts: Timestamp, mut bound: LowerBound) {
        if bound.highest() <= start_ts {
            return;
        }
        let [newer, older] = &mut *self.generations.lock();
        if let Some(known) = newer.remove(&start_ts).or_else(|| older.remove(&start_ts)) {
            (bound.read, bound.copied) = (bound.read.max(known.read), bound.copied.max(known.copied));
        }
        if newer.len() >= GENERATION_MAX {
            *older = std::mem::take(newer);
        }
        newer.insert(start_ts, bound);
    }

    /// Returns the transaction's lower bound if `commit_ts` is at or below it. The entry then stays in the table, for
    /// retries and for the transaction's other keys. If `commit_ts` is above the lower bound, removes the entry.
    fn violated_by(&self, start_ts: Timestamp, commit_ts: Timestamp) -> Option<LowerBound> {
        for generation in &mut *self.generations.lock() {
            match generation.get(&start_ts) {
                Some(bound) if commit_ts <= bound.highest() => return Some(bound.clone()),
                Some(_) => drop(generation.remove(&start_ts)),
                None => {}
            }
        }
        None
    }
}

impl PendingBound<'_> {
    /// Stores the lower bound for the commit timestamp if the prewrite writes new locks. The latches must be held.
    pub(in crate::executor) fn record_locks(
        &mut self,
        leadership: Leadership,
        command: &Prewrite,
        outcome: &Outcome<PrewriteReply>,
    ) {
        self.place = Some(self.order.lower_bounds.prewrites.enter(command.start_ts, leadership.region));
        // A retried prewrite (an empty batch) does not raise the lower bound, because it may arrive after a correct
        // client has allocated its commit timestamp. A client that generates its own timestamps allocates nothing from
        // the oracle, so its retries do raise the lower bound.
        let holds_locks = || outcome.reply.errors.is_empty() && !command.only_checks();
        if let Some(bound) = &self.bound
            && (!outcome.batch.is_empty() || command.start_ts.is_counter() && holds_locks())
        {
            self.order.lower_bounds.record(command.start_ts, bound.clone());
            self.recorded_under = Some(leadership);
        }
    }
}

impl CommitOrder {
    /// An upper bound on the timestamps at which earlier leaders served reads of the region; `None` if not known yet.
    pub(in crate::executor) fn earlier_leaders_ts(&self, leadership: Leadership) -> Option<Timestamp> {
        if leadership.is_first() { Some(Timestamp::ZERO) } else { self.leader_ts(leadership).map(|it| it.timestamp) }
    }

    /// Returns the timestamp to store in new locks: how far change feeds, backups and standbys have read the region, or
    /// `at_least` if that is higher. Those readers cannot advance past the timestamp until the `Arc` is dropped.
    pub(in crate::executor) fn hold_copies(&self, region: RegionId, at_least: Timestamp) -> Arc<Timestamp> {
        self.reads.hold_copies(region, at_least)
    }
}

impl<E: Engine> Executor<E> {
    /// The number of late commits: commits at a timestamp that a change feed, backup or standby had already read.
    #[doc(hidden)]
    pub fn late_commits(&self) -> u64 {
        self.commit_order.lower_bounds.late_commits.load(Ordering::Relaxed)
    }

    /// Handles a commit that a change feed, a backup or a standby has missed: counts it, and raises the region's
    /// history number. Feeds then report `invalidated`, and backups and the standby copy the region again.
    pub(crate) async fn invalidate_copies(&self, context: &RequestContext) -> Result<(), ExecuteError> {
        self.commit_order.lower_bounds.late_commits.fetch_add(1, Ordering::Relaxed);
        self.raise_history(context).await
    }

    /// The lower bound for the commit timestamp of `command`, from the reads that are recorded so far.
    fn current_bound(&self, region: RegionId, command: &Prewrite) -> LowerBound {
        let reads = &self.commit_order.reads;
        let copied = reads.copied(region);
        let found = reads.of(region, command.keys().map(Key::as_encoded), ReadTag::default());
        // A client-generated timestamp is below all timestamps of the oracle, so it is compared only with reads at
        // client-generated timestamps. If the region has a change feed, which would miss the commit, the reads of
        // change feeds, backups and standbys count too.
        let read = match command.start_ts.is_counter() {
            true if self.resolved.has_feed(region) => found.counter.max(copied),
            true => found.counter,
            false => found.at,
        };
        LowerBound { primary: Key::encode(&command.primary), read, copied }
    }

    /// True if a change feed, a backup or a standby may have read the region at or above `commit_ts`, under this leader
    /// or an earlier one. Only then must a commit load its locks, to check the lower bound that is stored in them.
    fn may_be_copied(&self, region: RegionId, commit_ts: Timestamp) -> bool {
        let order = &self.commit_order;
        let earlier = Leadership::here(&self.raftstore, region).and_then(|it| order.earlier_leaders_ts(it));
        earlier.is_none_or(|earlier| commit_ts <= earlier.max(order.reads.copied(region)))
    }

    /// True if the lease or a quorum confirms that this store still leads, under the same term and key range. The local
    /// state is not enough, because a store that was paused may not know that it has been replaced.
    async fn still_leads(&self, leadership: Leadership) -> bool {
        let context = RequestContext { region_id: leadership.region, ..RequestContext::default() };
        failpoint::is_on(SET_FLOOR_AS_FORMER_LEADER)
            || self
                .view(&context, [], Access::Maintain)
                .await
                .is_ok_and(|(view, _)| Leadership::of(&view) == leadership)
    }

    /// Finishes a two-phase prewrite after its locks are applied. Raises the lower bound for the commit timestamp to
    /// cover the reads that ran while the locks were being replicated. Then waits until the prewrite may respond.
    ///
    /// Once any attempt of the prewrite has responded, the client may hold its commit timestamp, and the bound must not
    /// rise. So [`PrewriteOrder`] delays the other attempts on this store, and `still_leads` confirms that no other
    /// store can have responded.
    pub(in crate::executor) async fn finish_prewrite(
        &self,
        pending: PendingBound<'_>,
        command: &Prewrite,
        reply: &PrewriteReply,
    ) -> Result<(), RegionError> {
        let start_ts = command.start_ts;
        if let Some(place) = pending.place.filter(|_| reply.errors.is_empty()) {
            if let Some((leadership, recorded)) = pending.recorded_under.zip(pending.bound) {
                let bound = self.current_bound(leadership.region, command);
                let has_risen =
                    bound.read > recorded.read.max(start_ts) || bound.copied > recorded.copied.max(start_ts);
                if has_risen && (start_ts.is_counter() || Box::pin(self.still_leads(leadership)).await) {
                    self.commit_order.lower_bounds.record(start_ts, bound);
                }
            }
            place.until_first().await;
        }
        self.commit_order.pass_unchecked_records(command).await
    }
}

impl<'a, E: Engine> Authorized<'a, E> {
    /// Computes the lower bound for the transaction's commit timestamp. Call this before the prewrite takes its read
    /// view. `record_locks` stores the bound if the prewrite turns out to write a new lock, even if that write fails.
    ///
    /// A store without an oracle cannot reject reads in the future, which would make the bound too high. Such a store
    /// computes a bound only for a transaction with client-generated timestamps.
    pub(in crate::executor) async fn bound_on_arrival(&self, region: RegionId, command: &Prewrite) -> PendingBound<'a> {
        let order = &self.executor.commit_order;
        let mut pending = PendingBound { order, bound: None, place: None, recorded_under: None };
        if !order.has_oracle() && !command.start_ts.is_counter() {
            return pending;
        }
        let bound = pending.bound.insert(self.current_bound(region, command));
        // If the cluster has a standby, raise the primary key's lower bound to a new timestamp. The standby may already
        // have read past a too-early commit timestamp on another store, and this store has no record of that read.
        //
        // A transaction that can commit later (it sets `min_commit_ts`, or `is_mutate`) is exempt. So are the other
        // transactions of NoKV's Rust client (no `standby_wait`), which never allocate the commit timestamp early. A
        // transaction with client-generated timestamps is never exempt.
        let may_be_early =
            self.request.standby_wait.is_some() && command.min_commit_ts.is_zero() && !self.request.is_mutate;
        let may_be_passed = if command.start_ts.is_counter() {
            Box::pin(self.learns_of_standby()).await
        } else {
            may_be_early && self.has_standby()
        };
        let needs_new = may_be_passed && command.keys().any(|key| *key == bound.primary);
        if needs_new && let Some(now) = Box::pin(order.allocate()).await {
            bound.read = bound.read.max(now);
        }
        pending
    }

    /// Checks a commit of `keys` at exactly `commit_ts`; zero stands for a rollback. If that timestamp is not allowed
    /// and the transaction has not committed yet, rolls the transaction back and returns the reason.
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
        let mut bound = self.commit_order.lower_bounds.violated_by(start_ts, commit_ts);
        if self.commit_order.is_cluster_ts(start_ts) && self.may_be_copied(context.region_id, commit_ts) {
            bound = Box::pin(self.violated_in_locks(context, keys, (start_ts, commit_ts))).await?.or(bound);
        }
        let is_rejected = bound.as_ref().is_some_and(|bound| commit_ts <= bound.read && keys.contains(&bound.primary));
        if is_rejected && self.roll_back(context, keys, start_ts).await? {
            let is_behind_copy = start_ts.is_counter() && bound.is_some_and(|bound| !bound.read.is_counter());
            return Ok(Some(if is_behind_copy { CommitRejection::Counter } else { CommitRejection::TooOld }));
        }
        if bound.is_some_and(|bound| commit_ts <= bound.copied) {
            if Box::pin(self.has_lock(context, keys, start_ts, false)).await? {
                Box::pin(self.invalidate_copies(context)).await?;
            }
        } else if commit_ts.is_counter() {
            Box::pin(self.invalidate_earlier_copies(context, keys, start_ts)).await?;
        }
        Ok(None)
    }

    /// Returns the lower bound stored in the transaction's lock on one of `keys`, if `commit_ts` is at or below it.
    async fn violated_in_locks(
        &self,
        context: &RequestContext,
        keys: &[Key],
        (start_ts, commit_ts): (Timestamp, Timestamp),
    ) -> Result<Option<LowerBound>, Rejection> {
        let view = self.view_of_locks(context, keys).await?;
        for key in keys {
            let mut holders = self.checked(Holders::load(&view.view, key))?;
            if let Some(lock) = holders.take(start_ts).filter(|_| commit_ts <= holders.copied_ts()) {
                let (primary, copied) = (Key::encode(&lock.primary), holders.copied_ts());
                return Ok(Some(LowerBound { primary, read: copied, copied }));
            }
        }
        Ok(None)
    }

    /// Before a commit at a client-generated timestamp, invalidates the change feeds, backups and standbys that earlier
    /// leaders may have served. They would miss the commit, because it is below all timestamps of the oracle. This
    /// takes effect once per term and key range. `late_commits` does not count it, because no such reader may exist.
    async fn invalidate_earlier_copies(
        &self,
        context: &RequestContext,
        keys: &[Key],
        start_ts: Timestamp,
    ) -> Result<(), Rejection> {
        if !self.commit_order.has_oracle() || self.raftstore.cluster_version().require(Feature::Restore).is_err() {
            return Ok(());
        }
        let (leadership, lower_bounds) =
            (Leadership::of(&self.view_of_locks(context, keys).await?), &self.commit_order.lower_bounds);
        let is_done = lower_bounds.invalidated.lock().get(&leadership.region) == Some(&leadership);
        if !is_done && !leadership.is_first() && self.has_lock(context, keys, start_ts, false).await? {
            self.raise_history(context).await?;
            lower_bounds.invalidated.lock().insert(leadership.region, leadership);
        }
        Ok(())
    }

    /// Rolls the transaction back if `commit_ts` is far in the future and `keys` include its two-phase primary lock.
    /// Other commits are accepted, because they only finish a transaction whose outcome is already decided.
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

    fn bound(read: u64, copied: u64) -> LowerBound {
        LowerBound { primary: Key::encode(b"p"), read: Timestamp(read), copied: Timestamp(copied) }
    }

    #[test]
    fn the_highest_bound_of_a_transaction_counts_until_it_commits_above() {
        let lower_bounds = LowerBounds::default();
        lower_bounds.record(Timestamp(1), bound(20, 5));
        lower_bounds.record(Timestamp(1), bound(10, 7));
        let commits = [(2, 5), (1, 20), (1, 20), (1, 21)];
        let violated =
            commits.map(|(start_ts, commit_ts)| lower_bounds.violated_by(Timestamp(start_ts), Timestamp(commit_ts)));
        assert_eq!(violated, [None, Some(bound(20, 7)), Some(bound(20, 7)), None]);
        assert!(lower_bounds.generations.lock().iter().all(HashMap::is_empty));
    }

    #[test]
    fn aborted_transactions_displace_the_oldest_lower_bounds() {
        let (lower_bounds, count) = (LowerBounds::default(), 3 * GENERATION_MAX as u64);
        (0..count).for_each(|start_ts| lower_bounds.record(Timestamp(start_ts), bound(u64::MAX, 0)));
        let known =
            (0..count).filter(|start_ts| lower_bounds.violated_by(Timestamp(*start_ts), Timestamp(count)).is_some());
        assert!(known.eq(count / 3..count));
    }
}
