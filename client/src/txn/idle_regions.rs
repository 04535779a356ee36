//! A step of raising the safe point, for all idle regions with one request to each store.
//!
//! The step is done for a region if its leader and every other member list it with the same term and index. All other
//! keys are left to the caller, so a store that fails or does not know the request only costs time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::{Context, GcRequest, IdleReplica, StoreGcStep};
use nokv_proto::metapb::{Peer, Region};

use super::collect_garbage::{REQUESTS_MAX, encoded};
use crate::client::Client;
use crate::error::Result;
use crate::read::scan::{ScanRange, behind, first_key_from};

/// What the stores have listed.
#[derive(Default)]
struct Tally {
    asked: BTreeSet<u64>,
    /// Store, region, term and index.
    replicas: BTreeSet<[u64; 4]>,
    /// The listed leaders by their first user key, with term and index.
    leaders: BTreeMap<Bytes, (Region, u64, u64)>,
}

impl Tally {
    /// The stores of `region` that have not been asked. They count as asked from now on.
    fn new_stores(&mut self, region: &Region) -> Vec<u64> {
        region.peers.iter().map(|peer| peer.store_id).filter(|store| self.asked.insert(*store)).collect()
    }

    /// Adds the list of `store`, and returns the new stores that it names.
    fn add(&mut self, store: u64, listed: Vec<IdleReplica>) -> Vec<u64> {
        let mut named = Vec::new();
        for IdleReplica { region_id, term, index, region } in listed {
            self.replicas.insert([store, region_id, term, index]);
            let Some(region) = region else { continue };
            named.extend(self.new_stores(&region));
            let start = first_key_from(&region.start_key).unwrap_or_default();
            // A region of raw keys may have no user key at all.
            if behind(&region).is_none_or(|end| start < end) {
                self.leaders.insert(start, (region, term, index));
            }
        }
        named
    }

    /// The region that begins at `key`, if the step is done for it.
    fn done_at(&self, key: &Bytes) -> Option<&Region> {
        let (region, term, index) = self.leaders.get(key)?;
        let agrees = |peer: &Peer| self.replicas.contains(&[peer.store_id, region.id, *term, *index]);
        region.peers.iter().all(agrees).then_some(region)
    }

    /// The first key behind `key` at which a listed leader begins.
    fn next_start(&self, key: &Bytes) -> Option<Bytes> {
        self.leaders.range(key.clone()..).map(|(start, _)| start).find(|start| *start > key).cloned()
    }
}

impl Client {
    /// Has every store take `step`. Returns the regions for which it is done, and ranges of the other keys.
    pub(super) async fn step_on_stores(
        &self,
        step: StoreGcStep,
        safe_point: Timestamp,
    ) -> Result<(BTreeSet<u64>, Vec<ScanRange>)> {
        let (mut tally, mut done, mut left) = (Tally::default(), BTreeSet::new(), Vec::new());
        let mut next = Some(Bytes::new());
        while let Some(start) = next.clone() {
            tokio::task::consume_budget().await;
            if let Some(region) = tally.done_at(&start) {
                done.insert(region.id);
                next = behind(region);
                continue;
            }
            let mut budget = self.budget("garbage collection: find regions");
            let (router, first) = (&self.inner.router, encoded(&start));
            router.prefetch(&first, &Bytes::new()).await;
            let route = router.locate(&first, &mut budget).await?;
            let (cluster_id, mut stores) = (route.cluster_id, tally.new_stores(&route.region));
            if stores.is_empty() {
                // The cached region may have been split since.
                next = behind(&route.region).into_iter().chain(tally.next_start(&start)).min();
                left.push(ScanRange { start, end: next.clone().unwrap_or_default() });
            }
            while !stores.is_empty() {
                let ask = |store| async move { (store, self.step_on_store(cluster_id, store, step, safe_point).await) };
                let mut lists = stream::iter(std::mem::take(&mut stores)).map(ask).buffer_unordered(REQUESTS_MAX);
                while let Some((store, listed)) = lists.next().await {
                    stores.extend(tally.add(store, listed.unwrap_or_default()));
                }
            }
        }
        Ok((done, left))
    }

    /// One attempt. A response with an error lists nothing.
    async fn step_on_store(
        &self,
        cluster_id: u64,
        store_id: u64,
        step: StoreGcStep,
        safe_point: Timestamp,
    ) -> Option<Vec<IdleReplica>> {
        let context = Context { cluster_id, peer: Some(Peer { store_id, ..Peer::default() }), ..Context::default() };
        let request = GcRequest { context: Some(context), safe_point: safe_point.0, nokv_store_step: step.into() };
        let (router, options) = (&self.inner.router, &self.inner.options);
        let ask = async {
            let address = router.address(store_id).await.ok()??;
            self.inner.rpc.kv_gc(&address, request).await.ok().filter(|response| response.region_error.is_none())
        };
        let timeout = options.request_timeout.saturating_mul(2).min(options.deadline);
        let response = tokio::time::timeout(timeout, ask).await.ok().flatten();
        if response.is_none() {
            router.forget_address(store_id);
        }
        response.map(|response| response.nokv_idle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_is_done_only_if_every_member_is_level_with_its_leader() {
        let is_done = |leader: u64, lists: &[(u64, u64, u64)]| {
            let peers = [1, 2, 3].map(|store_id| Peer { store_id, ..Peer::default() }).into();
            let (region, mut tally) = (Region { id: 7, peers, ..Region::default() }, Tally::default());
            for &(store, term, index) in lists {
                let region = (store == leader).then(|| region.clone());
                tally.add(store, vec![IdleReplica { region_id: 7, term, index, region }]);
            }
            tally.done_at(&Bytes::new()).is_some()
        };
        assert!(is_done(1, &[(1, 6, 9), (2, 6, 9), (3, 6, 9)]));
        assert!(!is_done(0, &[(1, 6, 9), (2, 6, 9), (3, 6, 9)]));
        for third in [(4, 6, 9), (3, 7, 9), (3, 6, 10)] {
            assert!(!is_done(1, &[(1, 6, 9), (2, 6, 9), third]), "{third:?}");
        }
    }
}
