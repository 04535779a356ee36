//! The engine work of a step does not grow with the keys behind its limit, nor with the old versions of a key.
//! A region may have any number of either, and a step holds up the other requests of its thread.

use bytes::Bytes;
use nokv_engine::{Engine as _, KeyRange, MemoryEngine, WriteBatch};
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::StandbyChange;

use super::versions::{self, SyncRange};

const LIMIT: usize = 20;

/// The engine steps of `INSPECT`, `SYNC` and `TRIM`. Each key has `old` puts, and deletions at 5,000 and 7,000.
fn costs(keys: u64, old: u64) -> [u64; 4] {
    let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
    let change = |key: u64, commit_ts: u64, delete| {
        let (key, value) = (format!("{key:06}").into(), Bytes::from(vec![7; 300]));
        StandbyChange { key, value, delete, start_ts: commit_ts - 1, commit_ts }
    };
    for key in 0..keys {
        (1..=old).for_each(|number| versions::put(&change(key, 10 + 2 * number, false), &mut batch));
        versions::put(&change(key, 5_000, true), &mut batch);
        versions::put(&change(key, 7_000, true), &mut batch);
    }
    engine.write(&batch, false).unwrap();
    let (view, range, timestamp) = (engine.view(), KeyRange::ALL, Timestamp(6_000));
    let pairs: Vec<_> = (0..10).map(|key| change(key, 5_500, false)).collect();
    let sync = SyncRange { range, pairs: &pairs, timestamp, after_ts: Timestamp(5_000), limit: LIMIT };
    let steps: [&dyn Fn() -> bool; 4] = [
        &|| versions::changed(&view, range, &[], timestamp, LIMIT, true).unwrap().resume_at.is_some(),
        &|| versions::inspect(&view, range, LIMIT).unwrap().1.is_some(),
        &|| sync.differences(&view).unwrap().1.is_some(),
        &|| versions::trim(&view, range, timestamp, LIMIT).unwrap().resume_at.is_some(),
    ];
    steps.map(|step| {
        let before = nokv_engine::steps();
        assert!(step(), "the step ends at its limit");
        nokv_engine::steps() - before
    })
}

#[test]
fn a_step_costs_the_same_with_ten_times_the_keys_or_versions() {
    let usual = costs(50, 10);
    assert!(usual.iter().all(|steps| *steps >= LIMIT as u64), "{usual:?}");
    assert_eq!([costs(500, 10), costs(50, 100)], [usual; 2]);
}
