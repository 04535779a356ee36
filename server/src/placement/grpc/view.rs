//! `nokvpb.Placement`: the cluster as its leader sees it, for people and tools, and what they may have it do.
//! What is refused is an answer with a reason; who does not lead is an error, and the caller looks for the leader.

use std::collections::BTreeMap;

use nokv_engine::Engine;
use nokv_percolator::WaitFor;
use nokv_placement::clock::ClockReading;
use nokv_placement::regions::{RegionInfo, regions_not_spread};
use nokv_placement::schedule::{Condition, Ended, Operator};
use nokv_placement::state::{Command, HolderRecord, State, StoreRecord, seconds_left};
use nokv_proto::nokvpb::placement_server::Placement as PlacementCalls;
use nokv_proto::nokvpb::{
    ChangeAccessRequest, ChangeSnapshotRequest, ChangeStoreRequest, CreateKeyspaceRequest, CreateKeyspaceResponse,
    GetAccessRequest, GetAccessResponse, Holder, LockWaitCircle, OperatorCount, OperatorView, PlacementChangeResponse,
    ReportLockWaitsRequest, ReportLockWaitsResponse, Snapshot, StoreView, ViewRequest, ViewResponse, WhoAmIRequest,
    WhoAmIResponse,
};
use nokv_proto::pdpb::RequestHeader;
use nokv_raftstore::{RegionId, StoreId};
use nokv_transport::tls::Peer;
use tonic::{Request, Response, Status};

use super::access::Followers;
use super::replication_view;
use super::wire::change_refused;
use crate::audit::AuditedChange;
use crate::disk_space::default_reserve;
use crate::placement::leader::health::{StoreHealth, Trouble};
use crate::placement::leader::leader_state::LeaderState;
use crate::placement::{Placement, PlacementError};
use crate::service::{wait_from_wire, wait_to_wire};

/// Placement under our own name.
#[derive(Clone, Debug)]
pub struct ViewService<E: Engine>(Placement<E>, Followers);

impl<E: Engine> ViewService<E> {
    /// Serves this placement.
    pub fn new(placement: Placement<E>) -> Self {
        Self(placement, Followers::default())
    }
}

pub(crate) fn header(cluster_id: u64) -> RequestHeader {
    RequestHeader { cluster_id, ..RequestHeader::default() }
}

#[tonic::async_trait]
impl<E: Engine> PlacementCalls for ViewService<E> {
    async fn view(&self, request: Request<ViewRequest>) -> Result<Response<ViewResponse>, Status> {
        let request = request.into_inner();
        let cluster_id = self.0.check_cluster(Some(&header(request.cluster_id)))?;
        let ended_max = usize::try_from(request.ended_max).unwrap_or(usize::MAX);
        self.0.check_not_stalled()?;
        let (members, leader) = self.0.members();
        let (now_ms, reading) = (self.0.now_ms(), self.0.reading());
        let mut view = self.0.look(|leader| {
            let holders = holders(leader, reading);
            let mut view = ViewResponse { holders, ..view(leader, &self.0.inner.health.lock(), now_ms, ended_max) };
            replication_view::add(&leader.state, leader.allocator.present_ms(reading), &mut view);
            view
        })?;
        view.problems.extend(self.0.recovery_problem());
        view.problems.extend(self.0.members_problem().await);
        view.cluster_id = cluster_id;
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
        self.0.access(&request.into_inner(), &self.1).map(Response::new)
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
        let answer = self.0.change_access(request, caller.clone(), &self.1).await;
        if let (Some(audited), Some(change)) = (audited, change) {
            audited.note(&caller, &change, &answer);
        }
        answer.map(Response::new)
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

fn view(leader: &LeaderState, health: &StoreHealth, now_ms: u64, ended_max: usize) -> ViewResponse {
    let state = &leader.state;
    let (stores, troubles): (Vec<StoreView>, Vec<Option<String>>) =
        state.stores().map(|record| store(leader, health, record, now_ms)).unzip();
    let wanted = usize::try_from(state.settings().replicas).unwrap_or(usize::MAX).min(state.stores_up().count());
    let regions = state.regions();
    let without_leader = regions.iter().filter(|info| info.leader.is_none()).count() as u64;
    let lacking = regions.iter().filter(|info| info.voters().count() < wanted).count() as u64;
    let mut view = ViewResponse {
        regions: regions.len() as u64,
        regions_without_leader: without_leader,
        regions_lacking_replicas: lacking,
        operators: leader.scheduler.operators().map(|it| operator(it, now_ms)).collect(),
        ended: leader.scheduler.ended().rev().take(ended_max).map(|it| ended(it, now_ms)).collect(),
        counts: counts(leader),
        safe_point: state.safe_point(),
        cluster_version: leader.durable_version.to_string(),
        snapshots: state
            .snapshots()
            .iter()
            .map(|(name, record)| Snapshot { name: name.clone(), timestamp: record.timestamp })
            .collect(),
        stores,
        ..ViewResponse::default()
    };
    view.problems = troubles.into_iter().flatten().chain(problems(&view, gap(regions.iter()))).collect();
    view.problems.extend(majority_problem(leader, now_ms).into_iter().chain(replacement_problem(state)));
    view.problems.extend(health.inconsistencies(|region, store| {
        regions.get(RegionId(region)).is_some_and(|info| info.voters().any(|peer| peer.store_id == store.0))
    }));
    if let (uneven @ 1.., Some(label)) = (regions_not_spread(state), state.settings().location_labels.first()) {
        view.problems.push(format!("{uneven} regions are not yet evenly distributed by label {label}"));
    }
    view
}

/// Who holds the safe point back for a time, which is counted by the clock of timestamps.
fn holders(leader: &mut LeaderState, reading: ClockReading) -> Vec<Holder> {
    let present_ms = leader.allocator.present_ms(reading);
    let holder = |(name, record): (&String, &HolderRecord)| Holder {
        name: name.clone(),
        safe_point: record.safe_point,
        ttl_s: seconds_left(record.until_ms, present_ms),
    };
    leader.state.holders().iter().filter(|(_, record)| record.until_ms > present_ms).map(holder).collect()
}

fn counts(leader: &LeaderState) -> Vec<OperatorCount> {
    let count = |((kind, outcome), count): (&(_, _), &u64)| {
        let (kind, outcome): (&nokv_placement::schedule::Kind, &nokv_placement::schedule::Outcome) = (kind, outcome);
        OperatorCount { kind: kind.to_string(), outcome: outcome.to_string(), count: *count }
    };
    leader.scheduler.counts().iter().map(count).collect()
}

/// A store, and its problem if it has one.
fn store(leader: &LeaderState, health: &StoreHealth, record: &StoreRecord, now_ms: u64) -> (StoreView, Option<String>) {
    let id = record.id();
    let last = leader.scheduler.last_word(id, now_ms);
    let sums = leader.state.regions().on_store(id);
    let (drain_left, drain_from) = leader.state.drain_progress(id).unwrap_or_default();
    let heartbeat_age_ms = leader.scheduler.heartbeat_age_ms(id, now_ms);
    let trouble = health.trouble(&leader.scheduler, id, now_ms);
    let disconnected = Some(Trouble::Disconnected(heartbeat_age_ms));
    let (condition, trouble) = match (leader.scheduler.condition(&leader.state, id, now_ms), trouble) {
        (Condition::Tombstone, _) => ("gone", None),
        (Condition::Down, _) => ("down", disconnected),
        (Condition::Disconnected, _) => ("silent", disconnected),
        // Stores are often removed because they are dead; the progress of the removal stays visible.
        (Condition::Removing, trouble @ (None | Some(Trouble::NotHeardOf(_) | Trouble::Disconnected(_)))) => {
            ("leaving", trouble)
        }
        (_, Some(trouble)) => (trouble.state(), Some(trouble)),
        (_, None) => ("well", None),
    };
    let view = StoreView {
        store: Some(record.store.clone()),
        condition: condition.to_owned(),
        heartbeat_age_ms,
        capacity_bytes: last.map_or(0, |(report, _)| report.capacity_bytes),
        available_bytes: last.map_or(0, |(report, _)| report.available_bytes),
        peers: sums.peers() as u64,
        leaders: sums.leaders.len() as u64,
        bytes: sums.load_bytes,
        pending_peers: sums.pending as u64,
        drain_left,
        drain_from,
        write_bytes: sums.write_bytes,
        cost: sums.cost,
        read_bytes: sums.read_bytes,
        lookups: sums.lookups,
    };
    (view, trouble.map(|trouble| trouble.describe(id, condition)))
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

/// Whether there are keys that no known region holds.
fn gap<'a>(regions: impl Iterator<Item = &'a RegionInfo>) -> bool {
    let mut bounds: Vec<_> = regions.map(RegionInfo::bounds).collect();
    bounds.sort_unstable();
    let joined = bounds.windows(2).all(|pair| matches!(pair, [left, right] if left.1 == right.0));
    let ends = bounds.first().zip(bounds.last()).is_some_and(|(first, last)| first.0.is_empty() && last.1.is_empty());
    !joined || !ends
}

/// Regions of which at least half of the voters are on disconnected or removed stores.
fn majority_problem(leader: &LeaderState, now_ms: u64) -> Option<String> {
    let is_missing = |store: &StoreId| {
        let condition = leader.scheduler.condition(&leader.state, *store, now_ms);
        matches!(condition, Condition::Tombstone | Condition::Down | Condition::Disconnected)
    };
    let missing: Vec<StoreId> = leader.state.stores().map(StoreRecord::id).filter(is_missing).collect();
    let lacks_majority = |info: &&RegionInfo| {
        let absent = info.voters().filter(|peer| missing.contains(&StoreId(peer.store_id))).count();
        absent > 0 && absent * 2 >= info.voters().count()
    };
    let count = leader.state.regions().iter().filter(lacks_majority).count();
    (count > 0).then(|| {
        format!(
            "{count} regions have no majority and are unavailable; start the missing nodes, or see `nokv recover \
             --help` if they are permanently lost"
        )
    })
}

/// A recovered cluster has fewer stores than before, and too few for its replicas.
fn replacement_problem(state: &State) -> Option<String> {
    let fence = state.recovery().fence.as_ref()?;
    let before = fence.lost.len() + fence.surviving_store_ids.len();
    let wanted = usize::try_from(state.settings().replicas).unwrap_or(usize::MAX).min(before);
    let stores = state.stores_up().count();
    (stores < wanted).then(|| {
        format!("regions have at most {stores} of {wanted} replicas after the recovery; add nodes with --join")
    })
}

fn problems(view: &ViewResponse, gap: bool) -> Vec<String> {
    let mut problems = Vec::new();
    for store in &view.stores {
        let id = store.store.as_ref().map_or(0, |store| store.id);
        if store.condition != "gone" && store.available_bytes < default_reserve(store.capacity_bytes) {
            problems.push(format!("store {id}: its disk is almost full"));
        }
    }
    if view.regions_without_leader > 0 {
        problems.push(format!("{} regions have no known leader", view.regions_without_leader));
    }
    if view.regions_lacking_replicas > 0 {
        problems.push(format!("{} regions have too few replicas", view.regions_lacking_replicas));
    }
    if gap {
        problems.push("some key ranges are not covered by any known region".to_owned());
    }
    problems
}
