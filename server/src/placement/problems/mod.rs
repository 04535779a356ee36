//! The one list of a cluster's problems, behind `nokv cluster status`, `nokv doctor`, the dashboard and the alerts.
//! It is computed on request from what the leader knows, so a problem ends with its cause.
//!
//! | file | the result that it judges |
//! | --- | --- |
//! | `regions.rs`, `census.rs` | every range can be read and written, and has its replicas |
//! | `replication.rs` | the standby can be read and promoted |
//! | `garbage.rs` | the safe point advances, and reaches the regions |
//!
//! Jobs, and what their backups can restore, are judged by `State::job_problems`.
//!
//! Invariants: every problem has a cause and a remedy. A cause has an error text, which may quote a key, only after
//! a colon.

pub(super) mod census;
pub(super) mod garbage;
pub(super) mod regions;
mod replication;

use nokv_engine::{Engine, failpoint};
use nokv_placement::state::{State, replication_lag_ms};
use nokv_proto::nokvpb::{Problem, ViewResponse};

use self::problem_failpoints::{
    HIDE_INCOMPLETE_STANDBY, HIDE_STUCK_GARBAGE, HIDE_UNAVAILABLE_REGIONS, KEEP_SOLVED_PROBLEMS,
};
use super::leader::health::StoreHealth;
use super::leader::leader_state::LeaderState;
use super::{Placement, PlacementError};

/// Every value of `Problem::check`.
#[doc(hidden)]
pub const CHECKS: [&str; 13] = [
    "backups",
    "consistency",
    "disk-space",
    "garbage",
    "jobs",
    "log-backup",
    "placement",
    "recovery",
    "regions",
    "replication",
    "restore",
    "safe-point",
    "stores",
];

/// False reports that the simulator must find.
#[doc(hidden)]
pub mod problem_failpoints {
    /// Nothing is reported of regions, stores and placement's members.
    pub const HIDE_UNAVAILABLE_REGIONS: &str = "status: hide unavailable regions";
    /// Nothing is reported of replication.
    pub const HIDE_INCOMPLETE_STANDBY: &str = "status: hide an incomplete standby";
    /// Nothing is reported of garbage collection.
    pub const HIDE_STUCK_GARBAGE: &str = "status: hide stuck garbage collection";
    /// A list that is not empty never becomes empty again.
    pub const KEEP_SOLVED_PROBLEMS: &str = "status: keep solved problems";
}

impl<E: Engine> Placement<E> {
    /// What is wrong with the cluster, failures first.
    #[doc(hidden)]
    pub async fn problems(&self) -> Result<Vec<Problem>, PlacementError> {
        Ok(self.judged(|_, _, _| ViewResponse::default()).await?.problem_details)
    }

    /// Adds the problems, and the counts of regions, to a view. `view` gets placement's time.
    pub(super) async fn judged(
        &self,
        view: impl FnOnce(&mut LeaderState, &StoreHealth, u64) -> ViewResponse,
    ) -> Result<ViewResponse, PlacementError> {
        self.check_not_stalled().map_err(|_| PlacementError::NotLeader)?;
        self.look(|_| ())?;
        let of_members = self.members_problem().await;
        let counts = loop {
            match self.look(|leader| leader.count_regions(&self.inner.health.lock(), self.now_ms()))? {
                Some(counts) => break counts,
                None => tokio::task::yield_now().await,
            }
        };
        self.look(|leader| {
            let (now_ms, present_ms) = (self.now_ms(), leader.allocator.lock().present_ms(self.reading()));
            let (state, mut health) = (&leader.state, self.inner.health.lock());
            let mut problems = Vec::new();
            if !failpoint::is_on(HIDE_UNAVAILABLE_REGIONS) {
                let of_regions = regions::problems((leader, self.raftstore().store_id()), &health, &counts, now_ms);
                problems.extend(of_regions.into_iter().chain(of_members));
            }
            problems.extend(recovery_problem(state).into_iter().chain(replacement_problem(state)));
            problems.extend(self.inner.handshake.get().and_then(|handshake| handshake.second_cluster()));
            problems.extend(state.job_problems(present_ms).into_iter().chain(self.job_host().problems()));
            if !failpoint::is_on(HIDE_INCOMPLETE_STANDBY) {
                let (record, is_held) = (state.replication(), state.replication_hold(present_ms).is_some());
                problems.extend(replication::problem(record, replication_lag_ms(record, present_ms), is_held));
            }
            if !failpoint::is_on(HIDE_STUCK_GARBAGE) && state.settings().gc_life_ms != 0 {
                let reached = health.delivery.reached(leader, now_ms);
                problems.extend(health.delivery.problem(state.regions().len(), reached, now_ms, present_ms));
                problems.extend(garbage::hold_problems(state, present_ms));
            }
            if failpoint::is_on(KEEP_SOLVED_PROBLEMS) {
                health.solved = problems.pop().or(health.solved.take());
                problems.extend(health.solved.clone());
            }
            // The other problems follow from it, and their remedies would do harm.
            let mut problems = old_placement_problem(state).map_or(problems, |cause| vec![cause]);
            problems.sort_by_key(|problem| !problem.is_failure);
            ViewResponse {
                regions_without_leader: counts.without_leader,
                regions_lacking_replicas: counts.lacking_replicas,
                problems: problems.iter().map(Problem::text).collect(),
                problem_details: problems,
                has_problem_details: true,
                ..view(leader, &health, now_ms)
            }
        })
    }
}

pub(super) fn recovery_problem(state: &State) -> Option<Problem> {
    let number = state.is_recovering().then(|| state.recovery_number())?;
    Some(Problem::warning(
        "recovery",
        format!("recovery {number} is in progress, so scheduling, splits, merges and garbage collection are paused"),
        "finish it with `nokv recover plan` and `nokv recover apply`",
    ))
}

fn old_placement_problem(state: &State) -> Option<Problem> {
    let store = state.newer_store()?;
    Some(Problem::failure(
        "recovery",
        format!("placement was started from older disks than store {store}, so no store serves requests"),
        "start all nodes from their current disks; if those are lost, run `nokv recover rewound --dry-run`",
    ))
}

/// A recovered cluster has fewer stores than before, and too few for its replicas.
fn replacement_problem(state: &State) -> Option<Problem> {
    let fence = state.recovery().fence.as_ref()?;
    let before = fence.lost.len() + fence.surviving_store_ids.len();
    let wanted = usize::try_from(state.settings().replicas).unwrap_or(usize::MAX).min(before);
    let stores = state.stores_up().count();
    let cause = format!("regions have at most {stores} of {wanted} replicas after the recovery");
    (stores < wanted).then(|| Problem::warning("recovery", cause, "add nodes with --join"))
}
