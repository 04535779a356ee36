//! `nokv recover`: recovery after the permanent loss of a majority. The command coordinates; each of its steps is
//! durable on a node and may be repeated, so it keeps no state of its own.
//!
//! | file | what |
//! | --- | --- |
//! | `command.rs` | the flags |
//! | `survey.rs` | which stores answer; the check that each either answers or is named as lost |
//! | `placement.rs` | `status` and `placement` |
//! | `plan.rs`, `apply.rs` | `plan` and its file; `apply` |

mod apply;
pub(super) mod command;
mod placement;
mod plan;
mod survey;
