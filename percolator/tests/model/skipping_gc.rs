//! Garbage collection that skips by summaries removes exactly what a full scan would, in steps of any size.
//! Records also arrive below the safe point, as those of a restore do.

use nokv_engine::{Cf, Engine as _, KeyRange, MemoryEngine, WriteBatch};
use nokv_percolator::{GcCommand, GcPosition, Key, Timestamp, WriteKind, WriteRecord};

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
