//! A store that is close to its memory limit rejects writes that add data and large reads, and serves the rest.
//! Here the test says when it is.

use nokv_raftstore::RegionError;

use super::super::RawRange;
use super::*;

fn assert_busy<T>(result: Result<T, ExecuteError>) {
    assert!(matches!(result, Err(ExecuteError::Region(RegionError::ServerIsBusy { .. }))));
}

#[tokio::test]
async fn only_new_data_and_large_reads_are_rejected() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let (executor, at, value) = (&rig.executor, context(1), vec![7; 600 << 10]);
    for key in [b"a", b"b", b"c", b"d"] {
        executor.raw_write(&at, RawSpace::Plain, &[raw(key, &value)]).await.unwrap();
    }
    assert_eq!(rig.prewrite("e", 10).await.unwrap(), 0);
    let scan = async |limit| executor.raw_scan(&at, RawSpace::Plain, &RawRange { limit, ..Default::default() }).await;

    executor.note_memory(true);
    assert_busy(executor.raw_write(&at, RawSpace::Plain, &[raw(b"f", b"value")]).await);
    assert_busy(executor.write(&at, &prewrite(&["f"], 20)).await);
    assert_eq!(rig.lock_on("f").await, None);
    assert_busy(scan(4).await);
    assert_eq!(scan(1).await.unwrap().len(), 1);
    let commit = Commit { keys: vec![Key::encode(b"e")], start_ts: Timestamp(10), commit_ts: Timestamp(11) };
    executor.write(&at, &commit).await.unwrap().unwrap();
    executor.raw_write(&at, RawSpace::Plain, &[RawWrite { key: b"d", ..RawWrite::default() }]).await.unwrap();

    executor.note_memory(false);
    executor.raw_write(&at, RawSpace::Plain, &[raw(b"f", b"value")]).await.unwrap();
    assert_eq!(scan(9).await.unwrap().len(), 4);
}
