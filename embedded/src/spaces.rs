//! What an open store knows of its spaces beside their data: the time by which entries end, when the next one may, and
//! which spaces were dropped while somebody had a handle.
//!
//! The time is that of timestamps: it goes on from where the last process was, whatever the system's clock does. A
//! commit's timestamp will not do for it, since nothing would end until the next commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use nokv_clock::{Allocator, ClockReading};
use nokv_engine::{Engine, WriteBatch};
use nokv_percolator::Timestamp;
use nokv_spaces::{Layout, Space};
use parking_lot::Mutex;

use crate::Result;
use crate::expiries::{Expiries, space_of};
use crate::store::Store;

/// State of the spaces of an open store.
///
/// Invariant: the time never falls. After a crash it goes on from the recorded bound, which is at most a second behind
/// what entries were judged by.
#[derive(Debug)]
pub(crate) struct Spaces {
    /// Draws nothing, but shows the time as the committer's does, without waiting for a commit.
    clock: Mutex<Allocator>,
    /// The latest time by which an entry was judged.
    judged_ms: AtomicU64,
    /// The recorded bound, or an earlier one.
    covered_ms: AtomicU64,
    pub(crate) expiries: Expiries,
    has_unswept_drop: AtomicBool,
    /// A space was created since the store was opened, so the id counter is ahead of every name.
    pub(crate) has_checked_ids: AtomicBool,
    /// Spaces that were dropped since the store was opened, and when.
    dropped: Mutex<BTreeMap<Space, Timestamp>>,
    names: Mutex<BTreeMap<Space, String>>,
    /// Sharded spaces that were opened since the store was.
    sharded: Mutex<BTreeSet<Space>>,
}

impl Spaces {
    pub(crate) fn new(bound_ms: u64, now: ClockReading, expiries: Expiries) -> Self {
        Self {
            clock: Mutex::new(Allocator::starting_at(bound_ms, now)),
            judged_ms: AtomicU64::new(0),
            covered_ms: AtomicU64::new(bound_ms),
            expiries,
            // The last process may have left one.
            has_unswept_drop: AtomicBool::new(true),
            has_checked_ids: AtomicBool::new(false),
            names: Mutex::default(),
            dropped: Mutex::default(),
            sharded: Mutex::default(),
        }
    }

    /// Notes that entries are judged by the time `at`.
    pub(crate) fn judge(&self, at: Timestamp) -> Timestamp {
        self.judged_ms.fetch_max(at.physical_ms(), Ordering::Relaxed);
        at
    }

    /// The latest time by which an entry was judged, in milliseconds.
    pub(crate) fn judged_ms(&self) -> u64 {
        self.judged_ms.load(Ordering::Relaxed)
    }

    /// True if a dropped space may have entries that no sweep has met.
    pub(crate) fn has_unswept_drop(&self) -> bool {
        self.has_unswept_drop.load(Ordering::SeqCst)
    }

    pub(crate) fn set_unswept_drop(&self, is_there: bool) {
        self.has_unswept_drop.store(is_there, Ordering::SeqCst);
    }

    /// Notes a space that is opened, for [`Spaces::shown`].
    pub(crate) fn note_layout(&self, layout: &Layout) {
        if layout.sharding.is_some() {
            self.sharded.lock().insert(layout.space);
        }
    }

    /// A stored key as its user wrote it: that of an entry without its space and shard.
    pub(crate) fn shown(&self, key: Bytes) -> Bytes {
        let Some(space) = space_of(&key) else { return key };
        let shard_bytes = if self.sharded.lock().contains(&space) { Layout::SHARD_BYTES } else { 0 };
        key.slice((space.prefix_bytes() + shard_bytes).min(key.len())..)
    }

    /// Keeps the name of a space that is about to be dropped, for the commits that then fail.
    pub(crate) fn note_name(&self, space: Space, name: &str) {
        self.names.lock().insert(space, name.to_owned());
    }

    /// The name of a space that was dropped since the store was opened.
    pub(crate) fn name_of_dropped(&self, space: Space) -> String {
        self.names.lock().get(&space).cloned().unwrap_or_default()
    }

    pub(crate) fn note_dropped(&self, space: Space, at: Timestamp) {
        self.dropped.lock().insert(space, at);
        self.set_unswept_drop(true);
    }

    /// True if whoever reads at `at` does so after the space was dropped.
    pub(crate) fn was_dropped(&self, space: Space, at: Timestamp) -> bool {
        self.dropped.lock().get(&space).is_some_and(|dropped_at| *dropped_at <= at)
    }
}

impl<E: Engine> Store<E> {
    /// The time by which entries end: never before that of the last commit.
    pub(crate) fn present(&self) -> Timestamp {
        let (published_ms, now) = (self.published().physical_ms(), self.clock.now());
        let mut clock = self.spaces.clock.lock();
        let present_ms = clock.present_ms(now);
        if present_ms < published_ms {
            *clock = Allocator::starting_at(published_ms, now);
        }
        Timestamp::compose(present_ms.max(published_ms), 0)
    }

    /// Has the directory remember how far the time has got, if entries were judged by one that no commit has covered.
    /// Else they would be there again after a crash, if the system's clock was set back as well.
    ///
    /// # Errors
    /// Those of the engine.
    pub(crate) fn record_present(&self) -> Result<()> {
        let (judged_ms, covered_ms) = (self.spaces.judged_ms(), &self.spaces.covered_ms);
        if judged_ms < covered_ms.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut committer = self.committer.lock();
        covered_ms.store(committer.times.record.bound_ms, Ordering::Relaxed);
        if judged_ms < committer.times.record.bound_ms || committer.refusal.is_some() {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        let mut record = committer.times.record;
        record.bound_ms = committer.times.allocator.bound_covering(judged_ms, self.clock.now());
        self.put_record(&record, &mut batch);
        if self.engine.try_write(&batch)? {
            committer.times.allocator.bound_is_durable(record.bound_ms);
            committer.times.record = record;
            covered_ms.store(record.bound_ms, Ordering::Relaxed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nokv_engine::{EmbeddedRecord, MemoryEngine};

    use super::*;
    use crate::{Db, Space};

    const DAY_MS: u64 = 86_400_000;

    /// A directory whose last process had a clock that was a day ahead.
    fn from_tomorrow() -> MemoryEngine {
        let engine = MemoryEngine::new();
        let now_ms = Db::over(engine.clone()).unwrap().store().present().physical_ms();
        let mut batch = WriteBatch::new();
        EmbeddedRecord { bound_ms: now_ms + DAY_MS, ..Default::default() }.put(&mut batch);
        engine.write(&batch, true).unwrap();
        engine
    }

    fn session(db: &Db<MemoryEngine>) -> Space<MemoryEngine> {
        db.space("sessions").unwrap()
    }

    #[test]
    fn time_goes_on_when_the_clock_was_set_back() {
        let db = Db::over(from_tomorrow()).unwrap();
        session(&db).put_with_ttl("alice", "1", Duration::from_millis(300)).unwrap();
        assert!(session(&db).get("alice").unwrap().is_some());
        std::thread::sleep(Duration::from_millis(400));
        assert_eq!(session(&db).get("alice").unwrap(), None);
    }

    #[test]
    fn crashes_do_not_make_entries_expire_early() {
        let mut engine = MemoryEngine::new();
        for round in 0..40 {
            let db = Db::unkept(engine.clone()).unwrap();
            if round % 2 == 0 {
                session(&db).put("alice", "1").unwrap();
            } else {
                assert!(session(&db).get("alice").unwrap().is_some());
                db.store().record_present().unwrap();
            }
            engine = engine.crash(engine.unsynced_batches());
            let lead_ms = db.store().present().physical_ms().saturating_sub(db.store().clock.now().wall_ms);
            // A store in memory can start in less than the millisecond that each start takes from the clock.
            assert!(lead_ms <= 3_000 + round, "{lead_ms} ms ahead after {round} crashes");
        }
    }

    /// What has once been seen as expired stays so, whatever the clock shows after a crash.
    #[test]
    fn no_clock_brings_back_what_has_expired() {
        let engine = from_tomorrow();
        let db = Db::over(engine.clone()).unwrap();
        session(&db).put_with_ttl("alice", "1", Duration::from_secs(60)).unwrap();
        let later = Timestamp::compose(db.store().present().physical_ms() + 60_000, 0);
        db.store().spaces.judge(later);
        // As the thread in the background does each second.
        db.store().record_present().unwrap();
        let left = engine.crash(engine.unsynced_batches());
        assert_eq!(session(&Db::over(left).unwrap()).get("alice").unwrap(), None);
    }
}
