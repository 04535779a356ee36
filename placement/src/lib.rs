//! The map and the clock: who is in the cluster, which region holds a key, what time it is, and what should move.
//! Pure: time and randomness are arguments, and what is to be written or done is returned as data.
//!
//! ```text
//!   clients, stores, region leaders
//!        │ requests, heartbeats                        timestamps: `nokv-clock`, below a bound that the state keeps
//!        ▼
//!   state/ ── Command ──▶ decide ──▶ Reply + write batch ──▶ placement's own region on raftstore ──▶ engines
//!     │                                                              │
//!     └── regions/ (the map) ◀── load ◀──────────────────────────────┘ a new leader reads what it needs
//!             │
//!             └──▶ schedule/ ──▶ operator steps, each the answer to the heartbeat of a region's leader
//! ```
//!
//! * `regions/`: the map. `state/`: all that must not be forgotten.
//! * `schedule/`: what should move, why, and step by step. `recovery/`: what to do after the loss of a majority.
//! * `members.rs`: which stores host placement itself. `location.rs`: the distance between stores, by their labels.
//! * `changes.rs`: what has changed since the last batch, as events.
//! * `key_map/`: the load of the key space over time, for the dashboard.
//! * `quantity.rs`: the syntax of durations and sizes, in settings and on the command line.
//!
//! Placement's region is one like any other, in an engine of its own on each of its nodes: it holds every key of that
//! engine, so that its records meet nobody's keys, and snapshots, membership and log compaction work as they are.
//! Effects are replicated and not commands: only the leader decides, under the term in which it read the state.
//!
//! Invariants: what is refused changes nothing; what is answered has been applied by a quorum's log; of two
//! descriptions of a range the one with the newer epoch stands.
//!
//! Deliberately absent: the network, threads, and what the machine's clock shows (`nokv-server`).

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
