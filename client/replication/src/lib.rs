//! Replication between clusters. A replicator is a client of both and has no state of its own: each cluster's placement
//! stores one record, and the stores run fenced, repeatable steps. So any operation can be interrupted and repeated,
//! and several replicators may run at once.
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
//! # Map
//! | module | what |
//! | --- | --- |
//! | `site`, `control`, `steps` | one cluster and its record; calls to its placement; steps across its regions |
//! | `window` | how much data the steps send at once |
//! | `link`, `options`, `error`, `failpoints` | two clusters; settings; errors; planted bugs |
//! | `preflight`, `source` | the checks before a change, and previews; whether a cluster has lost data |
//! | `start`, `stop`, `mode` | setting replication up, and stopping it; whether commits wait for the standby |
//! | `run`, `copy`, `follow`, `ranges` | the replicator: its loop, copying ranges, applying the feed; sets of ranges |
//! | `switchover`, `promote`, `fence`, `rejoin` | changes of roles |
//! | `discarded`, `names`, `replay` | saving what a rejoin discards; the spaces that it belongs to; writing it back |
//! | `metadata` | copying users, roles, tokens and keyspaces |
//! | `verify` | compares a standby with its primary, and orders a repair |
//! | `two_way/` | spaces that both clusters write to; independent of the rest, which is about a standby |
//!
//! # Invariants
//! - The standby's resolved timestamp W rises only after every change up to it is applied, and never past a range
//!   deletion or restore whose range has not been copied again.
//! - The standby's position moves only with a receipt from the history of the primary that was checked.
//! - A phase is stored before its steps run. A change of the record that makes earlier steps harmful raises the epoch,
//!   and a change is made only within the epoch in which it was decided.
//! - In a switchover the primary is stored as a standby before the other cluster's promotion begins.
//! - Memory is bounded by [`Options`]. Time is tokio's, and no task is spawned: the simulator replays a run.
//!
//! # Absent, on purpose
//! - Automatic failover: two clusters cannot tell a dead peer from a partition.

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
