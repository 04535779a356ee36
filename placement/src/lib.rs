//! The state machine and the scheduler of the placement service. Placement tracks the stores of a cluster, maps keys to
//! regions, stores cluster-wide metadata, and decides which replicas and leaders to move.
//!
//! ```text
//!   request ──▶ Command ──▶ State::decide ──▶ Reply + write batch ──▶ placement's Raft group ──▶ engine
//!                                ▲                                                                 │
//!                                └───────────── State::load, on a new leader ◀─────────────────────┘
//!
//!   heartbeats + region map ──▶ schedule ──▶ operator ──▶ one step in each response to a region heartbeat
//! ```
//!
//! The crate has no network code and no threads. The caller passes the time and the source of randomness, and receives
//! write batches and operator steps as data. `nokv-server` runs the service, and `nokv-clock` allocates timestamps
//! below a bound that the state records.
//!
//! The state is replicated as one ordinary region in a separate engine, so placement's records never mix with user
//! keys. Snapshots, membership changes and log compaction work as in any other region.
//!
//! # Invariants
//!
//! 1. Only the leader runs commands, and only in the term in which the leader loaded the state. Followers apply the
//!    resulting write batches.
//! 2. A rejected command changes nothing.
//! 3. The caller must not respond to a command until the write batch is committed and applied.
//! 4. Regions in the map never overlap. If two reports cover the same range, the report with the newer epoch wins.
//!
//! # Where new code belongs
//!
//! - A new command is a variant of `Command`, dispatched in `state/decide.rs` to the module that owns the data. The
//!   command also needs a version gate in `state/upgrade.rs`, and a test script in `testscripts/`.
//! - A new record is defined in `state/records.rs` and read in `state/load.rs`. A new setting goes in
//!   `state/settings.rs` and `state/setting_names.rs`.
//! - A new scheduling policy is a module of [`schedule`] that produces a plan, and is called from `schedule/tick.rs`.
//! - RPC handlers and timers belong in `server/src/placement/`.

pub mod changes;
pub mod key_map;
mod location;
pub mod members;
#[doc(hidden)]
pub mod quantity;
pub mod recovery;
pub mod regions;
pub mod schedule;
pub mod state;

pub use nokv_clock as clock;
