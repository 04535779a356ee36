//! Failover from a leader that hangs. A frozen process or a dead machine does not close its connections, so a request
//! would wait for its whole timeout. While a response is late, the client polls the region's other peers, and abandons
//! the request only if one of them has been elected. A leader that is merely slow gets the full timeout.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_proto::metapb::Peer;
use nokv_proto::nokvpb::RegionAtRequest;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::router::Route;
use crate::client::Client;
use crate::rpc::RpcError;

/// How long the client waits for a response before it polls the other peers for a new leader.
pub(crate) const LATE: Duration = Duration::from_millis(200);
/// The interval at which each node is polled.
pub(crate) const ASK_EVERY: Duration = Duration::from_millis(100);
/// The delay before polling resumes after the slow store has responded to a poll. That store is alive but busy, or the
/// request is waiting for a lock.
const ALIVE_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of regions watched concurrently. Requests to other regions wait for their full timeout.
const WATCHES_MAX: usize = 64;

/// The new leader, once it is found. The request that holds the mutex polls on behalf of all waiting requests.
type Watch = tokio::sync::Mutex<Option<Peer>>;

/// The watches that requests wait on, by region and store.
#[derive(Debug, Default)]
pub(crate) struct LeaderWatches(Mutex<BTreeMap<(u64, u64), Weak<Watch>>>);

impl LeaderWatches {
    fn join(&self, route: &Route) -> Option<Arc<Watch>> {
        let key = (route.region.id, route.peer.store_id);
        let mut watches = self.0.lock();
        if let Some(watch) = watches.get(&key).and_then(Weak::upgrade) {
            return Some(watch);
        }
        watches.retain(|_, watch| watch.strong_count() > 0);
        let watch = (watches.len() < WATCHES_MAX).then(Arc::<Watch>::default)?;
        watches.insert(key, Arc::downgrade(&watch));
        Some(watch)
    }
}

/// The result of polling one peer.
enum Found {
    /// Another peer has become the leader.
    Leader(Peer),
    /// The slow peer responded to the poll.
    Alive,
    /// The peer cannot be polled.
    Nothing,
}

impl Client {
    /// Completes when a peer other than that of `route` reports that it leads the region. It may never complete.
    pub(crate) async fn new_leader(&self, route: &Route) -> Peer {
        let Some(watch) = self.inner.router.watches.join(route) else { return pending().await };
        let mut found = watch.lock().await;
        loop {
            if let Some(leader) = *found {
                return leader;
            }
            *found = self.ask_peers(route).await;
            if found.is_none() {
                sleep(ALIVE_PAUSE).await;
            }
        }
    }

    async fn ask_peers(&self, route: &Route) -> Option<Peer> {
        let mut asked: FuturesUnordered<_> =
            route.region.peers.iter().map(|peer| self.ask_peer(route, *peer)).collect();
        while let Some(found) = asked.next().await {
            match found {
                Found::Leader(leader) => return Some(leader),
                Found::Alive => return None,
                Found::Nothing => {}
            }
        }
        None
    }

    async fn ask_peer(&self, route: &Route, peer: Peer) -> Found {
        let (rpc, request) = (&self.inner.rpc, RegionAtRequest { key: route.region.start_key.clone() });
        if peer.store_id == route.peer.store_id {
            let response = rpc.region_in_cluster(&route.address, route.cluster_id, request).await;
            return response.map_or(Found::Nothing, |_| Found::Alive);
        }
        let Ok(Some(address)) = self.inner.router.address(peer.store_id).await else { return Found::Nothing };
        loop {
            match rpc.region_in_cluster(&address, route.cluster_id, request.clone()).await {
                Ok(response)
                    if response.leads && response.region.as_ref().is_some_and(|it| it.id == route.region.id) =>
                {
                    return Found::Leader(response.leader.unwrap_or(peer));
                }
                Err(error) if error.is_final() || matches!(error, RpcError::Unimplemented(_)) => return Found::Nothing,
                _ => sleep(ASK_EVERY).await,
            }
        }
    }
}
