//! The state of replication, as each cluster stores it.
//! It is read from one cluster at a time, so it is available during a partition and without a replicator.

use std::time::Duration;

use futures_util::future::{join, try_join3};
use nokv_percolator::Timestamp;

use super::half::{Cluster, Stored};
use super::{Result, TwoWay};

/// The state of a two-way space in one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The writes of this cluster up to this timestamp have been replicated, or have lost or been merged in a conflict.
    /// `None` until a replicator has run, and while it compares all keys.
    pub replicated: Option<Timestamp>,
    /// The age of that timestamp, by this cluster's clock.
    pub lag: Option<Duration>,
    /// True while the replicator compares all keys of this cluster.
    pub is_comparing: bool,
    /// The conflicts that were settled by a write to this cluster. The sum over both clusters is the total.
    pub conflicts: u64,
    /// The name of the merge function; `None` for last write wins.
    pub merge: Option<String>,
}

impl TwoWay {
    /// The state in each cluster, in the order given to [`TwoWay::new`]. It does not need the merge function.
    pub async fn status(&self) -> [Result<Status>; 2] {
        let [first, second] = self.clusters.each_ref().map(|cluster| status(cluster, &self.name));
        join(first, second).await.into()
    }
}

async fn status(cluster: &Cluster, name: &str) -> Result<Status> {
    let half = cluster.existing_half(name).await?;
    let now = async { cluster.client.timestamp().await.map_err(cluster.failed()) };
    let counts = async { cluster.client.scan(half.counts(), usize::MAX).await.map_err(cluster.failed()) };
    let (Stored { progress, .. }, now, counts) = try_join3(half.stored(), now, counts).await?;
    let is_comparing = progress.as_ref().is_some_and(|progress| progress.is_comparing());
    let replicated = progress.map(|progress| progress.resolved).filter(|_| !is_comparing);
    let lag = replicated.map(|at| Duration::from_millis(now.physical_ms().saturating_sub(at.physical_ms())));
    Ok(Status { replicated, lag, is_comparing, conflicts: half.sum(&counts)?, merge: half.pairing.merge })
}
