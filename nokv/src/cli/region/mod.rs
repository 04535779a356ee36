//! `nokv regions` and `nokv region`: show regions, and change their ranges, leaders and members. They ask the stores
//! directly, so they also work without placement.
//!
//! | file | what |
//! | --- | --- |
//! | `find_stores.rs` | finds the stores, also without placement |
//! | `list_command.rs`, `survey.rs` | `regions`; finds the leader of each region |
//! | `args.rs`, `command.rs`, `show.rs` | flags; `show`, `split` and `transfer-leader`; output |
//! | `members.rs`, `merge.rs`, `refill.rs` | `add-peer` and `remove-peer`; `merge`; `refill` |
//! | `pause.rs` | keeps placement from undoing a change of members |
//! | `check.rs` | `check` and `replace-peer` |
//! | `cluster_admin.rs` | `nokvpb.Admin` on all stores |

pub(super) mod args;
pub(super) mod check;
pub(super) mod cluster_admin;
pub(super) mod command;
mod find_stores;
pub(super) mod list_command;
pub(super) mod members;
pub(super) mod merge;
mod pause;
pub(super) mod refill;
pub(super) mod show;
pub(super) mod survey;
