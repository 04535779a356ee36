//! Names of the executor's coverage marks.
//! The simulator's regression tests run seeds until each is hit (`sim/tests/regressions.rs`).

/// A read without a timestamp found more at a replica than the leader had applied when it was asked.
pub const REPLICA_AHEAD: &str = "replica_ahead";
