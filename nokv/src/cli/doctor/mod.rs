//! `nokv doctor`, `nokv health` and `nokv support-bundle`.
//!
//! ```text
//!   placement, every store ──▶ gather ──▶ Facts ──▶ checks (pure) ──▶ Findings ──▶ text, JSON, exit code
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `command.rs`, `offline.rs` | `nokv doctor`, of a cluster and of a directory |
//! | `gather.rs` | asking the cluster; what cannot be asked is a fact too |
//! | `machine_checks.rs`, `store_checks.rs`, `data_checks.rs` | verdicts on a machine, on the stores, on their data |
//! | `findings.rs` | verdicts, and how they are printed |
//! | `health.rs`, `bundle.rs` | the other two commands |
//! | `tests.rs` | random sets of faults against the checks that must report them |
//!
//! Invariants: every warning and failure has a remedy; a check that could not run is reported as skipped, never as
//! passed.

pub(super) mod bundle;
pub(super) mod command;
mod data_checks;
mod findings;
mod gather;
pub(super) mod health;
mod machine_checks;
mod offline;
mod store_checks;
#[cfg(test)]
mod tests;
