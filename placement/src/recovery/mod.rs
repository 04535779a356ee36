//! Recovery of regions that have lost a majority for good: which steps the stores must take, decided from their reports
//! alone. `docs/design/regions.md` says why it is safe, and `nokv_raftstore::recovery` executes the steps.
//!
//! ```text
//!   reports ──► survey ──► next: retire, wait, apply logs, rewrite, create, release ──► steps ──► reports again
//! ```
//!
//! * `survey.rs`: which regions have a majority, and which replica of each other region survives.
//! * `next.rs`: what to do next, and the plan that an operator reads.
//! * `ranges.rs`: sets of key ranges. `execute.rs`: the loop, over a [`Cluster`].
//!
//! Nothing is remembered between rounds but how long a region has been waited for, so an interrupted recovery is
//! continued by running it again.
//!
//! # Invariants
//! - A rewritten region's term and epoch exceed all reported values by 2^20, so clients and placement prefer the new
//!   region. Recovery number n starts at (n - 1) * 2^30 or above, because the survivor of an earlier recovery may be
//!   lost before anyone has heard from it.
//! - A run first claims every store with a new id, and a store executes only the steps of its latest claim. The run
//!   stops if a report lacks its claim, so two runs never act on different stores. Release 0.3 ignores claims.
//! - Every store that placement or a surviving region knows must report, or be declared lost. After each report, the
//!   run checks that scheduling is still paused. Otherwise a range that has moved could be mistaken for lost.
//! - Recovering a region that still has a majority loses no acknowledged write.
//! - A released replica stays until its range has all its replicas again, unless a new replica needs the range on that
//!   store. A second recovery can use the released replica if the survivor is lost.

mod execute;
mod next;
mod ranges;
mod survey;

use nokv_proto::metapb::{PeerRole, Region};
use nokv_raftstore::RegionExt as _;

pub use execute::{Cluster, Outcome, RecoverError, Recovered, Recovery, recover};
pub use next::plan;

/// The reports and the lost stores do not fit together. Nothing was changed because of them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// A member might be alive, and become a second survivor.
    #[error("store {store} has a replica of region {region}, but did not report: start it, or name it as lost")]
    Unaccounted {
        /// The store.
        store: u64,
        /// One of its regions.
        region: u64,
    },
    /// A store that is named as lost has reported.
    #[error("store {0} is named as lost, but is running")]
    NotLost(u64),
    /// There is no report.
    #[error("no store is left: restore a backup into a new cluster")]
    NoStore,
}

/// True if a released replica is not needed as a spare copy: regions that have `replicas` voters, and are newer than
/// it, cover its range.
pub fn may_discard(released: &Region, placement_regions: &[Region], replicas: usize) -> bool {
    let is_whole = |region: &&Region| {
        let voters = region.peers.iter().filter(|peer| peer.role() == PeerRole::Voter).count();
        voters >= replicas && region.epoch().version > released.epoch().version
    };
    ranges::Covered::of(placement_regions.iter().filter(is_whole)).gaps(released).is_empty()
}
