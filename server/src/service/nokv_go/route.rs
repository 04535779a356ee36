//! Keeps the cached routes of NoKV's Go client usable. It sends to the first peer of a region until an error names
//! a leader. If that leader is not among the peers that it has cached, it fails without sending anything, and so never
//! learns better. So a leader is named only to a client that has it among its peers; another gets the region.

use nokv_engine::{Engine, failpoint};
use nokv_proto::errorpb::{self, EpochNotMatch, NotLeader};
use nokv_proto::metapb::Region;
use nokv_proto::pb;
use nokv_raftstore::{RegionExt as _, RegionId};
use tonic::Status;

use super::messages;
use crate::failpoints::NAME_UNKNOWN_LEADER;
use crate::service::permissions::GuardedExecutor;

/// What the sender of one request knows of its region.
pub(super) struct Route<'a, E: Engine> {
    executor: &'a GuardedExecutor<E>,
    /// The version of its peers. `None` without placement: there they come from the client's configuration, whatever
    /// version that states, and the client of 4022d27f cannot use a region from an error.
    conf_ver: Option<u64>,
}

impl<'a, E: Engine> Route<'a, E> {
    pub(super) fn of(executor: &'a GuardedExecutor<E>, context: Option<&pb::Context>) -> Self {
        let epoch = context.and_then(|it| it.region_epoch.as_ref()).filter(|_| executor.has_placement());
        Self { executor, conf_ver: epoch.map(|it| it.conf_ver) }
    }

    /// The two members of a response, of which one is set.
    pub(super) fn either<T>(
        &self,
        region_error: Option<Box<errorpb::Error>>,
        answer: impl FnOnce() -> T,
    ) -> Result<(Option<T>, Option<pb::RegionError>), Status> {
        let Some(mut error) = region_error else { return Ok((Some(answer()), None)) };
        if let Some(current_regions) = error.not_leader.as_ref().and_then(|it| self.instead_of(it)) {
            (error.not_leader, error.epoch_not_match) = (None, Some(EpochNotMatch { current_regions }));
        }
        for region in error.epoch_not_match.iter_mut().flat_map(|it| &mut it.current_regions) {
            self.put_leader_first(region);
        }
        Ok((None, Some(messages::region_error(*error)?)))
    }

    /// The regions to send if the client may not know this leader. Without any, it asks placement.
    fn instead_of(&self, refusal: &NotLeader) -> Option<Vec<Region>> {
        let (leader, conf_ver) =
            refusal.leader.zip(self.conf_ver).filter(|_| !failpoint::is_on(NAME_UNKNOWN_LEADER))?;
        let region = self.executor.replica(RegionId(refusal.region_id)).map(|replica| replica.region.clone());
        match region.filter(|region| region.peers.iter().any(|peer| peer.store_id == leader.store_id)) {
            Some(region) if region.epoch().conf_ver == conf_ver => None,
            region => Some(region.as_deref().cloned().into_iter().collect()),
        }
    }

    /// This store comes next: the client never leaves a first peer that is down.
    fn put_leader_first(&self, region: &mut Region) {
        let Some(replica) = self.executor.replica(region.region_id()) else { return };
        let leader = replica.leader.map(|peer| peer.store_id);
        region.peers.sort_by_key(|peer| (Some(peer.store_id) != leader, peer.store_id != replica.peer.store_id));
    }
}
