//! Stores with so many active regions that their raft loops are saturated.
//! Each message takes virtual time to process, so the results do not depend on the speed of the machine.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_raftstore::message::StoreMessage;
use nokv_raftstore::peer::Peer;
use nokv_raftstore::{Config, Role};
use nokv_transport::RegionId;
use nokv_transport::memory::MemoryOptions;

use crate::cluster::Cluster;

const REGIONS: usize = 10_000;
/// The heartbeats and heartbeat responses that each store receives, on average.
const MESSAGES_PER_TICK: usize = REGIONS * 2 / 3;
const STEP: Duration = Duration::from_millis(10);

/// Three stores whose regions never hibernate.
struct Stores {
    cluster: Cluster,
    loops: [LoopTime; 3],
}

#[derive(Clone, Copy)]
struct LoopTime {
    per_message: Duration,
    /// The time until the current iteration ends.
    remaining: Duration,
}

impl Stores {
    fn start(per_message: Duration) -> Self {
        let keys: Vec<_> = (1..REGIONS).map(usize::to_be_bytes).collect();
        let splits: Vec<_> = keys.iter().map(|key| key.as_slice()).collect();
        let network = MemoryOptions { queue_messages_max: 32_768, ..MemoryOptions::default() };
        let mut cluster = Cluster::with_network(3, &splits, Config::default(), network);
        // Only `run` drives the stores.
        cluster.up().for_each(|node| node.held = true);
        Self { cluster, loops: [LoopTime { per_message, remaining: Duration::ZERO }; 3] }
    }

    /// Advances the time. The messages of an iteration are sent when the iteration ends.
    fn run(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() / STEP.as_millis() {
            for (node, LoopTime { per_message, remaining }) in self.cluster.up().zip(&mut self.loops) {
                *remaining = remaining.saturating_sub(STEP);
                if remaining.is_zero() {
                    node.finish_iteration().expect("no store fails");
                    let queued = node.parts.receiver.waiting();
                    node.take_in().expect("no store fails");
                    let taken = queued - node.parts.receiver.waiting();
                    *remaining = *per_message * u32::try_from(taken).expect("the mailbox is bounded");
                }
            }
            self.cluster.run(STEP);
        }
    }

    /// The term of each region that has a leader.
    fn leader_terms(&mut self) -> BTreeMap<u64, u64> {
        let replicas = self.cluster.up().flat_map(|node| node.handle.regions());
        replicas.filter(|it| it.state.role == Role::Leader).map(|it| (it.state.region.id, it.state.term)).collect()
    }
}

/// The number of leaders in `before` that are not in `after`.
fn lost(before: &BTreeMap<u64, u64>, after: &BTreeMap<u64, u64>) -> usize {
    before.iter().filter(|(region, term)| after.get(region) != Some(term)).count()
}

#[test]
fn saturated_stores_elect_leaders_and_keep_them() {
    let mut stores = Stores::start(Duration::from_micros(40));
    stores.run(Duration::from_secs(3));
    let early = stores.leader_terms();
    assert!(early.len() > REGIONS / 2, "{} regions have a leader", early.len());
    stores.run(Duration::from_secs(9));
    let late = stores.leader_terms();
    assert_eq!((late.len(), lost(&early, &late)), (REGIONS, 0), "regions with a leader, and lost leaders");
}

#[test]
fn one_saturated_store_keeps_its_leaders_and_a_short_queue() {
    let mut stores = Stores::start(Duration::ZERO);
    stores.run(Duration::from_secs(2));
    let before = stores.leader_terms();
    assert_eq!(before.len(), REGIONS);
    stores.loops[0].per_message = Duration::from_micros(20);
    stores.run(Duration::from_secs(4));
    assert_eq!(lost(&before, &stores.leader_terms()), 0);
    let queued = stores.cluster.node(1).parts.receiver.waiting();
    assert!(queued < 2 * MESSAGES_PER_TICK, "{queued} messages are queued");
}

#[test]
fn a_store_with_a_long_queue_sends_its_liveness_messages_on_time() {
    let config = Config { hibernate_after_ticks: 10, ..Config::default() };
    let mut cluster = Cluster::new(3, &[], config.clone());
    let leader = cluster.elect(1);
    cluster.run(Duration::from_secs(5));
    let node = cluster.node(leader);
    node.held = true;
    (0..config.mailbox_messages_max).for_each(|_| node.send(StoreMessage::BroadcastCommit(RegionId(2))));
    for _ in 0..config.election_ticks_max {
        cluster.run(config.tick);
        assert!(cluster.up().all(|node| node.parts.store.peers().all(Peer::is_hibernated)));
        let node = cluster.node(leader);
        node.take_in().expect("no store fails");
        node.finish_iteration().expect("no store fails");
    }
    assert_ne!(cluster.node(leader).parts.receiver.waiting(), 0, "the queue outlasts every election timeout");
}
