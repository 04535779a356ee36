//! The regions that this store has come to lead, or whose range has changed while it led.
//! One task waits for them, and so need not look at all regions.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use nokv_engine::Engine;
use nokv_transport::RegionId;
use parking_lot::Mutex;

use crate::Raftstore;

/// The regions that were not taken yet, and the task that waits for them.
#[derive(Debug, Default)]
pub(crate) struct NewLeaders(Mutex<(BTreeSet<RegionId>, Option<Waker>)>);

impl NewLeaders {
    pub(crate) fn note(&self, region: RegionId) {
        let (regions, waiting) = &mut *self.0.lock();
        regions.insert(region);
        waiting.take().into_iter().for_each(Waker::wake);
    }
}

impl<E: Engine> Raftstore<E> {
    /// Waits for regions whose leadership here has begun or changed since the last call. For one task only.
    #[doc(hidden)]
    pub async fn new_leaders(&self) -> BTreeSet<RegionId> {
        poll_fn(|context| {
            let (regions, waiting) = &mut *self.delegates().new_leaders().0.lock();
            *waiting = regions.is_empty().then(|| context.waker().clone());
            if regions.is_empty() { Poll::Pending } else { Poll::Ready(std::mem::take(regions)) }
        })
        .await
    }
}
