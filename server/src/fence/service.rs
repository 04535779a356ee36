//! The service `nokvpb.RecoveryFence`.
//! The router has checked the caller's rights and written the audit record.

use nokv_engine::Engine;
use nokv_proto::nokvpb::recovery_fence_server::{RecoveryFence, RecoveryFenceServer};
use nokv_proto::nokvpb::{
    ChangeRecoveryRequest, ChangeRecoveryResponse, Fence, InspectStoreRequest, InstallFenceRequest, StoreInspection,
};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::StoreDisk;
use super::announce::{learn, own_fence};
use crate::admin::StoreHandshake;
use crate::placement::{Placement, PlacementError};

/// One node's side of the fence.
#[derive(Debug)]
pub struct FenceService<E: Engine> {
    handshake: StoreHandshake<E>,
    disk: StoreDisk<E>,
    placement: Option<Placement<E>>,
}

impl<E: Engine> FenceService<E> {
    /// The service of a store, and of placement if the node hosts it.
    pub fn routes(handshake: StoreHandshake<E>, disk: StoreDisk<E>, placement: Option<Placement<E>>) -> Routes {
        Routes::new(RecoveryFenceServer::new(Self { handshake, disk, placement }))
    }
}

#[tonic::async_trait]
impl<E: Engine> RecoveryFence for FenceService<E> {
    async fn inspect_store(&self, request: Request<InspectStoreRequest>) -> Result<Response<StoreInspection>, Status> {
        let (disk, with_watermarks) = (self.disk.clone(), request.get_ref().with_watermarks);
        let inspected = crate::blocking::run(move || disk.inspect(with_watermarks)).await;
        let inspected = inspected.map_err(|error| Status::internal(error.to_string()))?;
        inspected.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }

    async fn install_fence(&self, request: Request<InstallFenceRequest>) -> Result<Response<Fence>, Status> {
        let InstallFenceRequest { store_id, fence } = request.into_inner();
        let (me, fence) = (self.handshake.ident(), fence.unwrap_or_default());
        if me.cluster == 0 || (fence.cluster_id, store_id) != (me.cluster, me.store.0) {
            return Err(Status::failed_precondition(format!("this is store {} of cluster {}", me.store, me.cluster)));
        }
        if fence.lost.iter().any(|lost| lost.store_id == store_id) {
            return Err(Status::invalid_argument(format!("store {store_id} is named as lost, but is running")));
        }
        let number = fence.number;
        learn(&self.handshake, fence).await?;
        let fence = own_fence(&self.handshake);
        if fence.number != number {
            return Err(Status::failed_precondition(format!("another recovery has begun (number {})", fence.number)));
        }
        Ok(Response::new(fence))
    }

    async fn exchange_fence(&self, request: Request<Fence>) -> Result<Response<Fence>, Status> {
        let cluster_id = request.get_ref().cluster_id;
        if cluster_id != self.handshake.ident().cluster {
            return Err(Status::failed_precondition(format!("this node does not belong to cluster {cluster_id}")));
        }
        learn(&self.handshake, request.into_inner()).await?;
        Ok(Response::new(own_fence(&self.handshake)))
    }

    async fn change_recovery(
        &self,
        request: Request<ChangeRecoveryRequest>,
    ) -> Result<Response<ChangeRecoveryResponse>, Status> {
        let placement = self.placement.as_ref().ok_or(PlacementError::NotLeader)?;
        placement.change_recovery(request.into_inner()).await.map(Response::new)
    }
}
