//! `nokv recover`: recovery after the permanent loss of a majority.
//! The decisions are in `nokv_server::maintenance`.
//!
//! | file | what |
//! | --- | --- |
//! | `command.rs` | the flags |
//! | `coordinator.rs` | the connection to the cluster, and its errors |
//! | `placement.rs` | `status` and `placement` |
//! | `plan.rs`, `apply.rs` | `plan` and its file; `apply` |
//! | `backups.rs` | what the backups can restore instead |
//! | `next_command.rs` | the command that a step prints as the next step |
//! | `rewound.rs` | `rewound` |

mod apply;
mod backups;
pub(super) mod command;
mod coordinator;
mod next_command;
mod placement;
mod plan;
mod rewound;
