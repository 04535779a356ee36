//! A response reports only commits that a replica has applied. A command may be decided on a write that is still being
//! replicated, and that write can fail.

use std::sync::atomic::Ordering;

use nokv_proto::kvrpcpb::PrewriteResponse;

use crate::world::World;

impl World {
    /// Enables [`World::check_write_conflicts`]. The cluster must get all its commits from its own log, and none from a
    /// restore or from another cluster.
    pub(crate) fn check_reported_commits(&self) {
        *self.invariants.history.lock() = Some(Default::default());
        self.invariants.checks_reported_commits.store(true, Ordering::Relaxed);
    }

    /// Checks the write conflicts in a response that is about to leave its store.
    pub(crate) fn check_write_conflicts(&self, response: &PrewriteResponse) {
        let history = self.invariants.history.lock();
        let is_enabled = self.invariants.checks_reported_commits.load(Ordering::Relaxed);
        let Some(history) = history.as_ref().filter(|_| is_enabled) else { return };
        for conflict in response.errors.iter().filter_map(|error| error.conflict.as_ref()) {
            // The two timestamps are equal in a conflict with a rollback record.
            if conflict.conflict_commit_ts > conflict.conflict_ts
                && !history.outcomes.contains_key(&conflict.conflict_ts)
            {
                self.violate("a response reports only applied commits", format!("{conflict:?}"));
            }
        }
    }
}
