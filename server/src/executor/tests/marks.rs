//! History numbers and restore marks, as requests see them.
//! The simulator's restore tests cover splits, merges, snapshots and crashes.

use nokv_engine::{KeyRange, WriteBatch};
use nokv_proto::nokvpb::ExportRangeRequest;
use nokv_proto::version::Version;
use nokv_raftstore::marks::Step;
use nokv_raftstore::{NewRegion, PeerId, Proposal, RegionError, SplitRequest};

use super::*;
use crate::backup::{BackupError, ExportOptions, Exporter};
use crate::executor::{DoomedRange, RangeKind, RegionScan};

async fn history(rig: &Rig, region: u64) -> u64 {
    loop {
        if let Ok(view) = rig.raftstore.view(&context(region)).await {
            return view.history().unwrap();
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn a_range_deletion_raises_the_history_number_once_the_upgrade_is_finished() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let everything = DoomedRange { lower: Bytes::new(), upper: Bytes::new(), kind: RangeKind::Transactional };
    for (version, expected) in [(Version::BASE, 0), (Version::CURRENT, 1), (Version::CURRENT, 2)] {
        rig.raftstore.cluster_version().assume(version);
        let key = format!("k{expected}");
        assert_eq!(rig.prewrite(&key, 10).await.unwrap(), 0);
        rig.executor.destroy_range(&everything).await.unwrap();
        assert_eq!((rig.lock_on(&key).await, history(&rig, 1).await, history(&rig, 2).await), (None, expected, 0));
    }
    let new = NewRegion { id: RegionId(3), start_key: Key::encode(b"f").into_encoded(), peer_ids: vec![PeerId(103)] };
    let epoch = RegionEpoch { conf_ver: 1, version: 1 };
    rig.raftstore.split(SplitRequest { region_id: RegionId(1), epoch, new: vec![new] }).await.unwrap();
    assert_eq!((history(&rig, 1).await, history(&rig, 3).await), (2, 2));
}

#[tokio::test]
async fn a_range_that_is_being_restored_refuses_clients() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    rig.raftstore.cluster_version().assume(Version::CURRENT);
    let (start, end, key) = (Key::encode(b"c"), Key::encode(b"e"), Key::encode(b"d"));
    let (range, none, first) = (KeyRange::new(start.as_encoded(), end.as_encoded()), WriteBatch::new(), context(1));
    let view = rig.raftstore.view(&first).await.unwrap();
    rig.executor.restore_step(&first, (Step::Begin, 7), range, &none).await.unwrap();

    let is_busy = |error| matches!(error, ExecuteError::Region(RegionError::ServerIsBusy { .. }));
    let read = ReadPoint::snapshot(Timestamp(5));
    let scan = RegionScan { limit: 10, read: read.clone(), ..RegionScan::default() };
    assert!(is_busy(rig.executor.get(&first, &Get { key: key.clone(), read }).await.unwrap_err()));
    assert!(is_busy(rig.executor.scan(&first, &scan).await.unwrap_err()));
    assert!(is_busy(rig.prewrite("d", 10).await.unwrap_err()));
    assert_eq!(rig.prewrite("e", 10).await.unwrap(), 0);

    // A write that was admitted before the mark is refused when it is applied.
    let mut batch = WriteBatch::new();
    batch.put(nokv_engine::Cf::Raw, key.as_encoded(), b"late");
    let late = Proposal { region_id: RegionId(1), term: view.term, epoch: view.epoch(), batch, held: Box::new(()) };
    assert!(is_busy(rig.raftstore.propose(late).await.unwrap_err().into()));
    assert_eq!(rig.raftstore.engine().get(nokv_engine::Cf::Raw, key.as_encoded()).unwrap(), None);

    rig.executor.restore_step(&first, (Step::Finish, 7), range, &none).await.unwrap();
    assert_eq!((rig.prewrite("d", 10).await.unwrap(), history(&rig, 1).await), (0, 2));
}

#[tokio::test]
async fn a_store_exports_nothing_while_its_range_deletions_leave_no_history_number() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let exporter = Exporter::new(rig.executor.clone(), ExportOptions::default());
    let request = ExportRangeRequest { region_id: 1, timestamp: 5, history_only: true, ..Default::default() };
    rig.raftstore.cluster_version().assume(Version::BASE);
    assert!(matches!(exporter.export(&request).await, Err(BackupError::Unavailable(why)) if why.contains("version")));
    rig.raftstore.cluster_version().assume(Version::CURRENT);
    exporter.export(&request).await.unwrap();
}
