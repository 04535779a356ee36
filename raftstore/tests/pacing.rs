//! Proposals wait for the batch that their raft loop has in flight, but only under load, on a fast network, and for a
//! bounded time.

use std::time::Duration;

use nokv_raftstore::{Config, RegionId};

use crate::cluster::Cluster;

const WAIT_MAX: Duration = Duration::from_millis(5);
const STEP: Duration = Duration::from_micros(100);

/// Three stores, of which store 1 leads four regions. The next tick is more than 80 ms away.
fn four_regions() -> Cluster {
    let mut cluster = Cluster::new(3, &[&[2], &[3], &[4]], Config { sync_interval: WAIT_MAX, ..Config::default() });
    (1..=4).for_each(|region| cluster.node(1).parts.store.campaign_first(RegionId(region)).expect("a new group"));
    cluster.run(Duration::from_millis(410));
    cluster
}

/// Writes to `regions` in one iteration, and a step later to region 4. Returns for how long that write waits before it
/// is in the leader's log.
fn wait_behind(cluster: &mut Cluster, regions: &[u8]) -> Duration {
    let _batch: Vec<_> = regions.iter().map(|at| cluster.node(1).put((*at).into(), &[*at], b"value")).collect();
    cluster.run(STEP);
    let (last, _write) = (cluster.node(1).status(4).last_index, cluster.node(1).put(4, &[4], b"value"));
    let steps = (0..).find(|_| {
        cluster.run(STEP);
        cluster.node(1).status(4).last_index > last
    });
    cluster.run(WAIT_MAX);
    STEP * steps.expect("the range has no end")
}

#[test]
fn a_proposal_waits_for_the_commit_of_a_batch_of_several_writes() {
    for regions in [[1, 2, 3], [1, 1, 1]] {
        let wait = wait_behind(&mut four_regions(), &regions);
        assert!((STEP..=Duration::from_millis(2)).contains(&wait), "{wait:?} with a round trip of 2 ms");
    }
    assert_eq!(wait_behind(&mut four_regions(), &[1, 2]), Duration::ZERO);
}

#[test]
fn a_batch_without_a_quorum_is_waited_for_a_bounded_time() {
    let mut cluster = four_regions();
    (2..=3).for_each(|store| cluster.node(store).held = true);
    let wait = wait_behind(&mut cluster, &[1, 2, 3]);
    assert!((WAIT_MAX - 3 * STEP..=WAIT_MAX).contains(&wait), "{wait:?}");
}

#[test]
fn nothing_waits_once_the_round_trip_is_known_to_be_long() {
    let mut cluster = four_regions();
    let waits = [(); 4].map(|()| wait_behind(&mut cluster, &[1, 2, 3]).is_zero());
    assert_eq!(waits, [false, false, true, true], "two samples make an estimate");
}
