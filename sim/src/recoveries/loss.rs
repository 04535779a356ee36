//! The loss of a majority of the stores: at any moment, while a survivor has an unapplied split, merge or change of
//! members, while a former leader survives whose log is longer than the committed one, or while a survivor is outdated.

use std::sync::Arc;
use std::time::Duration;

use nokv_engine::Engine as _;
use nokv_raftstore::entry::Payload;
use nokv_raftstore::marks::intersection;
use nokv_raftstore::records::ApplyRecord;
use nokv_raftstore::{RegionExt as _, RegionId, RegionStatus};
use nokv_transport::StoreId;
use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType};
use tokio::time::sleep;

use super::writes::Writes;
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
        _ => outdated(world, random).await,
    };
    let mut stores: Vec<_> = world.slots().iter().map(|slot| slot.store).collect();
    let majority = stores.len() / 2 + 1;
    random.shuffle(&mut stores);
    stores.retain(|store| survivor.is_none_or(|kept| !kept.contains(store)));
    stores.truncate(majority);
    world.abandon_history();
    world.pause_scheduling(true);
    stores.iter().for_each(|store| world.lose(*store));
    stores.iter().map(|store| store.0).collect()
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
    for _ in 0..WAIT_MS_MAX {
        if let Some((next, state)) = world.leader_of(region).filter(|(_, next)| next.term > state.term) {
            writes.write(world, &next, &state, random);
            sleep(random.millis(20, 200)).await;
            return Some([leader.store, next.store]);
        }
        sleep(Duration::from_millis(1)).await;
    }
    None
}

/// Stops a store, and waits until another has a newer region within the range of one that it lacks.
async fn outdated(world: &Arc<World>, random: &mut Random) -> Option<[StoreId; 2]> {
    let old = random.pick(&world.nodes()).filter(|_| world.slots().len() > 3)?.clone();
    let regions = old.handle.regions();
    world.kill(old.store, Loss::Everything, None);
    for _ in 0..WAIT_MS_MAX / 50 {
        sleep(Duration::from_millis(100)).await;
        let overlaps = |node: &Arc<Node>| {
            regions.iter().map(|status| &status.state.region).any(|region| {
                let is_newer = |it: &RegionStatus| {
                    it.state.region.epoch().version > region.epoch().version
                        && intersection(it.state.region.range(), region.range())
                            .is_some_and(|both| both != region.range())
                };
                node.handle.region(region.region_id()).is_none() && node.handle.regions().iter().any(is_newer)
            })
        };
        if let Some(other) = world.nodes().into_iter().find(overlaps) {
            return Some([old.store, other.store]);
        }
    }
    Some([old.store; 2])
}

fn isolate(world: &World, store: StoreId) {
    for other in world.slots().iter().map(|slot| slot.store).filter(|other| *other != store) {
        world.network.partition(store, other);
        world.network.partition(other, store);
    }
}
