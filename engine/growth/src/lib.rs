//! The harness of the growth suite: tests that run an operation at one and at ten times some size, and fail if its
//! cost grows faster than its result, unless the manual says that it does.
//!
//! ```text
//!   Meter::start ── the operation ── Meter::stop ──► Cost ─┐ at 1x and at 10x
//!     engine steps, allocated bytes                        ▼
//!                                    Findings::record ──► Findings::check ◄── a table of the manual
//! ```
//!
//! # Map
//! | file | what |
//! | --- | --- |
//! | `allocator.rs` | [`CountingAllocator`]: the bytes that a thread has allocated, and its [`allocations`] |
//! | `meter.rs` | [`Meter`] and [`Cost`], and when a cost counts as growing |
//! | `findings.rs` | [`Findings`]: the table of measurements, compared with the manual |
//! | `manual.rs` | [`documented`]: the costs that the manual lists |
//! | `methods.rs` | [`public_methods`]: the methods that need a row in a suite |
//!
//! # Invariants
//! Everything is counted for the calling thread, so tests may run in parallel and on a busy machine.
//!
//! # Deliberately absent
//! Time. Work that neither reads the engine nor allocates is not seen, nor is the work of other threads.

mod allocator;
mod findings;
mod manual;
mod meter;
mod methods;

pub use allocator::{CountingAllocator, allocations};
pub use findings::{Axis, Findings, SCALES};
pub use manual::documented;
pub use meter::{Cost, Meter};
pub use methods::public_methods;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;
