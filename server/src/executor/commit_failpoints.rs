//! Names of the bugs that tests plant in the order of reads and commits.
//! Each leaves out one of the rules of `docs/design/transactions.md`.

/// Reads of single keys are not recorded.
pub const IGNORE_KEY_READS: &str = "commit below a read of the key";
/// Scans, backups and follower reads are not recorded.
pub const IGNORE_RANGE_READS: &str = "commit below a read of a range";
/// Resolved timestamps are not recorded.
pub const IGNORE_RESOLVED_READS: &str = "commit below a resolved timestamp";
/// Reads of the newest version are not recorded.
pub const IGNORE_NEWEST_READS: &str = "commit below a read of the newest version";
/// The reads of earlier leaders are not counted.
pub const IGNORE_EARLIER_LEADERS: &str = "commit below a read of an earlier leader";
/// The bound on other leaders' records is inherited from any earlier leadership of the region.
pub const INHERIT_ANY_BOUND: &str = "overlook the records of a leader in between";
/// A secondary's store does not tell the primary how far it has read.
pub const KEEP_BOUND_AT_SECONDARY: &str = "keep a secondary's bound from the primary";
/// A store raises the lower bound of a commit although another leader may have responded to a retry of the prewrite.
pub const SET_FLOOR_AS_FORMER_LEADER: &str = "set a commit floor as a former leader";
/// A scan of NoKV's Go client returns the keys before a lock.
pub const CUT_PAGE_AT_LOCK: &str = "cut a page at a lock";
