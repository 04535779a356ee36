//! Names of the simulator's own coverage marks. `tests/regressions.rs` runs seeds until each is hit.
//!
//! Chance reaches most of these situations once in thousands of seeds. A scenario therefore arranges the situation
//! while the failpoint with the mark's name is on. The mark shows that the arrangement still works.

pub(crate) use nokv_engine::coverage::hit;
pub(crate) use nokv_engine::failpoint::is_on as is_arranged;
use nokv_transport::StoreId;

/// The initial copy of a standby did not end under a short garbage collection hold.
pub const INITIAL_COPY_OUTLASTS_HOLD: &str = "initial_copy_outlasts_hold";
/// The change to semi-synchronous mode did not end under a short garbage collection hold.
pub const LATER_COPY_OUTLASTS_HOLD: &str = "later_copy_outlasts_hold";
/// Retention deleted a backup that had not expired by the newest timestamp of any client.
pub const BACKUP_EXPIRES_WHILE_IDLE: &str = "backup_expires_while_idle";
/// The prefix that is to be restored had no keys.
pub const RESTORED_PREFIX_IS_EMPTY: &str = "restored_prefix_is_empty";
/// A job was created after its caller had timed out.
pub const JOB_BEGINS_WITHOUT_CALLER: &str = "job_begins_without_caller";
/// Old disks were declared while a lost store was still a member.
pub const LOST_STORE_IS_MEMBER: &str = "lost_store_is_member";
/// Both clusters of a link were promoted, and the one in a drill was to rejoin the other.
pub const DRILL_REJOINS_PROMOTED: &str = "drill_rejoins_promoted";
/// A recovery began while only placement's map showed that a surviving store had replicas.
pub const SURVIVOR_IS_UNREGISTERED: &str = "survivor_is_unregistered";

/// The store that registers late while [`SURVIVOR_IS_UNREGISTERED`] is arranged.
pub(crate) const LATE_STORE: StoreId = StoreId(3);
