//! A follower whose disk is nearly full is left alone while the others make a majority, and catches up when it has
//! room. Where they do not, what adds data is refused before the last one is full. Deletions reach it as snapshots
//! that are smaller than its replicas.

use std::time::Duration;

use nokv_engine::{Cf, WriteBatch};
use nokv_raftstore::{Config, RegionError, RegionExt as _, RequestContext};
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

#[test]
fn a_full_follower_that_is_needed_catches_up_only_if_its_reserve_has_room() {
    // It catches up by entries, or by a snapshot.
    for log_entries_max in [1_000, 10] {
        let mut it = OneFull::with_chunks(1 << 20, Config { log_entries_max, ..Config::default() });
        it.write(64..200, true);
        it.cluster.crash(6 - it.leader - it.full, 0);
        it.run(2, 0);
        assert_eq!(it.state().0, 64, "{log_entries_max}");
        it.run(2, PLENTY);
        assert_eq!(it.state().0, 200, "{log_entries_max}");
    }
}

const VALUE_BYTES: u64 = 16 << 10;
const PLENTY: u64 = 1 << 30;

/// A region of 64 values, of which one follower's disk is full.
struct OneFull {
    cluster: Cluster,
    leader: u64,
    full: u64,
}

impl OneFull {
    fn new(config: Config) -> Self {
        Self::with_chunks(32 << 10, config)
    }

    fn with_chunks(snapshot_chunk_bytes: usize, config: Config) -> Self {
        let mut cluster = Cluster::new(3, &[], Config { snapshot_chunk_bytes, ..config });
        let leader = cluster.elect(1);
        let mut this = Self { cluster, leader, full: leader % 3 + 1 };
        this.write(0..64, true);
        this.cluster.run(Duration::from_secs(1));
        this.cluster.node(this.full).handle.note_disk(true);
        this.cluster.run(Duration::from_secs(1));
        this
    }

    fn write(&mut self, keys: std::ops::Range<u8>, puts: bool) {
        for key in keys {
            let mut batch = WriteBatch::new();
            if puts {
                batch.put(Cf::Raw, &[key], &[key; VALUE_BYTES as usize]);
            } else {
                batch.delete(Cf::Raw, &[key]);
            }
            let state = self.cluster.node(self.leader).state(1);
            let mut written = self.cluster.node(self.leader).propose(1, state.term, state.region.epoch(), batch);
            self.cluster.run(Duration::from_millis(10));
            assert_eq!(written.try_recv(), Ok(Some(Ok(()))));
        }
    }

    /// Rounds of five seconds, before each of which the stores for which `measures` holds do what a node does.
    fn run_with(&mut self, rounds: usize, room_bytes: u64, measures: impl Fn(u64) -> bool) {
        for _ in 0..rounds {
            for node in self.cluster.up().filter(|node| measures(node.store.0)) {
                node.handle.note_room(room_bytes);
                node.handle.measure_replicas().expect("a sound disk");
            }
            self.cluster.run(Duration::from_secs(5));
        }
    }

    fn run(&mut self, rounds: usize, room_bytes: u64) {
        self.run_with(rounds, room_bytes, |_| true);
    }

    /// Values on the full store, and snapshots that were begun.
    fn state(&mut self) -> (usize, usize) {
        let values = (0..=u8::MAX).filter(|key| self.cluster.node(self.full).value(&[*key]).is_some()).count();
        (values, self.cluster.up().map(|node| node.snapshots_begun).sum())
    }

    /// The leader estimates its replica at 8 values, and then it has `values`.
    fn mislead(&mut self, values: u8) {
        self.write(8..64, false);
        self.cluster.node(self.leader).handle.measure_replicas().expect("a sound disk");
        self.write(8..values, true);
    }
}

#[test]
fn deletions_reach_a_full_follower_whether_or_not_the_log_has_them() {
    for log_entries_max in [10, 10_000] {
        let mut it = OneFull::new(Config { log_entries_max, hibernate_after_ticks: 20, ..Config::default() });
        it.write(64..80, true);
        it.run(4, PLENTY);
        assert_eq!(it.state(), (64, 0), "the region has grown");
        it.write(0..20, false);
        it.run(4, PLENTY);
        assert_eq!(it.state(), (64, 0), "it has hardly shrunk");
        it.write(20..60, false);
        it.run(2, PLENTY);
        assert_eq!(it.state(), (20, 1));
        let [full, leader] = [it.full, it.leader].map(|store| it.cluster.node(store).digest(1).unwrap().digest);
        assert_eq!(full, leader);
        it.write(80..90, true);
        it.run(10, PLENTY);
        assert_eq!(it.state(), (20, 1), "it is still spared");
        it.cluster.node(it.full).handle.note_disk(false);
        it.run(1, PLENTY);
        assert_eq!(it.state().0, 30);
    }
}

#[test]
fn deletions_reach_a_full_follower_after_all_stores_have_restarted() {
    let mut it = OneFull::new(Config::default());
    it.write(4..64, false);
    for store in 1..=3 {
        it.cluster.crash(store, usize::MAX);
        it.cluster.start(store);
    }
    it.cluster.node(it.full).handle.note_disk(true);
    it.run(3, PLENTY);
    assert_eq!(it.state(), (4, 1));
}

#[test]
fn a_full_follower_gives_up_the_keys_of_a_split_that_it_has_missed() {
    let mut it = OneFull::new(Config::default());
    let mut split = it.cluster.node(it.leader).split(1, 2, &[16]);
    it.run(10, PLENTY);
    assert_eq!((split.try_recv(), it.state()), (Ok(Some(Ok(()))), (16, 1)));
    it.cluster.node(it.full).handle.note_disk(false);
    it.run(2, PLENTY);
    assert_eq!(it.state(), (64, 2));
}

#[test]
fn a_full_follower_gives_up_the_source_of_a_merge_that_it_has_missed() {
    // Region 1 keeps nothing but the key 0, and is then given the four values that are left of region 2.
    let mut it = OneFull::new(Config::default());
    it.cluster.node(it.full).handle.note_disk(false);
    let mut split = it.cluster.node(it.leader).split(1, 2, &[1]);
    it.run(1, PLENTY);
    assert_eq!(split.try_recv(), Ok(Some(Ok(()))));
    it.cluster.node(it.full).handle.note_disk(true);
    it.cluster.run(Duration::from_secs(1));
    let (leader, mut batch) = (it.cluster.elect(2), WriteBatch::new());
    for key in 5..64_u8 {
        batch.delete(Cf::Raw, &[key]);
    }
    let state = it.cluster.node(leader).state(2);
    let _written = it.cluster.node(leader).propose(2, state.term, state.region.epoch(), batch);
    it.cluster.run(Duration::from_secs(1));
    let _merged = it.cluster.node(leader).merge(2, 1);
    it.cluster.run(Duration::from_secs(5));
    assert!(it.cluster.node(leader).find(2).is_none() && it.cluster.node(it.full).find(2).is_some());
    it.cluster.run(Duration::from_secs(15));
    assert!(it.cluster.node(it.full).handle.knows_of_merge(RegionId(2)));
    it.run(10, PLENTY);
    assert_eq!(it.state().0, 5);
    assert!(it.cluster.node(it.full).find(2).is_none());
}

#[test]
fn a_full_follower_without_any_room_takes_only_an_empty_region() {
    let mut it = OneFull::new(Config::default());
    it.write(32..64, false);
    it.run(4, 0);
    assert_eq!(it.state().0, 64);
    it.write(0..32, false);
    it.run(4, 0);
    assert_eq!(it.state().0, 0);
}

#[test]
fn a_wrong_estimate_takes_no_space_and_is_tried_ever_more_seldom() {
    // A snapshot as large as the replica, and a smaller one that exceeds the room.
    for (values, room_bytes) in [(64, PLENTY), (40, 20 * VALUE_BYTES)] {
        let mut it = OneFull::new(Config::default());
        it.mislead(values);
        let (full, applied) = (it.full, it.cluster.node(it.full).status(1).applied_index);
        it.run_with(60, room_bytes, |store| store == full);
        assert_eq!(it.state(), (64, 6));
        assert_eq!(it.cluster.node(full).status(1).applied_index, applied);
        it.write(4..values, false);
        it.run(20, room_bytes);
        assert_eq!(it.state(), (4, 7));
    }
}
