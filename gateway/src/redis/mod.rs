//! The Redis protocol: RESP2 and RESP3, with the commands and error texts of Redis 7.0.
//!
//! ```text
//!   bytes ─▶ decode ─▶ connection ─▶ execute ─▶ attempt ─▶ the cluster
//!                          │            │           │
//!   reply ◀── session and  │   turns: who writes    └─ view: entries read, entries changed
//!             server commands   a key, in order            └─ strings, entries, times: commands on them, pure
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `protocol/` | requests from bytes, replies as bytes |
//! | `connection/` | one connection: its session, authentication and `MULTI` |
//! | `exec/` | commands as transactions of the cluster |
//! | `commands/`, `script/` | the commands; running Lua |
//! | `sweep.rs` | removal of expired keys, and of the elements of deleted collections |
//!
//! # Invariants
//! 1. Commands on entries are functions of a view: they read first, and change only when nothing is missing, so they
//!    may run again.
//! 2. Replies are in the order of the requests, and a command sees what those before it have written.
//! 3. Writers of one key within a gateway never conflict; those on several do, and try again.
//! 4. A transaction that changes an element also writes its entry. So elements are not validated, only entries.

mod commands;
mod connection;
mod exec;
mod protocol;
mod script;
mod sweep;

pub(crate) use commands::table::COMMANDS;
#[doc(hidden)]
pub use connection::in_memory::InMemoryRedis;
pub use connection::serve::serve;
pub use protocol::decode::{Decoder, Invalid, Request};
#[doc(hidden)]
pub use script::{release_script_memory_with, run_with_decoders};
pub(crate) use sweep::sweep_databases;
