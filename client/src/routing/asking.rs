//! A region directory that queries the stores (`nokvpb.Admin/RegionAt`), and so learns of splits, merges and moves that
//! are not in its topology. If the servers do not support that call, only the topology is used.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_proto::nokvpb::{RegionAtRequest, RegionAtResponse};

use super::directory::{DirectoryError, Located, RegionDirectory};
use super::topology::Topology;
use crate::rpc::Rpc;

/// The timeout for one store's response. It is short because the other stores usually know the region too.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A region directory that queries the stores of a topology for their regions.
pub struct AskingDirectory {
    rpc: Arc<dyn Rpc>,
    topology: Topology,
    cluster_id: u64,
}

impl AskingDirectory {
    /// A directory over the stores of `topology`. The topology's regions are used only when no store responds.
    pub fn new(rpc: Arc<dyn Rpc>, topology: Topology) -> Self {
        AskingDirectory { rpc, topology, cluster_id: 0 }
    }

    /// Ignores stores of other clusters, unless `cluster_id` is 0.
    #[doc(hidden)]
    pub fn in_cluster(self, cluster_id: u64) -> Self {
        AskingDirectory { cluster_id, ..self }
    }
}

impl RegionDirectory for AskingDirectory {
    fn region<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Located>, DirectoryError>> {
        Box::pin(async move {
            let addresses = self.topology.stores().map(|(_, address)| address);
            match ask(self.rpc.as_ref(), self.cluster_id, addresses, key).await {
                Some(found) => Ok(found),
                None => Ok(self.topology.region(key).cloned()),
            }
        })
    }

    fn address(&self, store_id: u64) -> BoxFuture<'_, Result<Option<String>, DirectoryError>> {
        Box::pin(std::future::ready(Ok(self.topology.stores.get(&store_id).cloned())))
    }
}

/// Queries the stores at `addresses` for the region of the encoded `key`. Returns the leader's response as soon as it
/// arrives, and otherwise the response with the latest epoch. Returns `None` if no store responds, and `Some(None)` if
/// no responding store has the key. Stores of other clusters are ignored, unless `cluster_id` is 0.
pub(crate) async fn ask<'a>(
    rpc: &dyn Rpc,
    cluster_id: u64,
    addresses: impl Iterator<Item = &'a str>,
    key: &[u8],
) -> Option<Option<Located>> {
    let request = RegionAtRequest { key: bytes::Bytes::copy_from_slice(key) };
    let question =
        |address| tokio::time::timeout(ANSWER_TIMEOUT, rpc.region_in_cluster(address, cluster_id, request.clone()));
    let mut answers: FuturesUnordered<_> = addresses.map(question).collect();
    let (mut asked, mut newest) = (false, None);
    while let Some(answer) = answers.next().await {
        let Ok(Ok(RegionAtResponse { region, leader, leads })) = answer else { continue };
        asked = true;
        let Some(region) = region else { continue };
        let located = Located { region, leader };
        if leads {
            return Some(Some(located));
        }
        if newest.as_ref().is_none_or(|newest| epoch(newest) < epoch(&located)) {
            newest = Some(located);
        }
    }
    asked.then_some(newest)
}

fn epoch(located: &Located) -> (u64, u64) {
    let epoch = located.region.region_epoch.unwrap_or_default();
    (epoch.version, epoch.conf_ver)
}
