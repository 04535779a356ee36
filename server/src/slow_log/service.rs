//! The service `nokvpb.SlowLog`.
//! It returns keys as this node's log has them.

use std::sync::Arc;

use nokv_proto::nokvpb::slow_log_server::{SlowLog as SlowLogCalls, SlowLogServer};
use nokv_proto::nokvpb::{ListSlowRequestsRequest, ListSlowRequestsResponse};
use nokv_raftstore::StoreId;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::{KEPT_MAX, SlowLog};

struct Service(Arc<SlowLog>, StoreId);

impl SlowLog {
    /// Its gRPC service on `store`.
    pub fn routes(self: &Arc<Self>, store: StoreId) -> Routes {
        Routes::new(SlowLogServer::new(Service(self.clone(), store)))
    }
}

#[tonic::async_trait]
impl SlowLogCalls for Service {
    async fn list_slow_requests(
        &self,
        request: Request<ListSlowRequestsRequest>,
    ) -> Result<Response<ListSlowRequestsResponse>, Status> {
        let Self(slow, store) = self;
        let limit = usize::try_from(request.get_ref().limit).ok().filter(|limit| *limit > 0);
        Ok(Response::new(ListSlowRequestsResponse {
            store_id: store.0,
            threshold_ms: u64::try_from(slow.threshold.as_millis()).unwrap_or(u64::MAX),
            requests: slow.recent(limit.unwrap_or(KEPT_MAX)),
            total: slow.total.get(),
        }))
    }
}
