//! `--memory-limit`: how a node divides its memory, and what it does when the memory runs short.
//!
//! ```text
//!   flag, cgroups ──▶ limit ──▶ sizes of caches and queues (once)
//!   resident memory ──▶ governor ──▶ block cache size, server_is_busy (ten times a second)
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `available.rs` | the memory that the machine and the cgroups allow, and what the process uses |
//! | `plan.rs` | the flags, and each pool's share of the limit |
//! | `governor.rs` | the decisions under pressure; pure |
//! | `watch.rs` | the task that carries them out |

pub(crate) mod available;
mod governor;
mod plan;
mod watch;

pub(super) use self::plan::MemoryArgs;
pub(super) use self::watch::MemoryWatch;
pub use self::watch::release_free_memory_with;
