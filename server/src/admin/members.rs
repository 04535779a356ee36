//! A region gets other members, or another leader.
//! The rules are replication's; here ids are drawn, and what would break the rule that ids rise is refused.

use nokv_engine::Engine;
use nokv_proto::metapb::{Region, RegionEpoch};
use nokv_raftstore::{MemberChange, MembersRequest, PeerId, Raftstore, RegionError, RegionExt, RegionId, StoreId};

use super::{AdminError, RegionAdmin, shown};

/// Changes a region's members, in two steps where [one is not safe](MembersRequest::demotion_before). Returns the epoch
/// before the last.
pub(crate) async fn change_members<E: Engine>(
    raftstore: &Raftstore<E>,
    mut request: MembersRequest,
) -> Result<RegionEpoch, RegionError> {
    let region = raftstore.region(request.region_id).map(|status| status.state.region.clone());
    if let Some(demotion) = region.and_then(|region| request.demotion_before(&region)) {
        raftstore.change_members(demotion).await?;
        request.epoch.conf_ver += 1;
        let epoch = request.epoch;
        shown(raftstore, request.region_id, |region| region.epoch().conf_ver >= epoch.conf_ver).await;
        // Any other error would say that nothing has changed.
        return raftstore.change_members(request).await.map(|()| epoch).map_err(|_| RegionError::StaleCommand);
    }
    let epoch = request.epoch;
    raftstore.change_members(request).await.map(|()| epoch)
}

impl<E: Engine> RegionAdmin<E> {
    /// Changes a region's members. Returns the region, once this store has done it. A new peer of id 0 gets one that
    /// was never used.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn change_members(
        &self,
        region_id: RegionId,
        epoch: Option<RegionEpoch>,
        mut changes: Vec<MemberChange>,
        forced: bool,
    ) -> Result<Region, AdminError> {
        let region = self.leader_region(region_id, epoch, |ours, theirs| ours == theirs)?;
        for change in &mut changes {
            self.name(&region, change).await?;
        }
        let request = MembersRequest { region_id, epoch: region.epoch(), changes, forced };
        let epoch = change_members(&self.raftstore, request).await?;
        let now = shown(&self.raftstore, region_id, |region| region.epoch().conf_ver > epoch.conf_ver).await;
        Ok(now.unwrap_or(region))
    }

    /// Begins to hand a region over to the peer on `to`, or to the follower that is furthest.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn transfer_leader(&self, region_id: RegionId, to: Option<StoreId>) -> Result<(), AdminError> {
        let region = self.leader_region(region_id, None, |_, _| true)?;
        if let Some(store) = to {
            match region.peer_on(store) {
                None => {
                    let reason = format!("region {region_id} has no peer on store {store}");
                    return Err(AdminError::Refused(reason));
                }
                Some(peer) if peer.role() == nokv_proto::metapb::PeerRole::Learner => {
                    let reason =
                        format!("peer {} of region {region_id} is a learner and cannot become leader", peer.id);
                    return Err(AdminError::Refused(reason));
                }
                Some(peer) if self.raftstore.minority_stores(region_id).contains(&store) => {
                    return Err(AdminError::Refused(format!(
                        "peer {} of region {region_id} failed the consistency check and cannot become leader",
                        peer.id
                    )));
                }
                Some(_) => {}
            }
        }
        Ok(self.raftstore.transfer_leader(region_id, to).await?)
    }

    /// Gives a new peer its id, or looks at the one that it was given.
    async fn name(&self, region: &Region, change: &mut MemberChange) -> Result<(), AdminError> {
        let (MemberChange::AddLearner { peer, .. } | MemberChange::AddVoter { peer, .. }) = change else {
            return Ok(());
        };
        if region.peer(*peer).is_some() {
            return Ok(());
        }
        if peer.0 == 0 {
            *peer = PeerId(self.draw_ids(1).await?.next().unwrap_or_default());
        }
        match region.peers.iter().map(|known| known.id).max() {
            // A store distinguishes its later peer of a region from an earlier one by that.
            Some(largest) if peer.0 <= largest => Err(AdminError::Refused(format!(
                "peer id {peer} must be greater than {largest}, the largest peer id of region {}",
                region.id
            ))),
            _ => Ok(()),
        }
    }
}
