//! The timestamp allocator that placement, the standalone timestamp server and the embedded store share. A timestamp
//! consists of a physical time in milliseconds and a logical counter of [`LOGICAL_BITS`] bits.
//!
//! ```text
//!   ClockReading ──▶ Allocator::allocate ──▶ a batch of consecutive timestamps
//!                         ▲      │
//!                         │      └─────────▶ a new upper bound, which the caller must persist before it retries
//!                         │                                    │
//!                         └── Allocator::bound_is_durable ◀────┘
//! ```
//!
//! The crate performs no I/O and reads no clock. The caller passes a [`ClockReading`] and persists the bound, for
//! example in a file or in a replicated record.
//!
//! # Invariants
//!
//! 1. Timestamps increase strictly, even if the wall clock moves backwards.
//! 2. Every allocated timestamp is below a durable bound. After a restart the allocator starts at that bound, so no
//!    timestamp is allocated twice.
//!
//! # Where new code belongs
//!
//! - A rule for batches or bounds goes in `allocator.rs`.
//! - The handling of a wall clock fault goes in `steady_clock.rs`. A fault that operators should see in the log also
//!   needs a variant of [`ClockEvent`].
//! - Code that reads the system clocks, stores the bound or waits belongs in the caller.

mod allocator;
mod steady_clock;

pub use allocator::{AllocateError, Allocator, BATCH_MAX, Decision, LOGICAL_BITS};
pub use steady_clock::{ClockEvent, ClockReading, WALL_MS_MAX};
