//! Refuses requests that are meant for another cluster. client-go names its cluster in every request; store and region
//! ids alone do not show that an address has passed to a node of another one.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_proto::{errorpb, kvrpcpb};
use nokv_transport::{Doorkeeper, StoreId};

/// Compares the cluster id of requests with that of this store.
#[derive(Default)]
pub(super) struct ClusterCheck {
    doorkeeper: Option<Arc<dyn Doorkeeper>>,
    /// The id of this store's cluster when it was last looked up; zero = not known.
    own: AtomicU64,
}

impl ClusterCheck {
    pub(super) fn new(doorkeeper: Arc<dyn Doorkeeper>) -> Self {
        Self { doorkeeper: Some(doorkeeper), own: AtomicU64::new(0) }
    }

    /// Passes requests without a cluster id, and all requests while this store has none.
    ///
    /// # Errors
    /// `store_not_match`, which makes clients look up the store's address again.
    pub(super) fn check(&self, context: Option<&kvrpcpb::Context>) -> Result<(), Box<errorpb::Error>> {
        let asked = context.map_or(0, |context| context.cluster_id);
        if asked == 0 || asked == self.own.load(Ordering::Relaxed) {
            return Ok(());
        }
        let hello = self.doorkeeper.as_ref().and_then(|doorkeeper| doorkeeper.introduce(StoreId(0)).ok());
        let Some(hello) = hello else { return Ok(()) };
        self.own.store(hello.cluster_id, Ordering::Relaxed);
        if hello.cluster_id == 0 || hello.cluster_id == asked {
            return Ok(());
        }
        let request_store_id = context.and_then(|context| context.peer).map_or(0, |peer| peer.store_id);
        Err(Box::new(errorpb::Error {
            message: format!(
                "cluster id mismatch: the request is for cluster {asked}, but this store belongs to cluster {}; check \
                 the client's addresses",
                hello.cluster_id
            ),
            store_not_match: Some(errorpb::StoreNotMatch { request_store_id, actual_store_id: hello.store_id }),
            ..Default::default()
        }))
    }
}

impl fmt::Debug for ClusterCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterCheck").field("own", &self.own).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::nokvpb::Hello;

    use super::*;

    #[derive(Debug, Default)]
    struct Store(AtomicU64);

    impl Doorkeeper for Store {
        fn introduce(&self, _to: StoreId) -> Result<Hello, String> {
            Ok(Hello { cluster_id: self.0.load(Ordering::Relaxed), store_id: 1, ..Hello::default() })
        }

        fn admit(&self, _caller: &Hello) -> Result<(), String> {
            Ok(())
        }
    }

    #[test]
    fn a_request_for_another_cluster_is_refused() {
        let store = Arc::new(Store::default());
        let cluster = ClusterCheck::new(store.clone());
        let check = |cluster_id| cluster.check(Some(&kvrpcpb::Context { cluster_id, ..Default::default() }));
        assert_eq!(check(8), Ok(()), "the store belongs to no cluster yet");
        store.0.store(7, Ordering::Relaxed);
        let refused = check(8).unwrap_err();
        assert!(refused.store_not_match.is_some() && refused.message.contains("cluster 8"), "{refused:?}");
        assert_eq!((check(7), check(0)), (Ok(()), Ok(())));
    }
}
