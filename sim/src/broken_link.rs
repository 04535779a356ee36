//! A link that stays broken: between placement's leader and one other node, in one direction or in both. Every region
//! keeps a majority and clients reach all stores, so writes must resume while the link is still broken.

use std::sync::Arc;
use std::time::Duration;

use nokv_percolator::Key;
use nokv_raftstore::RegionId;
use nokv_transport::StoreId;
use tokio::time::sleep;

use crate::faults::begins;
use crate::random::Random;
use crate::scenario::{QUIET, Scenario};
use crate::workloads::connect;
use crate::world::{Slot, World};

/// Virtual time after the break at which writes must have resumed.
const RESUMED_WITHIN: Duration = Duration::from_secs(10);
/// The number of times that every region is written after that, and the interval.
const ROUNDS: u32 = 3;
const ROUND_EVERY: Duration = Duration::from_secs(3);

const THREE_NODES: Scenario = Scenario { name: "broken_link", placement: true, clients: 3, ..QUIET };

/// The scenarios that end with a broken link.
pub const BROKEN_LINK: [Scenario; 2] =
    [THREE_NODES, Scenario { name: "broken_link_five_stores", stores: 5, regions: 4, crashes: true, ..THREE_NODES }];

/// Breaks a link for the rest of the run, and checks that every region is written. Does nothing in other scenarios.
pub(crate) async fn check(world: &Arc<World>, scenario: &Scenario, random: &mut Random) -> Result<(), String> {
    let Some(placement) = world.options.placement.as_ref().filter(|_| scenario.name.starts_with(THREE_NODES.name))
    else {
        return Ok(());
    };
    let leader_of = |world: &World, region: u64| {
        world.nodes().into_iter().find(|node| node.handle.leader_regions().contains(&RegionId(region)))
    };
    let host = placement.atlas.current().first().and_then(|region| leader_of(placement, region.id));
    let (host, regions) = (host.ok_or("placement has no leader")?.store, world.atlas.current());
    let region = random.pick(&regions).ok_or("there is no region")?;
    let stores: Vec<_> = region.peers.iter().map(|peer| StoreId(peer.store_id)).filter(|it| *it != host).collect();
    let far = *random.pick(&stores).ok_or("the region has one replica")?;

    // The far store wins an election just after the break, so it has no timestamp for its leadership.
    world.weather.lock().placement_partitions.insert((far.0, host.0));
    if let Some(leader) = leader_of(world, region.id) {
        let _ = leader.handle.transfer_leader(RegionId(region.id), Some(far)).await;
    }
    sleep(Duration::from_millis(200)).await;
    let links = [vec![(far, host)], vec![(host, far)], vec![(far, host), (host, far)]];
    let links = random.pick(&links).cloned().unwrap_or_default();
    begins(world, format_args!("the links {links:?} break for good; store {host} leads placement"));
    for (world, (from, to)) in [world, placement].into_iter().flat_map(|it| links.iter().map(move |link| (it, link))) {
        if world.slot(far).and_then(Slot::node).is_some() {
            world.network.partition(*from, *to);
        }
    }

    sleep(RESUMED_WITHIN).await;
    let (client, _) = connect(world, 0, random);
    for round in 0..ROUNDS {
        for region in world.atlas.current() {
            let key = [Key::first_from(&region.start_key), format!("\0link {round}").into_bytes()].concat();
            let written = client.put(key, "value").await;
            written.map_err(|error| format!("region {} is written beside a broken link: {error}", region.id))?;
        }
        sleep(ROUND_EVERY).await;
    }
    Ok(())
}
