//! Mistakes that the simulator switches on, one at a time, to show that it finds them.
//! See `nokv_engine::failpoint`.

/// The resolved timestamp is raised while changes below it are still on their way.
pub const RESOLVE_BEFORE_APPLY: &str = "replicator: resolve before the changes are applied";
/// Range deletions and restores are not replicated.
pub const IGNORE_RANGE_EVENTS: &str = "replicator: ignore range deletions";
/// A switchover does not wait for the standby.
pub const SWITCH_WITHOUT_CATCHING_UP: &str = "replicator: switch over before the standby has caught up";
