//! A client's region directory: the regions as some node reports them, the newest or, at times, an older report. Stands
//! in for placement; a store corrects a client whose region is out of date.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use nokv_client::{
    Client, DirectoryError, Located, Options, PlacementDirectory, PlacementLink, RegionDirectory, Timestamp,
};
use nokv_raftstore::{RegionExt as _, Role};
use parking_lot::Mutex;

use super::{ClientLink, OracleLink, World};
use crate::random::Random;

impl World {
    /// Client number `who` with the production directory; `None` without placement.
    pub fn placement_client(self: &Arc<Self>, who: u64, options: Options) -> Option<(Client, Arc<ClientLink>)> {
        let link = ClientLink::new(self, who);
        Some((link.client_of(link.placement_link()?, options), link))
    }
}

impl ClientLink {
    pub(super) fn client_of(self: &Arc<Self>, placement: PlacementLink, options: Options) -> Client {
        let directory = Observed(PlacementDirectory::new(placement, self.clone()), self.world.clone());
        Client::new(self.clone(), OracleLink::new(&self.world, self.client), Arc::new(directory), options)
    }
}

/// The production directory. The checkers learn of a safe point before any transaction is ended for it.
struct Observed(PlacementDirectory, Arc<World>);

impl RegionDirectory for Observed {
    fn region<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Located>, DirectoryError>> {
        self.0.region(key)
    }

    fn address(&self, store_id: u64) -> BoxFuture<'_, Result<Option<String>, DirectoryError>> {
        self.0.address(store_id)
    }

    fn raise_safe_point(&self, target: Timestamp) -> BoxFuture<'_, Result<Option<Timestamp>, DirectoryError>> {
        Box::pin(async move { Ok(self.0.raise_safe_point(target).await?.inspect(|to| self.1.raise_safe_point(*to))) })
    }

    fn placement(&self) -> Option<PlacementLink> {
        self.0.placement()
    }
}

/// Directory of one client.
pub struct NodesDirectory {
    world: Arc<World>,
    random: Mutex<Random>,
    placement: Option<PlacementLink>,
}

impl NodesDirectory {
    /// A directory over the nodes of `world`.
    pub fn new(world: &Arc<World>) -> Arc<Self> {
        Self::with_placement(world, None)
    }

    /// That of a store's own client, which asks placement for all but regions.
    pub(super) fn with_placement(world: &Arc<World>, placement: Option<PlacementLink>) -> Arc<Self> {
        Arc::new(NodesDirectory { world: world.clone(), random: Mutex::new(world.random()), placement })
    }

    fn locate(&self, key: &[u8]) -> Option<Located> {
        let mut known: Vec<Located> = Vec::new();
        for node in self.world.nodes() {
            for (_, delegate) in node.delegates() {
                let state = delegate.state();
                if !state.region.peers.is_empty() && !delegate.is_retired() && state.region.range().contains(key) {
                    let leader = if state.role == Role::Leader { Some(state.peer) } else { state.leader };
                    known.push(Located { region: state.region.as_ref().clone(), leader });
                }
            }
        }
        let mut random = self.random.lock();
        if random.chance(self.world.weather.lock().old_maps_permille) {
            return random.pick(&known).cloned();
        }
        let newest = |located: &Located| (located.region.epoch().version, located.region.epoch().conf_ver);
        known.into_iter().max_by_key(|located| (newest(located), located.leader.is_some()))
    }
}

impl RegionDirectory for NodesDirectory {
    fn region<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Located>, DirectoryError>> {
        Box::pin(std::future::ready(Ok(self.locate(key))))
    }

    fn address(&self, store_id: u64) -> BoxFuture<'_, Result<Option<String>, DirectoryError>> {
        Box::pin(std::future::ready(Ok(Some(format!("store-{store_id}")))))
    }

    fn placement(&self) -> Option<PlacementLink> {
        self.placement.clone()
    }
}
