//! What must hold after a recovery, and an administrator who adds replicas where placement does not.
//! The regions are taken from their leaders, since the atlas cannot follow a recovery.

use std::sync::Arc;
use std::time::Duration;

use nokv_engine::Engine as _;
use nokv_placement::recovery::{Outcome, may_discard};
use nokv_placement::regions::{RegionMap, Report};
use nokv_proto::metapb::{PeerRole, Region};
use nokv_proto::nokvpb::RecoveryStep;
use nokv_proto::nokvpb::recovery_step::{Action, Discard};
use nokv_raftstore::{MemberChange, MembersRequest, PeerId, RegionExt as _, Role, StoreId, digest};
use tokio::time::{Instant, sleep};

use super::ENDS_WITHIN;
use super::cluster::{call, send};
use crate::invariants::tiles;
use crate::random::Random;
use crate::run::within;
use crate::workloads::{LETTERS, connect};
use crate::world::{Node, World};

const REPLICAS: usize = 3;

pub(super) fn leader_regions(world: &World) -> Vec<(Arc<Node>, Region)> {
    let of = |node: Arc<Node>| {
        let leading = node.handle.regions().into_iter().filter(|status| status.state.role == Role::Leader);
        leading.map(move |status| (node.clone(), Region::clone(&status.state.region)))
    };
    world.nodes().into_iter().flat_map(of).collect()
}

/// Waits until all stores run and the leaders' regions cover every key exactly once.
pub(super) async fn serving(world: &World) -> Result<Vec<Region>, String> {
    let regions = || leader_regions(world).into_iter().map(|(_, region)| region).collect::<Vec<_>>();
    let all_run = || world.slots().iter().all(|slot| slot.node().is_some()).then_some(()).ok_or("a store is down");
    within(ENDS_WITHIN, "the key space is covered exactly once", || tiles(regions().iter()).and(Ok(all_run()?)))
        .await?;
    Ok(regions())
}

/// No replica of a recovered region is active but its survivor.
pub(super) fn one_survivor(world: &World, outcome: &Outcome) -> Result<(), String> {
    for recovered in &outcome.recovered {
        let has = |node: &Arc<Node>| {
            node.store.0 != recovered.store && node.handle.region(recovered.region.region_id()).is_some()
        };
        if let Some(other) = world.nodes().into_iter().find(has) {
            let (id, store) = (recovered.region.id, recovered.store);
            return Err(format!("a region has one survivor: region {id} is on stores {store} and {}", other.store));
        }
    }
    Ok(())
}

pub(super) fn report_to(map: &mut RegionMap, regions: Vec<Region>) -> Result<(), String> {
    for region in regions {
        let taken = map.take_in(Report { region: Arc::new(region), ..Report::default() }, 0);
        taken.map_err(|error| format!("placement accepts the recovered regions: {error}"))?;
    }
    Ok(())
}

/// Waits until every region has equal replicas on three living stores, and no retired replica is left.
pub(super) async fn replicate(world: &Arc<World>) -> Result<(), String> {
    let (began, mut random, mut whole) = (Instant::now(), world.random(), Vec::new());
    loop {
        // A multiple of the tick would always look at the same phase of a write, in which a follower may be behind.
        sleep(Duration::from_millis(197)).await;
        let (regions, mut missing) = (serving(world).await?, Ok(()));
        // Followers apply a write after their leader, so under writes the regions need not be equal at the same moment.
        for (leader, region) in leader_regions(world) {
            if !whole.contains(&region) {
                missing = missing.and(is_whole(world, &leader, &region).map(|()| whole.push(region)));
            }
        }
        for node in world.nodes() {
            // With placement, the nodes discard them.
            let released = if world.options.placement.is_some() { Vec::new() } else { node.handle.released_replicas() };
            if node.delegates().iter().any(|(_, delegate)| delegate.is_retired()) {
                missing = missing.and(Err(format!("store {} has a retired replica", node.store)));
            }
            for region in released.iter().filter(|released| may_discard(released, &regions, REPLICAS)) {
                let action = Some(Action::Discard(Discard {}));
                send(world, RecoveryStep { store_id: node.store.0, region_id: region.id, action, claim: 0 }).await?;
            }
        }
        match missing {
            Ok(()) => return Ok(()),
            Err(missing) if began.elapsed() > ENDS_WITHIN => return Err(format!("replication is restored: {missing}")),
            Err(_) if world.options.placement.is_some() => {}
            Err(_) => change_members(world, &mut random).await,
        }
    }
}

fn is_whole(world: &World, leader: &Node, region: &Region) -> Result<(), String> {
    let digest = |node: &Node| digest(&node.engine.view(), region).map_err(|error| error.to_string());
    let is_voter = |role| role == PeerRole::Voter;
    if region.peers.len() < REPLICAS || !region.peers.iter().all(|peer| is_voter(peer.role())) {
        return Err(format!("{region:?} lacks voters"));
    }
    for peer in &region.peers {
        let node = world.slot(StoreId(peer.store_id)).and_then(|slot| slot.node());
        let node = node.filter(|node| node.handle.region(region.region_id()).is_some());
        if node.map(|node| digest(&node)) != Some(digest(leader)) {
            return Err(format!("region {} differs on store {}", region.id, peer.store_id));
        }
    }
    Ok(())
}

async fn change_members(world: &Arc<World>, random: &mut Random) {
    for (node, region) in leader_regions(world) {
        let free: Vec<_> = world.slots().iter().map(|it| it.store).filter(|it| region.peer_on(*it).is_none()).collect();
        let learner = region.peers.iter().find(|peer| peer.role() == PeerRole::Learner);
        let change = match (world.lost_peers(&region).first(), learner, random.pick(&free)) {
            (Some(peer), ..) => MemberChange::Remove(*peer),
            (_, Some(it), _) => MemberChange::AddVoter { store: StoreId(it.store_id), peer: PeerId(it.id) },
            (.., Some(store)) if region.peers.len() < REPLICAS => {
                MemberChange::AddLearner { store: *store, peer: PeerId(world.next_id()) }
            }
            _ => continue,
        };
        let (region_id, epoch) = (region.region_id(), region.epoch());
        let request = MembersRequest { region_id, epoch, changes: vec![change.clone()], forced: false };
        let changed = call(world, node.store.0, |node| async move { node.handle.change_members(request).await }).await;
        world.note(format_args!("region {region_id}, {change:?}: {changed:?}"));
    }
}

/// The lost stores come back together, elect leaders and write to their old peers. Nothing may change for the others.
pub(super) async fn lost_stores_return(world: &Arc<World>, lost: &[u64]) -> Result<(), String> {
    let members = |node: &Arc<Node>| {
        let regions = node.handle.regions().into_iter().map(|status| status.state.region.clone());
        regions.filter(|region| region.epoch().version > nokv_raftstore::recovery::LEAP).collect::<Vec<_>>()
    };
    sleep(Duration::from_secs(1)).await;
    let (nodes, before): (Vec<_>, Vec<_>) = world.nodes().into_iter().map(|it| (it.clone(), members(&it))).unzip();
    lost.iter().for_each(|store| world.bring_back(StoreId(*store)));
    sleep(Duration::from_secs(5)).await;
    lost.iter().for_each(|it| world.lose(StoreId(*it)));
    match nodes.iter().zip(before).find(|(node, before)| members(node) != *before) {
        Some((node, _)) => Err(format!("messages of lost stores are rejected: store {} has changed", node.store)),
        None => Ok(()),
    }
}

/// A transaction over all of the key space commits, and is read back.
pub(super) async fn transactions_commit(world: &Arc<World>, random: &mut Random) -> Result<(), String> {
    serving(world).await?;
    let client = connect(world, 0, random).0.with_deadline(ENDS_WITHIN);
    let commit = async {
        let mut transaction = client.begin().await?;
        LETTERS.iter().try_for_each(|letter| transaction.put(letter.as_bytes(), "recovered"))?;
        transaction.commit().await?;
        client.drain().await;
        client.get("w").await
    };
    match commit.await {
        Ok(Some(value)) if value == "recovered" => Ok(()),
        other => Err(format!("the cluster serves: {other:?}")),
    }
}
