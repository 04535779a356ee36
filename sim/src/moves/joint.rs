//! The invariants of the joint state. A region enters it only when its learner has caught up, and leaves it at once
//! unless a store has failed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use nokv_engine::RaftLog as _;
use nokv_proto::metapb::{Peer, PeerRole, Region};
use nokv_raftstore::records::decode_hard_state;
use nokv_raftstore::{RegionExt as _, is_joint};
use nokv_transport::{RegionId, StoreId};
use tokio::time::{Instant, sleep};

use super::POLL;
use crate::world::World;
use crate::zones::WRITES_WITHIN;

/// A promoted learner has all entries that were applied this long ago. A leader needs up to two seconds to notice that
/// a learner has failed.
const LAG_MAX: Duration = Duration::from_secs(3);
/// The duration of the joint state while all stores run. It is shorter than an election timeout.
const JOINT_MAX: Duration = Duration::from_millis(500);

/// What the watch remembers of a region.
#[derive(Default)]
struct Watched {
    /// The applied index at each poll of the last [`LAG_MAX`].
    applied: VecDeque<(Instant, u64)>,
    joint_since: Option<Instant>,
}

/// Checks all regions until it is aborted.
pub(super) async fn watch(world: Arc<World>) {
    let mut regions: BTreeMap<RegionId, Watched> = BTreeMap::new();
    let (mut stores, mut calm_from) = (Vec::new(), Instant::now());
    loop {
        sleep(POLL).await;
        let (now, up) = (Instant::now(), Vec::from_iter(world.nodes().iter().map(|node| node.store)));
        if up.len() < world.slots().len() || stores.iter().any(|store| !up.contains(store)) {
            calm_from = now + WRITES_WITHIN;
        }
        stores = up;
        for region in world.atlas.current() {
            let watched = regions.entry(region.region_id()).or_default();
            watched.applied.push_back((now, world.atlas.applied_index(region.region_id())));
            while watched.applied.pop_front_if(|(at, _)| *at + LAG_MAX < now).is_some() {}
            if !is_joint(&region) {
                watched.joint_since = None;
                continue;
            }
            let since = *watched.joint_since.get_or_insert(now);
            if since == now {
                let needed = watched.applied.front().filter(|(at, _)| *at + LAG_MAX <= now).map_or(1, |(_, it)| *it);
                world.expect("only a learner that has caught up is promoted", check_learner(&world, &region, needed));
            } else if now > since.max(calm_from) + JOINT_MAX {
                return world.violate("the joint state is left at once", format!("{region:?} after {:?}", now - since));
            }
        }
    }
}

fn check_learner(world: &World, region: &Region, needed: u64) -> Result<(), String> {
    let mut incoming = region.peers.iter().filter(|peer| peer.role() == PeerRole::IncomingVoter);
    incoming.try_for_each(|peer| match durable_index(world, region, peer) {
        index if index < needed => {
            Err(format!("peer {} of region {} has entry {index} of {needed}", peer.id, region.id))
        }
        _ => Ok(()),
    })
}

/// The last entry that the disk of `peer` has, in its log or by a snapshot; 0 if the peer has no data.
pub(super) fn durable_index(world: &World, region: &Region, peer: &Peer) -> u64 {
    let Some(log) = world.slot(StoreId(peer.store_id)).map(|slot| slot.durable_log()) else { return 0 };
    let state = log.state(region.id).ok().flatten().and_then(|bytes| decode_hard_state(&bytes));
    let last = log.bounds(region.id).ok().flatten().map_or(0, |(_, last)| last);
    last.max(state.map_or(0, |state| state.commit))
}
