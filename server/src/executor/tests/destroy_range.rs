//! Who has a range destroyed gets an error if part of it stays.
//! Whoever asks again goes on from there.

use nokv_raftstore::RegionError;

use super::*;
use crate::executor::{DoomedRange, RangeKind};

#[tokio::test]
async fn a_region_that_does_not_let_go_of_its_part_is_an_error() {
    let options = ExecutorOptions {
        write_wait_max: Duration::from_millis(20),
        latch_wait_max: Duration::from_millis(20),
        destroy_wait_max: Duration::from_millis(40),
        ..Default::default()
    };
    let rig = Rig::start(options).await;
    // The short waits apply to this write too, and it may be repeated.
    while let Err(error) = rig.prewrite("k", 10).await {
        let ExecuteError::Region(RegionError::StaleCommand | RegionError::ServerIsBusy { .. }) = error else {
            panic!("{error:?}")
        };
    }
    assert_eq!(rig.lock_on("k").await, Some(10));
    let everything = DoomedRange { lower: Bytes::new(), upper: Bytes::new(), kind: RangeKind::Transactional };
    rig.log.hold();
    let refused = rig.executor.destroy_range(&everything).await.unwrap_err();
    // A further attempt waits for the range latch of the first.
    let ExecuteError::Region(RegionError::StaleCommand | RegionError::ServerIsBusy { .. }) = refused else {
        panic!("{refused:?}")
    };
    rig.log.release();
    while rig.executor.destroy_range(&everything).await.is_err() {}
    assert_eq!(rig.lock_on("k").await, None);
}

#[tokio::test]
async fn a_region_is_not_exported_while_a_range_deletion_is_in_flight() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let export = async |region| {
        rig.executor.view_to_export(&context(region), Default::default(), nokv_percolator::Timestamp(5)).await.map(drop)
    };
    let in_flight = rig.executor.pause_resolved_ts(nokv_transport::RegionId(1));
    let refused = export(1).await.unwrap_err();
    assert!(refused.to_string().contains("a range is being deleted"), "{refused}");
    drop(in_flight);
    export(1).await.unwrap();
}
