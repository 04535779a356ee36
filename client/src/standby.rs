//! What a replicator needs beyond reads and the change feed: steps on regions, routed and retried like any request, and
//! calls to placement. For NoKV's own programs; the protocol is in `nokv-replication`.

use std::sync::Arc;

use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::{StandbyStepRequest, StandbyStepResponse};
use tonic::{Response, Status};

use crate::client::Client;
use crate::error::Result;
use crate::placement::link::PlacementLeader;

impl Client {
    /// The region that holds `bound`, which is encoded as region bounds are. It may be out of date.
    #[doc(hidden)]
    pub async fn region_holding(&self, bound: &[u8]) -> Result<Arc<Region>> {
        Ok(self.inner.router.locate(bound, &mut self.budget("look up region")).await?.region)
    }

    /// Runs the step that `request` makes for the region that holds `bound`. Returns the region in which it ran.
    #[doc(hidden)]
    pub async fn standby_step(
        &self,
        bound: &[u8],
        request: impl Fn(&Region) -> StandbyStepRequest,
    ) -> Result<(Arc<Region>, StandbyStepResponse)> {
        let mut budget = self.budget("replication step");
        loop {
            let route = self.inner.router.locate(bound, &mut budget).await?;
            if let Some(response) = self.attempt(&route, request(&route.region), &mut budget).await? {
                return Ok((route.region, response));
            }
        }
    }

    /// Calls placement's leader, and waits for one while there is none. The call must be safe to repeat.
    #[doc(hidden)]
    pub async fn call_placement<T, F>(&self, operation: &'static str, call: impl Fn(PlacementLeader) -> F) -> Result<T>
    where
        F: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        self.ask_placement(&mut self.budget(operation), call).await
    }
}
