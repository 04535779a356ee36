//! Operator steps: what placement wants this node to do with the regions that it leads. A step is done once or not at
//! all: if it does not fit any more, replication refuses it, and placement sees at the next heartbeat what has become
//! of the region.

use nokv_engine::Engine;
use nokv_proto::eraftpb::ConfChangeType;
use nokv_proto::pdpb::{ChangePeer, RegionHeartbeatResponse, SplitRegion};
use nokv_raftstore::{
    MemberChange, MembersRequest, MergeRequest, PeerId, ProgressState, RegionError, RegionExt as _, RegionId, StoreId,
};

use crate::admin::{AdminError, RegionAdmin, SplitKey, change_members};
use crate::auto_split::split_in_half;

/// Executes one operator step. `Ok(false)` = it is of a kind that this node does not know.
///
/// # Errors
/// As replication says.
pub async fn execute<E: Engine>(admin: &RegionAdmin<E>, step: RegionHeartbeatResponse) -> Result<bool, AdminError> {
    let raftstore = admin.raftstore();
    let region_id = RegionId(step.region_id);
    let (epoch, changes) = (step.region_epoch.unwrap_or_default(), member_changes(&step));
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
    if changes.is_empty() {
        return Ok(false);
    }
    change_members(raftstore, MembersRequest { region_id, epoch, changes, forced: false }).await?;
    Ok(true)
}

/// The membership changes of a step: none, one, or those of a joint change.
pub(super) fn member_changes(step: &RegionHeartbeatResponse) -> Vec<MemberChange> {
    let joint = step.change_peer_v2.iter().flat_map(|it| &it.changes);
    let change = |change: &ChangePeer| {
        let (store, peer) = change.peer.map(|peer| (StoreId(peer.store_id), PeerId(peer.id)))?;
        Some(match change.change_type() {
            ConfChangeType::AddLearnerNode if step.change_peer_v2.is_some() => MemberChange::Demote(peer),
            ConfChangeType::AddLearnerNode => MemberChange::AddLearner { store, peer },
            ConfChangeType::AddNode => MemberChange::AddVoter { store, peer },
            ConfChangeType::RemoveNode => MemberChange::Remove(peer),
        })
    };
    step.change_peer.iter().chain(joint).filter_map(change).collect()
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
    if let Some([promoted, demoted]) = step.change_peer_v2.as_ref().map(|it| it.changes.as_slice()) {
        let [to, from] = [promoted, demoted].map(|change| change.peer.unwrap_or_default().store_id);
        return format!("promote to voter on store {to}, and demote the voter on store {from}");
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
