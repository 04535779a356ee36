//! What a store does to its replicas when their regions have lost a majority for good. `nokv-placement` decides the
//! steps, and `docs/design/regions.md` says why they are safe.
//!
//! ```text
//!   active ── Retire ──► retired ── ApplyLog ──► retired, log applied ── Rewrite ──► the only member, active
//!                           └────── Release ──► released ── a new replica needs its range, or Discard ──► removed
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `retirement.rs` | the record that bars a region's old peers, and the table of these records |
//! | `report.rs` | the report of all replicas, read from the disk |
//! | `doubt.rs` | the splits and merges at the end of a log that are not applied |
//! | `rewrite.rs` | writes regions that have one member; `apply/replay.rs` applies the rest of a log |
//! | `steps.rs` | the steps on a running store; `store/recovery.rs` is the raft loop's part |
//! | `stopped.rs` | the same on a stopped store |
//!
//! Every step may be repeated, and changes a replica's data and records with one synced write.

pub(crate) mod doubt;
mod report;
mod retirement;
mod rewrite;
mod steps;
mod stopped;

use nokv_proto::version::Disabled;
use nokv_transport::RegionId;

pub(crate) use report::unapplied;
pub(crate) use retirement::Retirements;
pub use retirement::{Retirement, Stage};
pub use stopped::{recover_stopped, remove_stopped, report_stopped};

use crate::StoreError;

/// What a recovery adds to terms and epochs: more than the lost majority can have added unseen.
pub const LEAP: u64 = 1 << 20;

/// The term and epoch from which recovery `number` leaps at least. It is above those of all earlier recoveries, of
/// which the living stores may have seen only the fence: each has room for 1,024 leaps.
#[doc(hidden)]
pub fn leap_floor(number: u64) -> u64 {
    number.saturating_sub(1).saturating_mul(LEAP << 10)
}

/// The failure of a step or a report.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The step does not fit the replica, and changed nothing. Collect the reports again.
    #[error("cannot recover region {region}: {reason}")]
    Refused {
        /// The region.
        region: RegionId,
        /// What does not fit.
        reason: &'static str,
    },
    /// The upgrade is not finished.
    #[error(transparent)]
    Disabled(#[from] Disabled),
    /// The step may or may not have taken effect. Repeat it when the store runs again.
    #[error("the store is shutting down")]
    Stopping,
    /// The disk failed, or holds an invalid record.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<nokv_engine::Error> for RecoveryError {
    fn from(error: nokv_engine::Error) -> Self {
        Self::Store(error.into())
    }
}

fn require(holds: bool, region: RegionId, reason: &'static str) -> Result<(), RecoveryError> {
    if holds { Ok(()) } else { Err(RecoveryError::Refused { region, reason }) }
}
