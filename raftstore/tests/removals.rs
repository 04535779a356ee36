//! A voter is removed, and at each moment of that the others stop hearing from the leader, which then is gone.
//! Those who stay must be able to elect one. In one step they are not, which shows that the moments include the worst.

use std::time::Duration;

use nokv_proto::raft_serverpb::RaftMessage;
use nokv_raftstore::message::StoreMessage;
use nokv_raftstore::{Config, MemberChange, MembersRequest, RegionExt as _};
use nokv_transport::{PeerId, RegionId, StoreId};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use crate::cluster::Cluster;

const MOMENTS_MS: u64 = 12;

/// The removal of the peer on store 2, whose steps go to whoever leads.
struct Removal {
    cluster: Cluster,
    demotes_first: bool,
}

impl Removal {
    fn begin(stores: u64, demotes_first: bool) -> Self {
        let config =
            Config { seed: 7, hibernate_after_ticks: 0, follower_lag_max: Duration::ZERO, ..Config::default() };
        let mut cluster = Cluster::new(stores, &[], config);
        cluster.node(1).parts.store.campaign_first(RegionId(1)).expect("it may campaign");
        assert_eq!(cluster.elect(1), 1);
        cluster.run(Duration::from_millis(500));
        Self { cluster, demotes_first }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            if let Some(leader) = self.cluster.leader(1) {
                let region = self.cluster.node(leader).state(1).region.clone();
                let changes = vec![MemberChange::Remove(PeerId(12))];
                let removal = MembersRequest { region_id: RegionId(1), epoch: region.epoch(), changes, forced: false };
                let step = removal.demotion_before(&region).filter(|_| self.demotes_first).unwrap_or(removal);
                drop(self.cluster.node(leader).change_members(1, step.changes, false));
            }
            self.cluster.run(Duration::from_millis(1));
        }
    }

    fn has_leader_later(mut self) -> bool {
        self.cluster.network.heal();
        self.cluster.run(Duration::from_secs(20));
        self.cluster.leader(1).is_some()
    }
}

/// The moments after which the region has no leader.
fn stuck(stores: u64, demotes_first: bool, fail: impl Fn(&mut Removal, u64)) -> Vec<u64> {
    let is_stuck = |ms: &u64| {
        let mut removal = Removal::begin(stores, demotes_first);
        fail(&mut removal, *ms);
        !removal.has_leader_later()
    };
    (0..MOMENTS_MS).filter(is_stuck).collect()
}

#[test]
fn one_of_four_is_removed_and_the_leader_fails() {
    let fail = |removal: &mut Removal, ms| {
        removal.run(ms);
        for store in [3, 4] {
            removal.cluster.network.partition(StoreId(1), StoreId(store));
        }
        removal.run(50);
        removal.cluster.crash(1, 0);
    };
    assert_eq!(stuck(4, true, fail), [0; 0]);
    assert_ne!(stuck(4, false, fail), [0; 0]);
}

#[test]
fn one_of_two_is_elected_with_its_own_removal_in_its_log() {
    let fail = |removal: &mut Removal, ms| {
        // Its acknowledgement is lost, and it is the first to campaign after the leader's restart.
        removal.cluster.network.partition(StoreId(2), StoreId(1));
        removal.run(3);
        let (from, to) = (removal.cluster.node(1).state(1), removal.cluster.node(2).state(1));
        removal.cluster.crash(1, usize::MAX);
        removal.cluster.start(1);
        removal.cluster.network.mend(StoreId(2), StoreId(1));
        let msg_type = MessageType::MsgTimeoutNow;
        let message = Message { msg_type, from: from.peer.id, to: to.peer.id, term: from.term, ..Message::default() };
        removal.cluster.node(2).send(StoreMessage::Raft(RaftMessage {
            region_id: 1,
            from_peer: Some(from.peer),
            to_peer: Some(to.peer),
            region_epoch: from.region.region_epoch,
            message: message.write_to_bytes().expect("a valid message").into(),
            ..RaftMessage::default()
        }));
        removal.run(ms);
        removal.cluster.network.partition(StoreId(2), StoreId(1));
        removal.run(50);
    };
    assert_eq!(stuck(2, true, fail), [0; 0]);
    assert_ne!(stuck(2, false, fail), [0; 0]);
}
