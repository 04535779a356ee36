//! Mistakes that the simulator switches on, one at a time, to show that it finds them.
//! See `nokv_engine::failpoint`.

/// The resolved timestamp is raised while changes below it are still on their way.
pub const RESOLVE_BEFORE_APPLY: &str = "replicator: resolve before the changes are applied";
/// Range deletions and restores are not replicated.
pub const IGNORE_RANGE_EVENTS: &str = "replicator: ignore range deletions";
/// A switchover does not wait for the standby.
pub const SWITCH_WITHOUT_CATCHING_UP: &str = "replicator: switch over before the standby has caught up";
/// A command changes one cluster before it knows that it may change the other.
pub const SKIP_RIGHTS_CHECK: &str = "replicator: do not check rights first";
/// An empty cluster may overwrite another, and any cluster a promoted one.
pub const OVERWRITE_ANY_CLUSTER: &str = "replicator: overwrite any cluster";
/// A cluster with only raw keys counts as empty.
pub const IGNORE_RAW_KEYS: &str = "replicator: ignore raw keys";
/// A primary that has lost data is followed.
pub const FOLLOW_ANY_HISTORY: &str = "replicator: follow a primary that went back";
/// The primary may rejoin a cluster that was promoted for a drill.
pub const REJOIN_AFTER_DRILL: &str = "replicator: rejoin after a drill";
/// A former primary is reported as fenced, and is not.
pub const SKIP_FENCE: &str = "replicator: do not fence the former primary";
/// Users, roles, tokens and keyspaces are not replicated.
pub const SKIP_METADATA: &str = "replicator: no users and keyspaces";
/// A session goes on after its standby has returned from old disks.
pub const OUTLAST_STANDBY_HISTORY: &str = "replicator: go on after the standby went back";
