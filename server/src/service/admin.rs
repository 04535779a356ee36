//! The service `nokvpb.Admin`: each call is checked for what it must carry and handed to [`RegionAdmin`].
//! Regions are shown as this store has them; whoever wants the whole picture asks all stores.

use std::sync::Arc;

use nokv_engine::Engine;
use nokv_proto::errors::ErrorCode;
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::admin_server::Admin;
use nokv_proto::nokvpb::member_change::Kind;
use nokv_proto::nokvpb::peer_progress::State;
use nokv_proto::nokvpb::store_upgrade_server::StoreUpgrade;
use nokv_proto::nokvpb::{
    self, ChangeMembersRequest, ChangeResponse, HandshakeRequest, HandshakeResponse, RaftRole, RegionAtRequest,
    RegionAtResponse, RegionOnStore, RegionsRequest, RegionsResponse, SplitRequest, TransferLeaderRequest,
};
use nokv_raftstore::{
    MemberChange, MergeRequest, PeerId, PeerProgress, ProgressState, RegionError, RegionExt, RegionId, RegionStatus,
    Role, StoreId,
};
use tonic::{Request, Response, Status};

use super::cluster_check::ClusterCheck;
use crate::admin::{AdminError, RegionAdmin, SplitKey, StoreHandshake};

/// Regions in one answer.
const REGIONS_MAX: usize = 2_048;
/// It also ends behind the region with which their bounds come to so many bytes: clients take 4 MiB at least.
const BOUNDS_BYTES_MAX: usize = 2 << 20;

/// Answers operators and their tools.
#[derive(Debug)]
pub struct AdminService<E: Engine> {
    admin: RegionAdmin<E>,
    handshake: StoreHandshake<E>,
    cluster: ClusterCheck,
}

impl<E: Engine> AdminService<E> {
    /// The service on the regions of `admin`.
    pub fn new(admin: RegionAdmin<E>, handshake: StoreHandshake<E>) -> Self {
        Self { admin, cluster: ClusterCheck::new(Arc::new(handshake.clone())), handshake }
    }

    /// One region, with what only its leader knows.
    async fn one(&self, region_id: u64) -> Vec<RegionOnStore> {
        let Some(status) = self.admin.raftstore().region(RegionId(region_id)) else { return Vec::new() };
        let mut region = region(&status);
        if status.state.role == Role::Leader
            && let Ok(known) = self.admin.raftstore().progress(RegionId(region_id)).await
        {
            region.progress = known.into_iter().map(progress).collect();
        }
        vec![region]
    }
}

type Answered<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl<E: Engine> StoreUpgrade for AdminService<E> {
    async fn upgrade_store(
        &self,
        request: Request<nokvpb::UpgradeStoreRequest>,
    ) -> Answered<nokvpb::UpgradeStoreResponse> {
        let raftstore = self.admin.raftstore().clone();
        crate::admin::upgrade_store(raftstore, &self.handshake, request.into_inner()).await.map(Response::new)
    }
}

#[tonic::async_trait]
impl<E: Engine> Admin for AdminService<E> {
    async fn regions(&self, request: Request<RegionsRequest>) -> Answered<RegionsResponse> {
        let RegionsRequest { region_id, after_region_id } = request.into_inner();
        let raftstore = self.admin.raftstore();
        let store_id = raftstore.store_id().0;
        if region_id != 0 {
            let regions = self.one(region_id).await;
            return Ok(Response::new(RegionsResponse { store_id, regions, more: false }));
        }
        let all = raftstore.regions();
        let mut behind = all.iter().filter(|status| status.state.region.id > after_region_id);
        let mut regions = Vec::new();
        let mut bytes = 0;
        while regions.len() < REGIONS_MAX
            && bytes < BOUNDS_BYTES_MAX
            && let Some(status) = behind.next()
        {
            bytes += status.state.region.start_key.len() + status.state.region.end_key.len();
            regions.push(region(status));
        }
        Ok(Response::new(RegionsResponse { store_id, regions, more: behind.next().is_some() }))
    }

    async fn region_at(&self, request: Request<RegionAtRequest>) -> Answered<RegionAtResponse> {
        self.cluster.check_header(request.metadata())?;
        let found = self.admin.raftstore().region_at(&request.into_inner().key);
        let found = found.map(|status| RegionAtResponse {
            region: Some(Region::clone(&status.state.region)),
            leader: status.state.leader,
            leads: status.state.role == Role::Leader,
        });
        Ok(Response::new(found.unwrap_or_default()))
    }

    async fn split(&self, request: Request<SplitRequest>) -> Answered<ChangeResponse> {
        let request = request.into_inner();
        let region_id = region_id(request.region_id)?;
        let split_key = |new: nokvpb::NewRegion| SplitKey {
            start_key: new.start_key,
            region_id: new.region_id,
            peer_ids: new.peer_ids,
        };
        let split_keys = request.regions.into_iter().map(split_key).collect();
        changed(self.admin.split(region_id, request.region_epoch, split_keys).await)
    }

    async fn change_members(&self, request: Request<ChangeMembersRequest>) -> Answered<ChangeResponse> {
        let request = request.into_inner();
        let region_id = region_id(request.region_id)?;
        let changes = request.changes.iter().map(member_change).collect::<Result<_, _>>()?;
        let region = self.admin.change_members(region_id, request.region_epoch, changes, request.forced).await;
        changed(region.map(|region| vec![region]))
    }

    async fn transfer_leader(&self, request: Request<TransferLeaderRequest>) -> Answered<ChangeResponse> {
        let request = request.into_inner();
        let to = (request.store_id != 0).then_some(StoreId(request.store_id));
        let begun = self.admin.transfer_leader(region_id(request.region_id)?, to).await;
        changed(begun.map(|()| Vec::new()))
    }

    async fn merge(&self, request: Request<nokvpb::MergeRequest>) -> Answered<ChangeResponse> {
        let request = request.into_inner();
        let (Some(source_epoch), Some(target_epoch)) = (request.source_epoch, request.target_epoch) else {
            return Err(Status::invalid_argument("source_epoch and target_epoch are required"));
        };
        let (source, target) = (region_id(request.source_region_id)?, region_id(request.target_region_id)?);
        changed(self.admin.merge(MergeRequest { source, source_epoch, target, target_epoch }).await)
    }

    async fn meet(&self, request: Request<HandshakeRequest>) -> Answered<HandshakeResponse> {
        let request = request.into_inner();
        if request.store_id == 0 {
            return Err(Status::invalid_argument("store_id is required"));
        }
        let answer = self.handshake.answer(&request);
        answer.map(Response::new).map_err(|error| Status::unavailable(format!("this node is unavailable: {error}")))
    }
}

fn region_id(id: u64) -> Result<RegionId, Status> {
    if id == 0 { Err(Status::invalid_argument("region_id is required")) } else { Ok(RegionId(id)) }
}

fn member_change(change: &nokvpb::MemberChange) -> Result<MemberChange, Status> {
    let (store, peer) = (StoreId(change.store_id), PeerId(change.peer_id));
    let needs_store = matches!(change.kind(), Kind::AddLearner | Kind::AddVoter);
    if needs_store && store.0 == 0 {
        return Err(Status::invalid_argument("store_id is required to add a peer"));
    }
    match Kind::try_from(change.kind) {
        Ok(Kind::AddLearner) => Ok(MemberChange::AddLearner { store, peer }),
        Ok(Kind::AddVoter) => Ok(MemberChange::AddVoter { store, peer }),
        Ok(Kind::Demote) => Ok(MemberChange::Demote(peer)),
        Ok(Kind::Remove) => Ok(MemberChange::Remove(peer)),
        Err(_) => Err(Status::invalid_argument(format!("invalid membership change type {}", change.kind))),
    }
}

fn changed(result: Result<Vec<Region>, AdminError>) -> Answered<ChangeResponse> {
    let refusal = |code: ErrorCode, refused| ChangeResponse { refused, code: code.to_string(), ..Default::default() };
    Ok(Response::new(match result {
        Ok(regions) => ChangeResponse { regions, ..Default::default() },
        Err(AdminError::Refused(refused)) => refusal(ErrorCode::Refused, refused),
        Err(AdminError::Region(error @ (RegionError::MembersRefused { .. } | RegionError::MergeRefused { .. }))) => {
            refusal(
                if error.is_refused_for_now() { ErrorCode::TryAgain } else { ErrorCode::Refused },
                error.to_string(),
            )
        }
        Err(AdminError::Region(error)) => {
            ChangeResponse { region_error: Some(Box::new(error.into())), ..Default::default() }
        }
    }))
}

fn region(status: &RegionStatus) -> RegionOnStore {
    let state = &status.state;
    let role = match state.role {
        Role::Leader => RaftRole::Leader,
        Role::Follower => RaftRole::Follower,
        Role::Candidate => RaftRole::Candidate,
    };
    // What the region says of the peer is newer than what the peer was made with.
    let peer = state.region.peer(PeerId(state.peer.id)).copied().unwrap_or(state.peer);
    RegionOnStore {
        region: Some(Region::clone(&state.region)),
        peer: Some(peer),
        leader: state.leader,
        role: role.into(),
        term: state.term,
        applied_index: status.applied_index,
        committed_index: status.committed_index,
        last_index: status.last_index,
        lease_ms: status.lease_ms,
        approximate_bytes: status.size.map(|size| size.bytes),
        approximate_records: status.size.map(|size| size.records),
        ..Default::default()
    }
}

fn progress(known: PeerProgress) -> nokvpb::PeerProgress {
    let state = match known.state {
        ProgressState::Probe => State::Probe,
        ProgressState::Replicate => State::Replicate,
        ProgressState::Snapshot => State::Snapshot,
    };
    nokvpb::PeerProgress {
        peer: Some(known.peer),
        matched_index: known.matched_index,
        state: state.into(),
        active: known.active,
    }
}
