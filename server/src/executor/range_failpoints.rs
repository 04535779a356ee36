//! Mistakes in the way a range is deleted, for the simulator and the tests to find.
//! They are switched on by `nokv_engine::failpoint`, and compiled in only with its feature.

/// A range is deleted without regard to the commands that are decided on its keys meanwhile.
pub const DELETE_RANGE_UNORDERED: &str = "delete range: do not wait for commands";
/// Records are deleted on which the outcome of locks outside the range depends.
pub const DELETE_UNRESOLVED_PRIMARIES: &str = "delete range: leave locks elsewhere unresolved";
