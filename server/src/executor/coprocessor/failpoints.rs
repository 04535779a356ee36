//! Mistakes in the way a coprocessor request reads, for the simulator to find.
//! They are switched on by `nokv_engine::failpoint`, and compiled in only with its feature.

/// Rows are read as if there were no locks.
pub const IGNORE_LOCKS: &str = "coprocessor: ignore locks";
/// A request from below the safe point is served.
pub const IGNORE_SAFE_POINT: &str = "coprocessor: ignore the safe point";
/// A transaction may still choose a commit timestamp below that of a request which has read its keys.
pub const KEEP_MAX_TS: &str = "coprocessor: leave max_ts unchanged";
/// A request for a region that was split since is served from the part that is left.
pub const CLIP_TO_ANY_EPOCH: &str = "coprocessor: clip ranges in any epoch";
