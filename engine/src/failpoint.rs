//! Failpoints: mistakes built into the code, each at the place where it would be made. The simulator and tests of
//! scripts switch one on at a time, to show that they find it. Without the feature `failpoints` none is compiled in.
//! They are in this crate because every crate that has one depends on it.

macro_rules! names {
    ($($constant:ident = $name:literal,)*) => {
        $(#[doc = $name] pub const $constant: &str = $name;)*
    };
}

names! {
    ACKNOWLEDGE_UNCONFIRMED = "acknowledge a commit without waiting for the standby",
    ADMIT_ANY_CALLER = "take everybody for who was there",
    ANSWER_BEFORE_COMMIT = "answer before commit",
    ANSWER_BEFORE_PENDING_WRITES = "answer before the pending writes that were read",
    ANSWER_UNCONFIRMED = "answer another client's commit without waiting for the standby",
    ANSWER_UNWRITTEN_PUSH = "answer a push that is not written",
    APPLIED_INDEX_LATER = "applied index in a later batch",
    APPLY_BEFORE_INGESTION = "apply entries before their snapshot is ingested",
    APPLY_OLD_EPOCH = "apply writes of an older epoch",
    BACK_UP_BELOW_SAFE_POINT = "back up below the safe point",
    BACK_UP_THROUGH_LOCKS = "back up through locks",
    BACK_UP_WITHOUT_DELETIONS = "back up changes without deletions",
    BACK_UP_WITHOUT_HISTORY = "back up changes whatever the history",
    BEGIN_AT_NEW_LEADERS_CLOCK = "begin at the new leader's clock",
    BOUND_FROM_CHECKED_KEYS = "take a commit bound from keys without locks",
    CACHE_OUTDATED_VERSIONS = "cache a version that was replaced after the view",
    CALL_UNKNOWN_COMMITS_FAILED = "call unknown commits failed",
    COMMIT_ANY_LOCK = "commit whatever is locked",
    COMMIT_BELOW_ANOTHER = "commit a pessimistic write below another commit",
    COMMIT_BLIND_WRITES_IN_ANY_ORDER = "commit a blind write below a newer one",
    COMMIT_ROLLED_BACK = "commit what was rolled back",
    COMMIT_TS_BEFORE_PREWRITE = "commit timestamp before prewrite",
    COMPACT_LOG_BEFORE_SYNC = "compact the log before its data is synced",
    CONF_CHANGE_BEFORE_APPLY = "count by a change before it is applied",
    DESTROY_BEFORE_ALL_IS_APPLIED = "destroy a peer before all is applied",
    DIGEST_AFTER_BATCH = "take a digest after later entries",
    DO_NOT_SYNC = "do not sync",
    FEED_IGNORES_MIN_COMMIT_TS = "feed: ignore min_commit_ts",
    FEED_RESOLVES_EARLY = "feed: resolve before the entries are sent",
    FEED_VIEW_BEFORE_REGISTERING = "feed: take the view before registering",
    FOLLOW_FAILED_WRITES = "append a write behind one that has failed",
    FORGET_COMMIT_BEHIND_CONF_CHANGE = "forget what is committed behind a change of members",
    FORGET_COMMIT_BEHIND_SPLIT = "forget what is committed behind a split",
    FORGET_FORMER_LEADERS_LOCKS = "forget pessimistic locks of former leaders",
    FORGET_NEWEST_RECORDS = "forget how new records are",
    FORGET_REMOVED_PEERS = "forget removed peers",
    FORGET_ROLLBACK_MARK = "forget the rollback mark",
    FORGET_TIMESTAMP_BOUND = "forget the bound of timestamps",
    FORGET_VOTE = "forget the vote",
    GAP_OVER_LIVE_ROWS = "skip live rows with a transaction's own deletions",
    GC_DELETION_FIRST = "remove a deletion before what it hides",
    GC_VISIBLE_RECORDS = "remove what the safe point sees",
    GRANT_TIMESTAMPS_UNASKED = "hand timestamps out unasked",
    HAND_OVER_OLD_VALUE = "hand a lock over with the value before its holder's",
    HIDE_IN_MEMORY_LOCKS = "hide in-memory locks",
    IGNORE_KEYLESS_ROLLBACK = "ignore a rollback without keys",
    IGNORE_LOCK_CONSTRAINTS = "ignore for_update_ts constraints",
    KEEP_CACHED_VERSION_AT_WRITE = "keep a cached version when its key is written",
    KEEP_CACHE_AT_RANGE_CHANGE = "keep the read cache when a range is replaced",
    KEEP_EVENTS_IN_MEMORY = "keep events in memory only",
    KEEP_GAP_AT_WRITE = "keep a gap when a key in it is written",
    KEEP_LEASE_AT_TRANSFER = "keep the lease at a transfer",
    KEEP_LEASE_THROUGH_SPLIT = "keep the lease through a split",
    KEEP_OUTDATED_GAPS = "keep a gap that was written to after the view",
    KEEP_SETTINGS_IN_MEMORY = "keep a changed setting in memory only",
    KEEP_THREE_MEMBERS = "keep three members of placement",
    KEEP_WRITE_PRESSURE = "keep a store's write pressure after it has ended",
    LEASE_TOO_LONG = "lease too long",
    LOCKING_READS_KEEP_MAX_TS = "locking reads leave max_ts unchanged",
    LOSE_INLINE_VALUE = "commit a lock without its longer inline value",
    LOSE_OVERLAPPED_ROLLBACK = "lose a rollback mark under a commit",
    MERGE_IN_ANY_EPOCH = "merge in any epoch of the target",
    MERGE_WITHOUT_SOURCE = "merge without waiting for the source",
    MOVE_THROUGH_EXTRA_VOTER = "promote a learner before the old voter is demoted",
    OVERLOOK_DEADLOCKS = "overlook deadlocks",
    OVERLOOK_MEMBERS_LABELS = "overlook the labels of placement's members",
    OVERLOOK_NEWER_COMMITS = "overlook newer commits",
    OVERLOOK_OTHER_HOLDERS = "upgrade a shared lock beside other holders",
    OVERLOOK_OTHER_VALUE = "take a prewrite with another value for a repeated one",
    OVERLOOK_PRIMARYS_COMMIT = "overlook the primary's commit",
    PROMOTE_EMPTY_LEARNER = "promote a learner that has not caught up",
    RAISE_BOUND_BEFORE_DURABLE = "raise the bound before it is durable",
    READS_KEEP_MAX_TS = "reads do not raise max_ts",
    READ_BEFORE_OWN_TERM = "read before the own term is applied",
    READ_BELOW_SAFE_POINT = "read below the safe point",
    READ_REPLICA_AS_IT_IS = "read from a replica as it is",
    READ_RESOLVED_BEFORE_APPLY = "read at a resolved timestamp before it is applied",
    READ_THROUGH_LOCKS = "read through locks",
    RECOVER_APPLIES_DOUBTFUL = "recovery: apply a split or merge that may not be committed",
    RECOVER_BY_INDEX_ONLY = "recovery: choose the survivor by index only",
    RECOVER_RAISES_EPOCH_FIRST = "recovery: raise the epoch before the log is applied",
    RECOVER_WITHOUT_RETIRING = "recovery: do not retire the other replicas",
    RELEASE_ALL_HOLDERS = "release all shared locks of a key with one",
    RELEASE_LATCHES_EARLY = "release latches before the write is applied",
    REMOVED_LEADER_GOES_ON = "a removed leader goes on",
    REPEAT_BLIND_WRITES = "commit a repeated blind write again",
    REPLACE_WRITE_BY_LOCK = "let a lock replace a write of its key",
    RESOLVE_BEFORE_IN_MEMORY_LOCKS = "resolve before in-memory locks are applied",
    RESTORE_WITHOUT_FENCE = "use one id in all phases of a restore",
    RESTORE_WITHOUT_RECORD = "restore a snapshot without its record",
    REUSE_PARENTS_PEER_IDS = "use the parent's peer ids again",
    REUSE_READ_CONTEXT = "reuse a read context",
    SEND_BEFORE_SYNC = "send before sync",
    SEND_CONF_CHANGE_BEFORE_DURABLE = "send a change of members before it is durable",
    SERVE_FROZEN_REGION = "serve what is frozen",
    SERVE_FUTURE_READS = "serve reads in the future",
    SNAPSHOT_WITHOUT_MARKS = "send a snapshot without restore marks",
    SPLIT_WITHOUT_MARKS = "split without restore marks",
    STANDBY_ACCEPTS_OLD_EPOCH = "standby: run steps of an older epoch",
    STANDBY_ACCEPTS_OLD_TRANSACTIONS = "standby: let its readers write after a promotion",
    STANDBY_ACCEPTS_WRITES = "standby: accept writes",
    STANDBY_APPLIES_BELOW_SAFE_POINT = "standby: apply changes below the safe point",
    STANDBY_FORGETS_HIGHEST_TS = "standby: keep the own clock at a promotion",
    STANDBY_READS_ABOVE_RESOLVED = "standby: read above the resolved timestamp",
    STANDBY_READS_SKIPPED_VERSIONS = "standby: read where a sync has skipped versions",
    STANDBY_SKIPS_TRIM = "standby: keep versions above the resolved timestamp",
    STAY_IN_JOINT_STATE = "stay in the joint state of a move",
    SUMMARIES_ABANDON_KEYS = "skip the rest of a key that a collection has begun",
    SUMMARIES_FROM_OLD_VIEWS = "summaries: narrow a range that was written meanwhile",
    SUMMARIES_MISS_INGESTION = "summaries: miss an ingestion",
    SUMMARIES_MISS_LOG = "summaries: miss the writes after they were saved",
    SUMMARIES_MISS_OLD_TIMESTAMPS = "summaries: miss a write with an old timestamp",
    SUMMARIES_MISS_WRITES = "summaries: miss writes",
    SUMMARIES_SERVE_OLD_VIEWS = "summaries: serve a view that is older",
    SUMMARIES_SPLIT_KEYS = "summaries: start among the versions of a key",
    TRUST_STALE_PRIMARY = "trust the primary of a pessimistic lock",
    TRUST_STOPPED_CLOCK = "trust a clock that stood still",
    VOTE_RIGHT_AFTER_RESTART = "vote right after a restart",
    WAIT_FOR_UNREACHABLE_LEARNER = "wait for a learner that the leader cannot reach",
    WAKE_NO_WAITER = "wake nobody when a lock is released",
    WRITE_TO_FROZEN_REGION = "write to what is frozen",
}

#[cfg(feature = "failpoints")]
thread_local! {
    static ON: std::cell::Cell<Option<&'static str>> = const { std::cell::Cell::new(None) };
}

/// True if the failpoint `name` is switched on for the code that runs on this thread.
#[cfg(feature = "failpoints")]
pub fn is_on(name: &str) -> bool {
    ON.get() == Some(name)
}

/// Always false: failpoints are not compiled in.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub const fn is_on(_name: &str) -> bool {
    false
}

/// Switches the failpoint `name` on for all code on this thread, and every other one off.
#[cfg(feature = "failpoints")]
pub fn set(name: Option<&'static str>) {
    ON.set(name);
}

/// Executes the code after the failpoint's name if it is switched on: `fail_point!(FORGET_VOTE, return)`.
#[macro_export]
macro_rules! fail_point {
    ($name:ident, $($action:tt)+) => {
        if $crate::failpoint::is_on($crate::failpoint::$name) {
            $($action)+;
        }
    };
}
