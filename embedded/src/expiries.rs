//! The earliest time at which an entry of each space may expire. The time to live is part of an entry's value, so
//! without this list a sweep would have to read all values of all spaces, and so would a scan of keys.
//!
//! A commit lowers a space's time in its own batch; a sweep that has read the whole space raises it. Older versions of
//! this crate write entries without keeping the list. So it is stamped with the bound of timestamps, which every
//! process that commits moves, and is rebuilt by the first sweep if the stamp does not match.

use std::collections::BTreeMap;

use nokv_engine::{Cf, Cursor as _, EmbeddedRecord, Engine, ReadView as _, WriteBatch, raft_keys};
use nokv_percolator::{Mutation, MutationOp, Timestamp};
use nokv_spaces::{Space, SpaceId, Value};
use parking_lot::Mutex;

use crate::Result;
use crate::store::Store;

/// A time in milliseconds for each space; one that is missing has no entry that expires.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Earliest(BTreeMap<Space, u64>);

impl Earliest {
    /// Notes an entry of `space` that expires at `ms`.
    pub(crate) fn lower(&mut self, space: Space, ms: u64) {
        self.0.entry(space).and_modify(|earliest| *earliest = ms.min(*earliest)).or_insert(ms);
    }

    fn lower_all(&mut self, other: &Self) {
        other.0.iter().for_each(|(space, ms)| self.lower(*space, *ms));
    }

    fn of(&self, space: Space) -> u64 {
        self.0.get(&space).copied().unwrap_or(u64::MAX)
    }

    /// The entries that a transaction writes.
    pub(crate) fn among(mutations: &[Mutation]) -> Self {
        let mut earliest = Self::default();
        for Mutation { key, op, .. } in mutations {
            if let MutationOp::Put(value) = op
                && let Some(space) = space_of(key.as_encoded())
                && let Ok(Value { ends_at_ms: Some(ms), .. }) = Value::decode(value)
            {
                earliest.lower(space, ms);
            }
        }
        earliest
    }
}

/// The space that a key belongs to. The key may be encoded or not: its first eight bytes are the same.
pub(crate) fn space_of(key: &[u8]) -> Option<Space> {
    key.first_chunk().filter(|prefix| nokv_spaces::is_reserved(*prefix)).and_then(Space::of_prefix)
}

/// The list of an open store. It changes only under the lock of the committer.
#[derive(Debug)]
pub(crate) struct Expiries(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// As it is on disk.
    earliest: Earliest,
    /// The list holds for readers from this moment on; `None`: it may be incomplete.
    valid_from: Option<Timestamp>,
    /// Number of the last sweep that began, and the entries committed since, which it may not see.
    sweep: u64,
    since_sweep: Earliest,
}

/// What a sweep has to read, and what it has found.
#[derive(Debug)]
pub(crate) struct Survey {
    number: u64,
    /// `None`: all spaces.
    pub(crate) spaces: Option<Vec<Space>>,
    /// The entries that it leaves.
    pub(crate) left: Earliest,
}

impl Expiries {
    /// Reads the list of a store whose bound of timestamps is `bound_ms`.
    ///
    /// # Errors
    /// Those of the engine.
    pub(crate) fn load(engine: &impl Engine, bound_ms: u64, opened_at: Timestamp) -> Result<Self> {
        let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_le_bytes);
        let view = engine.view();
        let stamp = view.get(Cf::Raft, &raft_keys::expiry_stamp_key())?;
        // Without a bound there has been no commit.
        let is_valid = bound_ms == 0 || stamp.and_then(|stamp| number(&stamp)) == Some(bound_ms);
        let mut state = State { valid_from: is_valid.then_some(opened_at), ..State::default() };
        let mut cursor = view.cursor(Cf::Raft, raft_keys::expiry_range())?;
        cursor.seek_to_first()?;
        while let Some((key, value)) = cursor.item() {
            if let Some(id) = raft_keys::space_of_expiry_key(key) {
                state.earliest.lower(Space::new(SpaceId(id)), number(value).unwrap_or(0));
            }
            cursor.next()?;
        }
        Ok(Self(Mutex::new(state)))
    }

    /// Adds to the batch of a commit what its entries change in the list.
    pub(crate) fn put(&self, committed: &Earliest, batch: &mut WriteBatch) {
        for (space, ms) in &committed.0 {
            if *ms < self.0.lock().earliest.of(*space) {
                batch.put(Cf::Raft, &raft_keys::expiry_key(space.id.0), &ms.to_le_bytes());
            }
        }
    }

    /// Notes the entries of a commit that is written, before it is published.
    pub(crate) fn note(&self, committed: &Earliest) {
        if !committed.0.is_empty() {
            let mut state = self.0.lock();
            state.earliest.lower_all(committed);
            state.since_sweep.lower_all(committed);
        }
    }

    /// True if an entry of any space may have expired by `now`.
    pub(crate) fn is_any_due(&self, now: Timestamp) -> bool {
        let state = self.0.lock();
        state.valid_from.is_none() || state.earliest.0.values().any(|ms| *ms <= now.physical_ms())
    }

    /// True if no entry of `space` that a reader at `read_at` finds has expired by `now`.
    pub(crate) fn are_all_live(&self, space: Space, read_at: Timestamp, now: Timestamp) -> bool {
        let state = self.0.lock();
        state.valid_from.is_some_and(|from| from <= read_at) && now.physical_ms() < state.earliest.of(space)
    }
}

impl<E: Engine> Store<E> {
    /// Adds a record with a new bound of timestamps to `batch`, together with the stamp of the list.
    pub(crate) fn put_record(&self, record: &EmbeddedRecord, batch: &mut WriteBatch) {
        record.put(batch);
        if self.spaces.expiries.0.lock().valid_from.is_some() {
            batch.put(Cf::Raft, &raft_keys::expiry_stamp_key(), &record.bound_ms.to_le_bytes());
        }
    }

    /// Begins a sweep. Snapshots taken afterwards show every entry that is not noted for it.
    pub(crate) fn begin_survey(&self) -> Survey {
        let now_ms = self.present().physical_ms();
        let _committer = self.committer.lock();
        let mut state = self.spaces.expiries.0.lock();
        state.sweep += 1;
        state.since_sweep = Earliest::default();
        let due = state.earliest.0.iter().filter(|(_, ms)| **ms <= now_ms).map(|(space, _)| *space);
        Survey { number: state.sweep, spaces: state.valid_from.map(|_| due.collect()), left: Earliest::default() }
    }

    /// Records what a sweep has found, unless another one has begun since or the engine has no room for a write.
    ///
    /// # Errors
    /// Those of the engine.
    pub(crate) fn end_survey(&self, survey: &Survey) -> Result<()> {
        let committer = self.committer.lock();
        let state = self.spaces.expiries.0.lock();
        if committer.refusal.is_some() || state.sweep != survey.number {
            return Ok(());
        }
        let mut next = Earliest::default();
        if let Some(read) = &survey.spaces {
            next.clone_from(&state.earliest);
            for space in read {
                next.0.remove(space);
            }
        }
        next.lower_all(&survey.left);
        next.lower_all(&state.since_sweep);
        if next == state.earliest && state.valid_from.is_some() {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        for space in state.earliest.0.keys().filter(|space| !next.0.contains_key(space)) {
            batch.delete(Cf::Raft, &raft_keys::expiry_key(space.id.0));
        }
        for (space, ms) in next.0.iter().filter(|(space, ms)| state.earliest.of(**space) != **ms) {
            batch.put(Cf::Raft, &raft_keys::expiry_key(space.id.0), &ms.to_le_bytes());
        }
        batch.put(Cf::Raft, &raft_keys::expiry_stamp_key(), &committer.times.record.bound_ms.to_le_bytes());
        drop(state);
        if self.engine.try_write(&batch)? {
            let mut state = self.spaces.expiries.0.lock();
            (state.earliest, state.valid_from) = (next, Some(self.published()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nokv_engine::MemoryEngine;

    use super::*;
    use crate::Db;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn put_expired(db: &Db<MemoryEngine>, space: &str, key: &str) {
        let space = db.space(space).unwrap();
        space.put_with_ttl(key, "value", Duration::from_millis(1)).unwrap();
        while space.get(key).unwrap().is_some() {}
    }

    fn due(db: &Db<MemoryEngine>) -> Option<Vec<Space>> {
        db.store().begin_survey().spaces
    }

    #[test]
    fn only_spaces_with_expired_entries_are_read_after_a_close_or_a_crash() {
        for crashes in [false, true] {
            let engine = MemoryEngine::new();
            let db = Db::unkept(engine.clone()).unwrap();
            db.space("plain").unwrap().put("key", "value").unwrap();
            db.space("later").unwrap().put_with_ttl("key", "value", HOUR).unwrap();
            put_expired(&db, "sessions", "alice");
            let sessions = db.space("sessions").unwrap().layout.space;
            if !crashes {
                db.clone().close().unwrap();
            }
            let engine = engine.crash(0);
            let db = Db::unkept(engine.clone()).unwrap();
            assert_eq!(due(&db), Some(vec![sessions]));
            assert_eq!(db.sweep_spaces().unwrap(), 1);
            db.close().unwrap();
            assert_eq!(due(&Db::unkept(engine).unwrap()), Some(Vec::new()));
        }
    }

    #[test]
    fn the_list_is_rebuilt_after_an_older_version_has_written() {
        let engine = MemoryEngine::new();
        let db = Db::unkept(engine.clone()).unwrap();
        db.space("sessions").unwrap().put("stays", "value").unwrap();
        db.close().unwrap();
        let stamp = engine.get(Cf::Raft, &raft_keys::expiry_stamp_key()).unwrap().unwrap();
        let db = Db::unkept(engine.clone()).unwrap();
        put_expired(&db, "sessions", "alice");
        let mut as_older = WriteBatch::new();
        as_older.delete(Cf::Raft, &raft_keys::expiry_key(db.space("sessions").unwrap().layout.space.id.0));
        as_older.put(Cf::Raft, &raft_keys::expiry_stamp_key(), &stamp);
        db.close().unwrap();
        engine.write(&as_older, true).unwrap();

        let db = Db::unkept(engine.clone()).unwrap();
        assert_eq!(due(&db), None);
        assert_eq!(db.space("sessions").unwrap().iter().keys().collect::<Result<Vec<_>>>().unwrap(), ["stays"]);
        assert_eq!(db.sweep_spaces().unwrap(), 1);
        db.close().unwrap();
        assert_eq!(due(&Db::unkept(engine).unwrap()), Some(Vec::new()));
    }

    #[test]
    fn an_entry_committed_behind_a_sweep_is_found_by_the_next() {
        for is_overtaken in [false, true] {
            let db = Db::unkept(MemoryEngine::new()).unwrap();
            put_expired(&db, "sessions", "alice");
            let survey = db.store().begin_survey();
            put_expired(&db, "sessions", "bob");
            if is_overtaken {
                db.store().begin_survey();
            }
            db.store().end_survey(&survey).unwrap();
            assert_eq!(db.sweep_spaces().unwrap(), 2);
        }
    }

    /// Whatever was written, swept and reopened, a scan of keys shows what a scan of entries does.
    #[test]
    fn keys_and_entries_agree_in_every_snapshot() {
        for seed in 0..20 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut engine = MemoryEngine::new();
            let mut db = Db::unkept(engine.clone()).unwrap();
            let mut snapshots = Vec::new();
            for _ in 0..100 {
                let (name, key) = (random.u8(..3).to_string(), random.u8(..4).to_string());
                let space = db.space(&name).unwrap();
                match random.u8(..10) {
                    0..=1 => put_expired(&db, &name, &key),
                    2..=3 => _ = space.put(key, "").unwrap(),
                    4 => _ = space.put_with_ttl(key, "value", HOUR).unwrap(),
                    5 => _ = space.delete(key).unwrap(),
                    6..=8 => _ = db.sweep_spaces().unwrap(),
                    _ => {
                        engine = engine.crash(random.usize(..=engine.unsynced_batches()));
                        db = Db::unkept(engine.clone()).unwrap();
                    }
                }
                snapshots.push(db.space(&name).unwrap().snapshot());
                let snapshot = &snapshots[random.usize(..snapshots.len())];
                let entries: Vec<_> = snapshot.iter().map(|pair| pair.unwrap().0).collect();
                assert_eq!(snapshot.iter().keys().collect::<Result<Vec<_>>>().unwrap(), entries, "seed {seed}");
            }
        }
    }
}
