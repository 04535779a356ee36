//! Who answers its leader is there, at every moment: raft itself forgets it once in each election timeout.
//! What hangs on it are changes of members, follower reads, and where leaderships go.

mod catch_up;
mod log_cache;
mod pressure;
mod room;

use std::time::Duration;

use nokv_raftstore::message::StoreMessage;
use nokv_raftstore::{Config, MemberChange, PeerProgress, RegionError};
use nokv_transport::{PeerId, RegionId, StoreId};

use crate::cluster::Cluster;

fn progress(cluster: &mut Cluster, leader: u64) -> Vec<PeerProgress> {
    let (done, mut result) = futures_channel::oneshot::channel();
    cluster.node(leader).send(StoreMessage::Progress { region: RegionId(1), done });
    cluster.stabilize();
    let known = result.try_recv().expect("the loop answers").expect("it has answered");
    known.expect("the store leads")
}

#[test]
fn whoever_answers_is_heard_at_every_moment() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    let leader = cluster.elect(1);
    for ms in 0..2_000 {
        cluster.run(Duration::from_millis(1));
        assert!(progress(&mut cluster, leader).iter().all(|peer| peer.active), "after {ms} ms");
    }
}

#[test]
fn healthy_members_never_stand_in_the_way_of_a_change() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    let leader = cluster.elect(1);
    for id in 100..300 {
        let (store, peer) = (StoreId(4), PeerId(id));
        for change in [MemberChange::AddLearner { store, peer }, MemberChange::Remove(peer)] {
            let mut changed = cluster.node(leader).change_members(1, vec![change], false);
            cluster.run(Duration::from_millis(5));
            assert_eq!(changed.try_recv(), Ok(Some(Ok(()))), "peer {id}");
        }
    }
}

#[test]
fn inactivity_is_counted_from_the_last_message() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    let leader = cluster.elect(1);
    let dead = if leader == 3 { 2 } else { 3 };
    cluster.crash(dead, 0);
    cluster.run(Duration::from_secs(60));
    let known = progress(&mut cluster, leader);
    let inactive = known.iter().find(|it| it.peer.store_id == dead).unwrap();
    assert!(!inactive.active && (58..=60).contains(&inactive.inactive_for.as_secs()), "{inactive:?}");
    assert!(known.iter().filter(|it| it.peer.store_id != dead).all(|it| it.active && it.inactive_for.as_secs() == 0));
}

#[test]
fn a_new_leader_counts_on_nobody_who_has_not_answered_it() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    let first = cluster.elect(1);
    cluster.crash(first, 0);
    let leader = cluster.elect(1);
    assert_ne!(leader, first);
    let other = 6 - first - leader;
    let peer = |cluster: &mut Cluster, store| {
        progress(cluster, leader).iter().find(|it| it.peer.store_id == store).map(|it| PeerId(it.peer.id)).unwrap()
    };
    let (gone, other) = (peer(&mut cluster, first), peer(&mut cluster, other));
    let change = |cluster: &mut Cluster, peer| {
        let mut changed = cluster.node(leader).change_members(1, vec![MemberChange::Remove(peer)], false);
        cluster.run(Duration::from_millis(5));
        changed.try_recv().unwrap()
    };
    let refused = change(&mut cluster, other);
    assert!(matches!(refused, Some(Err(RegionError::MembersRefused { .. }))), "it would be alone: {refused:?}");
    assert_eq!(change(&mut cluster, gone), Some(Ok(())));
}
