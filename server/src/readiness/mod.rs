//! Whether a node is ready: a member that the others reach, whose replicas have caught up.
//!
//! ```text
//!   start ──▶ catching up ── every voter here has caught up once ──▶ ready
//!                  ▲                                                   │
//!                  └────── unreachable, or without a quorum, for 10 s ─┘
//! ```
//!
//! * `evidence.rs`: what one round finds out. `judge.rs`: the rule, which is pure. `watch.rs`: the rounds.
//!
//! Invariants: a probe reads the last verdict and does nothing else. Rounds make only calls that every release serves,
//! and wake no region. Only a node that is catching up lists the replicas of other stores, or has placement count
//! its regions. A ready node reads its own replicas only after a change.

mod evidence;
mod judge;
mod watch;

pub use evidence::{Cluster, Evidence, Replica};
pub(crate) use evidence::{READY_STORE_HEADER, is_absent};
pub use judge::{FLAP_AT_ELECTIONS, IGNORE_LAG, IGNORE_REPLACED_STORE, Judge, Unready};
pub use watch::{Readiness, Watcher};
