//! Leases on machines that pause: a step of the wall clock ends a lease, and a late tick does not shorten a follower's
//! refusal to vote.

use std::time::Duration;

use nokv_raftstore::{Clock as _, Config};

use crate::cluster::Cluster;

/// A machine that stood still without knowing: its monotonic clock did not count, and its wall clock is set right
/// afterwards. No lease of before may outlive that.
#[test]
fn a_lease_ends_with_a_step_of_the_wall_clock_before_anybody_has_noticed() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    let leader = cluster.elect(1);
    let read = |cluster: &mut Cluster| {
        let deadline = cluster.clock.now() + Duration::from_secs(1);
        let mut result = cluster.node(leader).quorum_read(1, deadline);
        cluster.run(Duration::from_millis(20));
        assert!(matches!(result.try_recv(), Ok(Some(Ok(_)))));
    };
    read(&mut cluster);
    for step_ms in [10_000, -3_600_000] {
        assert!(cluster.node(leader).lease_view(1).is_some());
        // An answer that is under way when it happens must not count either.
        let deadline = cluster.clock.now() + Duration::from_secs(1);
        let _asked = cluster.node(leader).quorum_read(1, deadline);
        cluster.stabilize();
        cluster.clock.step_wall(step_ms);
        assert!(cluster.node(leader).lease_view(1).is_none(), "as long as the raft loop knows nothing");
        cluster.run(Duration::from_millis(20));
        assert!(cluster.node(leader).lease_view(1).is_none(), "by an answer to a question of before");
        read(&mut cluster);
    }
    cluster.clock.step_wall(1);
    assert!(cluster.node(leader).lease_view(1).is_some(), "slewing ends nothing");
}

/// A follower can process a heartbeat just before a late tick. Its ticks must still outlast the leader's lease.
#[test]
fn the_ticks_of_an_election_timeout_outlast_a_lease_even_if_the_first_is_late() {
    let config = Config::default();
    for late_ms in [0, 50, 99, 100, 250] {
        let mut cluster = Cluster::new(3, &[], config.clone());
        let store = &mut cluster.node(1).parts.store;
        let first = store.next_tick() + Duration::from_millis(late_ms);
        let mut last = first;
        store.tick(first);
        for _ in 1..config.election_ticks_min {
            last = store.next_tick();
            store.tick(last);
        }
        assert!(last.since(first) > config.lease(), "{:?} if the first tick is {late_ms} ms late", last.since(first));
    }
}
