//! Lua scripts: one at a time in a state of its own, without files, processes or other scripts, and bounded in time and
//! memory. What a script calls is run by whoever started it, in its transaction.
//!
//! ```text
//!   EVAL ─▶ scripts ─▶ a thread with the script ──  redis.call  ─▶ the view of the transaction
//!                        ◀──────────────  reply  ──────────────
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `run.rs` | running a script: its state, its bounds, how it ends |
//! | `prelude.lua` | what scripts find: `redis`, `cjson`, `cmsgpack`, `struct`, `bit`, and what they do not find |
//! | `values.rs` | replies as values of Lua, and values as replies |
//! | `memory.rs` | the memory limit, and the script's share of the gateway's memory |
//! | `json_decode.rs` | `cjson.decode` |
//! | `fuzzing.rs` | the entry for fuzz targets |
//! | `variadic.rs` | the limit on the number of arguments of a function |
//! | `json.rs`, `msgpack.rs`, `structs.rs`, `bits.rs` | the libraries `cjson`, `cmsgpack`, `struct` and `bit` |

mod bits;
mod fuzzing;
mod json;
mod json_decode;
mod memory;
mod msgpack;
mod run;
mod structs;
mod values;
mod variadic;

#[cfg(test)]
mod tests;

pub use fuzzing::run_with_decoders;
pub(super) use memory::WAIT_MAX;
pub use memory::release_script_memory_with;
pub(super) use run::{Asked, Ended, Script, compile, run};
pub(super) use values::sha1;
