//! The server's side of replication to a standby cluster. A replicator, which is a client of both clusters, decides;
//! servers store one record and run steps. See `docs/design/copies.md`.
//!
//! ```text
//!   replicator ── Replication ──► placement's leader: the record, and the timestamps of a standby
//!              └─ Standby/Step ─► region leaders: StandbySteps ──► marks, and versions at their own timestamps
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `steps.rs` | [`StandbySteps`]: checks a request against the region and its mark, and proposes |
//! | `versions.rs` | what the steps read and write, as pure functions of a view |
//! | `service.rs` | the gRPC services |
//!
//! Invariants: every step may be repeated or delayed; a write is applied only under the epoch that it names; the work
//! of a step is bounded. What clients may do under a mark is in `executor/admission/`.

#[cfg(test)]
mod growth_tests;
mod service;
mod steps;
mod versions;

pub use self::service::routes;
pub use self::steps::StandbySteps;
