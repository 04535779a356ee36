//! Garbage collection as PD's newer clients see it: a safe point for transactions, one for the data behind it, and
//! barriers that hold them back. Here both safe points are one, and it is the whole cluster's: keyspaces have none of
//! their own. A barrier is what older clients call a service safe point; named snapshots are shown as barriers, too.
//!
//! The safe point also rises by itself. So a target that it has passed already is no error, as it is with PD: what the
//! caller wants is so.

use nokv_engine::Engine;
use nokv_placement::state::{
    Command, HolderRecord, KEYSPACE_ID_MAX, KeyspaceRef, Refusal, Reply, ServiceSafePoint, seconds_left,
};
use nokv_proto::pdpb::*;
use tonic::Status;

use super::holds::{in_keyspace, seen_from_keyspace};
use super::wire::{header, refusal, refusal_in_header};
use crate::placement::{Placement, PlacementError};

/// The data outside of all keyspaces; any id that no keyspace can have means the same.
const NO_KEYSPACE: u32 = u32::MAX;
/// Service of older clients whose safe point is the one that they collect at: no barrier.
const GC_WORKER: &str = "gc_worker";
/// What the names of global barriers begin with among the holders.
const GLOBAL: &str = "global/";

/// An answer, or the header of a refusal.
type Answer<T> = Result<Result<T, ResponseHeader>, Status>;

fn keyspace_of(scope: Option<KeyspaceScope>) -> u32 {
    scope.map_or(NO_KEYSPACE, |scope| scope.keyspace_id.unwrap_or_default())
}

/// Answers with what was found, or with the refusal's header alone.
macro_rules! answer {
    ($outcome:expr, $cluster:ident, $response:ident { $($field:ident: $value:expr),* }, $found:pat) => {
        match $outcome {
            Ok($found) => $response { header: Some(header($cluster)), $($field: $value),* },
            Err(refused) => $response { header: Some(refused), ..$response::default() },
        }
    };
}

impl<E: Engine> Placement<E> {
    /// Whether a keyspace is there, or none was named.
    pub(crate) fn check_scope(&self, cluster_id: u64, keyspace: u32) -> Answer<()> {
        let keyspace = KeyspaceRef::Id(keyspace);
        let is_known = matches!(keyspace, KeyspaceRef::Id(id) if id > KEYSPACE_ID_MAX)
            || self.look(|leader| leader.state.keyspace(&keyspace).is_some())?;
        Ok(is_known.then_some(()).ok_or_else(|| refusal(cluster_id, &Refusal::KeyspaceNotFound(keyspace))))
    }

    /// Only who collects for the whole cluster moves its safe point.
    fn check_collector(&self, cluster_id: u64, keyspace: u32) -> Answer<()> {
        if keyspace > KEYSPACE_ID_MAX {
            return Ok(Ok(()));
        }
        let why = Refusal::Wrong("per-keyspace safe points are not supported; omit the keyspace");
        Ok(self.check_scope(cluster_id, keyspace)?.and(Err(refusal(cluster_id, &why))))
    }

    /// Where the safe point stood, and where it stands after it was asked to rise.
    pub(crate) async fn advance(&self, cluster_id: u64, keyspace: u32, target: u64) -> Answer<(u64, u64)> {
        if let Err(refused) = self.check_collector(cluster_id, keyspace)? {
            return Ok(Err(refused));
        }
        let old = self.look(|leader| leader.state.safe_point())?;
        let raised = self.raise_safe_point(target).await.map(|new| (old, new));
        refusal_in_header(cluster_id, raised)
    }

    pub(crate) async fn advance_txn_safe_point(
        &self,
        request: AdvanceTxnSafePointRequest,
    ) -> Result<AdvanceTxnSafePointResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let advanced = self.advance(cluster_id, keyspace_of(request.keyspace_scope), request.target).await?;
        let is_blocked = advanced.as_ref().is_ok_and(|(_, new)| *new < request.target);
        let blocker = if is_blocked { self.least_holder()? } else { String::new() };
        Ok(answer!(
            advanced,
            cluster_id,
            AdvanceTxnSafePointResponse {
                old_txn_safe_point: old,
                new_txn_safe_point: new,
                blocker_description: blocker
            },
            (old, new)
        ))
    }

    fn least_holder(&self) -> Result<String, PlacementError> {
        let reading = self.reading();
        self.look(|leader| {
            let ServiceSafePoint { holder, safe_point, .. } =
                leader.state.least_holder(leader.allocator.lock().present_ms(reading));
            format!("{holder} reads at {safe_point}")
        })
    }

    /// It follows the safe point of transactions by itself, and cannot pass it.
    pub(crate) async fn advance_gc_safe_point(
        &self,
        request: AdvanceGcSafePointRequest,
    ) -> Result<AdvanceGcSafePointResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let checked = self.check_collector(cluster_id, keyspace_of(request.keyspace_scope))?;
        let safe_point = self.look(|leader| leader.state.safe_point())?;
        let too_far = Refusal::Wrong(
            "the GC safe point cannot exceed the transaction safe point; advance the transaction safe point first",
        );
        let is_below = (request.target <= safe_point).then_some(()).ok_or_else(|| refusal(cluster_id, &too_far));
        Ok(answer!(
            checked.and(is_below),
            cluster_id,
            AdvanceGcSafePointResponse { old_gc_safe_point: safe_point, new_gc_safe_point: safe_point },
            ()
        ))
    }

    /// Sets a barrier, or removes it if its lifetime is 0; the one that stood there before.
    async fn set_barrier(
        &self,
        cluster_id: u64,
        keyspace: u32,
        wanted: &GcBarrierInfo,
    ) -> Answer<Option<GcBarrierInfo>> {
        let refuse = |why| Ok(Err(refusal(cluster_id, &why)));
        let GcBarrierInfo { barrier_id, barrier_ts, ttl_seconds } = wanted.clone();
        if barrier_id == GC_WORKER {
            return refuse(Refusal::Wrong(
                "the barrier id gc_worker is reserved for the garbage collection of older clients",
            ));
        }
        if barrier_id == GLOBAL {
            return refuse(Refusal::Wrong("the barrier id must not be empty"));
        }
        let (holder, reading) = (in_keyspace(keyspace, &barrier_id), self.reading());
        let before = self.look(|leader| {
            let present_ms = leader.allocator.lock().present_ms(reading);
            let known = leader.state.holders().get(&holder).filter(|record| record.until_ms > present_ms);
            known.map(|record| barrier(barrier_id.clone(), record, present_ms))
        })?;
        let command = Command::HoldSafePoint { holder, safe_point: barrier_ts, ttl_s: ttl_seconds };
        match self.answer(cluster_id, command).await? {
            Ok(Reply::Holder(least)) if ttl_seconds > 0 && least.safe_point > barrier_ts => {
                refuse(Refusal::BelowSafePoint { asked: barrier_ts, safe_point: least.safe_point })
            }
            Ok(_) => Ok(Ok(before)),
            Err(refused) => Ok(Err(refused)),
        }
    }

    /// Sets a barrier that stands for a time.
    async fn put_barrier(&self, cluster_id: u64, keyspace: u32, wanted: GcBarrierInfo) -> Answer<GcBarrierInfo> {
        if wanted.ttl_seconds <= 0 {
            return Ok(Err(refusal(cluster_id, &Refusal::Wrong("the TTL of a barrier must be at least 1 second"))));
        }
        Ok(self.set_barrier(cluster_id, keyspace, &wanted).await?.map(|_| wanted))
    }

    pub(crate) async fn set_gc_barrier(&self, request: SetGcBarrierRequest) -> Result<SetGcBarrierResponse, Status> {
        let SetGcBarrierRequest { header: claims, keyspace_scope, barrier_id, barrier_ts, ttl_seconds } = request;
        let cluster_id = self.check_cluster(claims.as_ref())?;
        let keyspace = keyspace_of(keyspace_scope);
        let set = match self.check_scope(cluster_id, keyspace)? {
            Ok(()) => {
                self.put_barrier(cluster_id, keyspace, GcBarrierInfo { barrier_id, barrier_ts, ttl_seconds }).await?
            }
            Err(refused) => Err(refused),
        };
        Ok(answer!(set, cluster_id, SetGcBarrierResponse { new_barrier_info: Some(set) }, set))
    }

    pub(crate) async fn delete_gc_barrier(
        &self,
        request: DeleteGcBarrierRequest,
    ) -> Result<DeleteGcBarrierResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let keyspace = keyspace_of(request.keyspace_scope);
        let gone = match self.check_scope(cluster_id, keyspace)? {
            Ok(()) => {
                let none = GcBarrierInfo { barrier_id: request.barrier_id, ..GcBarrierInfo::default() };
                self.set_barrier(cluster_id, keyspace, &none).await?
            }
            Err(refused) => Err(refused),
        };
        Ok(answer!(gone, cluster_id, DeleteGcBarrierResponse { deleted_barrier_info: gone }, gone))
    }

    pub(crate) async fn set_global_gc_barrier(
        &self,
        request: SetGlobalGcBarrierRequest,
    ) -> Result<SetGlobalGcBarrierResponse, Status> {
        let SetGlobalGcBarrierRequest { header: claims, barrier_id, barrier_ts, ttl_seconds } = request;
        let cluster_id = self.check_cluster(claims.as_ref())?;
        let wanted = GcBarrierInfo { barrier_id: format!("{GLOBAL}{barrier_id}"), barrier_ts, ttl_seconds };
        let set = self.put_barrier(cluster_id, NO_KEYSPACE, wanted).await?;
        Ok(answer!(set, cluster_id, SetGlobalGcBarrierResponse { new_barrier_info: global(set) }, set))
    }

    pub(crate) async fn delete_global_gc_barrier(
        &self,
        request: DeleteGlobalGcBarrierRequest,
    ) -> Result<DeleteGlobalGcBarrierResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let barrier_id = format!("{GLOBAL}{}", request.barrier_id);
        let gone = self
            .set_barrier(cluster_id, NO_KEYSPACE, &GcBarrierInfo { barrier_id, ..GcBarrierInfo::default() })
            .await?;
        Ok(answer!(
            gone,
            cluster_id,
            DeleteGlobalGcBarrierResponse { deleted_barrier_info: gone.and_then(global) },
            gone
        ))
    }

    /// The safe point, with all barriers; the second list is of global ones.
    fn gc_state(&self) -> Result<(GcState, Vec<GlobalGcBarrierInfo>), PlacementError> {
        let reading = self.reading();
        self.look(|leader| {
            let (state, present_ms) = (&leader.state, leader.allocator.lock().present_ms(reading));
            let standing = state.holders().iter().filter(|(_, record)| record.until_ms > present_ms);
            let all: Vec<_> = standing.map(|(name, record)| barrier(name.clone(), record, present_ms)).collect();
            let snapshots = state.snapshots().iter().map(|(name, snapshot)| GcBarrierInfo {
                barrier_id: format!("snapshot {name}"),
                barrier_ts: snapshot.timestamp,
                ttl_seconds: i64::MAX,
            });
            let is_own = |it: &&GcBarrierInfo| it.barrier_id != GC_WORKER && !it.barrier_id.starts_with(GLOBAL);
            let safe_point = state.safe_point();
            let gc_state = GcState {
                keyspace_scope: Some(KeyspaceScope { keyspace_id: Some(NO_KEYSPACE) }),
                is_keyspace_level_gc: false,
                txn_safe_point: safe_point,
                gc_safe_point: safe_point,
                gc_barriers: all.iter().filter(is_own).cloned().chain(snapshots).collect(),
            };
            (gc_state, all.into_iter().filter_map(global).collect())
        })
    }

    pub(crate) async fn get_gc_state(&self, request: GetGcStateRequest) -> Result<GetGcStateResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let keyspace = keyspace_of(request.keyspace_scope);
        if let Err(refused) = self.check_scope(cluster_id, keyspace)? {
            return Ok(GetGcStateResponse { header: Some(refused), ..GetGcStateResponse::default() });
        }
        let (mut state, barriers) = self.gc_state()?;
        self.note_safe_point_poll();
        for barrier in &mut state.gc_barriers {
            barrier.barrier_id = seen_from_keyspace(keyspace, &barrier.barrier_id);
        }
        if request.exclude_gc_barriers {
            state.gc_barriers.clear();
        }
        let global_gc_barriers = request.include_global_gc_barriers.then_some(GlobalGcBarriersInfo { barriers });
        Ok(GetGcStateResponse { header: Some(header(cluster_id)), gc_state: Some(state), global_gc_barriers })
    }

    pub(crate) async fn get_all_keyspaces_gc_states(
        &self,
        request: GetAllKeyspacesGcStatesRequest,
    ) -> Result<GetAllKeyspacesGcStatesResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let (mut state, mut global_gc_barriers) = self.gc_state()?;
        if request.exclude_gc_barriers {
            state.gc_barriers.clear();
        }
        if request.exclude_global_gc_barriers {
            global_gc_barriers.clear();
        }
        let header = Some(header(cluster_id));
        Ok(GetAllKeyspacesGcStatesResponse { header, gc_states: vec![state], global_gc_barriers })
    }
}

fn barrier(barrier_id: String, record: &HolderRecord, now_ms: u64) -> GcBarrierInfo {
    let ttl_seconds = seconds_left(record.until_ms, now_ms);
    GcBarrierInfo { barrier_id, barrier_ts: record.safe_point, ttl_seconds }
}

/// A global barrier without what distinguishes its name here; `None` = it is none.
fn global(barrier: GcBarrierInfo) -> Option<GlobalGcBarrierInfo> {
    let barrier_id = barrier.barrier_id.strip_prefix(GLOBAL)?.to_owned();
    Some(GlobalGcBarrierInfo { barrier_id, barrier_ts: barrier.barrier_ts, ttl_seconds: barrier.ttl_seconds })
}
