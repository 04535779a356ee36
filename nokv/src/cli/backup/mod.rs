//! `nokv backup`. The node that leads placement does the work; these commands ask it and show its progress.
//!
//! | file | what |
//! | --- | --- |
//! | `command.rs` | the subcommands and their flags |
//! | `policy.rs` | enable, status and disable |
//! | `create.rs` | making a backup, and resuming it after a change of leader |
//! | `catalog.rs` | list, verify and delete |
//! | `schedule.rs` | the schedule, and the preview of its retention |
//! | `log.rs` | the log backup |
//! | `calls.rs` | calls that take long, and their progress bar |

pub(super) mod calls;
mod catalog;
pub(super) mod command;
mod create;
mod log;
mod policy;
mod schedule;
