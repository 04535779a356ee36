//! Mistakes that the simulator switches on, one at a time, to show that it finds them.
//! See `nokv_engine::failpoint`.

/// The target is cleared although the backup has no key for it, or its files are missing or damaged.
pub const CLEAR_BEFORE_CHECKING: &str = "restore: clear the target before checking the backup";
/// Versions that a named snapshot reads are cleared.
pub const IGNORE_SNAPSHOTS: &str = "restore: ignore named snapshots";
/// The newest backup of any cluster or history is restored.
pub const MIX_HISTORIES: &str = "restore: take the newest backup of any history";
/// A store forwards only the first records of each range.
pub const FORWARD_FIRST_PART: &str = "restore: forward only the first records of a range";
