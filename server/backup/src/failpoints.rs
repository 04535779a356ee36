//! Mistakes that the simulator switches on, one at a time, to show that it finds them.
//! See `nokv_engine::failpoint`.

/// A cluster writes to another cluster's location.
pub const IGNORE_OWNER: &str = "backup: ignore the owner of a location";
/// Any directory at a location's path is taken for the location.
pub const IGNORE_IDENTITY: &str = "backup: ignore the identity of a location";
/// Backups and the log continue a history whose last commits the cluster has lost.
pub const CONTINUE_ENDED_HISTORY: &str = "backup: continue an ended history";
/// Of overlapping segments the longest is read, even if it has a break.
pub const PREFER_LONGEST_SEGMENT: &str = "backup: prefer the longest segment";
/// A backup with a manifest is taken for intact.
pub const TRUST_MANIFESTS: &str = "backup: do not look for data files";
/// A backup takes the place of another without being read.
pub const TRUST_CONTENT: &str = "backup: do not read the backup that is kept";
/// The times after a damaged backup are reported as restorable.
pub const LIST_TIMES_OF_DAMAGED_BACKUPS: &str = "backup: list the times after a damaged backup";
