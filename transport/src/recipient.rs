//! The node that a gRPC call is meant for. An address proves nothing: names lag, and IP addresses pass to other nodes
//! and other clusters. So a call names its recipient, and any other node refuses it before it reads the message.
//! The caller then drops the connection, and the next one resolves the name again.

use tonic::Status;
use tonic::codegen::http::{HeaderMap, HeaderName};

const CLUSTER: HeaderName = HeaderName::from_static(Recipient::CLUSTER_HEADER);
const STORE: HeaderName = HeaderName::from_static(Recipient::STORE_HEADER);
/// Marks a refusal.
const MISDIRECTED: &str = "nokv-misdirected";

/// A store of a cluster. An id of 0 is unknown, and matches any.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Recipient {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The id of the store.
    pub store_id: u64,
}

impl Recipient {
    /// The header that names the cluster.
    pub const CLUSTER_HEADER: &str = "nokv-cluster-id";
    /// The header that names the store.
    pub const STORE_HEADER: &str = "nokv-store-id";

    /// Any node of a cluster.
    #[must_use]
    pub fn in_cluster(cluster_id: u64) -> Self {
        Self { cluster_id, store_id: 0 }
    }

    /// The cluster's header is sent even if the id is unknown, because stores recognize NoKV's client by that header.
    pub(crate) fn add_to(self, headers: &mut HeaderMap) {
        headers.insert(CLUSTER, self.cluster_id.into());
        if self.store_id != 0 {
            headers.insert(STORE, self.store_id.into());
        }
    }

    /// Checks that a request is meant for `this` node, which is looked up only if the request names one.
    ///
    /// # Errors
    /// A [`Recipient::refusal`]; `INVALID_ARGUMENT` if an id is not a number.
    pub fn check(headers: &HeaderMap, this: impl FnOnce() -> Self) -> Result<(), Status> {
        let id = |name: HeaderName| {
            let id = headers.get(&name).map_or(Some(0), |id| id.to_str().ok()?.parse().ok());
            id.ok_or_else(|| Status::invalid_argument(format!("{name} must be a number")))
        };
        let meant = Self { cluster_id: id(CLUSTER)?, store_id: id(STORE)? };
        if meant == Self::default() {
            return Ok(());
        }
        let (this, differ) = (this(), |one: u64, other: u64| one != 0 && other != 0 && one != other);
        if differ(meant.cluster_id, this.cluster_id) {
            // The caller is not authenticated yet, and does not learn which cluster this is.
            return Err(Self::refusal("cluster id mismatch: a node of another cluster answers at this address"));
        }
        if differ(meant.store_id, this.store_id) {
            return Err(Self::refusal(format!("store id mismatch: store {} answers at this address", this.store_id)));
        }
        Ok(())
    }

    /// The status with which a node declines a call that it has not executed, and that a new connection may serve.
    pub fn refusal(reason: impl Into<String>) -> Status {
        let mut status = Status::unavailable(reason);
        status.metadata_mut().insert(MISDIRECTED, 1.into());
        status
    }

    /// True of a [`Recipient::refusal`].
    #[must_use]
    pub fn is_refusal(status: &Status) -> bool {
        status.metadata().contains_key(MISDIRECTED)
    }

    /// The same by the head of a response.
    pub(crate) fn is_refused_by(headers: &HeaderMap) -> bool {
        headers.contains_key(MISDIRECTED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_refused_if_a_known_id_differs() {
        let check = |(cluster_id, store_id), this: (u64, u64)| {
            let mut headers = HeaderMap::new();
            Recipient { cluster_id, store_id }.add_to(&mut headers);
            Recipient::check(&headers, || Recipient { cluster_id: this.0, store_id: this.1 })
        };
        for meant in [(0, 0), (7, 0), (0, 2), (7, 2)] {
            check(meant, (7, 2)).unwrap();
            // A node learns its cluster's id by registering, which may be a call to itself.
            check(meant, (0, 2)).unwrap();
        }
        for meant in [(8, 0), (8, 2), (7, 3), (0, 3)] {
            assert!(Recipient::is_refusal(&check(meant, (7, 2)).unwrap_err()), "{meant:?}");
        }
        let malformed = HeaderMap::from_iter([(STORE, "-1".parse().unwrap())]);
        assert_eq!(Recipient::check(&malformed, Recipient::default).unwrap_err().code(), tonic::Code::InvalidArgument);
    }
}
