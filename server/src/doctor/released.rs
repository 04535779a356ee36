//! The list of problems for a placement leader of release 0.3 or earlier.
//! Such a leader sends only texts, and does not judge backups.

use nokv_proto::nokvpb::Problem;

use super::data_checks::log_lag_ms;
use super::facts::PlacementFacts;
use super::words::{counted, duration};
use crate::placement::{FOLLOW_REPAIR, START_NODES};

const LOG_LAG_MS_MAX: u64 = 600_000;

pub(super) fn problems(PlacementFacts { view, schedule, log_backup, .. }: &PlacementFacts) -> Vec<Problem> {
    let listed = |text| Problem::warning("placement", text, "see `nokv cluster status` and `nokv cluster events`");
    let mut problems: Vec<_> = view.problems.iter().map(listed).collect();
    if let count @ 1.. = view.regions_without_leader {
        let cause = format!("no leader is known for {}; see `nokv regions`", counted(count, "region"));
        problems.push(Problem::failure("regions", cause, START_NODES));
    } else if let count @ 1.. = view.regions_lacking_replicas {
        let cause = format!("replicas are missing in {}", counted(count, "region"));
        problems.push(Problem::warning("regions", cause, FOLLOW_REPAIR));
    }
    if let Some(error) = schedule.iter().map(|it| &it.last_error).find(|error| !error.is_empty()) {
        let remedy = "check that every node can write to the location; see `nokv backup schedule show`";
        problems.push(Problem::failure("backups", format!("the last scheduled backup has failed: {error}"), remedy));
    }
    let Ok(log) = log_backup else { return problems };
    let task = log.task.clone().unwrap_or_default();
    if !task.failure.is_empty() {
        let remedy = "repair the location, then run `nokv backup log start` and `nokv backup create`";
        problems.push(Problem::failure("log-backup", format!("the log backup has failed: {}", task.failure), remedy));
    } else if let Some(ms) = log_lag_ms(log).filter(|ms| *ms > LOG_LAG_MS_MAX.max(task.flush_ms.saturating_mul(2))) {
        let cause = format!("the log backup is {} behind", duration(ms));
        problems.push(Problem::warning("log-backup", cause, "see the last error in `nokv backup log status`"));
    }
    problems
}
