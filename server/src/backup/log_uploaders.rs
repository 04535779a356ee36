//! The stores that upload the log backup, as placement's leader reaches them.
//! Below cluster version 0.4 it is the only one.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use nokv_engine::Engine;
use nokv_proto::nokvpb::log_export_client::LogExportClient;
use nokv_proto::nokvpb::{ExportLogRequest, RestoreRange};
use nokv_proto::version::Feature;
use nokv_raftstore::StoreId;
use tonic::Status;

use super::Leaders;
use super::log_export::{LogExporter, MESSAGE_BYTES_MAX, Requests, Responses};
use super::log_shares::Uploaders;
use crate::placement::{Placement, PlacementError};

pub(super) struct LiveUploaders<E: Engine> {
    pub(super) placement: Placement<E>,
    pub(super) local: LogExporter,
    /// False if the stores may lack the service.
    pub(super) uses_stores: bool,
}

impl<E: Engine> LiveUploaders<E> {
    fn is_shared(&self) -> Result<bool, PlacementError> {
        self.placement.read_state(|state| self.uses_stores && state.cluster_version().enables(Feature::LogShares))
    }

    pub(super) async fn leaders(&self) -> Result<Leaders, PlacementError> {
        match self.is_shared()? {
            true => Leaders::read(&self.placement, &RestoreRange::default()).await,
            false => Ok(Leaders::default()),
        }
    }
}

impl<E: Engine> Uploaders for LiveUploaders<E> {
    /// In turn the leader of one of its regions, and any store: that leader may not reach the location.
    fn substitute(&self, ranges: &[RestoreRange], failures: usize) -> Option<u64> {
        self.is_shared().ok().filter(|&is_shared| is_shared)?;
        let random = usize::try_from(self.placement.draw() >> 32).ok()?;
        let chosen = self.placement.read_state(|state| {
            if failures.is_multiple_of(2) {
                let range = ranges.get(random.checked_rem(ranges.len())?)?;
                return Some(state.regions().holding(&range.start)?.leader_store()?.0);
            }
            Some(state.stores_up().nth(random.checked_rem(state.stores_up().count())?)?.store.id)
        });
        chosen.ok()?
    }

    fn open(&self, store: u64, first: ExportLogRequest, rest: Requests) -> BoxFuture<'_, Result<Responses, Status>> {
        Box::pin(async move {
            if store == 0 {
                return Ok(self.local.export(first, rest));
            }
            let address =
                self.placement.read_state(|state| Some(state.store(StoreId(store))?.store.address.clone()))?;
            let address = address.ok_or_else(|| Status::unavailable("the store was removed"))?;
            let channel = self.placement.link().dial_store(store, &address)?;
            let mut client = LogExportClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let responses = client.export_log(stream::iter([first]).chain(rest)).boxed();
            Ok(responses.await?.into_inner().boxed())
        })
    }
}
