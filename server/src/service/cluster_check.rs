//! Rejects requests that are meant for another cluster. nokv-client and client-go send their cluster id in every
//! request. Store and region ids alone do not reveal that an address now belongs to a node of another cluster.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nokv_client::MEMBER_HEADER;
use nokv_engine::Engine;
use nokv_proto::{errorpb, kvrpcpb};
use nokv_transport::{Doorkeeper, Recipient, StoreId};
use tonic::Status;
use tonic::codegen::http::{HeaderMap, Uri};
use tonic::metadata::MetadataMap;

use crate::admin::StoreHandshake;
use crate::response_memory::Connection;

/// Checks that the cluster id and the store id in a call's headers ([`Recipient`]) are those of this node.
pub(super) struct RecipientCheck<E: Engine> {
    handshake: StoreHandshake<E>,
    /// This node's ids, cached once the cluster id is known. Reading them from `handshake` takes a lock that may be
    /// held during a disk sync.
    this: OnceLock<Recipient>,
}

impl<E: Engine> RecipientCheck<E> {
    pub(super) fn new(handshake: StoreHandshake<E>) -> Self {
        Self { handshake, this: OnceLock::new() }
    }

    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Status> {
        Recipient::check(headers, || self.this())
    }

    /// Closes the connection if the client has dialled a host name that belongs to another store, so that the client
    /// resolves the name again. This protects clients that send no store id in their headers. The check runs on a
    /// connection's first call to a store or to placement, and whenever a timestamp stream is opened.
    pub(super) fn check_name(&self, uri: &Uri, connection: &Arc<Connection>) {
        let is_first = connection.is_by_name.get().is_none()
            && ["/pdpb.", "/tikvpb.", "/tinykvpb."].iter().any(|package| uri.path().starts_with(package));
        let Some(dialled) = uri.authority().filter(|_| is_first || uri.path() == "/pdpb.PD/Tso") else { return };
        let is_name = *connection.is_by_name.get_or_init(|| dialled.as_str().parse::<SocketAddr>().is_err());
        if is_name && self.handshake.is_anothers(dialled.as_str(), StoreId(self.this().store_id)) {
            connection.close_as_misdirected();
        }
    }

    fn this(&self) -> Recipient {
        self.this.get().copied().unwrap_or_else(|| self.look_up())
    }

    fn look_up(&self) -> Recipient {
        let ident = self.handshake.ident();
        let this = Recipient { cluster_id: ident.cluster, store_id: ident.store.0 };
        if ident.cluster == 0 { this } else { *self.this.get_or_init(|| this) }
    }
}

/// Checks that the cluster id in a request's context is the id of this store's cluster.
#[derive(Default)]
pub(crate) struct ClusterCheck {
    doorkeeper: Option<Arc<dyn Doorkeeper>>,
    /// The id of this store's cluster when it was last looked up; zero = not known.
    own: AtomicU64,
}

impl ClusterCheck {
    pub(crate) fn new(doorkeeper: Arc<dyn Doorkeeper>) -> Self {
        Self { doorkeeper: Some(doorkeeper), own: AtomicU64::new(0) }
    }

    /// Accepts a request that has this store's cluster id, or no cluster id. A store without a cluster id, as in a
    /// static cluster, accepts only requests without a cluster id.
    ///
    /// # Errors
    /// `store_not_match`, which makes clients look up the store's address again.
    pub(crate) fn check(&self, context: Option<&kvrpcpb::Context>) -> Result<(), Box<errorpb::Error>> {
        context.map_or(Ok(()), |it| self.check_id(it.cluster_id, it.peer.map_or(0, |peer| peer.store_id)))
    }

    /// Like [`ClusterCheck::check`], for a call that has no context and sends the cluster id in a header.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION`; `INVALID_ARGUMENT` if the id is not a number.
    pub(super) fn check_header(&self, metadata: &MetadataMap) -> Result<(), Status> {
        let Some(header) = metadata.get(MEMBER_HEADER) else { return Ok(()) };
        let asked = header.to_str().ok().and_then(|text| text.parse().ok());
        let asked = asked.ok_or_else(|| Status::invalid_argument(format!("{MEMBER_HEADER} must be a number")))?;
        self.check_id(asked, 0).map_err(|error| Status::failed_precondition(error.message))
    }

    fn check_id(&self, asked: u64, request_store_id: u64) -> Result<(), Box<errorpb::Error>> {
        if asked == 0 || asked == self.own.load(Ordering::Relaxed) {
            return Ok(());
        }
        let Some(doorkeeper) = &self.doorkeeper else { return Ok(()) };
        // `introduce` returns this store's ids. It fails if the store has left its cluster; the cluster id is then 0.
        let hello = doorkeeper.introduce(StoreId(0)).unwrap_or_default();
        self.own.fetch_max(hello.cluster_id, Ordering::Relaxed);
        let own = match hello.cluster_id {
            own if own == asked => return Ok(()),
            0 => "has not joined it".to_owned(),
            own => format!("belongs to cluster {own}"),
        };
        Err(Box::new(errorpb::Error {
            message: format!(
                "cluster id mismatch: the request is for cluster {asked}, but this store {own}; check the client's \
                 addresses"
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
        assert!(check(8).is_err() && check(0).is_ok(), "the store belongs to no cluster yet");
        store.0.store(7, Ordering::Relaxed);
        let refused = check(8).unwrap_err();
        assert!(refused.store_not_match.is_some() && refused.message.contains("cluster 8"), "{refused:?}");
        assert_eq!((check(7), check(0)), (Ok(()), Ok(())));
    }
}
