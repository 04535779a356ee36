//! kvproto's `SplitRegion`: the keys are user keys, and come without ids, which are drawn here.
//! What has no place in its answer's region error is said in a gRPC status.

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::Key;
use nokv_proto::kvrpcpb::{ApiVersion, Context, SplitRegionRequest, SplitRegionResponse};
use nokv_transport::RegionId;
use tonic::Status;

use super::context::{check_write_key, request_context};
use super::region_error::{self, KeySpace};
use crate::admin::{AdminError, RegionAdmin, SplitKey};

pub(crate) async fn split_region<E: Engine>(
    admin: &RegionAdmin<E>,
    request: SplitRegionRequest,
) -> Result<SplitRegionResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    if request.is_raw_kv && !encodes_raw_keys(admin, request.context.as_ref()) {
        let text = "is_raw_kv is not supported: regions are split only at encoded keys; omit it and specify user keys";
        return Err(Status::invalid_argument(text));
    }
    let split_keys = split_keys(&request)?;
    match admin.split(context.region_id, context.epoch, split_keys).await {
        Ok(regions) => Ok(answer(regions)),
        Err(AdminError::Refused(reason)) => Err(Status::failed_precondition(reason)),
        Err(AdminError::Region(error)) => {
            let error = region_error::to_wire(error.into(), KeySpace::Transactional)?;
            Ok(SplitRegionResponse { region_error: Some(error), ..Default::default() })
        }
    }
}

/// Whether the raw keys of the request are kept encoded, as transactional ones are.
fn encodes_raw_keys<E: Engine>(admin: &RegionAdmin<E>, context: Option<&Context>) -> bool {
    // A region that is not here is refused for that.
    let is_kept_so = |id| admin.raftstore().region(RegionId(id)).is_none_or(|here| here.state.region.encodes_raw_v2);
    context.is_some_and(|context| context.api_version() == ApiVersion::V2 && is_kept_so(context.region_id))
}

/// The keys in order, each once.
fn split_keys(request: &SplitRegionRequest) -> Result<Vec<SplitKey>, Status> {
    #[expect(deprecated, reason = "older clients name one key, in a field of its own")]
    let single = Some(&request.split_key).filter(|key| !key.is_empty() && request.split_keys.is_empty());
    let mut keys: Vec<&Bytes> = request.split_keys.iter().chain(single).collect();
    for (at, key) in keys.iter().enumerate() {
        check_write_key(key, &format!("split_keys[{at}]"))?;
    }
    keys.sort_unstable();
    keys.dedup();
    let split_key = |key: &Bytes| SplitKey { start_key: Key::encode(key).into_encoded(), ..SplitKey::default() };
    Ok(keys.into_iter().map(split_key).collect())
}

fn answer(regions: Vec<nokv_proto::metapb::Region>) -> SplitRegionResponse {
    #[expect(deprecated, reason = "older clients look at the first two only")]
    SplitRegionResponse {
        left: regions.first().cloned(),
        right: regions.get(1).cloned(),
        regions,
        ..Default::default()
    }
}
