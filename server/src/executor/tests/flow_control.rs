//! Write pressure delays and then rejects the writes that add data. Reads, commits and deletions continue.
//! The tests set the pressure directly; `admission/throttle.rs` tests the rates.

use futures_util::FutureExt as _;
use nokv_engine::{PressureCause, WritePressure};
use nokv_percolator::BatchRollback;
use nokv_raftstore::RegionError;

use super::*;

fn press(rig: &Rig, percent: u8) {
    rig.raftstore.note_write_pressure(WritePressure::new(percent, PressureCause::Level0Files));
}

fn assert_busy<T: std::fmt::Debug>(result: Result<T, ExecuteError>) {
    let Err(ExecuteError::Region(RegionError::ServerIsBusy { reason, .. })) = &result else { panic!("{result:?}") };
    assert_eq!(reason, "flushes or compactions are behind on store 1");
}

#[tokio::test]
async fn full_pressure_rejects_only_writes_that_add_data() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let (executor, at) = (&rig.executor, context(1));
    assert_eq!((rig.prewrite("a", 10).await.unwrap(), rig.prewrite("b", 11).await.unwrap()), (0, 0));
    press(&rig, 100);
    assert_busy(rig.prewrite("c", 12).await);
    assert_busy(executor.raw_write(&at, RawSpace::Plain, &[raw(b"g", b"value")]).await);

    let commit = Commit { keys: vec![Key::encode(b"a")], start_ts: Timestamp(10), commit_ts: Timestamp(13) };
    executor.write(&at, &commit).await.unwrap().unwrap();
    let rollback = BatchRollback { keys: vec![Key::encode(b"b")], start_ts: Timestamp(11) };
    executor.write(&at, &rollback).await.unwrap().unwrap();
    let mut deletion = prewrite(&["a"], 30);
    deletion.mutations[0].op = MutationOp::Delete;
    assert!(executor.write(&at, &deletion).await.unwrap().errors.is_empty());
    executor.raw_write(&at, RawSpace::Plain, &[RawWrite { key: b"g", ..RawWrite::default() }]).await.unwrap();

    press(&rig, 0);
    assert_eq!(rig.prewrite("c", 12).await.unwrap(), 0);
}

#[tokio::test]
async fn a_delayed_one_phase_write_blocks_no_read_of_its_key() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let (executor, at) = (&rig.executor, context(1));
    let region = rig.raftstore.region(RegionId(1)).unwrap().state.region.clone();
    tokio::time::pause();
    press(&rig, 90);
    executor.admit_data(&region, &at, 128 << 10).await.unwrap();
    let one_phase = Prewrite { commit_by: CommitBy::OnePhase, ..prewrite(&["a"], 20) };
    let mut write = Box::pin(executor.prewrite(&at, one_phase, Timestamp::MAX));
    assert!(write.as_mut().now_or_never().is_none());
    let get = Get { key: Key::encode(b"a"), read: ReadPoint::snapshot(Timestamp::MAX) };
    assert!(matches!(executor.get(&at, &get).now_or_never(), Some(Ok(Ok(None)))));
    tokio::time::advance(Duration::from_secs(1)).await;
    tokio::time::resume();
    assert!(write.await.unwrap().errors.is_empty());
}

#[tokio::test]
async fn a_restore_waits_where_a_client_is_rejected() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let region = rig.raftstore.region(RegionId(1)).unwrap().state.region.clone();
    tokio::time::pause();
    press(&rig, 90);
    let began = tokio::time::Instant::now();
    for _ in 0..4 {
        rig.executor.admit_restored_data(&region, &context(1), 1 << 20).await.unwrap();
    }
    assert_eq!(began.elapsed().as_secs(), 6, "3 MiB at 512 KiB/s");
    assert!(rig.executor.admit_data(&region, &context(1), 1).await.is_err());
}
