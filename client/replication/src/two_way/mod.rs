//! Two-way replication of a space: both clusters accept writes, and each key converges. It is experimental.
//!
//! ```text
//!   feed of the first ──▶ keys that have changed ◀── feed of the second
//!                                  │
//!        read each key and its version vector in both clusters ──▶ step: copy, merge, remove or nothing
//!                                                                    └▶ one transaction in one cluster
//! ```
//!
//! The feeds only name keys; every decision is made from what the clusters store. A step is a write too, so the feed
//! names its key again, until there is nothing left to do. `docs/design/copies.md` explains why this converges.
//!
//! | file | what |
//! | --- | --- |
//! | `create.rs` | creates the space in both clusters, and pairs the two |
//! | `half.rs` | the space in one cluster, and its records |
//! | `follow.rs` | the replicator: feeds, passes over all keys, and its position |
//! | `history.rs` | receipts, which show that a cluster has gone back in time |
//! | `reconcile.rs` | reads keys in both clusters, and commits their steps |
//! | `report.rs` | the progress and the error of the replicator's jobs |
//! | `bounded.rs` | reads of a limited size |
//! | `step.rs` | what to do about one key, pure |
//! | `step_tests.rs` | the steps against a model |
//! | `merge.rs` | what a merge function receives and returns |
//! | `status.rs` | lag and conflicts |
//! | `verify.rs` | compares all entries, and orders a repair |
//! | `error.rs` | errors |

mod bounded;
mod create;
mod error;
mod follow;
mod half;
mod history;
mod merge;
mod reconcile;
mod report;
mod status;
mod step;
mod verify;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use nokv_client::{Client, Isolation};

use self::half::Cluster;
use self::merge::Merge;

pub use error::{Error, Result};
pub use follow::Event;
pub use merge::{Conflict, Entry, Write};
pub use status::Status;

/// Planted bugs, which the simulator has to find.
#[doc(hidden)]
pub mod failpoints {
    /// The later timestamp wins, whatever the version vectors say.
    pub const IGNORE_VECTORS: &str = "two-way: ignore version vectors";
    /// A tombstone is removed before the other cluster has it.
    pub const REMOVE_UNSEEN_TOMBSTONES: &str = "two-way: remove unseen tombstones";
    /// The replicator's writes count as local ones.
    pub const ECHO: &str = "two-way: echo";
    /// The transactions begin after the keys were read.
    pub const BEGIN_AFTER_READING: &str = "two-way: begin after reading";
    /// The stored position passes keys that are still to be replicated.
    pub const STORE_POSITION_EARLY: &str = "two-way: store the position early";
    /// A cluster that has gone back in time is followed from the stored positions.
    pub const IGNORE_HISTORIES: &str = "two-way: ignore histories";
    /// The old entries of a cluster that has gone back are copied to the other, which has deleted them.
    pub const REVIVE_DELETED_KEYS: &str = "two-way: revive deleted keys";
}

/// The interval of [`TwoWay::with_sweep_interval`] by default.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

/// A space of one name in two clusters, both of which accept writes.
///
/// ```no_run
/// # async fn example(east: nokv_client::Client, west: nokv_client::Client) -> nokv_replication::two_way::Result<()> {
/// use nokv_replication::two_way::TwoWay;
///
/// let carts = TwoWay::new("carts", east, west);
/// carts.create(None).await?;
/// let Err(error) = carts.run(|event| eprintln!("{event}")).await;
/// # Err(error)
/// # }
/// ```
#[derive(Clone)]
pub struct TwoWay {
    name: String,
    clusters: [Cluster; 2],
    merge: Option<Merge>,
    sweep_interval: Duration,
}

impl TwoWay {
    /// The space `name` in two clusters. Conflicts are settled by last write wins.
    pub fn new(name: impl Into<String>, first: Client, second: Client) -> Self {
        let clusters = [("the first cluster", first), ("the second cluster", second)].map(|(name, client)| Cluster {
            name: name.into(),
            client: client.with_isolation(Isolation::Snapshot).with_reserved_keys(),
        });
        Self { name: name.into(), clusters, merge: None, sweep_interval: SWEEP_INTERVAL }
    }

    /// Settles conflicts by `function`, which returns the new entry, or `None` to delete the key. The space stores
    /// `name` when it is created, and refuses a replicator with another function or none.
    ///
    /// The function may be called more than once for one conflict; only one result is committed.
    #[must_use]
    pub fn with_merge(
        self,
        name: impl Into<String>,
        function: impl Fn(&Conflict) -> Option<Entry> + Send + Sync + 'static,
    ) -> Self {
        Self { merge: Some(Merge { name: name.into(), function: Arc::new(function) }), ..self }
    }

    /// Sets what errors and events call the two clusters.
    #[must_use]
    pub fn with_cluster_names(mut self, names: [&str; 2]) -> Self {
        self.clusters.iter_mut().zip(names).for_each(|(cluster, name)| cluster.name = name.into());
        self
    }

    /// Sets how often the replicator reads the whole space to remove expired entries; every ten minutes by default.
    #[must_use]
    pub fn with_sweep_interval(self, sweep_interval: Duration) -> Self {
        Self { sweep_interval, ..self }
    }

    fn merge_name(&self) -> Option<&str> {
        self.merge.as_ref().map(|merge| merge.name.as_str())
    }
}

impl fmt::Debug for TwoWay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TwoWay").field("name", &self.name).field("merge", &self.merge_name()).finish_non_exhaustive()
    }
}
