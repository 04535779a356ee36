//! The test harness of the growth suite. A growth test runs an operation at a base size and at ten times that size. The
//! test fails if the cost grows faster than the result, unless the manual documents that growth.
//!
//! ```text
//!   Meter::start ── the operation ── Meter::stop ──► Cost ─┐ at 1x and at 10x
//!     engine steps, allocated bytes                        ▼
//!                                    Findings::record ──► Findings::check ◄── a table of the manual
//! ```
//!
//! A [`Meter`] counts engine steps and allocated bytes, not time. Work that neither reads the engine nor allocates
//! memory is not measured. The test executable must install [`CountingAllocator`] as its global allocator.
//!
//! # Invariants
//!
//! - Only the work of the calling thread is counted, so tests can run in parallel and on a busy machine.
//! - The manual is the only list of known costs. [`Findings::check`] fails if an operation grows and is not listed, and
//!   also if a listed operation is measured and does not grow.
//!
//! # Where new code belongs
//!
//! - A new measurement goes in the tests of the crate that it measures, such as `client/tests/client/growth/`. Those
//!   suites use [`public_methods`] to find methods that have no measurement.
//! - A new dimension of growth is a variant of [`Axis`], and also needs an entry in [`Axis::ALL`].
//! - A new counter is a field of [`Cost`], and must be compared in [`Cost::outgrows`].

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
