//! Operator steps: what placement wants this node to do with the regions that it leads. A step is done once or not at
//! all: if it does not fit any more, replication refuses it, and placement sees at the next heartbeat what has become
//! of the region.

use nokv_engine::Engine;
use nokv_proto::eraftpb::ConfChangeType;
use nokv_proto::metapb::RegionEpoch;
use nokv_proto::pdpb::{RegionHeartbeatResponse, SplitRegion};
use nokv_raftstore::{
    MemberChange, MembersRequest, MergeRequest, PeerId, ProgressState, RegionError, RegionExt as _, RegionId, StoreId,
};

use crate::admin::{AdminError, RegionAdmin, SplitKey};
use crate::auto_split::split_in_half;

/// Executes one operator step. `Ok(false)` = it is of a kind that this node does not know.
///
/// # Errors
/// As replication says.
pub async fn execute<E: Engine>(admin: &RegionAdmin<E>, step: RegionHeartbeatResponse) -> Result<bool, AdminError> {
    let raftstore = admin.raftstore();
    let region_id = RegionId(step.region_id);
    let epoch = step.region_epoch.unwrap_or_default();
    if let Some(peer) = step.transfer_leader.and_then(|it| it.peer) {
        // Placement learns of a failed store later. An attempt would block writes, and end the lease for this term.
        let progress = raftstore.progress(region_id).await?;
        if !progress.iter().any(|it| it.peer.id == peer.id && it.active && it.state == ProgressState::Replicate) {
            let reason = format!("the replica on store {} is not following the leader", peer.store_id);
            return Err(RegionError::ServerIsBusy { reason, backoff_ms: 1_000 }.into());
        }
        raftstore.transfer_leader(region_id, Some(StoreId(peer.store_id))).await?;
        return Ok(true);
    }
    if let Some(target) = step.merge.and_then(|it| it.target) {
        let (target, target_epoch) = (RegionId(target.id), target.epoch());
        raftstore.merge(MergeRequest { source: region_id, source_epoch: epoch, target, target_epoch }).await?;
        return Ok(true);
    }
    if let Some(SplitRegion { keys, .. }) = step.split_region {
        if keys.is_empty() {
            split_in_half(admin, region_id, epoch).await?;
        } else {
            let at = |start_key| SplitKey { start_key, ..SplitKey::default() };
            admin.split(region_id, Some(epoch), keys.into_iter().map(at).collect()).await?;
        }
        return Ok(true);
    }
    let Some((peer, kind)) = step.change_peer.and_then(|it| Some((it.peer?, it.change_type()))) else {
        return Ok(false);
    };
    let (store, id) = (StoreId(peer.store_id), PeerId(peer.id));
    let change = match kind {
        ConfChangeType::AddLearnerNode => MemberChange::AddLearner { store, peer: id },
        ConfChangeType::AddNode => MemberChange::AddVoter { store, peer: id },
        ConfChangeType::RemoveNode => MemberChange::Remove(id),
    };
    change_members(admin, region_id, epoch, change).await?;
    Ok(true)
}

/// What a step changes, and why, for the log.
#[doc(hidden)]
pub fn describe(step: &RegionHeartbeatResponse) -> String {
    let change = change_of(step);
    // Placement of an earlier version gives no reason.
    if step.nokv_reason.is_empty() { change } else { format!("{change}: {}", step.nokv_reason) }
}

fn change_of(step: &RegionHeartbeatResponse) -> String {
    if let Some(peer) = step.transfer_leader.as_ref().and_then(|it| it.peer.as_ref()) {
        return format!("transfer leader to store {}", peer.store_id);
    }
    if let Some(target) = step.merge.as_ref().and_then(|it| it.target.as_ref()) {
        return format!("merge into region {}", target.id);
    }
    if step.split_region.is_some() {
        return "split".to_owned();
    }
    let Some((peer, kind)) = step.change_peer.as_ref().and_then(|it| Some((it.peer.as_ref()?, it.change_type())))
    else {
        return "unknown".to_owned();
    };
    match kind {
        ConfChangeType::AddLearnerNode => format!("add learner on store {}", peer.store_id),
        ConfChangeType::AddNode => format!("promote to voter on store {}", peer.store_id),
        ConfChangeType::RemoveNode => format!("remove peer on store {}", peer.store_id),
    }
}

async fn change_members<E: Engine>(
    admin: &RegionAdmin<E>,
    region_id: RegionId,
    epoch: RegionEpoch,
    change: MemberChange,
) -> Result<(), RegionError> {
    let request = MembersRequest { region_id, epoch, changes: vec![change], forced: false };
    crate::admin::change_members(admin.raftstore(), request).await.map(drop)
}
