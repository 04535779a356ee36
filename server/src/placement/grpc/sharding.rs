//! `nokvpb.Sharding`: a client has created a sharded space, and waits for its regions.
//! Any user may call it; `leader/shards.rs` says why that is safe.

use nokv_engine::Engine;
use nokv_proto::nokvpb::sharding_server::Sharding;
use nokv_proto::nokvpb::{SpreadSpaceRequest, SpreadSpaceResponse};
use tonic::{Request, Response, Status};

use super::view::header;
use crate::placement::Placement;

/// Serves a placement.
#[derive(Clone, Debug)]
pub(crate) struct ShardingService<E: Engine>(pub(crate) Placement<E>);

#[tonic::async_trait]
impl<E: Engine> Sharding for ShardingService<E> {
    async fn spread_space(
        &self,
        request: Request<SpreadSpaceRequest>,
    ) -> Result<Response<SpreadSpaceResponse>, Status> {
        let SpreadSpaceRequest { cluster_id, directory_key } = request.into_inner();
        self.0.check_cluster(Some(&header(cluster_id)))?;
        Ok(Response::new(SpreadSpaceResponse { is_splitting: self.0.spread_space(directory_key).await? }))
    }
}
