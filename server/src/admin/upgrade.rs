//! A store's part in finishing an upgrade. Placement's leader makes the calls: `placement/leader/upgrade.rs`.
//! The request names the store and its cluster, because another node may have taken over the address.

use nokv_engine::Engine;
use nokv_proto::nokvpb::upgrade_store_request::Step;
use nokv_proto::nokvpb::{UpgradeStoreRequest, UpgradeStoreResponse};
use nokv_proto::version::{RELEASE, Version};
use nokv_raftstore::{ClusterVersion, Raftstore};
use tonic::Status;

use super::StoreHandshake;

/// Executes one step, and reports this node's release.
pub(crate) async fn upgrade_store<E: Engine>(
    raftstore: Raftstore<E>,
    handshake: &StoreHandshake<E>,
    request: UpgradeStoreRequest,
) -> Result<UpgradeStoreResponse, Status> {
    let me = handshake.ident();
    if (request.cluster_id, request.store_id) != (me.cluster, me.store.0) {
        return Err(Status::failed_precondition(format!("this is store {} of cluster {}", me.store, me.cluster)));
    }
    let step = Step::try_from(request.step).map_err(|_| Status::invalid_argument("unknown upgrade step"))?;
    let version = Version::parse(&request.version).ok_or_else(|| Status::invalid_argument("invalid version"))?;
    let done = crate::blocking::run(move || match step {
        Step::Report => Ok(()),
        Step::Fence => ClusterVersion::fence(raftstore.engine(), version),
        Step::Activate => raftstore.cluster_version().raise(raftstore.engine(), version),
    });
    let done = done.await.map_err(|_| Status::unavailable("the node is shutting down"))?;
    done.map_err(|error| Status::failed_precondition(error.to_string()))?;
    Ok(UpgradeStoreResponse { release: RELEASE.to_owned() })
}
