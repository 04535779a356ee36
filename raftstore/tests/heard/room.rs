//! A follower whose disk is nearly full is left alone while the others make a majority, and catches up when it has
//! room. Where they do not, what adds data is refused before the last one is full.

use std::time::Duration;

use nokv_raftstore::{Config, RegionError, RequestContext};
use nokv_transport::{RegionId, StoreId};

use crate::cluster::Cluster;

fn put(cluster: &mut Cluster, leader: u64, key: &[u8]) {
    let mut written = cluster.node(leader).put(1, key, b"value");
    cluster.run(Duration::from_millis(50));
    assert_eq!(written.try_recv(), Ok(Some(Ok(()))));
}

fn check_room(cluster: &mut Cluster, leader: u64) -> Result<(), RegionError> {
    let region = cluster.node(leader).state(1).region.clone();
    cluster.node(leader).handle.check_room(&region, &RequestContext { region_id: RegionId(1), ..Default::default() })
}

#[test]
fn a_follower_without_room_gets_nothing_until_it_is_needed_or_has_some() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    let leader = cluster.elect(1);
    let (full, other) = if leader == 1 { (2, 3) } else { (1, 5 - leader) };
    put(&mut cluster, leader, b"a");
    cluster.node(full).handle.note_disk(true);
    cluster.run(Duration::from_secs(1));
    put(&mut cluster, leader, b"b");
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.node(full).value(b"b"), None);
    assert_eq!(cluster.node(other).value(b"b").as_deref(), Some(&b"value"[..]));
    assert_eq!(check_room(&mut cluster, leader), Ok(()));

    // Without the other one no majority has room: what ends transactions goes on, what adds data does not.
    cluster.crash(other, 0);
    cluster.run(Duration::from_secs(5));
    let refused = check_room(&mut cluster, leader);
    assert_eq!(refused, Err(RegionError::DiskFull { region: RegionId(1), stores: vec![StoreId(full)] }));
    put(&mut cluster, leader, b"c");
    assert_eq!(cluster.node(full).value(b"b").as_deref(), Some(&b"value"[..]), "it is needed now");

    cluster.start(other);
    cluster.run(Duration::from_secs(5));
    put(&mut cluster, leader, b"d");
    assert_eq!((check_room(&mut cluster, leader), cluster.node(full).value(b"d")), (Ok(()), None));
    cluster.node(full).handle.note_disk(false);
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.node(full).value(b"d").as_deref(), Some(&b"value"[..]), "it has caught up");
}

#[test]
fn a_follower_without_room_gets_no_snapshot_until_it_is_needed_or_has_some() {
    for is_needed in [true, false] {
        let mut cluster = Cluster::new(3, &[], Config { log_entries_max: 10, ..Config::default() });
        let leader = cluster.elect(1);
        let (full, other) = if leader == 1 { (2, 3) } else { (1, 5 - leader) };
        put(&mut cluster, leader, b"a");
        cluster.node(full).handle.note_disk(true);
        cluster.run(Duration::from_secs(1));
        (0..30).for_each(|_| put(&mut cluster, leader, b"b"));
        cluster.run(Duration::from_secs(5));
        assert_eq!(cluster.node(full).value(b"b"), None);

        if is_needed {
            cluster.crash(other, 0);
        } else {
            cluster.node(full).handle.note_disk(false);
        }
        cluster.run(Duration::from_secs(10));
        assert_eq!(cluster.node(full).value(b"b").as_deref(), Some(&b"value"[..]), "needed: {is_needed}");
    }
}
