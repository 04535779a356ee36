//! The service `pb.PD`, which NoKV's client in Go asks where a key is, for timestamps and for ids.
//! Any node serves it: whoever leads placement is asked.

use nokv_client::{OracleError, PlacementLink, PlacementOracle, TimestampOracle as _};
use nokv_percolator::Key;
use nokv_proto::pb;
use nokv_proto::pb::pd_server::Pd;
use nokv_proto::pdpb::GetRegionRequest;
use tonic::{Request, Response, Status};

use super::messages;
use crate::pd_client::PlacementIds;

/// Answers for placement.
#[derive(Debug)]
pub struct GoPlacementService {
    link: PlacementLink,
    ids: PlacementIds,
    oracle: PlacementOracle,
}

impl GoPlacementService {
    /// The service that asks whoever `link` finds.
    pub fn new(link: PlacementLink) -> Self {
        Self { ids: PlacementIds::new(link.clone()), oracle: PlacementOracle::distinct(link.clone()), link }
    }
}

type Answered<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Pd for GoPlacementService {
    async fn get_region_by_key(
        &self,
        request: Request<pb::GetRegionByKeyRequest>,
    ) -> Answered<pb::GetRegionByKeyResponse> {
        let region_key = Key::encode(&request.into_inner().key).into_encoded();
        let found = self.link.ask(|leader| {
            let request = GetRegionRequest {
                header: Some(leader.header()),
                region_key: region_key.clone(),
                ..Default::default()
            };
            async move { leader.client().get_region(request).await }
        });
        let found = found.await?;
        let leader = found.leader;
        let region = found.region.and_then(|region| messages::region(region, leader));
        let not_found = region.is_none();
        Ok(Response::new(pb::GetRegionByKeyResponse { region, not_found }))
    }

    async fn alloc_id(&self, request: Request<pb::AllocIdRequest>) -> Answered<pb::AllocIdResponse> {
        let (first_id, count) = self.ids.draw(count(request.into_inner().count)?).await?;
        Ok(Response::new(pb::AllocIdResponse { first_id, count: count.into() }))
    }

    async fn tso(&self, request: Request<pb::TsoRequest>) -> Answered<pb::TsoResponse> {
        let count = count(request.into_inner().count)?;
        match self.oracle.timestamps(count).await {
            Ok(first) => Ok(Response::new(pb::TsoResponse { timestamp: first.0, count: u64::from(count) })),
            Err(OracleError::Unavailable(text)) => Err(Status::unavailable(text)),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }
}

/// How many are asked for; the client asks for at least one.
fn count(count: u64) -> Result<u32, Status> {
    match u32::try_from(count) {
        Ok(count) if count > 0 => Ok(count),
        _ => Err(Status::invalid_argument(format!("invalid count {count}: must be between 1 and {}", u32::MAX))),
    }
}
