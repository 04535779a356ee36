//! Commands about the cluster as a whole. Except for `config`, which reads a topology file, they ask placement's
//! leader.
//!
//! | file | what |
//! | --- | --- |
//! | `cluster_command.rs`, `operator_command.rs` | `cluster`, `operator` |
//! | `store_command.rs`, `can_stop.rs` | `store`, `store can-stop` |
//! | `store_name.rs` | a store by id or by address |
//! | `init_command.rs` | `cluster init` |
//! | `keyspace_command.rs`, `keyspace_calls.rs` | `keyspace` |
//! | `settings_command.rs`, `events_command.rs` | `cluster settings`, `cluster set` and those of stores; events |
//! | `upgrade_command.rs` | `cluster upgrade` |
//! | `config_command.rs` | `config` |
//! | `slow_command.rs` | `slow` |
//! | `placement_calls.rs` | calls to placement's leader |
//! | `attempts.rs` | the exit code of a change that got no response |

pub(super) mod attempts;
pub(super) mod can_stop;
pub(super) mod cluster_command;
pub(super) mod config_command;
pub(super) mod events_command;
mod init_command;
pub(super) mod keyspace_calls;
pub(super) mod keyspace_command;
pub(super) mod operator_command;
pub(super) mod placement_calls;
mod settings_command;
pub(super) mod slow_command;
pub(super) mod store_command;
mod store_name;
mod upgrade_command;
