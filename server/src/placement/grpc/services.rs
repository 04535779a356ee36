//! `pdpb.PD` and TinyKV's `schedulerpb.Scheduler`: one table of calls, which both serve from the same functions.
//! What is in neither part of the table is answered "unimplemented", with the call's name.

use nokv_engine::Engine;
use nokv_proto::pdpb::pd_server::Pd;
use nokv_proto::pdpb::*;
use nokv_proto::schedulerpb::scheduler_server::Scheduler;
use nokv_raftstore::StoreId;
use nokv_raftstore::marks::StandbyState;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use super::heartbeats::Answers;
use crate::placement::Placement;
use crate::service::ScopeSource;

/// The header by which a store sends the number that its directory keeps.
pub const DIRECTORY_HEADER: &str = "nokv-directory";
/// In `PutStore`: the receipt on the store's disk. In the response: its next one, or 0 if it has shown a higher one.
pub(crate) const RECEIPT_HEADER: &str = "nokv-receipt";
/// The store has had that response, so its disk is an old copy.
pub(crate) const OLD_DISK_HEADER: &str = "nokv-old-disk";
/// In that response, and in that to a store's heartbeat: placement is on old disks, so no store may serve.
pub(crate) const OLD_PLACEMENT_HEADER: &str = "nokv-old-placement";
/// For a store that has had an old disk: the epoch of the standby mark that its regions should have.
pub(crate) const MARK_HEADERS: [(StandbyState, &str); 3] = [
    (StandbyState::Open, "nokv-open-epoch"),
    (StandbyState::Draining, "nokv-draining-epoch"),
    (StandbyState::Standby, "nokv-standby-epoch"),
];
pub(crate) const OPENED_AT_HEADER: &str = "nokv-opened-at";

/// Placement under PD's name.
#[derive(Clone, Debug)]
pub struct PdService<E: Engine>(Placement<E>, ScopeSource);

/// Placement under TinyKV's name.
#[derive(Clone, Debug)]
pub struct SchedulerService<E: Engine>(Placement<E>);

impl<E: Engine> PdService<E> {
    /// Serves this placement. Requests that are passed to it directly are unrestricted.
    pub fn new(placement: Placement<E>) -> Self {
        Self(placement, ScopeSource::Owner)
    }

    /// The same on a node's port, where a request that was not admitted is refused.
    pub(crate) fn behind_admission(self) -> Self {
        Self(self.0, ScopeSource::Admission)
    }
}

impl<E: Engine> SchedulerService<E> {
    /// Serves this placement.
    pub fn new(placement: Placement<E>) -> Self {
        Self(placement)
    }
}

type Answered<T> = Result<Response<T>, Status>;

/// The number in the header `name`.
pub(crate) fn number_in(headers: &MetadataMap, name: &str) -> Option<u64> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

fn with_newer_store<T>(mut response: Response<T>, newer: Option<StoreId>) -> Response<T> {
    if let Some(store) = newer {
        response.metadata_mut().insert(OLD_PLACEMENT_HEADER, store.0.into());
    }
    response
}

/// `PutStore`, with NoKV's headers.
async fn register<E: Engine>(
    placement: &Placement<E>,
    request: Request<PutStoreRequest>,
) -> Answered<PutStoreResponse> {
    let (headers, _, request) = request.into_parts();
    let store = StoreId(request.store.as_ref().map_or(0, |store| store.id));
    let response = placement.put_store(request, number_in(&headers, DIRECTORY_HEADER).unwrap_or(0)).await?;
    let is_accepted = response.header.as_ref().is_some_and(|header| header.error.is_none());
    let mut response = Response::new(response);
    if let Some(kept) = number_in(&headers, RECEIPT_HEADER).filter(|_| is_accepted) {
        let is_old = headers.contains_key(OLD_DISK_HEADER);
        let next = placement.with_state(move |state, batch| {
            if is_old {
                state.note_old_disk(store, kept, batch);
            }
            (state.show_receipt(store, kept, batch), state.mark_for_old_disk(store), state.newer_store())
        });
        let (next, mark, newer) = next.await?;
        response = with_newer_store(response, newer);
        response.metadata_mut().insert(RECEIPT_HEADER, next.unwrap_or(0).into());
        if let Some(mark) = mark
            && let Some((_, name)) = MARK_HEADERS.into_iter().find(|it| it.0 == mark.state)
        {
            response.metadata_mut().insert(name, mark.epoch.into());
            response.metadata_mut().insert(OPENED_AT_HEADER, mark.opened_at.into());
        }
    }
    Ok(response)
}

/// One of the two services: the calls that both have, and what is its own.
macro_rules! service {
    ($trait:ident for $service:ident { $($call:ident($question:ty) -> $answer:ty;)* } $($own:tt)*) => {
        #[tonic::async_trait]
        impl<E: Engine> $trait for $service<E> {
            type TsoStream = Answers<TsoResponse>;
            type RegionHeartbeatStream = Answers<RegionHeartbeatResponse>;

            async fn tso(&self, request: Request<Streaming<TsoRequest>>) -> Answered<Self::TsoStream> {
                Ok(Response::new(self.0.clone().tso_stream(request.into_inner())))
            }

            async fn region_heartbeat(
                &self,
                request: Request<Streaming<RegionHeartbeatRequest>>,
            ) -> Answered<Self::RegionHeartbeatStream> {
                Ok(Response::new(self.0.clone().region_heartbeats(request.into_inner())))
            }

            async fn put_store(&self, request: Request<PutStoreRequest>) -> Answered<PutStoreResponse> {
                register(&self.0, request).await
            }

            async fn store_heartbeat(
                &self,
                request: Request<StoreHeartbeatRequest>,
            ) -> Answered<StoreHeartbeatResponse> {
                let response = Response::new(self.0.store_heartbeat(request.into_inner()).await?);
                Ok(with_newer_store(response, self.0.look(|leader| leader.state.newer_store())?))
            }

            async fn put_cluster_config(
                &self,
                request: Request<PutClusterConfigRequest>,
            ) -> Answered<PutClusterConfigResponse> {
                self.0.put_cluster_config(request).await.map(Response::new)
            }

            $(async fn $call(&self, request: Request<$question>) -> Answered<$answer> {
                self.0.$call(request.into_inner()).await.map(Response::new)
            })*

            $($own)*
        }
    };
}

/// Hands the calls to both services: those of both, and those of PD alone, served and not.
macro_rules! serve {
    (
        both { $($both:tt)* }
        pd { $($pd_call:ident($pd_question:ty) -> $pd_answer:ty;)* }
        absent { $($absent:ident($absent_question:ty) -> $absent_answer:ty;)* }
    ) => {
        service! { Scheduler for SchedulerService { $($both)* } }
        service! { Pd for PdService { $($both)* }
            type QueryRegionStream = Answers<QueryRegionResponse>;
            type WatchGlobalConfigStream = Answers<WatchGlobalConfigResponse>;
            type WatchGCSafePointV2Stream = Answers<WatchGcSafePointV2Response>;

            async fn query_region(
                &self,
                request: Request<Streaming<QueryRegionRequest>>,
            ) -> Answered<Self::QueryRegionStream> {
                Ok(Response::new(self.0.clone().query_regions(request.into_inner())))
            }

            async fn watch_global_config(
                &self,
                request: Request<WatchGlobalConfigRequest>,
            ) -> Answered<Self::WatchGlobalConfigStream> {
                self.0.watch_global_config(&request.into_inner()).map(Response::new)
            }

            async fn update_service_gc_safe_point(
                &self,
                request: Request<UpdateServiceGcSafePointRequest>,
            ) -> Answered<UpdateServiceGcSafePointResponse> {
                let scope = self.1.scope_of(&request)?;
                self.0.update_service_gc_safe_point(&scope, request.into_inner()).await.map(Response::new)
            }

            async fn watch_gc_safe_point_v2(
                &self,
                _: Request<WatchGcSafePointV2Request>,
            ) -> Answered<Self::WatchGCSafePointV2Stream> {
                Err(Status::unimplemented("watch_gc_safe_point_v2 is not supported"))
            }

            async fn report_buckets(
                &self,
                _: Request<Streaming<ReportBucketsRequest>>,
            ) -> Answered<ReportBucketsResponse> {
                Err(Status::unimplemented("report_buckets is not supported"))
            }

            $(async fn $pd_call(&self, request: Request<$pd_question>) -> Answered<$pd_answer> {
                self.0.$pd_call(request.into_inner()).await.map(Response::new)
            })*
            $(async fn $absent(&self, _: Request<$absent_question>) -> Answered<$absent_answer> {
                Err(Status::unimplemented(concat!(stringify!($absent), " is not supported")))
            })*
        }
    };
}

serve! {
    both {
        get_members(GetMembersRequest) -> GetMembersResponse;
        bootstrap(BootstrapRequest) -> BootstrapResponse;
        is_bootstrapped(IsBootstrappedRequest) -> IsBootstrappedResponse;
        alloc_id(AllocIdRequest) -> AllocIdResponse;
        get_store(GetStoreRequest) -> GetStoreResponse;
        get_all_stores(GetAllStoresRequest) -> GetAllStoresResponse;
        get_region(GetRegionRequest) -> GetRegionResponse;
        get_prev_region(GetRegionRequest) -> GetRegionResponse;
        get_region_by_id(GetRegionByIdRequest) -> GetRegionResponse;
        scan_regions(ScanRegionsRequest) -> ScanRegionsResponse;
        ask_split(AskSplitRequest) -> AskSplitResponse;
        get_cluster_config(GetClusterConfigRequest) -> GetClusterConfigResponse;
        get_gc_safe_point(GetGcSafePointRequest) -> GetGcSafePointResponse;
        update_gc_safe_point(UpdateGcSafePointRequest) -> UpdateGcSafePointResponse;
        get_operator(GetOperatorRequest) -> GetOperatorResponse;
        scatter_region(ScatterRegionRequest) -> ScatterRegionResponse;
    }
    pd {
        get_cluster_info(GetClusterInfoRequest) -> GetClusterInfoResponse;
        get_min_ts(GetMinTsRequest) -> GetMinTsResponse;
        batch_scan_regions(BatchScanRegionsRequest) -> BatchScanRegionsResponse;
        ask_batch_split(AskBatchSplitRequest) -> AskBatchSplitResponse;
        report_split(ReportSplitRequest) -> ReportSplitResponse;
        report_batch_split(ReportBatchSplitRequest) -> ReportBatchSplitResponse;
        split_regions(SplitRegionsRequest) -> SplitRegionsResponse;
        split_and_scatter_regions(SplitAndScatterRegionsRequest) -> SplitAndScatterRegionsResponse;
        is_snapshot_recovering(IsSnapshotRecoveringRequest) -> IsSnapshotRecoveringResponse;
        set_external_timestamp(SetExternalTimestampRequest) -> SetExternalTimestampResponse;
        get_external_timestamp(GetExternalTimestampRequest) -> GetExternalTimestampResponse;
        store_global_config(StoreGlobalConfigRequest) -> StoreGlobalConfigResponse;
        load_global_config(LoadGlobalConfigRequest) -> LoadGlobalConfigResponse;
        get_gc_safe_point_v2(GetGcSafePointV2Request) -> GetGcSafePointV2Response;
        update_gc_safe_point_v2(UpdateGcSafePointV2Request) -> UpdateGcSafePointV2Response;
        update_service_safe_point_v2(UpdateServiceSafePointV2Request) -> UpdateServiceSafePointV2Response;
        get_all_gc_safe_point_v2(GetAllGcSafePointV2Request) -> GetAllGcSafePointV2Response;
        advance_gc_safe_point(AdvanceGcSafePointRequest) -> AdvanceGcSafePointResponse;
        advance_txn_safe_point(AdvanceTxnSafePointRequest) -> AdvanceTxnSafePointResponse;
        set_gc_barrier(SetGcBarrierRequest) -> SetGcBarrierResponse;
        delete_gc_barrier(DeleteGcBarrierRequest) -> DeleteGcBarrierResponse;
        set_global_gc_barrier(SetGlobalGcBarrierRequest) -> SetGlobalGcBarrierResponse;
        delete_global_gc_barrier(DeleteGlobalGcBarrierRequest) -> DeleteGlobalGcBarrierResponse;
        get_gc_state(GetGcStateRequest) -> GetGcStateResponse;
        get_all_keyspaces_gc_states(GetAllKeyspacesGcStatesRequest) -> GetAllKeyspacesGcStatesResponse;
    }
    absent {
        report_min_resolved_ts(ReportMinResolvedTsRequest) -> ReportMinResolvedTsResponse;
    }
}
