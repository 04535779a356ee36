//! The interface to the source of region locations: a topology, the stores, or placement. The client queries the
//! directory only on a cache miss, and otherwise updates its cache from region errors.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use nokv_percolator::Timestamp;
use nokv_proto::metapb;

use super::topology::Topology;
use crate::placement::link::PlacementLink;

/// A region and, if known, the peer that leads it.
#[derive(Clone, Debug, PartialEq)]
pub struct Located {
    /// The region; its bounds are memcomparable-encoded.
    pub region: metapb::Region,
    /// The leader. This is only a hint, which the client corrects if it is wrong.
    pub leader: Option<metapb::Peer>,
}

/// The source of regions and store addresses. Its results may be stale, because region errors correct them.
pub trait RegionDirectory: Send + Sync + 'static {
    /// Returns the region that contains the memcomparable-encoded `key`, or `None` if no such region is known.
    fn region<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Located>, DirectoryError>>;

    /// The address of a store, or `None` if it is not known.
    fn address(&self, store_id: u64) -> BoxFuture<'_, Result<Option<String>, DirectoryError>>;

    /// Raises the cluster's GC safe point towards `target`, as far as snapshots and services allow, and returns the new
    /// safe point. Returns `None` if the cluster stores no safe point, as is the case without placement.
    fn raise_safe_point(&self, _target: Timestamp) -> BoxFuture<'_, Result<Option<Timestamp>, DirectoryError>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// The link to the cluster's placement, which stores named snapshots; `None` if there is none.
    fn placement(&self) -> Option<PlacementLink> {
        None
    }
}

/// The directory is temporarily unavailable. The client retries until the operation's deadline.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("region directory: {0}")]
pub struct DirectoryError(pub String);

/// A directory that never changes.
#[derive(Clone, Debug)]
pub struct StaticDirectory {
    topology: Arc<Topology>,
}

impl StaticDirectory {
    /// A directory of `topology`.
    pub fn new(topology: Topology) -> Self {
        StaticDirectory { topology: Arc::new(topology) }
    }
}

impl RegionDirectory for StaticDirectory {
    fn region<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Located>, DirectoryError>> {
        Box::pin(std::future::ready(Ok(self.topology.region(key).cloned())))
    }

    fn address(&self, store_id: u64) -> BoxFuture<'_, Result<Option<String>, DirectoryError>> {
        Box::pin(std::future::ready(Ok(self.topology.stores.get(&store_id).cloned())))
    }
}
