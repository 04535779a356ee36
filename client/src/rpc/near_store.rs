//! A store in the client's own process, which is called without the network.
//! It returns the same responses as over gRPC.

use std::fmt;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt as _, ready};
use nokv_percolator::Timestamp;
use nokv_proto::tikvpb::batch_commands_request::request::Cmd;
use nokv_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use tonic::Status;

use super::grpc::classify;
use super::stream_call::Streamed;
use crate::oracle::confirmations::ConfirmationSource;
use crate::oracle::{OracleError, TimestampOracle};
use crate::placement::oracle::PlacementOracle;
use crate::rpc::RpcError;

/// A store in the client's own process, called without a network. It returns the same responses as over gRPC.
pub trait NearStore: fmt::Debug + Send + Sync + 'static {
    /// Executes one request of a batch. Dropping the future discards the response, as a lost connection does.
    fn run(&self, command: Cmd) -> BoxFuture<'static, Result<Reply, Status>>;

    /// Allocates `count` consecutive timestamps like [`TimestampOracle::timestamps`] and returns the first; `None` if
    /// the placement leader is on another node or has none available.
    fn timestamps(&self, _count: u32) -> BoxFuture<'_, Option<Timestamp>> {
        ready(None).boxed()
    }

    /// The id of the cluster's history as of the latest timestamp from [`NearStore::timestamps`].
    #[doc(hidden)]
    fn history(&self) -> u64 {
        0
    }
}

/// An oracle that allocates timestamps in-process while this node is the placement leader, and remotely otherwise.
#[derive(Debug)]
pub(crate) struct NearOracle {
    pub(crate) store: Arc<dyn NearStore>,
    pub(crate) others: PlacementOracle,
}

impl TimestampOracle for NearOracle {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        let answered = async move {
            match self.store.timestamps(count).await {
                // After a promotion or a change of history, the remote oracle needs one more request to update its
                // state.
                Some(first) if !self.others.is_standby() && self.store.history() == self.history() => Ok(first),
                _ => self.others.timestamps(count).await,
            }
        };
        answered.boxed()
    }

    fn is_standby(&self) -> bool {
        self.others.is_standby()
    }

    fn history(&self) -> u64 {
        self.others.history()
    }

    fn last_failure(&self) -> Option<OracleError> {
        self.others.last_failure()
    }

    fn confirmation_source(&self) -> Option<Arc<dyn ConfirmationSource>> {
        self.others.confirmation_source()
    }
}

/// Executes `request` on the in-process `store` and returns the response.
pub(crate) async fn ask<Q: Streamed>(store: &dyn NearStore, request: Q) -> Result<Q::Answer, RpcError> {
    Q::answer(store.run(request.into_command()).await.map_err(|status| classify(&status))?)
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::placement::link::PlacementLink;

    #[derive(Debug)]
    struct Leads(Mutex<Option<Timestamp>>);

    impl NearStore for Leads {
        fn run(&self, _: Cmd) -> BoxFuture<'static, Result<Reply, Status>> {
            ready(Err(Status::unimplemented(""))).boxed()
        }

        fn timestamps(&self, _: u32) -> BoxFuture<'_, Option<Timestamp>> {
            ready(*self.0.lock()).boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timestamps_are_local_while_this_node_leads_placement() {
        let store = Arc::new(Leads(Mutex::new(Some(Timestamp(7)))));
        let others = PlacementOracle::new(PlacementLink::new(["nobody".to_owned()]));
        let oracle = NearOracle { store: store.clone(), others };
        assert_eq!(oracle.timestamps(1).await, Ok(Timestamp(7)));
        *store.0.lock() = None;
        assert!(matches!(oracle.timestamps(1).await, Err(OracleError::Unavailable(why)) if why.contains("nobody")));
    }
}
