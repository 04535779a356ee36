//! `nokvpb.Confirmation`: which commits may be acknowledged in semi-synchronous replication.
//! Only placement's leader answers.

use nokv_engine::Engine;
use nokv_proto::nokvpb::confirmation_server::Confirmation;
use nokv_proto::nokvpb::{ConfirmationRequest, ConfirmationResponse};
use tonic::{Request, Response, Status};

use crate::placement::Placement;

/// The service.
#[derive(Clone, Debug)]
pub(crate) struct ConfirmationService<E: Engine>(pub(crate) Placement<E>);

#[tonic::async_trait]
impl<E: Engine> Confirmation for ConfirmationService<E> {
    async fn get_confirmation(
        &self,
        request: Request<ConfirmationRequest>,
    ) -> Result<Response<ConfirmationResponse>, Status> {
        Ok(Response::new(self.0.confirmation(request.into_inner()).await?))
    }
}
