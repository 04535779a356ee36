//! Garbage collection that skips by summaries removes exactly what a full scan would, in steps of any size.
//! A lazy collection may remove less, and changes no value.
//! Records also arrive below the safe point, as those of a restore do.

use nokv_engine::{Cf, Engine as _, KeyRange, MemoryCursor, MemoryEngine, MemoryView, ReadView, WriteBatch};
use nokv_percolator::{GcCommand, GcPosition, Get, Key, ReadPoint, Timestamp, WriteKind, WriteRecord};

use crate::model::read_cache::small_cache;

#[test]
fn skipping_removes_what_a_full_scan_removes() {
    use WriteKind::{Delete, Lock, Put, Rollback};
    let (mut seen, mut stored) = (0, 0);
    for seed in 0..30 {
        let (engine, mut rng) = (MemoryEngine::with_read_cache(small_cache(seed)), fastrand::Rng::with_seed(seed));
        for safe_point in 10..200 {
            let (mut batch, key) = (WriteBatch::new(), Key::encode(&[rng.u8(..100)]));
            for _ in 0..rng.u8(..5) {
                let ts = Timestamp(rng.u64(safe_point - 9..safe_point + 4));
                let kind = [Put, Put, Put, Delete, Lock, Rollback][rng.usize(..6)];
                batch.put(Cf::Write, &key.append_ts(ts), &WriteRecord::commit(kind, ts, None).encode());
            }
            engine.write(&batch, false).unwrap();
            let step = |position, records_max| GcCommand {
                range: KeyRange::ALL,
                safe_point: Timestamp(safe_point),
                position,
                records_max,
                batch_bytes_max: usize::MAX,
            };
            let full = step(GcPosition::default(), usize::MAX).execute(&engine.view()).unwrap();
            let (mut next, mut removed) = (Some(GcPosition::default()), WriteBatch::new());
            while let Some(position) = next {
                let outcome = step(position, rng.usize(1..9)).execute_skipping(&engine.view()).unwrap();
                engine.write(&outcome.batch, false).unwrap();
                removed.append(&outcome.batch);
                (next, seen) = (outcome.reply.next, seen + outcome.reply.seen);
            }
            assert_eq!(removed, full.batch, "seed {seed}, safe point {safe_point}");
            stored += full.reply.seen;
        }
    }
    assert!(seen < stored * 3 / 4, "{seen} of {stored} records were read");
}

/// Collects lazily in small steps, with writes between the steps that change which ranges are worth reading. Returns
/// false if a key's value at the safe point has changed.
fn lazy_collection_keeps_values(seed: u64) -> bool {
    let (engine, mut rng) = (MemoryEngine::with_read_cache(small_cache(seed)), fastrand::Rng::with_seed(seed));
    let write = |rng: &mut fastrand::Rng, ts| {
        let (kind, value) =
            if rng.bool() { (WriteKind::Put, Some(b"value".as_slice())) } else { (WriteKind::Delete, None) };
        let (mut batch, key) = (WriteBatch::new(), Key::encode(&[rng.u8(..20)]).append_ts(Timestamp(ts)));
        batch.put(Cf::Write, &key, &WriteRecord::commit(kind, Timestamp(ts), value).encode());
        engine.write(&batch, false).unwrap();
    };
    (1..20).map(|round| Timestamp(round * 100)).all(|safe_point| {
        let get = |key| Get { key: Key::encode(&[key]), read: ReadPoint::snapshot(safe_point) };
        let values = || Vec::from_iter((0..20).map(|key| get(key).execute(&Uncached(engine.view())).unwrap()));
        (1..20).for_each(|age| write(&mut rng, safe_point.0 - age));
        let (before, mut next) = (values(), Some(GcPosition::default()));
        while let Some(position) = next {
            let (range, records_max) = (KeyRange::ALL, rng.usize(1..4));
            let step = GcCommand { range, safe_point, position, records_max, batch_bytes_max: usize::MAX };
            let outcome = step.execute_lazily(&engine.view()).unwrap();
            engine.write(&outcome.batch, false).unwrap();
            next = outcome.reply.next;
            if rng.u8(..8) == 0 {
                write(&mut rng, 1 << 30);
            }
        }
        values() == before
    })
}

/// A view without the read cache, which would remember the deletion.
#[derive(Debug)]
struct Uncached(MemoryView);

impl ReadView for Uncached {
    type Cursor<'a> = MemoryCursor<'a>;

    fn get(&self, cf: Cf, key: &[u8]) -> nokv_engine::Result<Option<bytes::Bytes>> {
        self.0.get(cf, key)
    }

    fn cursor(&self, cf: Cf, range: KeyRange<'_>) -> nokv_engine::Result<MemoryCursor<'_>> {
        self.0.cursor(cf, range)
    }
}

#[test]
fn a_lazy_collection_brings_no_deleted_key_back() {
    assert!((0..50).all(lazy_collection_keeps_values));
}

#[cfg(feature = "failpoints")]
#[test]
fn a_lazy_collection_that_abandons_a_key_is_found() {
    nokv_engine::failpoint::set(Some(nokv_engine::failpoint::SUMMARIES_ABANDON_KEYS));
    assert!(!(0..50).all(lazy_collection_keeps_values));
}
