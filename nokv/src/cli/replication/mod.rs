//! `nokv replication`: a standby cluster. The protocol is in `nokv-replication`; here are its flags and its output.
//!
//! | file | what |
//! | --- | --- |
//! | `command.rs` | the subcommands, and their errors |
//! | `peer.rs` | the flags that locate two clusters |
//! | `run.rs` | `start` and `run` |
//! | `roles.rs` | `switchover`, `abort-switchover`, `promote`, `rejoin` and `stop` |
//! | `mode.rs` | `mode` |
//! | `status.rs` | `status` |
//! | `two_way.rs` | `nokv two-way` |

pub(super) mod command;
mod mode;
pub(super) mod peer;
mod roles;
mod run;
mod status;
pub(super) mod two_way;
