//! Garbage collection through the log: what goes, who is refused, and that a quiet region is left alone.
//! The worker runs as in a node, but the tests say when.

use std::sync::Arc;

use nokv_engine::{Cf, Cursor as _, Engine as _, KeyRange, MemoryEngine, ReadView as _};
use nokv_percolator::{
    BatchGet, CheckTxnStatus, Commit, CommitBy, Get, Key, KeyError, Prewrite, ReadPoint, Timestamp, TxnStatus,
    WriteKind, WriteRecord,
};
use nokv_proto::nokvpb::{restore_job::Phase, restore_step_request::Step};
use nokv_proto::version::Version;

use super::super::RegionScan;
use super::context;
use super::{ExecutorOptions, Rig, prewrite};
use crate::gc_worker::{GcMetrics, GcOptions, GcWorker};

/// Turns so small that the versions of one key take several.
fn gc_worker(rig: &Rig) -> GcWorker<MemoryEngine> {
    let options = GcOptions { busy_percent: 100, records_max: 3, batch_bytes_max: 64, ..GcOptions::default() };
    GcWorker::new(rig.executor.clone(), options, Arc::new(GcMetrics::default()))
}

impl Rig {
    async fn write(&self, key: &str, start_ts: u64) {
        assert_eq!(self.prewrite(key, start_ts).await.unwrap(), 0);
        let (start_ts, commit_ts) = (Timestamp(start_ts), Timestamp(start_ts + 1));
        let commit = Commit { keys: vec![Key::encode(key.as_bytes())], start_ts, commit_ts };
        self.executor.write(&context(1), &commit).await.unwrap().unwrap();
    }

    /// Timestamps of all write records, in the order of their keys.
    fn records(&self) -> Vec<u64> {
        let view = self.raftstore.engine().view();
        let mut cursor = view.cursor(Cf::Write, KeyRange::ALL).unwrap();
        cursor.seek_to_first().unwrap();
        let mut found = Vec::new();
        while let Some(key) = cursor.key() {
            found.push(Key::split_ts(key).unwrap().1.0);
            cursor.next().unwrap();
        }
        found
    }
}

fn below(ts: u64, safe_point: u64) -> KeyError {
    KeyError::BelowSafePoint { ts: Timestamp(ts), safe_point: Timestamp(safe_point) }
}

#[tokio::test]
async fn versions_below_the_safe_point_go_and_those_above_stay() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    for start_ts in [10, 20, 30, 40, 50, 60] {
        rig.write("a", start_ts).await;
    }
    rig.write("b", 12).await;
    let mut gc_worker = gc_worker(&rig);
    gc_worker.visit().await;
    assert_eq!(rig.records().len(), 7, "there is no safe point yet");
    rig.executor.raise_safe_point(&context(1), Timestamp(45)).await.unwrap();
    gc_worker.visit().await;
    assert_eq!(rig.records(), [61, 51, 41, 13]);
    rig.executor.raise_safe_point(&context(1), Timestamp(44)).await.unwrap();
    assert_eq!(rig.executor.safe_point(), Timestamp(45), "it never goes back");
}

#[tokio::test]
async fn who_comes_from_below_the_safe_point_is_refused() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    rig.write("a", 10).await;
    rig.executor.raise_safe_point(&context(1), Timestamp(45)).await.unwrap();
    let key = || Key::encode(b"a");
    for version in [44, 45] {
        let read = || ReadPoint::snapshot(Timestamp(version));
        let got = rig.executor.get(&context(1), &Get { key: key(), read: read() }).await.unwrap();
        let many = BatchGet { keys: vec![key()], read: read() };
        let many = rig.executor.batch_get(&context(1), &many).await.unwrap();
        // The safe point is the store's: the other region does not have it yet, and refuses all the same.
        let scan =
            RegionScan { lower: Key::encode(b"m").into_encoded(), read: read(), limit: 1, ..RegionScan::default() };
        let scanned = rig.executor.scan(&context(2), &scan).await.unwrap();
        if version == 44 {
            assert_eq!((got, many, scanned), (Err(below(44, 45)), Err(below(44, 45)), Err(below(44, 45))));
        } else {
            assert!(got.unwrap().is_some() && many.unwrap().len() == 1 && scanned.unwrap().is_empty());
        }
    }
    let refused = rig.executor.write(&context(1), &prewrite(&["b"], 44)).await.unwrap();
    assert_eq!(refused.errors, [below(44, 45)]);
    assert_eq!(rig.executor.write(&context(1), &prewrite(&["b"], 45)).await.unwrap().errors, []);
}

/// Garbage collection may resolve a lock that a reader has met. The reader then finds no record at the primary, which
/// is not a protocol violation.
#[tokio::test]
async fn who_committed_before_the_safe_point_rose_learns_it_and_nobody_is_called_rolled_back() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let at_once = |key: &str| Prewrite { commit_by: CommitBy::OnePhase, ..prewrite(&[key], 40) };
    rig.write("a", 40).await;
    rig.executor.raise_safe_point(&context(1), Timestamp(45)).await.unwrap();
    let again = async |key| rig.executor.prewrite(&context(1), at_once(key), Timestamp::ZERO).await;
    assert_eq!(again("a").await.unwrap().commit_ts, Timestamp(41));
    assert_eq!(again("b").await.unwrap().errors, [below(40, 45)]);
    let status = |key: &str, caller| CheckTxnStatus {
        primary: Key::encode(key.as_bytes()),
        lock_ts: Timestamp(40),
        caller_start_ts: Timestamp(caller),
        current_ts: Timestamp::MAX,
        rollback_if_not_exist: true,
        verify_is_primary: false,
        force_sync_commit: false,
        resolving_pessimistic_lock: false,
    };
    let asked = async |key, caller| rig.executor.write(&context(1), &status(key, caller)).await;
    assert_eq!(asked("a", 40).await.unwrap().unwrap().status, TxnStatus::Committed(Timestamp(41)));
    // By itself, before and after somebody has closed the key to it, because he once met a lock.
    let nothing = asked("b", 40).await.unwrap().unwrap_err();
    assert!(matches!(nothing, KeyError::TxnNotFound { .. }), "its record could be gone: {nothing}");
    assert_eq!(asked("b", 0).await.unwrap().unwrap().status, TxnStatus::RolledBack);
    let nothing = asked("b", 40).await.unwrap().unwrap_err();
    assert!(matches!(nothing, KeyError::TxnNotFound { .. }), "its record could be gone: {nothing}");
}

#[tokio::test]
async fn a_quiet_region_is_not_looked_through_again() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    rig.write("a", 10).await;
    let metrics = Arc::new(GcMetrics::default());
    let mut gc_worker = GcWorker::new(rig.executor.clone(), GcOptions::default(), metrics.clone());
    let mut visit = async |safe_point| {
        let before = metrics.looked_through();
        rig.executor.raise_safe_point(&context(1), Timestamp(safe_point)).await.unwrap();
        gc_worker.visit().await;
        metrics.looked_through() - before
    };
    assert_eq!(visit(20).await, 2, "both regions, for the first time");
    assert_eq!(visit(20).await, 0, "the safe point has not risen");
    assert_eq!(visit(30).await, 0, "one version, and nothing written since");
    rig.write("a", 40).await;
    assert_eq!(visit(41).await, 1);
    assert_eq!(rig.records(), [41]);
    let last = rig.last_index(2);
    assert_eq!(visit(50).await, 1, "it removed something, so that one more look is due");
    assert_eq!(visit(60).await, 0);
    assert_eq!(rig.last_index(2), last, "the quiet region's log is left alone");
}

#[tokio::test]
async fn garbage_is_collected_around_a_range_that_is_being_restored() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    rig.raftstore.cluster_version().assume(Version::CURRENT);
    for (key, start_ts) in [("a", 10), ("a", 20), ("c", 30), ("c", 40), ("e", 50), ("e", 60)] {
        rig.write(key, start_ts).await;
    }
    super::hidden::restore(&rig, Step::Mark, Phase::Writing).await;
    rig.executor.raise_safe_point(&context(1), Timestamp(70)).await.unwrap();
    gc_worker(&rig).visit().await;
    assert_eq!(rig.records(), [21, 41, 31, 61]);
}

#[tokio::test]
async fn a_large_region_is_read_only_where_garbage_is_a_tenth_or_old() {
    const KEYS: u64 = 40_000;
    let rig = Rig::start(ExecutorOptions::default()).await;
    let put = |numbers: &mut dyn Iterator<Item = u64>, ts: u64| {
        let record = WriteRecord::commit(WriteKind::Put, Timestamp(ts - 1), Some(b"value")).encode();
        let mut batch = nokv_engine::WriteBatch::new();
        for number in numbers {
            batch.put(Cf::Write, &Key::encode(format!("a{number:05}").as_bytes()).append_ts(Timestamp(ts)), &record);
        }
        rig.write_directly(&batch);
    };
    let (metrics, options) = (Arc::new(GcMetrics::default()), GcOptions { busy_percent: 100, ..GcOptions::default() });
    let mut gc_worker = GcWorker::new(rig.executor.clone(), options, metrics.clone());
    // Returns the records that were read, and those that were removed.
    let mut visit = async |safe_point| {
        let before = (metrics.seen.get(), metrics.removed.get());
        rig.executor.raise_safe_point(&context(1), safe_point).await.unwrap();
        gc_worker.visit().await;
        (metrics.seen.get() - before.0, metrics.removed.get() - before.1)
    };
    put(&mut (0..KEYS), 10);
    assert!(matches!(visit(Timestamp(20)).await, (KEYS.., 0)));
    put(&mut (0..KEYS).step_by(16), 30);
    // The end of a turn leaves a small summary, which is read sooner.
    assert!(visit(Timestamp(40)).await.0 < 100, "a sixteenth is garbage");
    put(&mut (0..2_048), 50);
    let (seen, removed) = visit(Timestamp(60)).await;
    assert!(removed >= 2_048 && seen < 3 * removed, "{seen} records were read to remove {removed}");
    assert!(visit(Timestamp(70)).await.0 < 100, "the ranges are not read again");
    visit(Timestamp(70).later(6 * 3_600_000)).await;
    assert_eq!(rig.records().len() as u64, KEYS);
}
