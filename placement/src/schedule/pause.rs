//! While an administrator changes the members of a region by hand, placement does not change them.
//! The command renews the pause while it runs, so a pause needs no record and ends when the command is killed.

use nokv_raftstore::RegionId;

use super::plan::Plan;
use super::{Outcome, Scheduler, Step};
use crate::state::State;

/// The longest pause. Repairs of the region wait too.
const PAUSE_MS_MAX: u64 = 60_000;

impl Scheduler {
    /// Cancels the operator that changes the members of region `id`, and admits no such operator for `duration_ms`, at
    /// most a minute. A duration of 0 ends the pause, and no other duration shortens it. Returns the time left.
    pub fn pause_region(&mut self, state: &State, id: RegionId, duration_ms: u64, now_ms: u64) -> u64 {
        let duration_ms = if state.regions().get(id).is_some() { duration_ms.min(PAUSE_MS_MAX) } else { 0 };
        if duration_ms == 0 {
            self.paused.remove(&id);
            return 0;
        }
        if self.operators.get(&id).is_some_and(|operator| changes_members(operator.remaining())) {
            self.end(state, id, Outcome::Cancelled, "an administrator is changing the region", now_ms);
        }
        self.resting.insert(id, now_ms + state.settings().cooldown_ms);
        let until_ms = self.paused.entry(id).or_default();
        *until_ms = (now_ms + duration_ms).max(*until_ms);
        *until_ms - now_ms
    }

    pub(super) fn is_paused(&self, plan: &Plan, now_ms: u64) -> bool {
        let is_paused = |id| self.paused.get(&id).is_some_and(|until_ms| *until_ms > now_ms);
        (is_paused(plan.region) || plan.partner.is_some_and(is_paused)) && changes_members(&plan.steps)
    }
}

fn changes_members(steps: &[Step]) -> bool {
    steps.iter().any(|step| !matches!(step, Step::Transfer(_) | Step::Split))
}
