//! The client by which a store reaches the other keys of a transaction. Commits use it, so it finds regions and stores
//! by what this node knows, and needs placement only for the rest.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_client::{
    AskingDirectory, Client, DirectoryError, Located, Options, PlacementDirectory, PlacementLink, RegionDirectory, Rpc,
    StreamRpc, TimestampOracle, Topology,
};
use nokv_engine::RocksEngine;
use nokv_raftstore::Raftstore;
use nokv_transport::{AddressBook, StoreId};

use super::NodeOptions;

/// After this time the other stores are asked for a region.
const PLACEMENT_WAIT_MAX: Duration = Duration::from_secs(1);

/// Regions and stores, as a node knows them.
struct NodeDirectory {
    raftstore: Raftstore<RocksEngine>,
    own_address: Option<String>,
    book: AddressBook,
    rpc: Arc<dyn Rpc>,
    placement: Option<PlacementDirectory>,
}

/// A client with this node's identity.
pub(super) fn connect(
    options: &NodeOptions,
    (raftstore, book): (&Raftstore<RocksEngine>, &AddressBook),
    oracle: Arc<dyn TimestampOracle>,
    link: Option<&PlacementLink>,
) -> Client {
    let rpc: Arc<dyn Rpc> = Arc::new(StreamRpc::default().with_tls(options.tls.clone()));
    let directory = NodeDirectory {
        raftstore: raftstore.clone(),
        own_address: options.advertise.clone(),
        book: book.clone(),
        rpc: rpc.clone(),
        placement: link.map(|link| PlacementDirectory::new(link.clone(), rpc.clone())),
    };
    Client::new(rpc, oracle, Arc::new(directory), Options::default())
}

impl NodeDirectory {
    async fn find(&self, key: &[u8]) -> Result<Option<Located>, DirectoryError> {
        let here = self.raftstore.region_at(key).filter(|status| status.state.leader.is_some());
        if let Some(state) = here.map(|status| status.state) {
            return Ok(Some(Located { region: (*state.region).clone(), leader: state.leader }));
        }
        if let Some(placement) = &self.placement
            && let Ok(Ok(found)) = tokio::time::timeout(PLACEMENT_WAIT_MAX, placement.region(key)).await
        {
            return Ok(found);
        }
        let stores = self.book.entries().into_iter().map(|(store, address)| (store.0, address.to_string()));
        let topology = Topology::new(stores, []).map_err(|error| DirectoryError(error.to_string()))?;
        let cluster_id = self.placement().map_or(0, |link| link.cluster().id());
        AskingDirectory::new(self.rpc.clone(), topology).in_cluster(cluster_id).region(key).await
    }
}

impl RegionDirectory for NodeDirectory {
    fn region<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Located>, DirectoryError>> {
        Box::pin(self.find(key))
    }

    fn address(&self, store_id: u64) -> BoxFuture<'_, Result<Option<String>, DirectoryError>> {
        let own = self.own_address.clone().filter(|_| store_id == self.raftstore.store_id().0);
        match (own.or_else(|| Some(self.book.get(StoreId(store_id))?.to_string())), &self.placement) {
            (None, Some(placement)) => placement.address(store_id),
            (known, _) => Box::pin(std::future::ready(Ok(known))),
        }
    }

    fn placement(&self) -> Option<PlacementLink> {
        self.placement.as_ref()?.placement()
    }
}
