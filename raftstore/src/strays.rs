//! Replicas that have long been out of touch with their groups, for the node's task that finds stores for them to ask.
//! Nothing here removes a replica: that takes a tombstone message, as always.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nokv_engine::Engine;
use nokv_proto::metapb::Region;
use nokv_transport::{RegionId, StoreId};

use crate::store::{Job, Store};
use crate::{MonotonicTime, Raftstore};

impl<E: Engine> Raftstore<E> {
    /// The stray replicas, by region id. An isolated store has none, since it drops all answers.
    #[doc(hidden)]
    pub fn stray_replicas(&self) -> Vec<Arc<Region>> {
        if self.router().is_isolated.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let delegates = self.delegates().all();
        delegates.iter().filter(|it| it.is_stray()).map(|it| it.state().region.clone()).collect()
    }

    /// Whether the replica of `region` has learnt of its merge, and only waits for its target.
    #[doc(hidden)]
    pub fn knows_of_merge(&self, region: RegionId) -> bool {
        self.delegates().missed_merges().iter().any(|(source, _)| *source == region)
    }

    /// Has the replica of `region` ask `stores` once whether it was removed or merged. Any store may be named.
    #[doc(hidden)]
    pub fn ask_stores(&self, region: RegionId, stores: Vec<StoreId>) {
        let job = Job::new(move |store: &mut Store, _: MonotonicTime| {
            store.ask_stores(region, &stores);
            Ok(true)
        });
        self.router().submit(self.router().slot_of(region), job);
    }
}
