//! Restoring a backup into an empty cluster or key range.
//!
//! ```text
//!   nokv restore ── Run ──► placement leader: Restore ── Step ──► region leaders: RestoreSteps ──► backup files
//!
//!   checking: mark, inspect, clear ──► writing: mark, write, verify, install ──► opening: unmark ──► done
//!       └─ abort ────────────────────────────┴─► removing: mark, clear ──► releasing: unmark ──► aborted
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `choice.rs`, `plan.rs`, `plan_model.rs` | which backup and which files; their test against a model |
//! | `defaults.rs` | what a request means where it names no backup or timestamp, and the warnings about that |
//! | `search.rs` | what the coordinator reads of those files itself |
//! | `accept.rs` | requests, and the checks before the first change |
//! | `mapping.rs` | which keys, and under which prefix |
//! | `phases.rs` | the coordinator: [`Restore`] |
//! | `spread.rs` | one step in all regions of a range, with retries |
//! | `steps.rs`, `records.rs`, `old_versions.rs` | a store's side: [`RestoreSteps`], and what it reads and writes |
//! | `forward.rs` | one store reads a file of the log, and sends its records to the others |
//! | `service.rs`, `hosted.rs` | gRPC and the job, and [`Cluster`] on the placement leader |
//! | `metadata.rs` | users and keyspaces at the moment that is restored |
//! | `names.rs`, `users.rs` | spaces, buckets and keyspaces; users, roles and tokens |
//! | `failpoints.rs` | planted bugs |
//!
//! Invariants: a phase is stored in placement before its first step; every step can be repeated; each phase that
//! writes first raises the id in the marks, so that delayed requests of an earlier phase are refused; nothing is
//! removed from a range before it was found empty under the marks; clients are refused until everything is written.

mod accept;
mod choice;
pub(crate) mod defaults;
#[doc(hidden)]
pub mod failpoints;
mod forward;
mod hosted;
mod mapping;
mod metadata;
mod names;
mod old_versions;
mod phases;
mod plan;
mod records;
mod search;
mod service;
mod spread;
mod steps;
mod users;

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_backup::ClusterMetadata;
use nokv_proto::nokvpb::{RestoreJob, RestoreRange, RestoreStepRequest, RestoreStepResponse};

#[doc(hidden)]
pub use self::accept::may_have_changed;
pub use self::mapping::whole_cluster;
pub use self::phases::Restore;
pub use self::plan::{END_OF_LOG, Plan};
pub use self::service::RestoreService;
pub use self::steps::RestoreSteps;
use crate::backup::Leaders;

/// Why a restore stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// A node or the backup location did not answer. Resume later.
    #[error("{0}")]
    Unavailable(String),
    /// Do what the message says.
    #[error("{0}")]
    Refused(String),
}

type Result<T> = std::result::Result<T, RestoreError>;

/// What the coordinator needs of the cluster. Every call may be repeated.
pub trait Cluster: Sync {
    /// Sends a step to the store that leads the region of `key`; `attempt` counts the calls that did nothing.
    /// A store that does not answer is reported in the response, and an error stops the coordinator.
    fn step(
        &self,
        key: &[u8],
        attempt: usize,
        request: RestoreStepRequest,
    ) -> impl Future<Output = Result<RestoreStepResponse>> + Send;

    /// Stores `job` durably, if `expected` is what is stored.
    fn save(&self, expected: &RestoreJob, job: &RestoreJob) -> impl Future<Output = Result<()>> + Send;

    /// Resolves the locks, anywhere in the cluster, whose key or primary key is in the ranges of `job`. A restored
    /// record may take the place of their commit records.
    fn resolve_locks(&self, job: &RestoreJob) -> impl Future<Output = Result<()>> + Send;

    /// Makes every timestamp that is allocated from now on greater than `timestamp`.
    fn advance_clock(&self, timestamp: u64) -> impl Future<Output = Result<()>> + Send;

    /// Splits regions at these bounds and distributes them, as far as it can.
    fn split(&self, bounds: Vec<Bytes>) -> impl Future<Output = ()> + Send;

    /// Installs what is not in the restored ranges: names, keyspaces, permissions and the safe point.
    fn install(&self, job: &RestoreJob, metadata: &ClusterMetadata) -> impl Future<Output = Result<()>> + Send;

    /// The number of stores.
    #[doc(hidden)]
    fn stores(&self) -> Result<usize> {
        Ok(1)
    }

    /// Which stores lead a range.
    #[doc(hidden)]
    fn leaders(&self, _range: &RestoreRange) -> impl Future<Output = Result<Leaders>> + Send {
        async { Ok(Leaders::default()) }
    }

    /// The names of the snapshots, by timestamp.
    #[doc(hidden)]
    fn named_snapshots(&self) -> Result<BTreeMap<u64, String>> {
        Ok(BTreeMap::new())
    }

    /// The lowest timestamp that garbage collection may not pass, if there is one.
    #[doc(hidden)]
    fn held_at(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    /// Makes known what was restored, once its ranges are open.
    #[doc(hidden)]
    fn publish(&self, _job: &RestoreJob) -> impl Future<Output = Result<()>> + Send {
        async { Ok(()) }
    }
}

impl From<nokv_backup::Error> for RestoreError {
    fn from(error: nokv_backup::Error) -> Self {
        let is_data = |file: &str| file.starts_with("log/") || file.contains("/data/");
        if error.is_retryable() && !error.needs_operator() {
            Self::Unavailable(error.to_string())
        } else if matches!(&error, nokv_backup::Error::NotFound { file } if is_data(file)) {
            Self::Refused(format!("{error}; put the file back, or restore to a time that `nokv backup list` shows"))
        } else {
            Self::Refused(error.to_string())
        }
    }
}

fn refused<T>(message: impl Into<String>) -> Result<T> {
    Err(RestoreError::Refused(message.into()))
}
