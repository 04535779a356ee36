//! A region directory backed by placement. It needs only one address, even if regions and stores move. While placement
//! is unavailable, the directory queries the known stores, so that the data remains accessible.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use nokv_percolator::Timestamp;
use nokv_proto::metapb::StoreState;
use nokv_proto::pdpb::{GetAllStoresRequest, GetRegionRequest};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tonic::Status;

use super::link::PlacementLink;
use crate::routing::asking::ask;
use crate::routing::directory::{DirectoryError, Located, RegionDirectory};
use crate::rpc::Rpc;
use crate::rpc::grpc::failure;

/// A region directory that queries placement, and the stores while placement is unavailable.
pub struct PlacementDirectory {
    link: PlacementLink,
    rpc: Arc<dyn Rpc>,
    /// Placement's recovery number and the store addresses, as of the last lookup.
    stores: Mutex<(u64, BTreeMap<u64, String>)>,
}

impl PlacementDirectory {
    /// A directory over placement's leader, which `link` finds; `rpc` reaches the stores.
    pub fn new(link: PlacementLink, rpc: Arc<dyn Rpc>) -> Self {
        Self { link, rpc, stores: Mutex::default() }
    }

    /// Returns the known stores. A list from before a recovery is discarded, because it includes the lost stores.
    fn stores(&self) -> MappedMutexGuard<'_, BTreeMap<u64, String>> {
        let (number, mut known) = (self.link.recovery_number(), self.stores.lock());
        if known.0 < number {
            known.1.clear();
        }
        MutexGuard::map(known, |known| &mut known.1)
    }

    async fn find(&self, key: &[u8]) -> Result<Option<Located>, DirectoryError> {
        if self.stores().is_empty() {
            // Load the stores now, so that they can be queried if placement becomes unavailable.
            self.learn_stores().await.map_err(unreached)?;
        }
        let asked = self.link.ask(|leader| {
            let region_key = bytes::Bytes::copy_from_slice(key);
            let request = GetRegionRequest { header: Some(leader.header()), region_key, ..GetRegionRequest::default() };
            async move { leader.client().get_region(request).await }
        });
        match asked.await {
            Ok(answer) => Ok(answer.region.map(|region| Located { region, leader: answer.leader })),
            Err(status) => {
                let addresses: Vec<String> = self.stores().values().cloned().collect();
                let asked =
                    ask(self.rpc.as_ref(), self.link.cluster_id(), addresses.iter().map(String::as_str), key).await;
                asked.ok_or_else(|| unreached(status))
            }
        }
    }

    async fn learn_stores(&self) -> Result<(), Status> {
        let response = self.link.ask(|leader| {
            let request = GetAllStoresRequest { header: Some(leader.header()), exclude_tombstone_stores: true };
            let number = self.link.recovery_number();
            async move { Ok(leader.client().get_all_stores(request).await?.map(|response| (number, response))) }
        });
        let (number, response) = response.await?;
        let stores = response.stores.into_iter().filter(|store| store.state() != StoreState::Tombstone);
        let stores: BTreeMap<u64, String> = stores.map(|store| (store.id, store.address)).collect();
        self.link.learn(stores.values().cloned());
        *self.stores.lock() = (number, stores);
        Ok(())
    }
}

fn unreached(status: Status) -> DirectoryError {
    DirectoryError(format!("placement: {}", failure(&status)))
}

impl RegionDirectory for PlacementDirectory {
    fn region<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Located>, DirectoryError>> {
        Box::pin(self.find(key))
    }

    /// Reloads the stores and returns the address of `store_id`. Called when the cached address is missing or wrong.
    fn address(&self, store_id: u64) -> BoxFuture<'_, Result<Option<String>, DirectoryError>> {
        Box::pin(async move {
            let learnt = self.learn_stores().await;
            let known = self.stores().get(&store_id).cloned();
            match (known, learnt) {
                (None, Err(status)) => Err(unreached(status)),
                (known, _) => Ok(known),
            }
        })
    }

    fn raise_safe_point(&self, target: Timestamp) -> BoxFuture<'_, Result<Option<Timestamp>, DirectoryError>> {
        Box::pin(async move { self.link.raise_safe_point(target).await.map(Some).map_err(unreached) })
    }

    fn placement(&self) -> Option<PlacementLink> {
        Some(self.link.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GrpcRpc;

    #[tokio::test(start_paused = true)]
    async fn stores_from_before_a_recovery_are_not_used_while_placement_is_unavailable() {
        let link = PlacementLink::new([]);
        let directory = PlacementDirectory::new(link.clone(), Arc::new(GrpcRpc::default()));
        *directory.stores.lock() = (0, BTreeMap::from([(1, "127.0.0.1:1".to_owned())]));
        assert!(directory.address(1).await.is_ok_and(|address| address.is_some()));
        link.require_recovery_number(1);
        assert!(directory.address(1).await.is_err());
    }
}
