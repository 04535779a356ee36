//! `nokvpb.Placement`: the cluster as its leader sees it, for people and tools, and what they may have it do.
//! What is refused is an answer with a reason; who does not lead is an error, and the caller looks for the leader.

use std::collections::BTreeMap;

use nokv_engine::Engine;
use nokv_percolator::WaitFor;
use nokv_placement::schedule::{Ended, Operator};
use nokv_placement::state::{Command, HolderRecord, State, StoreRecord, replication_lag_ms, seconds_left};
use nokv_proto::metapb::Store;
use nokv_proto::nokvpb::grants_server::Grants;
use nokv_proto::nokvpb::placement_server::Placement as PlacementCalls;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::{
    ChangeAccessRequest, ChangeSnapshotRequest, ChangeStoreRequest, CreateKeyspaceRequest, CreateKeyspaceResponse,
    GetAccessRequest, GetAccessResponse, Holder, IsIdGrantedRequest, IsIdGrantedResponse, LockWaitCircle,
    OperatorCount, OperatorView, PlacementChangeResponse, ReplicationRecord, ReportLockWaitsRequest,
    ReportLockWaitsResponse, Snapshot, StoreView, ViewRequest, ViewResponse, WhoAmIRequest, WhoAmIResponse,
};
use nokv_proto::pdpb::RequestHeader;
use nokv_raftstore::{PLACEMENT_REGION, StoreId};
use nokv_spaces::{AccountId, Kind, Space, SpaceId};
use nokv_transport::tls::Peer;
use tonic::{Request, Response, Status};

use super::wire::change_refused;
use crate::audit::AuditedChange;
use crate::placement::leader::health::StoreHealth;
use crate::placement::leader::leader_state::LeaderState;
use crate::placement::{Placement, PlacementError};
use crate::readiness::{READY_STORE_HEADER, is_absent};
use crate::service::{wait_from_wire, wait_to_wire};

/// Placement under our own name.
#[derive(Clone, Debug)]
pub struct ViewService<E: Engine>(Placement<E>);

impl<E: Engine> ViewService<E> {
    /// Serves this placement.
    pub fn new(placement: Placement<E>) -> Self {
        Self(placement)
    }
}

pub(crate) fn header(cluster_id: u64) -> RequestHeader {
    RequestHeader { cluster_id, ..RequestHeader::default() }
}

#[tonic::async_trait]
impl<E: Engine> Grants for ViewService<E> {
    async fn is_id_granted(
        &self,
        request: Request<IsIdGrantedRequest>,
    ) -> Result<Response<IsIdGrantedResponse>, Status> {
        let IsIdGrantedRequest { cluster_id, account_id, id } = request.into_inner();
        self.0.check_cluster(Some(&header(cluster_id)))?;
        let prefix = |kind| Space { account: AccountId(account_id), kind, id: SpaceId(id) }.key(&[]);
        let prefixes = [Kind::Space, Kind::Database, Kind::Index, Kind::Account].map(prefix);
        let granted = self.0.read_state(|state| prefixes.iter().any(|prefix| state.has_grant_within(prefix)))?;
        Ok(Response::new(IsIdGrantedResponse { granted }))
    }
}

#[tonic::async_trait]
impl<E: Engine> PlacementCalls for ViewService<E> {
    async fn view(&self, request: Request<ViewRequest>) -> Result<Response<ViewResponse>, Status> {
        let ready = request.metadata().get(READY_STORE_HEADER).and_then(|id| id.to_str().ok()?.parse().ok());
        let request = request.into_inner();
        let cluster_id = self.0.check_cluster(Some(&header(request.cluster_id)))?;
        let ended_max = usize::try_from(request.ended_max).unwrap_or(usize::MAX);
        self.0.check_not_stalled()?;
        if let Some(ready) = ready.map(StoreId) {
            let stores =
                self.0.look(|leader| conditions(leader, &self.0.inner.health.lock(), ready, self.0.now_ms()))?;
            return Ok(Response::new(ViewResponse { cluster_id, stores, ..ViewResponse::default() }));
        }
        let (members, leader) = self.0.members();
        let view = self.0.judged(|leader, health, now_ms| {
            let present_ms = leader.allocator.lock().present_ms(self.0.reading());
            view(leader, health, now_ms, present_ms, ended_max)
        });
        let mut view = view.await?;
        view.cluster_id = cluster_id;
        view.committed_index = self.0.raftstore().region(PLACEMENT_REGION).map_or(0, |status| status.committed_index);
        view.leader_store_id = leader.map_or(0, |leader| leader.0);
        view.member_store_ids = members.into_iter().map(|member| member.0).collect();
        Ok(Response::new(view))
    }

    async fn change_store(
        &self,
        request: Request<ChangeStoreRequest>,
    ) -> Result<Response<PlacementChangeResponse>, Status> {
        let ChangeStoreRequest { cluster_id, store_id, keep } = request.into_inner();
        let store = StoreId(store_id);
        self.change(cluster_id, if keep { Command::KeepStore(store) } else { Command::RemoveStore(store) }).await
    }

    async fn report_lock_waits(
        &self,
        request: Request<ReportLockWaitsRequest>,
    ) -> Result<Response<ReportLockWaitsResponse>, Status> {
        let ReportLockWaitsRequest { cluster_id, store_id, waits } = request.into_inner();
        self.0.check_cluster(Some(&header(cluster_id)))?;
        let waits = waits.into_iter().map(wait_from_wire).collect();
        let circles = self.0.report_lock_waits(StoreId(store_id), waits)?;
        Ok(Response::new(ReportLockWaitsResponse { circles: circles.into_iter().map(circle).collect() }))
    }

    async fn get_access(&self, request: Request<GetAccessRequest>) -> Result<Response<GetAccessResponse>, Status> {
        if request.get_ref().follower.is_some() {
            Peer::check_node(request.extensions())?;
        }
        self.0.access(&request.into_inner()).await.map(Response::new)
    }

    async fn change_access(
        &self,
        request: Request<ChangeAccessRequest>,
    ) -> Result<Response<PlacementChangeResponse>, Status> {
        let caller = self.0.caller_of(&request)?;
        let audited = request.extensions().get::<AuditedChange>().cloned();
        audited.as_ref().map_or(Ok(()), AuditedChange::check_room)?;
        let request = request.into_inner();
        let change = audited.as_ref().map(|_| request.change.clone().unwrap_or_default());
        let answer = self.0.change_access(request, caller.clone()).await;
        if let (Some(audited), Some(change)) = (audited, change) {
            audited.note(&caller, &change, &answer);
        }
        self.0.confirmed(answer?).await.map(Response::new)
    }

    async fn who_am_i(&self, request: Request<WhoAmIRequest>) -> Result<Response<WhoAmIResponse>, Status> {
        self.0.who_asks(&request).map(Response::new)
    }

    async fn change_snapshot(
        &self,
        request: Request<ChangeSnapshotRequest>,
    ) -> Result<Response<PlacementChangeResponse>, Status> {
        let ChangeSnapshotRequest { cluster_id, name, timestamp } = request.into_inner();
        let command = match timestamp {
            0 => Command::DropSnapshot { name },
            timestamp => Command::CreateSnapshot { name, timestamp },
        };
        self.change(cluster_id, command).await
    }

    async fn create_keyspace(
        &self,
        request: Request<CreateKeyspaceRequest>,
    ) -> Result<Response<CreateKeyspaceResponse>, Status> {
        let CreateKeyspaceRequest { cluster_id, name } = request.into_inner();
        self.0.check_cluster(Some(&header(cluster_id)))?;
        Ok(Response::new(match self.0.create_keyspace(name, BTreeMap::new()).await {
            Ok(keyspace) => CreateKeyspaceResponse { keyspace: Some(keyspace), ..Default::default() },
            Err(PlacementError::Refused(why)) => {
                let PlacementChangeResponse { refused, code } = change_refused(&why);
                CreateKeyspaceResponse { refused, code, keyspace: None }
            }
            Err(error) => return Err(error.into()),
        }))
    }
}

/// Waits as the wire has them.
fn circle(waits: Vec<WaitFor>) -> LockWaitCircle {
    LockWaitCircle { waits: waits.into_iter().map(wait_to_wire).collect() }
}

impl<E: Engine> ViewService<E> {
    async fn change(&self, cluster_id: u64, command: Command) -> Result<Response<PlacementChangeResponse>, Status> {
        self.0.check_cluster(Some(&header(cluster_id)))?;
        Ok(Response::new(match self.0.decide(command).await {
            Ok(_) => PlacementChangeResponse::default(),
            Err(PlacementError::Refused(why)) => change_refused(&why),
            Err(error) => return Err(error.into()),
        }))
    }
}

/// `now_ms` is placement's own time, `present_ms` that of its timestamps.
fn view(leader: &LeaderState, health: &StoreHealth, now_ms: u64, present_ms: u64, ended_max: usize) -> ViewResponse {
    let (state, link) = (&leader.state, leader.state.replication());
    let store = |it: &StoreRecord| store(leader, health, it, now_ms);
    ViewResponse {
        regions: state.regions().len() as u64,
        operators: leader.scheduler.operators().map(|it| operator(it, now_ms)).collect(),
        ended: leader.scheduler.ended().rev().take(ended_max).map(|it| ended(it, now_ms)).collect(),
        counts: counts(leader),
        safe_point: state.safe_point(),
        reached_safe_point: health.delivery.reached(leader, now_ms).unwrap_or(0),
        cluster_version: leader.durable_version.to_string(),
        generation: state.lineage().last_change().copied(),
        snapshots: state
            .snapshots()
            .iter()
            .map(|(name, record)| Snapshot {
                name: name.clone(),
                timestamp: record.timestamp,
                ended_by: state.snapshot_ended_by(name).map(i32::from),
            })
            .collect(),
        stores: state.stores().map(store).collect(),
        holders: holders(state, present_ms),
        replication: (link.role() != Role::None).then(|| ReplicationRecord { copy_ranges: Vec::new(), ..link.clone() }),
        replication_lag_ms: replication_lag_ms(link, present_ms),
        ..ViewResponse::default()
    }
}

/// All that the store `ready` needs to stay so: its own condition, and that of the absent stores.
fn conditions(leader: &LeaderState, health: &StoreHealth, ready: StoreId, now_ms: u64) -> Vec<StoreView> {
    let all = leader.state.stores().map(|it| (it.id(), health.condition(leader, it.id(), now_ms).0));
    all.filter(|(id, condition)| *id == ready || is_absent(*condition))
        .map(|(id, condition)| StoreView {
            store: Some(Store { id: id.0, ..Store::default() }),
            condition: condition.word().to_owned(),
            ..StoreView::default()
        })
        .collect()
}

/// Who holds the safe point back for a time, which is counted by the clock of timestamps.
fn holders(state: &State, present_ms: u64) -> Vec<Holder> {
    let holder = |(name, record): (&String, &HolderRecord)| Holder {
        name: name.clone(),
        safe_point: record.safe_point,
        ttl_s: seconds_left(record.until_ms, present_ms),
    };
    let standby = |safe_point| Holder { name: "standby cluster".to_owned(), safe_point, ttl_s: i64::MAX };
    let services = state.holders().iter().filter(|(_, record)| record.until_ms > present_ms).map(holder);
    services.chain(state.replication_hold(present_ms).map(standby)).collect()
}

fn counts(leader: &LeaderState) -> Vec<OperatorCount> {
    let count = |((kind, outcome), count): (&(_, _), &u64)| {
        let (kind, outcome): (&nokv_placement::schedule::Kind, &nokv_placement::schedule::Outcome) = (kind, outcome);
        OperatorCount { kind: kind.to_string(), outcome: outcome.to_string(), count: *count }
    };
    leader.scheduler.counts().iter().map(count).collect()
}

fn store(leader: &LeaderState, health: &StoreHealth, record: &StoreRecord, now_ms: u64) -> StoreView {
    let id = record.id();
    let last = leader.scheduler.last_word(id, now_ms);
    let sums = leader.state.regions().on_store(id);
    let (drain_left, drain_from) = leader.state.drain_progress(id).unwrap_or_default();
    StoreView {
        store: Some(record.store.clone()),
        condition: health.condition(leader, id, now_ms).0.word().to_owned(),
        heartbeat_age_ms: leader.scheduler.heartbeat_age_ms(id, now_ms),
        capacity_bytes: last.map_or(0, |(report, _)| report.capacity_bytes),
        available_bytes: last.map_or(0, |(report, _)| report.available_bytes),
        peers: sums.peers() as u64,
        leaders: sums.leaders.len() as u64,
        bytes: leader.state.regions().bytes_on_store(id),
        pending_peers: sums.pending as u64,
        drain_left,
        drain_from,
        write_bytes: sums.write_bytes,
        cost: sums.cost,
        read_bytes: sums.read_bytes,
        lookups: sums.lookups,
    }
}

fn operator(operator: &Operator, now_ms: u64) -> OperatorView {
    OperatorView {
        region_id: operator.region.0,
        kind: operator.kind.to_string(),
        reason: operator.reason.clone(),
        steps: operator.steps.iter().map(ToString::to_string).collect(),
        store_ids: operator.steps.iter().map(|step| step.store().map_or(0, |store| store.0)).collect(),
        at: u32::try_from(operator.at).unwrap_or(u32::MAX),
        age_ms: now_ms.saturating_sub(operator.began_ms),
        left_ms: operator.until_ms.saturating_sub(now_ms),
        ..OperatorView::default()
    }
}

fn ended(ended: &Ended, now_ms: u64) -> OperatorView {
    OperatorView {
        left_ms: 0,
        outcome: ended.outcome.to_string(),
        why: ended.why.to_owned(),
        ..operator(&ended.operator, now_ms)
    }
}
