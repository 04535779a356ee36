//! The stores of a cluster, for commands that need only them.
//! These are most needed when placement is unavailable; then the nodes are asked which stores they know.

use std::time::Duration;

use nokv_topology::Topology;
use nokv_transport::StoreId;

use super::args::ClusterArgs;
use super::cluster_admin::ClusterAdmin;
use super::survey::survey;
use crate::cli::doctor::gather::known_stores;
use crate::cli::exit::{Answer, Failure};

/// Long enough for an election.
const PLACEMENT_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Stores {
    pub(crate) topology: Topology,
    pub(crate) admin: ClusterAdmin,
    is_placement_down: bool,
}

impl ClusterArgs {
    pub(crate) async fn find_stores(&self) -> Result<Stores, Failure> {
        let admin = |topology: &Topology| ClusterAdmin::new(topology, self);
        let rest = self.stores.timeout.saturating_sub(PLACEMENT_WAIT_MAX);
        let topology = match self.find.load(self.stores.scope.into(), self.stores.timeout.min(PLACEMENT_WAIT_MAX)).await
        {
            Err(failure) if failure.reason == Some("unreachable") => match known_stores(self).await? {
                Some(stores) => {
                    let topology = self.topology_of(stores).await?;
                    return Ok(Stores { admin: admin(&topology)?, topology, is_placement_down: true });
                }
                None if rest.is_zero() => return Err(failure),
                None => self.find.load(self.stores.scope.into(), rest).await?,
            },
            topology => topology?,
        };
        Ok(Stores { admin: admin(&topology)?, topology, is_placement_down: false })
    }

    /// These stores and their regions. Nodes also remember stores that were replaced, which are left out: those that
    /// are in no region, and whose address a later store has.
    pub(crate) async fn topology_of(&self, stores: Vec<(StoreId, String)>) -> Result<Topology, Failure> {
        let reports = ClusterAdmin::new(&Topology::learnt(stores.clone(), &[]), self)?.reports().await?;
        let regions = Vec::from_iter(survey(&[], &reports).into_iter().map(|it| it.region));
        let is_replaced = |id: u64, address: &String| {
            stores.iter().any(|(other, at)| other.0 > id && at == address)
                && reports.get(&id).is_some_and(Result::is_err)
                && regions.iter().flat_map(|region| &region.peers).all(|peer| peer.store_id != id)
        };
        Ok(Topology::learnt(stores.iter().filter(|(id, address)| !is_replaced(id.0, address)).cloned(), &regions))
    }
}

impl Stores {
    /// Adds the command's own note, and says if placement is unavailable.
    pub(crate) fn noted(&self, answer: Answer, own: Option<String>) -> Answer {
        let down = "placement is unavailable, so the stores were asked directly; see `nokv doctor`";
        answer.with_notes(own).with_notes(self.is_placement_down.then_some(down))
    }
}
