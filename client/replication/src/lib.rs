//! Replication from a primary cluster to a standby cluster, with switchover, promotion and rejoin. The module
//! [`two_way`] is independent of the rest of the crate, and replicates spaces that both clusters write to.
//!
//! The replicator is a stateless client of both clusters. The placement service of each cluster stores one replication
//! record, and the stores run idempotent steps that the record's epoch fences. Any operation can therefore be
//! interrupted and retried, and several replicators can run concurrently. In the diagram, W is the standby's resolved
//! timestamp.
//!
//! ```text
//!   primary                         replicator                             standby
//!   pairs at copy_ts ── EXPORT ──▶  copy    ── SYNC ───────────────────▶  versions above W, invisible
//!   change feed ─────────────────▶  follow  ── APPLY, in any order ────▶  versions above W, invisible
//!   holds GC at W ◀── confirm ────          ── raise W, once applied ──▶  reads at W
//!
//!   start        standby: PREPARING ─▶ COPYING ─▶ STREAMING ◀─▶ SYNCING (range deletion, or behind the safe point)
//!   switchover   primary: DRAINING ─▶ DEMOTING; then standby: PROMOTING ─▶ OPENING; then both: STREAMING
//!   promote      standby: PROMOTING ─▶ OPENING ─▶ no role; former primary: DRAINING
//!   rejoin       former primary: REJOINING ─▶ COPYING ─▶ STREAMING
//! ```
//!
//! ```no_run
//! # async fn example(east: nokv_client::Client, west: nokv_client::Client) -> nokv_replication::Result<()> {
//! use nokv_replication::{Link, Site};
//!
//! let link = Link::new(Site::connect("east", east), Site::connect("west", west));
//! link.start().await?;
//! link.run(|event| println!("{event:?}")).await
//! # }
//! ```
//!
//! There is no automatic failover, because two clusters cannot distinguish a failed peer from a network partition.
//!
//! # Invariants
//!
//! - W advances only after every change up to the new value is applied. W never passes a range deletion or a restore
//!   until the affected range has been copied again.
//! - The standby's position advances only with a receipt from the history of the primary that the replicator verified
//!   (see `docs/design/copies.md`).
//! - A phase is stored before its steps run. A change to the record that makes earlier steps unsafe increments the
//!   epoch. A change is applied only in the epoch in which the change was decided.
//! - In a switchover, the primary is recorded as a standby before the promotion of the other cluster begins.
//! - [`Options`] bounds the replicator's memory.
//! - The crate uses only tokio's clock and spawns no tasks, so the simulator can replay a run.
//!
//! # Where new code belongs
//!
//! - A new operation is an `impl` block of [`Link`] in its own file. The operation must read both records and resume
//!   from the stored phases, and must change a record only through `Side::change`.
//! - A new step for the stores is sent from `steps.rs`, and must be idempotent and fenced by the epoch.
//! - A new call to placement goes through [`Control`], which the simulator replaces. Scenarios go in `sim/src/sites/`.
//!
#![doc = include_str!("../COSTS.md")]

mod control;
mod copy;
mod discarded;
mod error;
#[doc(hidden)]
pub mod failpoints;
mod fence;
mod follow;
mod link;
mod metadata;
mod mode;
mod names;
mod options;
mod preflight;
mod promote;
mod ranges;
mod rejoin;
mod replay;
mod run;
mod site;
mod source;
mod start;
mod steps;
mod stop;
mod switchover;
pub mod two_way;
mod verify;
mod window;

pub use control::{Call, Control};
pub use discarded::{Archive, Discarded};
pub use error::{Error, Result};
pub use link::Link;
pub use mode::Mode;
pub use names::Shown;
pub use options::Options;
pub use preflight::Preview;
pub use promote::{Failover, Promoted};
pub use replay::Replayed;
pub use run::Event;
pub use site::Site;
pub use start::Setup;
pub use verify::{Difference, Verification};

/// The program in the manual must compile.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/two-way.md")]
struct TwoWayManual;
