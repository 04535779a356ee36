//! Orders of events that the simulator found once, and that random runs seldom reach.
//! They need what scripts do not have: single messages, and an apply loop that stalls.

use std::time::Duration;

use nokv_engine::{PressureCause, WritePressure};
use nokv_proto::metapb::{Peer, RegionEpoch};
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_raftstore::apply::ApplyTask;
use nokv_raftstore::merge::{Cause, Claim, FrozenPeer, MergeOutcome, Source};
use nokv_raftstore::message::StoreMessage;
use nokv_raftstore::records::decode_hard_state;
use nokv_raftstore::{Config, MemberChange, StoreError};
use nokv_transport::{PeerId, RegionId, StoreId};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use crate::cluster::Cluster;

/// Three stores with one region, led by store 1. Its log may have 20 entries.
fn cluster() -> Cluster {
    cluster_split_at(&[])
}

/// The same with a further region from each of `splits` on.
fn cluster_split_at(splits: &[&[u8]]) -> Cluster {
    let config = Config {
        seed: 7,
        log_entries_slack: 4096,
        log_entries_max: 20,
        hibernate_after_ticks: 0,
        follower_lag_max: Duration::ZERO,
        ..Config::default()
    };
    let mut cluster = Cluster::new(3, splits, config);
    for region in (1..).take(splits.len() + 1) {
        cluster.node(1).parts.store.campaign_first(RegionId(region)).expect("it may campaign");
        assert_eq!(cluster.elect(region), 1);
    }
    cluster
}

/// Puts a message of the peer on store `from` into the mailbox of store `to`.
fn deliver(cluster: &mut Cluster, from: u64, to: u64, message: Message) {
    let (from_state, to_state) = (cluster.node(from).state(1), cluster.node(to).state(1));
    let message = Message { from: from_state.peer.id, to: to_state.peer.id, ..message };
    cluster.node(to).send(StoreMessage::Raft(RaftMessage {
        region_id: 1,
        from_peer: Some(from_state.peer),
        to_peer: Some(to_state.peer),
        region_epoch: from_state.region.region_epoch,
        message: message.write_to_bytes().expect("a valid message").into(),
        ..RaftMessage::default()
    }));
}

/// The response to an old pre-vote may carry a later term. A follower that forgot its leader could vote for another
/// candidate while the leader's lease is valid.
#[test]
fn a_late_rejection_of_a_pre_vote_does_not_make_a_follower_forget_its_leader() {
    let mut cluster = cluster();
    let before = cluster.node(2).state(1);
    let later = |msg_type| Message { msg_type, term: before.term + 1, ..Message::default() };
    deliver(&mut cluster, 3, 2, Message { reject: true, ..later(MessageType::MsgRequestPreVoteResponse) });
    cluster.stabilize();
    let after = cluster.node(2).state(1);
    assert_eq!((after.term, after.leader), (before.term, before.leader));

    deliver(&mut cluster, 3, 2, later(MessageType::MsgHeartbeat));
    cluster.stabilize();
    assert_eq!(cluster.node(2).state(1).term, before.term + 1, "a leader of that term is followed");
}

/// It has heard of a later membership, but does not know who is in it.
#[test]
fn a_peer_without_data_tells_nobody_that_it_was_removed() {
    let mut cluster = cluster();
    cluster.join(4);
    let node = cluster.node(4);
    let mut answers = |store: u64, conf_ver| {
        let [from, to] = [store, 4].map(|store_id| Peer { id: 10 + store_id, store_id, ..Peer::default() });
        let message =
            Message { msg_type: MessageType::MsgHeartbeat, from: from.id, to: to.id, term: 9, ..Message::default() };
        node.send(StoreMessage::Raft(RaftMessage {
            region_id: 1,
            from_peer: Some(from),
            to_peer: Some(to),
            region_epoch: Some(RegionEpoch { conf_ver, version: 1 }),
            message: message.write_to_bytes().unwrap().into(),
            ..RaftMessage::default()
        }));
        node.take_in().unwrap();
        let (mut batch, now) = (Default::default(), node.now());
        node.parts.store.collect(now, &mut batch).unwrap();
        let sent = batch.first_messages.iter().chain(&batch.last_messages);
        let are_tombstones: Vec<bool> = sent.map(|(_, message)| message.is_tombstone).collect();
        node.write(&batch).unwrap();
        node.finish(&mut batch);
        are_tombstones
    };
    assert_eq!(answers(1, 2), [false], "the leader's heartbeat creates the peer");
    assert!(!answers(3, 0).contains(&true));
}

/// Runs for `ms` while store 3 is held. Its raft loop works, but apply tasks from a snapshot on stay in `stalled`.
fn run_stalled(cluster: &mut Cluster, ms: u64, stalled: &mut Vec<ApplyTask>) -> Result<(), StoreError> {
    run_stalling(cluster, ms, stalled, |task| matches!(task, ApplyTask::Snapshot(..)))
}

/// The same from the first task that `stalls` on.
fn run_stalling(
    cluster: &mut Cluster,
    ms: u64,
    stalled: &mut Vec<ApplyTask>,
    stalls: fn(&ApplyTask) -> bool,
) -> Result<(), StoreError> {
    for _ in 0..ms {
        cluster.run(Duration::from_millis(1));
        let node = cluster.node(3);
        node.take_in()?;
        let mut batch = node.collect()?;
        stalled.append(&mut batch.apply_first);
        node.write(&batch)?;
        stalled.extend(node.finish(&mut batch));
        if !stalled.iter().any(stalls) {
            let reports = node.apply(std::mem::take(stalled))?;
            node.report(reports)?;
        }
    }
    Ok(())
}

/// The new leader searches its log for membership changes, and that log begins after the snapshot.
#[test]
fn a_peer_is_elected_while_it_applies_a_snapshot() {
    let mut cluster = cluster();
    cluster.crash(3, 0);
    for key in 0..40 {
        let _outcome = cluster.node(1).put(1, &[key], b"old");
        cluster.run(Duration::from_millis(5));
    }
    cluster.run(Duration::from_millis(500));
    cluster.start(3);
    cluster.node(3).held = true;
    let mut stalled = Vec::new();
    run_stalled(&mut cluster, 2_000, &mut stalled).unwrap();
    assert!(!stalled.is_empty(), "store 3 has received a snapshot");

    let term = cluster.node(1).state(1).term;
    deliver(&mut cluster, 1, 3, Message { msg_type: MessageType::MsgTimeoutNow, term, ..Message::default() });
    run_stalled(&mut cluster, 50, &mut stalled).unwrap();
    assert_eq!((cluster.leader(1), cluster.node(3).value(&[0])), (Some(3), None));

    let reports = cluster.node(3).apply(stalled).unwrap();
    cluster.node(3).report(reports).unwrap();
    cluster.node(3).held = false;
    assert_eq!(cluster.elect(1), 3);
    assert_eq!(cluster.node(3).value(&[0]), Some(b"old".to_vec()));
}

/// Store 3 misses a merge, and is held when its source has given way to the target's snapshot.
fn source_gives_way() -> Cluster {
    let mut cluster = cluster_split_at(&[b"m"]);
    let _outcome = cluster.node(1).put(2, b"z", b"value");
    cluster.run(Duration::from_millis(50));
    cluster.crash(3, 0);
    let mut merged = cluster.node(1).merge(2, 1);
    cluster.run(Duration::from_millis(200));
    assert!(matches!(merged.try_recv(), Ok(Some(Ok(())))));
    for key in 0..40 {
        let _outcome = cluster.node(1).put(1, &[key], b"value");
        cluster.run(Duration::from_millis(5));
    }
    cluster.run(Duration::from_millis(500));
    cluster.start(3);
    cluster.node(3).held = true;
    let gives_way = (0..5_000).any(|_| {
        run_stalling(&mut cluster, 1, &mut Vec::new(), |_| false).expect("the store runs");
        cluster.node(3).parts.store.peers().any(|peer| peer.region_id() == RegionId(2) && peer.is_merging())
    });
    assert!(gives_way, "the snapshot claims the source");
    cluster
}

/// The snapshot and the removal both wait for the engine, and are then due in the same iteration.
#[test]
fn a_frozen_source_that_learns_of_its_removal_does_not_clear_the_keys_of_its_target() {
    let mut cluster = source_gives_way();
    cluster.node(3).handle.note_write_pressure(WritePressure::new(100, PressureCause::Level0Files));
    cluster.node(3).held = false;
    cluster.run(Duration::from_millis(200));
    let [from_peer, to_peer] = [1, 3].map(|store_id| Some(Peer { id: 20 + store_id, store_id, ..Peer::default() }));
    let region_epoch = Some(RegionEpoch { conf_ver: 9, version: 1 });
    let removed =
        RaftMessage { region_id: 2, from_peer, to_peer, region_epoch, is_tombstone: true, ..Default::default() };
    cluster.node(3).send(StoreMessage::Raft(removed));
    cluster.run(Duration::from_millis(200));
    cluster.node(3).handle.note_write_pressure(WritePressure::default());
    cluster.run(Duration::from_secs(12));
    assert!(cluster.node(3).find(2).is_none() && cluster.node(3).value(&[39]).is_some());
    assert!(cluster.node(3).value(b"z").is_some());
}

/// A split creates the source in its parent's raft loop, although the source's id belongs to the other loop.
#[test]
fn a_source_outside_the_loop_of_its_id_is_destroyed_after_the_snapshot_of_its_target() {
    assert_ne!(RegionId(1).shard(2), RegionId(2).shard(2));
    let mut cluster = cluster();
    cluster.crash(3, 0);
    cluster.config.raft_loops = 2;
    cluster.start(3);
    let _outcome = cluster.node(1).split(1, 2, b"m");
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.node(3).parts.store.peers().count(), 2);
    (1..=2).for_each(|store| cluster.network.partition(StoreId(store), StoreId(3)));
    let mut merged = cluster.node(1).merge(2, 1);
    cluster.run(Duration::from_millis(200));
    assert!(matches!(merged.try_recv(), Ok(Some(Ok(())))));
    for key in 0..40 {
        let _outcome = cluster.node(1).put(1, &[key], b"value");
        cluster.run(Duration::from_millis(5));
    }
    cluster.run(Duration::from_secs(3));
    cluster.network.heal();
    cluster.run(Duration::from_secs(12));
    assert_ne!(cluster.node(1).snapshots_begun, 0);
    assert!(cluster.node(3).value(&[39]).is_some());
    let peers: Vec<_> = cluster.node(3).parts.store.peers().map(|peer| peer.region_id()).collect();
    assert_eq!(peers, [RegionId(1)]);
}

/// The snapshot is never restored.
#[test]
fn a_frozen_source_goes_when_its_target_is_removed() {
    let mut cluster = source_gives_way();
    let _outcome = cluster.node(1).change_members(1, vec![MemberChange::Remove(PeerId(13))], false);
    cluster.run(Duration::from_millis(200));
    cluster.node(3).held = false;
    cluster.run(Duration::from_secs(12));
    assert!(cluster.node(3).find(1).is_none(), "the target is removed");
    assert!(cluster.node(3).find(2).is_none(), "nothing needs the source any more");
}

/// The members of region 2 that store 3 names when peer 24 asks about that region's merge.
fn members_of_merge(cluster: &mut Cluster) -> Vec<u64> {
    let node = cluster.node(3);
    let [from_peer, to_peer] = [4, 3].map(|store_id| Some(Peer { id: 20 + store_id, store_id, ..Peer::default() }));
    let question = RaftMessage { region_id: 2, from_peer, to_peer, ..RaftMessage::default() };
    let (mut batch, now) = (Default::default(), node.now());
    node.parts.store.handle(StoreMessage::Raft(question), now).expect("the store runs");
    node.parts.store.collect(now, &mut batch).expect("the store runs");
    let outcome = batch.first_messages.iter().find_map(|(_, message)| MergeOutcome::of(message));
    outcome.expect("store 3 knows of the merge").members.iter().map(|member| member.id).collect()
}

/// Store 3 fails with a new member in its log, before it learns of the commit. If that member were told that it is
/// none, it would remove a source that its target's log still needs.
#[test]
fn a_source_that_gave_way_to_a_snapshot_names_the_last_members() {
    let mut cluster = cluster_split_at(&[b"m"]);
    let learner = |peer| vec![MemberChange::AddLearner { store: StoreId(4), peer: PeerId(peer) }];
    cluster.join(4);
    let _outcome = cluster.node(1).change_members(1, learner(14), true);
    cluster.run(Duration::from_secs(1));
    cluster.node(2).held = true;
    cluster.node(3).held = true;
    let _outcome = cluster.node(1).change_members(2, learner(24), true);
    cluster.run(Duration::from_millis(20));
    cluster.node(3).work().unwrap();
    cluster.node(2).held = false;
    cluster.run(Duration::from_millis(50));
    assert_eq!(cluster.node(3).state(2).region.peers.len(), 3);
    cluster.crash(3, usize::MAX);
    cluster.run(Duration::from_secs(1));
    let mut merged = cluster.node(1).merge(2, 1);
    cluster.run(Duration::from_millis(200));
    assert!(matches!(merged.try_recv(), Ok(Some(Ok(())))));
    for key in 0..40 {
        let _outcome = cluster.node(1).put(1, &[key], b"value");
        cluster.run(Duration::from_millis(5));
    }
    cluster.run(Duration::from_millis(500));

    cluster.start(3);
    cluster.run(Duration::from_secs(12));
    assert_eq!(members_of_merge(&mut cluster), [21, 22, 23, 24]);
    cluster.crash(3, usize::MAX);
    cluster.start(3);
    assert_eq!(members_of_merge(&mut cluster), [21, 22, 23, 24], "after a restart");
}

/// A later target had frozen the source for a snapshot, and gives up after the first target's log has claimed it.
#[test]
fn an_abandoned_snapshot_does_not_release_a_source_that_a_log_has_claimed() {
    let mut cluster = cluster_split_at(&[b"m"]);
    cluster.run(Duration::from_millis(50));
    let (node, source) = (cluster.node(3), RegionId(2));
    let region = node.state(2).region.as_ref().clone();
    let cause = Cause::Commit(Source { region, commit: 0, before_term: 0, entries: Vec::new() });
    node.send(StoreMessage::Claim(Box::new(Claim { source, target: RegionId(1), cause })));
    node.take_in().unwrap();
    let now = node.now();
    node.parts.store.collect(now, &mut Default::default()).unwrap();
    node.parts.store.handle(StoreMessage::UnfreezePeer(source), now).unwrap();
    assert!(node.parts.store.peers().any(|peer| peer.region_id() == source && peer.is_merging()));
}

/// The source reports that it is frozen only after the target has dropped the snapshot that claimed it.
#[test]
fn a_source_that_the_log_has_merged_is_not_cleared_by_a_later_snapshot() {
    let mut cluster = cluster_split_at(&[b"m"]);
    cluster.run(Duration::from_millis(50));
    let source = cluster.node(3).state(2);
    let frozen =
        Box::new(FrozenPeer { region: source.region.as_ref().clone(), me: source.peer, log_first: 0, log_last: 0 });
    cluster.node(3).send(StoreMessage::PeerFrozen { target: RegionId(1), frozen, by_log: false });
    let _outcome = cluster.node(1).merge(2, 1);
    cluster.run(Duration::from_millis(200));
    assert!(cluster.node(3).find(2).is_none());
    assert!(cluster.node(3).parts.store.peers().all(|peer| peer.frozen_sources().is_empty()));
}

/// A crash may keep the new region's log and lose the data that says that it exists.
#[test]
fn the_parents_log_alone_says_that_a_split_is_committed() {
    let mut cluster = cluster();
    let split_index = cluster.node(1).status(1).last_index + 1;
    let _outcome = cluster.node(1).split(1, 2, b"m");
    cluster.elect(2);
    for node in cluster.up() {
        let state = decode_hard_state(&node.log.state(1).unwrap().unwrap()).unwrap();
        assert!(state.commit >= split_index, "store {}: {state:?}", node.store);
    }
}

/// The merge may come back as a snapshot, and nobody would apply the split again.
#[test]
fn so_does_the_log_of_a_parent_that_a_merge_freezes_at_once() {
    let config = Config { seed: 7, hibernate_after_ticks: 0, follower_lag_max: Duration::ZERO, ..Config::default() };
    let mut cluster = Cluster::new(3, &[b"m"], config);
    for region in [1, 2] {
        cluster.node(1).parts.store.campaign_first(RegionId(region)).expect("it may campaign");
        assert_eq!(cluster.elect(region), 1);
    }
    cluster.node(3).held = true;
    let (split_index, mut stalled) = (cluster.node(1).status(2).last_index + 1, Vec::new());
    let _outcome = cluster.node(1).split(2, 3, b"t");
    run_stalling(&mut cluster, 500, &mut stalled, |_| true).unwrap();
    let _outcome = cluster.node(1).merge(2, 1);
    run_stalling(&mut cluster, 500, &mut stalled, |_| true).unwrap();
    assert!(cluster.node(1).find(2).is_none(), "the others have merged it");

    let node = cluster.node(3);
    let reports = node.apply(stalled).unwrap();
    node.report(reports).unwrap();
    node.take_in().unwrap();
    let batch = node.collect().unwrap();
    node.write(&batch).unwrap();
    assert!(node.find(3).is_some(), "the child may write its log from now on");
    let state = decode_hard_state(&node.log.state(2).unwrap().unwrap()).unwrap();
    assert!(state.commit >= split_index, "{state:?}");
}

#[cfg(feature = "failpoints")]
#[test]
#[should_panic(expected = "commit: ")]
fn a_split_that_the_log_does_not_call_committed_is_seen() {
    nokv_engine::failpoint::set(Some(nokv_engine::failpoint::FORGET_COMMIT_BEHIND_SPLIT));
    the_parents_log_alone_says_that_a_split_is_committed();
}

/// The new region may have acknowledged entries on this store, and only the split gives it its data.
/// After a crash that lost the split, the parent may already be merged into that region on other stores.
#[test]
fn a_removed_parent_applies_its_split_before_it_goes() {
    let mut cluster = cluster();
    let _outcome = cluster.node(1).put(1, b"z", b"kept");
    cluster.run(Duration::from_millis(50));
    cluster.node(3).held = true;
    let _outcome = cluster.node(1).split(1, 2, b"m");
    cluster.run(Duration::from_millis(50));
    let removed = cluster.node(3).state(1).peer;
    let _outcome = cluster.node(1).change_members(1, vec![MemberChange::Remove(PeerId(removed.id))], false);
    cluster.run(Duration::from_millis(50));

    let leader = cluster.node(1).state(1);
    let node = cluster.node(3);
    node.held = false;
    node.send(StoreMessage::Raft(RaftMessage {
        region_id: 1,
        from_peer: Some(leader.peer),
        to_peer: Some(removed),
        region_epoch: leader.region.region_epoch,
        is_tombstone: true,
        ..RaftMessage::default()
    }));
    node.work().unwrap();
    assert!(node.find(2).is_some() && node.value(b"z").is_some(), "the new region is lost");
    cluster.run(Duration::from_secs(5));
    assert!(cluster.node(3).find(1).is_none(), "the parent goes afterwards");
}

#[cfg(feature = "failpoints")]
#[test]
#[should_panic(expected = "the new region is lost")]
fn a_parent_that_goes_before_its_split_is_seen() {
    nokv_engine::failpoint::set(Some(nokv_engine::failpoint::DESTROY_BEFORE_ALL_IS_APPLIED));
    a_removed_parent_applies_its_split_before_it_goes();
}
