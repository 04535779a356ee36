//! `nokv doctor`, `nokv health` and `nokv support-bundle`.
//!
//! ```text
//!   placement, every store ──▶ gather ──▶ Facts ──▶ nokv_server::doctor ──▶ Findings ──▶ text, JSON, exit code
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `command.rs`, `offline.rs` | `nokv doctor`, of a cluster and of a directory |
//! | `gather.rs` | asking the cluster; what cannot be asked is a fact too |
//! | `report.rs` | how findings are printed |
//! | `health.rs`, `bundle.rs` | the other two commands |

pub(super) mod bundle;
pub(super) mod command;
pub(super) mod gather;
pub(super) mod health;
mod offline;
mod report;
