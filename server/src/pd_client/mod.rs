//! A store's side of placement: what it reports to whoever leads, what it does on that one's behalf, and what it asks.
//!
//! ```text
//!   reporter.rs: heartbeats of the store and of the regions that it leads ──▶ placement's leader, wherever it is
//!        │ the answers                                                              ▲
//!        ├──▶ operator_steps.rs: what its regions are to do                         │
//!        └──▶ addresses.rs: where the other stores listen       ids.rs, agreed.rs ──┘ asked when they are needed
//! ```
//!
//! * `reporter.rs`: the heartbeats. `loads.rs`: the load in them, and which regions are sampled.
//! * `own_health.rs`: the health in them; `followers.rs`: that of other stores; `shutdown_notice.rs`: the last one.
//! * `sync_times.rs`: how slow the disk is. `cpu_usages.rs`: how busy the CPU is.
//! * `operator_steps.rs`: steps of operators, executed on the regions here. `step_runner.rs`: when, and their reports.
//! * `addresses.rs`: the other stores' addresses, kept on disk.
//! * `version.rs`: the cluster version in the responses.
//! * `copies.rs`: whether another node runs with a copy of this directory. `receipt.rs`: whether this is an old copy.
//! * `lock_waits.rs`: transactions that wait, so that deadlocks across stores are found.
//! * `strays.rs`: whom a replica that has lost its group should ask.
//! * `ids.rs`: new ids for splits. `agreed.rs`: how far the safe point may rise.
//!
//! Invariant: a store follows no other cluster's placement, whoever answers at an address.

mod addresses;
mod agreed;
mod copies;
pub(crate) mod cpu_usages;
mod followers;
mod ids;
mod isolation;
mod loads;
mod lock_waits;
mod operator_steps;
mod own_health;
mod receipt;
mod reporter;
mod shutdown_notice;
mod step_runner;
mod strays;
mod sync_times;
mod version;

pub use addresses::KeptAddresses;
pub(crate) use addresses::stores_digest;
pub use agreed::AgreedSafePoint;
pub use copies::{is_a_copy, occupant, runs_elsewhere};
pub use ids::PlacementIds;
pub use lock_waits::PlacementDetector;
pub use operator_steps::{describe, execute};
#[doc(hidden)]
pub use reporter::StoreMachine;
pub use reporter::{Reporter, StoreSelf, beat};
pub use shutdown_notice::ShutdownNotice;
