//! Names of placement's coverage marks.
//! The simulator's regression tests run seeds until each is hit (`sim/tests/recoveries.rs`).

/// A node that has left placement was asked for the members, and the last leader that it knows is itself.
pub const FORMER_LEADER_IS_ASKED: &str = "former_leader_is_asked";
