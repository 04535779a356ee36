//! Commands for authentication and access control. Certificates are files and need no cluster; users, roles and tokens
//! are stored by placement.
//!
//! | file | what |
//! | --- | --- |
//! | `auth_command.rs`, `role_command.rs`, `user_command.rs`, `token_command.rs` | `auth`, `role`, `user`, `token` |
//! | `access_calls.rs` | reads and changes them in placement |
//! | `by_name.rs` | grants on spaces and buckets |
//! | `cert_command.rs` | `cert` |

pub(super) mod access_calls;
pub(super) mod auth_command;
mod by_name;
pub(super) mod cert_command;
pub(super) mod role_command;
pub(super) mod token_command;
pub(super) mod user_command;
