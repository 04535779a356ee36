//! Collection of old versions, in steps of some milliseconds. A pass goes through all records, so it begins when
//! enough has been written since the last one, or else after a wait that grows with the number of records: one
//! deletion may free megabytes, and a commit does not know.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use nokv_engine::{Engine, KeyRange, WriteBatch};
use nokv_percolator::{GcCommand, GcPosition, Outcome, Timestamp};

use crate::Result;
use crate::stats::Counters;
use crate::store::Store;

/// Records that a step reads, and the size of its deletions.
const STEP_RECORDS: usize = 8_192;
const STEP_BYTES: usize = 128 << 10;
/// Commits of keys after which a pass begins, at least; and as a part of the records that the last one has read.
const WRITTEN_MIN: u64 = 10_000;
const WRITTEN_SHARE: u64 = 4;
/// The same by size, for large values; and for each record that the last pass has read.
const WRITTEN_BYTES_MIN: u64 = 64 << 20;
const WRITTEN_BYTES_PER_RECORD: u64 = 1 << 10;
/// Wait before a pass that few commits call for, at least; and for each record that the last pass has left, in
/// microseconds, so that such passes take about a fiftieth of the time.
const WAIT_MIN: Duration = Duration::from_secs(5);
const WAIT_US_PER_RECORD: u64 = 20;
/// Interval at which is looked whether a pass should begin.
const IDLE: Duration = Duration::from_millis(500);
/// Steps take this part of the time at most.
const TIME_SHARE: u32 = 4;

/// Where the collection is.
#[derive(Debug, Default)]
pub(crate) struct Collection {
    pass: Option<Pass>,
    /// Commits of keys up to the beginning of the last pass, their size, and the records that it has read.
    written: u64,
    written_bytes: u64,
    seen: u64,
    has_begun: bool,
    /// Records that the last pass has left, and the safe point up to which none of them is garbage.
    left: u64,
    quiet_up_to: Timestamp,
    /// Since when there may be garbage that no pass has begun for.
    waiting_since: Option<Instant>,
}

#[derive(Debug)]
struct Pass {
    safe_point: Timestamp,
    position: GcPosition,
    seen: u64,
    removed: u64,
    quiet_up_to: Timestamp,
}

/// Outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Taken,
    /// Flushes are behind: writers go first, and the same step is to be taken later.
    PutOff,
    /// It was the last.
    Ended,
}

impl Collection {
    /// Takes a step, if there is anything to collect, and returns the time until the next.
    ///
    /// # Errors
    /// Those of the engine, and damaged records.
    pub(crate) fn step<E: Engine>(&mut self, store: &Store<E>) -> Result<Duration> {
        let began = Instant::now();
        if self.pass.is_none() && (self.is_worth_it(store) || self.has_waited(store, began)) {
            let (written, written_bytes) = written(store);
            let quiet_up_to = if written == self.written { self.quiet_up_to } else { Timestamp::ZERO };
            self.waiting_since = None;
            self.pass = store.raise_safe_point(quiet_up_to)?.map(Pass::new);
            if self.pass.is_some() {
                (self.written, self.written_bytes, self.has_begun) = (written, written_bytes, true);
            }
        }
        let Some(pass) = &mut self.pass else { return Ok(IDLE) };
        match pass.step(store)? {
            Step::Taken => {}
            Step::PutOff => return Ok(IDLE),
            Step::Ended => {
                (self.seen, self.left) = (pass.seen, pass.seen.saturating_sub(pass.removed));
                self.quiet_up_to = pass.quiet_up_to;
                self.pass = None;
            }
        }
        Ok(began.elapsed() * (TIME_SHARE - 1))
    }

    fn is_worth_it<E: Engine>(&self, store: &Store<E>) -> bool {
        let (written, written_bytes) = written(store);
        let bytes_min = WRITTEN_BYTES_MIN.max(self.seen * WRITTEN_BYTES_PER_RECORD);
        written - self.written >= WRITTEN_MIN.max(self.seen / WRITTEN_SHARE)
            || written_bytes - self.written_bytes >= bytes_min
            || (store.may_have_garbage && !self.has_begun)
    }

    /// True if there may have been garbage for long enough: of commits since the last pass, or kept by it for a reader.
    fn has_waited<E: Engine>(&mut self, store: &Store<E>, now: Instant) -> bool {
        if written(store).0 == self.written && self.quiet_up_to >= store.published() {
            return false;
        }
        let wait = WAIT_MIN.max(Duration::from_micros(self.left.saturating_mul(WAIT_US_PER_RECORD)));
        now.duration_since(*self.waiting_since.get_or_insert(now)) >= wait
    }
}

/// Keys committed so far, and the size of their records.
fn written<E: Engine>(store: &Store<E>) -> (u64, u64) {
    let Counters { records, written_bytes, .. } = &store.counters;
    (records.load(Ordering::Relaxed), written_bytes.load(Ordering::Relaxed))
}

impl Pass {
    fn new(safe_point: Timestamp) -> Self {
        Self { safe_point, position: GcPosition::default(), seen: 0, removed: 0, quiet_up_to: Timestamp::MAX }
    }

    fn step<E: Engine>(&mut self, store: &Store<E>) -> Result<Step> {
        let _upkeep = store.upkeep.lock();
        let gc = GcCommand {
            range: KeyRange::ALL,
            safe_point: self.safe_point,
            position: self.position.clone(),
            records_max: STEP_RECORDS,
            batch_bytes_max: STEP_BYTES,
        };
        let Outcome { batch, reply } = gc.execute(&store.engine.view())?;
        if !store.engine.try_write(&batch)? {
            return Ok(Step::PutOff);
        }
        store.counters.collected.fetch_add(reply.removed, Ordering::Relaxed);
        self.seen += reply.seen;
        self.removed += reply.removed;
        self.quiet_up_to = self.quiet_up_to.min(reply.quiet_up_to);
        let Some(position) = reply.next else { return Ok(Step::Ended) };
        self.position = position;
        Ok(Step::Taken)
    }
}

impl<E: Engine> Store<E> {
    /// Raises the safe point, and records it before anything below it is removed. `None` if it cannot rise, or if
    /// neither the last commit nor the history would let it pass `useless_up_to`.
    fn raise_safe_point(&self, useless_up_to: Timestamp) -> Result<Option<Timestamp>> {
        let mut committer = self.committer.lock();
        let history_ms = u64::try_from(self.options.history.as_millis()).unwrap_or(u64::MAX);
        let oldest = if history_ms == 0 {
            Timestamp::MAX
        } else {
            let now_ms = committer.times.allocator.present_ms(self.clock.now());
            Timestamp::compose(now_ms.saturating_sub(history_ms), 0)
        };
        let (before, wanted) = (self.readers.safe_point(), self.published().min(oldest));
        if committer.refusal.is_some() || wanted <= useless_up_to {
            return Ok(None);
        }
        let safe_point = self.readers.raise_safe_point(wanted);
        if safe_point == before {
            return Ok(None);
        }
        committer.times.record.safe_point = safe_point.0;
        let mut batch = WriteBatch::new();
        committer.times.record.put(&mut batch);
        self.engine.write(&batch, false)?;
        Ok(Some(safe_point))
    }

    /// Collects all that there is now, without a pause. That includes what a pass in the background has yet to reach.
    ///
    /// # Errors
    /// As [`Collection::step`].
    pub(crate) fn collect_all(&self) -> Result<()> {
        self.check_process()?;
        let safe_point = {
            // A step of a sweep holds the safe point back.
            let _upkeep = self.upkeep.lock();
            self.raise_safe_point(Timestamp::ZERO)?;
            // The safe point rises and is recorded under this lock.
            let committer = self.committer.lock();
            if committer.refusal.is_some() {
                return Ok(());
            }
            self.readers.safe_point()
        };
        let mut pass = Pass::new(safe_point);
        loop {
            match pass.step(self)? {
                Step::Taken => {}
                Step::PutOff => std::thread::sleep(Duration::from_millis(1)),
                Step::Ended => return Ok(()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::MemoryEngine;

    use super::*;
    use crate::Db;

    /// Takes steps as the thread in the background would if the wait were over. Returns whether a pass began.
    fn after_the_wait(collection: &mut Collection, db: &Db<MemoryEngine>) -> bool {
        let before = db.store().readers.safe_point();
        collection.waiting_since = Instant::now().checked_sub(WAIT_MIN);
        collection.step(db.store()).unwrap();
        while collection.pass.is_some() {
            collection.step(db.store()).unwrap();
        }
        db.store().readers.safe_point() > before
    }

    #[test]
    fn one_deletion_is_collected_as_soon_as_no_reader_needs_the_value() {
        let (db, mut collection) = (Db::unkept(MemoryEngine::new()).unwrap(), Collection::default());
        db.put("key", vec![7; 100_000]).unwrap();
        let reader = db.snapshot();
        db.delete("key").unwrap();
        assert!(after_the_wait(&mut collection, &db));
        assert_eq!(db.stats().unwrap().collected, 0);
        drop(reader);
        assert!(after_the_wait(&mut collection, &db), "though nothing was committed since");
        assert_eq!(db.stats().unwrap().collected, 1);
        assert!(!collection.has_waited(db.store(), Instant::now() + WAIT_MIN), "an idle store costs nothing");
        assert_eq!(collection.waiting_since, None);
    }

    #[test]
    fn a_call_collects_what_a_pass_in_the_background_has_not_reached() {
        let db = Db::unkept(MemoryEngine::new()).unwrap();
        db.put("key", "old").unwrap();
        db.put("key", "new").unwrap();
        db.store().raise_safe_point(Timestamp::ZERO).unwrap().unwrap();
        db.collect_garbage().unwrap();
        assert_eq!(db.stats().unwrap().collected, 1);
    }
}
