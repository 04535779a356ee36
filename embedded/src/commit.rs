//! Committing: one transaction at a time is checked, given its timestamps and written; then it waits for the disk, and
//! the next one need not.
//!
//! ```text
//!   check: nobody has committed its keys since it began ─► draw two timestamps ─► write, unsynced ─► publish │ sync
//!   └───────────────────────── under the lock of the committer ──────────────────────────────────────────────┘
//! ```
//!
//! What survives a crash is a prefix of the batches in their order. So the bound of timestamps needs no sync of its
//! own: it lies in the batch of the first commit that needs it, and none survives without it.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use nokv_clock::{AllocateError, Allocator, ClockReading, Decision};
use nokv_engine::{EmbeddedRecord, Engine, WriteBatch};
pub(crate) use nokv_percolator::OwnWrite as Write;
use nokv_percolator::{
    Assertion, AssertionLevel, CommitBy, Key, KeyGuard, Mutation, MutationOp, Outcome, Prewrite, Timestamp,
    newest_commit,
};

use nokv_spaces::{Dropped, Space};

use crate::builder::Durability;
use crate::expiries::Earliest;
use crate::hot_keys::HotKeys;
use crate::recent_commits::RecentCommits;
use crate::store::Store;
use crate::written_sample::WrittenSample;
use crate::{Error, Result, Snapshot};

/// State of whoever commits.
#[derive(Debug)]
pub(crate) struct Committer {
    pub(crate) times: Times,
    pub(crate) hot_keys: Option<HotKeys>,
    pub(crate) written: WrittenSample,
    /// For the check of serializable transactions.
    pub(crate) recent: Option<RecentCommits>,
    /// The answer to all commits, once there are none any more.
    pub(crate) refusal: Option<Error>,
}

/// The timestamps, and the record that covers them.
#[derive(Clone, Debug)]
pub(crate) struct Times {
    pub(crate) allocator: Allocator,
    /// As it was written last.
    pub(crate) record: EmbeddedRecord,
}

impl Times {
    /// Two timestamps that follow one another, for the start and the commit. A start is never shared, and never the
    /// moment that was read at: a prewrite takes a commit with its own start for a repetition of itself.
    ///
    /// The record may have to be written with them.
    fn draw(&mut self, now: ClockReading) -> Result<Timestamp, AllocateError> {
        loop {
            match self.allocator.allocate(now, 2)? {
                Decision::Granted { first } => return Ok(Timestamp(first)),
                Decision::BoundNeeded { bound_ms } => {
                    self.record.bound_ms = bound_ms;
                    self.allocator.bound_is_durable(bound_ms);
                }
            }
        }
    }
}

/// A transaction that is about to be written.
struct Prewritten {
    prewrite: Prewrite,
    batch: WriteBatch,
    commit_ts: Timestamp,
}

impl<E: Engine> Store<E> {
    /// Commits `writes`, one or more in key order, and returns the commit timestamp. They rest on what was
    /// `read`; `None`: on nothing.
    ///
    /// # Errors
    /// [`Error::Conflict`], [`Error::Busy`], [`Error::HotKey`], [`Error::Closed`], and those of the engine.
    pub(crate) fn commit(
        &self,
        read: Option<&Snapshot<E>>,
        writes: impl IntoIterator<Item = (Key, Write)>,
        durability: Durability,
    ) -> Result<Timestamp> {
        self.check_process()?;
        let mutations: Vec<Mutation> = writes.into_iter().map(|(key, write)| mutation(key, write)).collect();
        let committed = self.write_in_turn(read, mutations, durability).and_then(|(committed_at, number)| {
            if durability == Durability::Sync {
                self.syncs.sync(&self.engine, number)?;
            }
            Ok(committed_at)
        });
        if let Err(error @ (Error::Disk(_) | Error::Corrupt(_))) = &committed {
            self.counters.failure.lock().get_or_insert_with(|| error.clone());
        }
        committed.map_err(|error| match error {
            Error::Conflict { key } => Error::Conflict { key: self.spaces.shown(key) },
            Error::HotKey { key, retry_after } => Error::HotKey { key: self.spaces.shown(key), retry_after },
            error => error,
        })
    }

    /// The commit, written but not synced, and its number. Errors have keys as they are stored.
    fn write_in_turn(
        &self,
        read: Option<&Snapshot<E>>,
        mutations: Vec<Mutation>,
        durability: Durability,
    ) -> Result<(Timestamp, u64)> {
        let began = Instant::now();
        let awaited = awaited_keys(&mutations, durability);
        let mut committer = self.committer.lock();
        if let Some(refusal) = &committer.refusal {
            return Err(refusal.clone());
        }
        let view = self.engine.view();
        if let Some(read) = read {
            read.with_view(|_| Ok(()))?;
            self.check_conflicts(&view, &mutations, read.timestamp())?;
            if let (Some(reads), Some(recent)) = (read.reads(), &committer.recent) {
                let checked = recent.check(reads, read.timestamp());
                checked.and_then(|()| reads.check_expiry(|| self.present())).inspect_err(|_| self.count_conflict())?;
                reads.check_spaces(|space| self.check_not_dropped(&view, space))?;
            }
        }
        self.check_spaces(&view, &mutations)?;
        let now = self.clock.now();
        if let Some(hot_keys) = &mut committer.hot_keys {
            for Mutation { key, .. } in &mutations {
                if let Some(retry_after) = hot_keys.refuse(key, now.steady_ms) {
                    return Err(Error::HotKey { key: key.decode()?.into(), retry_after });
                }
            }
        }
        // Only a batch that was written has used up its timestamps, and has recorded the bound.
        let mut next = committer.times.clone();
        let Prewritten { prewrite, mut batch, commit_ts } = {
            let start_ts = self.draw(&mut next)?;
            self.prewrite(&view, mutations, start_ts)?
        };
        if next.record != committer.times.record {
            self.put_record(&next.record, &mut batch);
        }
        let expiring = Earliest::among(&prewrite.mutations);
        self.spaces.expiries.put(&expiring, &mut batch);
        self.newest.note(&batch);
        self.write_soon(&batch, began)?;
        self.counters.written_bytes.fetch_add(batch.encoded_bytes() as u64, Ordering::Relaxed);
        committer.times = next;
        self.spaces.expiries.note(&expiring);
        if let Some(hot_keys) = &mut committer.hot_keys {
            hot_keys.count(prewrite.keys(), now.steady_ms);
        }
        committer.written.note(prewrite.keys());
        let number = self.publish(prewrite.mutations.len(), commit_ts, awaited);
        if let Some(recent) = &mut committer.recent {
            recent.note(&prewrite.mutations, commit_ts);
            // Whoever enters from now on reads this commit.
            recent.forget(self.transactions.oldest());
        }
        Ok((commit_ts, number))
    }

    /// Draws the timestamps of a transaction, and returns the first.
    pub(crate) fn draw(&self, times: &mut Times) -> Result<Timestamp> {
        loop {
            match times.draw(self.clock.now()) {
                Ok(start_ts) => return Ok(start_ts),
                Err(AllocateError::TooFast { wait_ms }) => std::thread::sleep(Duration::from_millis(wait_ms)),
                Err(error) => return Err(Error::Corrupt(error.to_string())),
            }
        }
    }

    /// Makes the batch of a transaction.
    fn prewrite(&self, view: &E::View, mutations: Vec<Mutation>, start_ts: Timestamp) -> Result<Prewritten> {
        let prewrite = one_phase(mutations, start_ts);
        let Outcome { batch, reply } = prewrite.execute_knowing(view, self.newest.known())?;
        match reply.errors.into_iter().next() {
            Some(error) => Err(error.into()),
            None => Ok(Prewritten { prewrite, batch, commit_ts: reply.commit_ts }),
        }
    }

    /// Lets others read a commit of so many keys that the engine has, and returns its number. Readers of the
    /// `awaited` keys wait for its sync.
    pub(crate) fn publish(&self, keys: usize, commit_ts: Timestamp, awaited: Vec<Key>) -> u64 {
        // First, so that whoever reads this commit finds it there, and covers it with a sync.
        let number = self.syncs.count_written(commit_ts, awaited);
        self.published.store(commit_ts.0, Ordering::SeqCst);
        self.counters.commits.fetch_add(1, Ordering::Relaxed);
        self.counters.records.fetch_add(keys as u64, Ordering::Relaxed);
        number
    }

    /// Writes as soon as the engine has room, or not at all.
    fn write_soon(&self, batch: &WriteBatch, began: Instant) -> Result<()> {
        // Doubled each time: RocksDB books the time that a refused write would have taken, and one that comes back
        // before that is over finds it longer still.
        let mut pause = Duration::from_millis(1);
        while !self.engine.try_write(batch)? {
            let waited = began.elapsed();
            if waited >= self.options.write_wait {
                return Err(Error::Busy { waited });
            }
            std::thread::sleep(pause.min(self.options.write_wait - waited));
            pause *= 2;
        }
        Ok(())
    }

    fn count_conflict(&self) {
        self.counters.conflicts.fetch_add(1, Ordering::Relaxed);
    }

    /// Refuses if any of the keys was committed after `read_at`.
    fn check_conflicts(&self, view: &E::View, mutations: &[Mutation], read_at: Timestamp) -> Result<()> {
        let known = self.newest.known();
        for Mutation { key, .. } in mutations {
            if known.may_reach(key, read_at.next()) && newest_commit(view, key)?.is_some_and(|newest| newest > read_at)
            {
                self.count_conflict();
                return Err(Error::Conflict { key: key.decode()?.into() });
            }
        }
        Ok(())
    }

    /// Refuses entries for a space that has been dropped: nobody would ever see them.
    fn check_spaces(&self, view: &E::View, mutations: &[Mutation]) -> Result<()> {
        let mut checked = None;
        for Mutation { key, op, .. } in mutations {
            let (MutationOp::Put(_), Some(prefix)) = (op, key.as_encoded().first_chunk()) else { continue };
            let Some(space) = Space::of_prefix(prefix).filter(|space| checked != Some(*space)) else { continue };
            self.check_not_dropped(view, space)?;
            checked = Some(space);
        }
        Ok(())
    }

    /// Whoever uses a space has opened it in this process, so an earlier record is none of its drop.
    fn check_not_dropped(&self, view: &E::View, space: Space) -> Result<()> {
        let record = Key::encode(&Dropped { space, dropped_at_ms: 0 }.key());
        if self.newest.known().may_reach(&record, self.opened_at.next()) && newest_commit(view, &record)?.is_some() {
            return Err(Error::SpaceDropped { name: self.spaces.name_of_dropped(space) });
        }
        Ok(())
    }
}

/// The keys whose readers wait until a commit is on disk.
fn awaited_keys(mutations: &[Mutation], durability: Durability) -> Vec<Key> {
    if durability != Durability::Sync {
        return Vec::new();
    }
    mutations.iter().filter(|it| it.op != MutationOp::Lock).map(|it| it.key.clone()).collect()
}

/// A transaction, or a part of it, that is prewritten and committed at once.
pub(crate) fn one_phase(mutations: Vec<Mutation>, start_ts: Timestamp) -> Prewrite {
    Prewrite {
        mutations,
        // It decides about locks, and there are none.
        primary: Bytes::new(),
        start_ts,
        ttl_ms: 0,
        txn_size: 0,
        min_commit_ts: Timestamp::ZERO,
        for_update_ts: Timestamp::ZERO,
        commit_by: CommitBy::OnePhase,
        assertion_level: AssertionLevel::Off,
    }
}

pub(crate) fn mutation(key: Key, write: Write) -> Mutation {
    let op = match write {
        Write::Put(value) => MutationOp::Put(value),
        Write::Delete => MutationOp::Delete,
        Write::Lock => MutationOp::Lock,
    };
    Mutation { key, op, assertion: Assertion::None, guard: KeyGuard::Prewrite }
}

#[cfg(test)]
mod tests {
    use nokv_engine::MemoryEngine;

    use super::*;
    use crate::Db;

    #[test]
    fn only_readers_of_its_keys_wait_for_the_sync_of_a_commit() {
        let db = Db::unkept(MemoryEngine::new()).unwrap();
        let writes = vec![mutation(Key::encode(b"b"), Write::Put("paid".into()))];
        db.store().write_in_turn(None, writes, Durability::Sync).unwrap();
        assert_eq!(db.get("a"), Ok(None));
        assert_eq!(db.snapshot().range("a".."b").count(), 0);
        assert_eq!(db.begin().get("b").unwrap().unwrap(), "paid", "its commit would wait");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                assert_eq!(db.get("b").unwrap().unwrap(), "paid");
                assert_eq!(db.store().engine.unsynced_batches(), 0);
            });
            db.persist().unwrap();
        });
    }

    fn at(wall_ms: u64, steady_ms: u64) -> ClockReading {
        ClockReading { wall_ms, steady_ms }
    }

    #[test]
    fn timestamps_go_on_after_a_restart_with_a_clock_that_was_set_back() {
        let now = at(1_000_000, 0);
        let mut first = Times { allocator: Allocator::starting_at(0, now), record: EmbeddedRecord::default() };
        let before = first.draw(now).unwrap();
        assert_eq!(before, Timestamp::compose(1_000_000, 0));
        assert!(first.record.bound_ms > 1_000_000, "it is to be written with the commit");
        let now = at(5, 0);
        let mut second = Times { allocator: Allocator::starting_at(first.record.bound_ms, now), ..first };
        assert!(second.draw(now).unwrap() > before);
        assert_ne!(second.record, first.record, "the first commit carries another bound");
    }
}
