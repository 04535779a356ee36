//! The loss of a majority of the stores: at any moment, while a survivor has an unapplied split, merge or change of
//! members, while a former leader survives whose log is longer than the committed one, or while a survivor is outdated.

use std::sync::Arc;
use std::time::Duration;

use nokv_engine::Engine as _;
use nokv_percolator::Key;
use nokv_proto::metapb::Region;
use nokv_raftstore::entry::Payload;
use nokv_raftstore::read_delegate::DelegateState;
use nokv_raftstore::records::ApplyRecord;
use nokv_raftstore::{MemberChange, MembersRequest, NewRegion, PeerId, RegionExt as _, RegionId, SplitRequest};
use nokv_server::fence::placement_regions;
use nokv_transport::StoreId;
use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType};
use tokio::time::sleep;

use super::writes::Writes;
use crate::coverage::{LATE_STORE, SURVIVOR_IS_UNREGISTERED, is_arranged};
use crate::random::Random;
use crate::world::{Loss, Node, World};

/// Milliseconds for which a moment is waited for.
const WAIT_MS_MAX: usize = 6_000;

/// Returns the lost stores. A spare one starts for each.
pub(super) async fn lose_majority(world: &Arc<World>, writes: &Arc<Writes>, random: &mut Random) -> Vec<u64> {
    let survivor = match random.index(7) {
        0 => None,
        1 => deposed_leader(world, writes, random).await,
        kind @ 2..5 => with_pending_change(world, kind - 2, random).await,
        5 => outdated(world, random).await,
        _ => overruled_split(world, writes, random).await,
    };
    let mut stores: Vec<_> = world.slots().iter().map(|slot| slot.store).collect();
    let majority = stores.len() / 2 + 1;
    random.shuffle(&mut stores);
    stores.retain(|store| survivor.is_none_or(|kept| !kept.contains(store)));
    stores.truncate(majority);
    if is_arranged(SURVIVOR_IS_UNREGISTERED) {
        // A recovery cannot know a survivor that the map does not name either (docs/limits.md), so that store is lost.
        let (all, survives) = (world.slots(), is_mapped(world, LATE_STORE).await);
        stores = all.iter().map(|slot| slot.store).filter(|store| *store != LATE_STORE || !survives).collect();
    }
    world.abandon_history();
    world.pause_scheduling(true);
    stores.iter().for_each(|store| world.lose(*store));
    stores.iter().map(|store| store.0).collect()
}

async fn is_mapped(world: &Arc<World>, store: StoreId) -> bool {
    let Some(link) = world.placement_link(super::OPERATOR) else { return false };
    let regions = placement_regions(&link).await.unwrap_or_default();
    regions.iter().flat_map(|region| &region.peers).any(|peer| peer.store_id == store.0)
}

/// The entries of a replica's log after its applied index.
pub(super) fn unapplied(node: &Node, region: RegionId) -> Vec<Entry> {
    let read = || {
        let applied = ApplyRecord::load(&node.engine.view(), region).map_or(0, |apply| apply.applied_index);
        let (first, last) = node.log.bounds(region.0).ok()?.filter(|(_, last)| *last > applied)?;
        let entries = node.log.entries(region.0, first.max(applied + 1), last + 1, u64::MAX).ok()?;
        entries.iter().map(|entry| Entry::parse_from_bytes(&entry.encoded).ok()).collect::<Option<Vec<_>>>()
    };
    read().unwrap_or_default()
}

/// The splits, merges and changes of members among them.
pub(super) fn pending_changes(node: &Node, region: RegionId) -> [u64; 3] {
    let [mut splits, mut merges, mut members] = [0; 3];
    for entry in unapplied(node, region) {
        match Payload::decode(&entry.data) {
            _ if entry.get_entry_type() != EntryType::EntryNormal => members += 1,
            Some(Payload::Split { .. }) => splits += 1,
            Some(Payload::CommitMerge { .. }) => merges += 1,
            _ => {}
        }
    }
    [splits, merges, members]
}

async fn with_pending_change(world: &Arc<World>, kind: usize, random: &mut Random) -> Option<[StoreId; 2]> {
    for _ in 0..WAIT_MS_MAX {
        let has = |node: &Arc<Node>| {
            let mut behind = node.handle.regions().into_iter().filter(|it| it.last_index > it.applied_index);
            behind.any(|it| pending_changes(node, it.state.region.region_id()).get(kind) != Some(&0))
        };
        let nodes: Vec<_> = world.nodes().into_iter().filter(has).collect();
        if let Some(store) = random.pick(&nodes).map(|node| node.store) {
            if random.chance(500) {
                // It falls behind the others from here on.
                isolate(world, store);
                sleep(random.millis(0, 300)).await;
            }
            return Some([store; 2]);
        }
        sleep(Duration::from_millis(1)).await;
    }
    None
}

/// Cuts a leader off, fills its log, and waits until another replica has applied a write of a later term.
async fn deposed_leader(world: &Arc<World>, writes: &Arc<Writes>, random: &mut Random) -> Option<[StoreId; 2]> {
    let region = random.pick(&world.atlas.current()).filter(|_| world.slots().len() > 3)?.region_id();
    let (leader, state) = world.leader_of(region)?;
    isolate(world, leader.store);
    for _ in 0..40 {
        writes.write(world, &leader, &state, random);
        sleep(Duration::from_millis(1)).await;
    }
    let (next, state) = next_leader(world, &state).await?;
    writes.write(world, &next, &state, random);
    sleep(random.millis(20, 200)).await;
    Some([leader.store, next.store])
}

/// Stops a store, splits one of its regions, and removes the left half from another store. The two then have replicas
/// that overlap in part.
async fn outdated(world: &Arc<World>, random: &mut Random) -> Option<[StoreId; 2]> {
    let has_room = world.slots().len() > 3 && world.options.placement.is_none();
    let region_id = random.pick(&world.atlas.current()).filter(|_| has_room)?.region_id();
    let (leader, state) = world.leader_of(region_id)?;
    let mut followers: Vec<_> = state.region.peers.iter().filter(|peer| peer.store_id != leader.store.0).collect();
    random.shuffle(&mut followers);
    let [old, other, ..] = followers[..] else { return None };
    let split = split_off(world, &state.region, 1)?;
    world.kill(StoreId(old.store_id), Loss::Everything, None);
    split_and_remove(world, &leader, split, PeerId(other.id), random).await?;
    Some([old, other].map(|peer| StoreId(peer.store_id)))
}

/// The same, but the outdated replica was the leader, and its log ends with a split that would give it a version as
/// high as the real one, or higher.
async fn overruled_split(world: &Arc<World>, writes: &Arc<Writes>, random: &mut Random) -> Option<[StoreId; 2]> {
    let has_room = world.slots().len() > 3 && world.options.placement.is_none();
    let region_id = random.pick(&world.atlas.current()).filter(|_| has_room)?.region_id();
    let (old, state) = world.leader_of(region_id)?;
    let overruled = split_off(world, &state.region, 1 + random.index(3))?;
    isolate(world, old.store);
    world.request_split(&old, overruled).await;
    let (leader, state) = next_leader(world, &state).await?;
    writes.write(world, &leader, &state, random);
    let other = state.region.peers.iter().find(|peer| ![old.store.0, leader.store.0].contains(&peer.store_id))?;
    split_and_remove(world, &leader, split_off(world, &state.region, 1)?, PeerId(other.id), random).await?;
    Some([old.store, StoreId(other.store_id)])
}

async fn next_leader(world: &World, before: &DelegateState) -> Option<(Arc<Node>, Arc<DelegateState>)> {
    for _ in 0..WAIT_MS_MAX {
        if let Some(next) = world.leader_of(before.region.region_id()).filter(|(_, it)| it.term > before.term) {
            return Some(next);
        }
        sleep(Duration::from_millis(1)).await;
    }
    None
}

/// A request for up to `count` new regions.
fn split_off(world: &World, region: &Region, count: usize) -> Option<SplitRequest> {
    let keys = (b'a'..=b'z').map(|letter| Key::encode(&[letter, b'5']).into_encoded());
    let keys = keys.filter(|key| region.range().contains(key) && *key != region.start_key);
    let new = Vec::from_iter(keys.take(count).map(|start_key| {
        let peer_ids = region.peers.iter().map(|_| PeerId(world.next_id())).collect();
        NewRegion { id: RegionId(world.next_id()), start_key, peer_ids }
    }));
    (!new.is_empty()).then(|| SplitRequest { region_id: region.region_id(), epoch: region.epoch(), new })
}

async fn split_and_remove(
    world: &Arc<World>,
    leader: &Arc<Node>,
    split: SplitRequest,
    peer: PeerId,
    random: &mut Random,
) -> Option<()> {
    let region_id = split.region_id;
    world.request_split(leader, split).await;
    sleep(random.millis(50, 300)).await;
    let (epoch, changes) = (world.atlas.region(region_id)?.epoch(), vec![MemberChange::Remove(peer)]);
    world.request_members(leader, MembersRequest { region_id, epoch, changes, forced: true }).await;
    sleep(random.millis(0, 1_000)).await;
    Some(())
}

fn isolate(world: &World, store: StoreId) {
    for other in world.slots().iter().map(|slot| slot.store).filter(|other| *other != store) {
        world.network.partition(store, other);
        world.network.partition(other, store);
    }
}
