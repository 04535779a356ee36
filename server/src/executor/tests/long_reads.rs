//! Reads that need the read pool, and those that must not: scans, and coprocessor requests under the rules of a scan.
//! The table lies in the second region; the amount of each row is its handle.

use futures_util::future::poll_immediate;
use nokv_coprocessor::testing::{Aggregate, Dag, Kind, Value, column, row_key, row_value, rows, table_range};
use nokv_coprocessor::{KeyRange, TYPE_DAG};
use nokv_engine::{Cf, WriteBatch};
use nokv_percolator::{KeyError, WriteKind, WriteRecord};
use nokv_raftstore::RegionError;

use super::super::{Coprocess, CoprocessError, RawRange, RegionScan};
use super::*;
use crate::read_pool::ReadPool;
use crate::response_memory::{ResponseMemory, Within};

pub(crate) const TABLE: i64 = 7;
const COLUMNS: [(i64, Kind); 2] = [(1, Kind::Int), (2, Kind::Bytes)];
const NOTE_BYTES: usize = 200;

/// A rig with a pool of one thread, and rows 0 to `count` that are committed at 11.
pub(crate) async fn with_table(count: i64) -> Rig {
    let mut rig = Rig::start(ExecutorOptions::default()).await;
    rig.executor = rig.executor.clone().with_read_pool(ReadPool::start(1).unwrap());
    let mut batch = WriteBatch::new();
    for handle in 0..count {
        let row = row_value(&[(1, Value::Int(handle)), (2, Value::Bytes(vec![b'x'; NOTE_BYTES]))]);
        let record = WriteRecord::commit(WriteKind::Put, Timestamp(10), Some(&row));
        batch.put(Cf::Write, &Key::encode(&row_key(TABLE, handle)).append_ts(Timestamp(11)), &record.encode());
        batch.put(Cf::Raw, &row_key(TABLE, handle), &row);
    }
    rig.write_directly(&batch);
    rig
}

/// Locks a row for the transaction 15, whose primary key is `primary`.
pub(crate) async fn lock_row(rig: &Rig, handle: i64, primary: Vec<u8>) {
    let mut command = Prewrite { primary: primary.into(), ..prewrite(&["row"], 15) };
    command.mutations[0].key = Key::encode(&row_key(TABLE, handle));
    assert_eq!(rig.executor.write(&context(2), &command).await.unwrap().errors, []);
}

pub(crate) fn select() -> Dag {
    Dag::table_scan(TABLE, &COLUMNS)
}

pub(crate) fn sum() -> Dag {
    select().aggregate(vec![(Aggregate::Sum, column(0))], Vec::new())
}

fn handles(from: i64, to: i64) -> KeyRange {
    KeyRange { start: row_key(TABLE, from), end: row_key(TABLE, to) }
}

fn request(dag: Dag, ranges: Vec<KeyRange>, version: u64) -> Coprocess {
    let read = ReadPoint::snapshot(Timestamp(version));
    Coprocess { kind: TYPE_DAG, data: dag.encode().into(), ranges, read, timeout: Duration::from_secs(600) }
}

fn of_table(dag: Dag, version: u64) -> Coprocess {
    request(dag, vec![table_range(TABLE)], version)
}

async fn compute(rig: &Rig, request: Coprocess) -> Result<Bytes, CoprocessError> {
    rig.executor.coprocess(&context(2), request).await.unwrap()
}

fn total(data: Result<Bytes, CoprocessError>) -> Option<i64> {
    rows(&data.unwrap(), 1).unwrap().first().map(|row| match row[0] {
        Value::Int(total) => total,
        ref other => panic!("{other:?}"),
    })
}

fn scan(limit: usize) -> RegionScan {
    let lower = Key::encode(b"m").into_encoded();
    RegionScan { lower, read: ReadPoint::snapshot(Timestamp(20)), limit, ..RegionScan::default() }
}

fn raw_range(limit: usize) -> RawRange {
    RawRange { lower: "t".into(), limit, ..RawRange::default() }
}

#[tokio::test]
async fn only_long_reads_wait_for_the_pool() {
    let rig = with_table(3_000).await;
    let (executor, context, whole) = (&rig.executor, context(2), [raw_range(0)]);
    let occupied = executor.read_pool().occupy().await;
    let (all, raw_all) = (scan(2_999), raw_range(2_999));
    let mut long = Box::pin(async {
        tokio::join!(
            compute(&rig, of_table(sum(), 20)),
            executor.scan(&context, &all),
            executor.raw_scan(&context, RawSpace::Plain, &raw_all),
            executor.raw_checksum(&context, RawSpace::Plain, &whole),
        )
    });
    while executor.read_pool().waiting() < 4 {
        assert!(poll_immediate(&mut long).await.is_none());
        tokio::task::yield_now().await;
    }

    assert_eq!(total(compute(&rig, request(sum(), vec![handles(5, 6), handles(10, 20)], 20)).await), Some(150));
    assert_eq!(rows(&compute(&rig, of_table(select().limit(3), 20)).await.unwrap(), 2).unwrap().len(), 3);
    assert_eq!(executor.scan(&context, &scan(256)).await.unwrap().unwrap().len(), 256);
    assert_eq!(executor.raw_scan(&context, RawSpace::Plain, &raw_range(256)).await.unwrap().len(), 256);

    drop(occupied);
    let (summed, pairs, raw_pairs, checksum) = long.await;
    assert_eq!(total(summed), Some(3_000 * 2_999 / 2));
    let keys: Vec<Bytes> = (0..2_999).map(|handle| row_key(TABLE, handle).into()).collect();
    assert!(pairs.unwrap().unwrap().iter().map(|pair| &pair.key).eq(&keys));
    assert!(raw_pairs.unwrap().iter().map(|(key, _)| key).eq(&keys));
    assert_eq!(checksum.unwrap().pairs, 3_000);
}

#[tokio::test]
async fn a_request_ends_at_its_deadline_and_leaves_the_pool() {
    let rig = with_table(500).await;
    let _occupied = rig.executor.read_pool().occupy().await;
    let late = compute(&rig, Coprocess { timeout: Duration::from_millis(20), ..of_table(sum(), 20) }).await;
    assert_eq!(late.unwrap_err().to_string(), "the coprocessor request exceeded its deadline of 20 ms");
    assert_eq!(rig.executor.read_pool().waiting(), 0);
}

#[tokio::test]
async fn a_lock_stops_only_a_request_that_reaches_it() {
    let rig = with_table(500).await;
    lock_row(&rig, 400, row_key(TABLE, 0)).await;
    for (dag, version) in [(sum(), 20), (sum(), u64::MAX), (select().descending().limit(100), 20)] {
        let stopped = compute(&rig, of_table(dag, version)).await;
        let Err(CoprocessError::Key(KeyError::Locked(lock))) = stopped else { panic!("{stopped:?}") };
        assert_eq!((lock.key, lock.start_ts), (row_key(TABLE, 400).into(), Timestamp(15)));
    }
    assert_eq!(total(compute(&rig, of_table(sum(), 14)).await), Some(500 * 499 / 2), "the lock is younger");
    assert_eq!(total(compute(&rig, of_table(sum(), 10)).await), None, "and so are the rows");
    assert_eq!(total(compute(&rig, request(sum(), vec![handles(399, 400), handles(401, 402)], 20)).await), Some(800));
    for dag in [select().limit(400), select().descending().limit(99)] {
        compute(&rig, of_table(dag, 20)).await.unwrap();
    }
}

#[tokio::test]
async fn the_timestamp_raises_max_ts_and_must_not_be_below_the_safe_point() {
    let rig = with_table(3).await;
    for version in [30, u64::MAX] {
        assert_eq!(total(compute(&rig, of_table(sum(), version)).await), Some(3));
        assert_eq!(rig.executor.commit_order.max_ts(), Timestamp(30));
    }
    rig.executor.raise_safe_point(&context(2), Timestamp(25)).await.unwrap();
    let refused = compute(&rig, of_table(sum(), 24)).await;
    assert!(matches!(refused, Err(CoprocessError::Key(KeyError::BelowSafePoint { .. }))), "{refused:?}");
}

#[tokio::test]
async fn ranges_beyond_the_region_and_old_epochs_are_region_errors() {
    let rig = with_table(3).await;
    let range = |start: &str, end: &str| KeyRange { start: start.into(), end: end.into() };
    for (region, ranges, is_within) in [
        (1, vec![range("a", "m")], true),
        (1, vec![range("a", "")], true),
        (1, vec![range("a", "m\0")], false),
        (1, vec![range("a", "b"), table_range(TABLE)], false),
        (1, vec![range("a", "b"), range("t", "")], false),
        (2, vec![range("l", "z")], false),
    ] {
        match rig.executor.coprocess(&context(region), request(sum(), ranges.clone(), 20)).await {
            Ok(data) if is_within => assert_eq!(total(data), None),
            Err(ExecuteError::Region(RegionError::KeyNotInRegion { .. })) if !is_within => {}
            other => panic!("{ranges:?}: {other:?}"),
        }
    }
    let old = RequestContext { epoch: Some(RegionEpoch { conf_ver: 1, version: 0 }), ..context(2) };
    let refused = rig.executor.coprocess(&old, of_table(sum(), 20)).await;
    assert!(matches!(refused, Err(ExecuteError::Region(RegionError::EpochNotMatch { .. }))), "{refused:?}");
}

#[tokio::test]
async fn responses_larger_than_the_shared_memory_are_built_one_at_a_time_and_counted_until_sent() {
    let rig = with_table(4_000).await;
    let memory = ResponseMemory::with_response_max(512 << 10, 4 << 20);
    let ask = |memory: &ResponseMemory, dag| {
        Within::new(Some(memory.connection(None)), Box::pin(compute(&rig, of_table(dag, 20))))
    };
    let take = async || {
        let data = ask(&memory, select()).await.unwrap();
        assert!(memory.in_use().1 >= data.len(), "{:?}", memory.in_use());
        rows(&data, 2).unwrap().len()
    };
    assert_eq!(tokio::join!(take(), take(), take()), (4_000, 4_000, 4_000));
    assert_eq!(memory.in_use(), (0, 0));

    let small = ResponseMemory::with_response_max(512 << 10, 512 << 10);
    let refused = ask(&small, select()).await;
    assert!(matches!(refused, Err(CoprocessError::TooLarge { bytes_max: 524_288 })), "{refused:?}");
    assert_eq!(total(ask(&small, sum()).await), Some(4_000 * 3_999 / 2), "a sum keeps no rows");
    assert_eq!(small.in_use(), (0, 0));
}

#[tokio::test]
async fn a_corrupt_record_found_in_the_pool_is_reported_to_the_node() {
    let rig = with_table(2_000).await;
    let mut batch = WriteBatch::new();
    batch.put(Cf::Write, &Key::encode(&row_key(TABLE, 1_999)).append_ts(Timestamp(12)), b"\x11");
    rig.write_directly(&batch);
    let computed = rig.executor.coprocess(&context(2), of_table(sum(), 20)).await;
    assert!(matches!(computed, Err(ExecuteError::Machine(_))), "{computed:?}");
    assert!(matches!(rig.executor.scan(&context(2), &scan(5_000)).await, Err(ExecuteError::Machine(_))));
    assert_eq!(rig.failures.load(Ordering::SeqCst), 2);
}
