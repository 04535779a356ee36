//! Names of this crate's coverage marks.
//! The simulator's regression tests run seeds until each is hit (`sim/tests/regressions.rs`).

/// raft-rs made an append whose entries do not follow the entry that it names.
pub const BROKEN_APPEND: &str = "broken_append";
/// A split was applied again after a crash, and the new region's log has committed entries already.
pub const SPLIT_WITH_COMMITTED_LOG: &str = "split_with_committed_log";
/// A crash brought back entries that had been compacted.
pub const COMPACTION_LOST: &str = "compaction_lost";
