//! `nokv replication`: a standby cluster. The protocol is in `nokv-replication`; here are its flags and its output.
//!
//! | file | what |
//! | --- | --- |
//! | `command.rs` | the subcommands, and their errors |
//! | `peer.rs` | the flags that locate two clusters |
//! | `run.rs` | `start` and `run` |
//! | `roles.rs` | `switchover`, `abort-switchover`, `promote` and `stop` |
//! | `rejoin.rs`, `saved_file.rs` | `rejoin` and `replay`; the file of discarded changes |
//! | `preview.rs` | previews, notes about raw keys, and the exit code after a change |
//! | `mode.rs` | `mode` |
//! | `status.rs` | `status` |
//! | `verify.rs` | compares two clusters, and repairs them |
//! | `two_way.rs` | `nokv two-way` |

pub(super) mod command;
mod mode;
pub(super) mod peer;
mod preview;
mod rejoin;
mod roles;
mod run;
mod saved_file;
mod status;
pub(super) mod two_way;
mod verify;
