//! A follower ingests a snapshot, or clears a removed replica, while its store continues to work.
//! Store 3 misses entries that are then compacted, so it needs snapshots when it starts again.

use std::time::Duration;

use nokv_engine::{PressureCause, WritePressure};
use nokv_raftstore::apply::ApplyTask;
use nokv_raftstore::{Config, MemberChange, RegionSize};
use nokv_transport::{PeerId, RegionId, StoreId};

use crate::cluster::Cluster;

const SETTLE: Duration = Duration::from_secs(5);

fn cluster() -> Cluster {
    let config = Config { log_entries_slack: 2, log_entries_max: 4, hibernate_after_ticks: 0, ..Config::default() };
    let mut cluster = Cluster::new(3, &[], config);
    cluster.node(1).parts.store.campaign_first(RegionId(1)).expect("it may campaign");
    assert_eq!(cluster.elect(1), 1);
    cluster.run(SETTLE);
    cluster
}

fn put(cluster: &mut Cluster, region: u64, key: &[u8]) {
    let mut result = cluster.node(1).put(region, key, b"value");
    cluster.run(Duration::from_millis(500));
    assert_eq!(result.try_recv(), Ok(Some(Ok(()))));
}

/// Stops store 3, splits region 2 off at `m`, and writes until store 3 needs a snapshot of both regions.
fn leave_store_3_behind(cluster: &mut Cluster) {
    cluster.crash(3, 0);
    drop(cluster.node(1).split(1, 2, b"m"));
    cluster.run(SETTLE);
    (0..10).for_each(|number| put(cluster, 1, &[b'a', number]));
    put(cluster, 2, b"z");
    cluster.start(3);
}

fn press(cluster: &mut Cluster, percent: u8) {
    cluster.node(3).handle.note_write_pressure(WritePressure::new(percent, PressureCause::Level0Files));
    cluster.run(SETTLE);
}

/// Ingesting region 1 clears its old range, which would delete a snapshot of region 2 that was ingested first.
#[test]
fn neither_later_entries_nor_a_neighbour_overtake_an_ingestion() {
    let mut cluster = cluster();
    leave_store_3_behind(&mut cluster);
    let is_snapshot = |task: &ApplyTask| matches!(task, ApplyTask::Snapshot(..));
    for _ in 0..5_000 {
        let tasks = cluster.node(3).stalled_tasks.take().unwrap_or_default();
        let (stalled, others) = tasks.into_iter().partition(is_snapshot);
        let reports = cluster.node(3).apply(others).unwrap();
        cluster.node(3).report(reports).unwrap();
        if !cluster.node(3).stalled_tasks.insert(stalled).is_empty() {
            break;
        }
        cluster.run(Duration::from_millis(1));
    }
    put(&mut cluster, 1, b"later");
    cluster.run(SETTLE);
    let mut tasks = cluster.node(3).stalled_tasks.take().unwrap();
    tasks.retain(|task| !matches!(task, ApplyTask::Discard(_)));
    assert!(matches!(&tasks[..], [ApplyTask::Snapshot(region, _)] if region.id == 1), "{tasks:?}");

    let reports = cluster.node(3).apply(tasks).unwrap();
    cluster.node(3).report(reports).unwrap();
    cluster.run(SETTLE);
    assert!([b"later".as_slice(), b"z"].iter().all(|key| cluster.node(3).value(key).is_some()));
    assert_eq!(cluster.node(3).status(2).size, Some(RegionSize { bytes: 6, records: 1 }), "the snapshot's size");
}

/// Both steps write to the data engine on the raft loop's thread.
#[test]
fn a_store_near_a_write_stall_postpones_snapshots_and_removals() {
    let mut cluster = cluster();
    leave_store_3_behind(&mut cluster);
    press(&mut cluster, 100);
    assert_eq!(cluster.node(3).value(b"a\0"), None);
    press(&mut cluster, 99);
    assert!(cluster.node(3).value(b"z").is_some());

    press(&mut cluster, 100);
    drop(cluster.node(1).change_members(2, vec![MemberChange::Remove(PeerId(23))], false));
    cluster.run(6 * SETTLE);
    assert!(cluster.node(3).value(b"z").is_some());
    press(&mut cluster, 0);
    assert_eq!(cluster.node(3).value(b"z"), None);
}

#[test]
fn a_split_divides_the_size_of_a_region_and_a_merge_adds_it() {
    let mut cluster = cluster();
    let size = |bytes, records| RegionSize { bytes, records };
    let epoch = cluster.node(1).state(1).region.region_epoch.unwrap();
    cluster.node(1).handle.correct_size(RegionId(1), epoch, size(600, 60));
    drop(cluster.node(1).split(1, 2, b"m"));
    cluster.run(SETTLE);
    assert_eq!([1, 2].map(|region| cluster.node(1).status(region).size), [Some(size(300, 30)); 2]);
    assert!([1, 2].iter().all(|region| cluster.node(1).handle.take_size_needs_count(RegionId(*region))));
    drop(cluster.node(1).merge(2, 1));
    cluster.run(SETTLE);
    assert_eq!((cluster.node(1).status(1).size, cluster.node(1).find(2).is_none()), (Some(size(600, 60)), true));
}

/// A new voter may get the leadership at once, and the region rejects writes until that voter has its data.
#[test]
fn a_learner_is_promoted_only_after_its_ingestion() {
    let mut cluster = cluster();
    put(&mut cluster, 1, b"key");
    cluster.join(4);
    let (store, peer) = (StoreId(4), PeerId(100));
    let change = |cluster: &mut Cluster, change| {
        let mut result = cluster.node(1).change_members(1, vec![change], false);
        cluster.run(SETTLE);
        result.try_recv().unwrap().expect("the leader responds")
    };
    cluster.node(4).stalled_tasks = Some(Vec::new());
    change(&mut cluster, MemberChange::AddLearner { store, peer }).unwrap();
    let early = change(&mut cluster, MemberChange::AddVoter { store, peer });
    assert!(early.is_err_and(|error| error.to_string().contains("has not caught up")));

    let tasks = cluster.node(4).stalled_tasks.take().unwrap();
    assert!(matches!(tasks[..], [ApplyTask::Snapshot(..)]), "the snapshot is sent once: {tasks:?}");
    let reports = cluster.node(4).apply(tasks).unwrap();
    cluster.node(4).report(reports).unwrap();
    cluster.run(Duration::from_millis(500));
    change(&mut cluster, MemberChange::AddVoter { store, peer }).unwrap();
}
