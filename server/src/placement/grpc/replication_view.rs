//! Replication in the view of the cluster: the record, the lag, the hold of the safe point, and what is wrong.
//! The lag is counted by this cluster's clock, so it grows also while no replicator runs.

use nokv_placement::state::{State, replication_lag_ms};
use nokv_proto::nokvpb::replication_record::{Mode, Phase, Role};
use nokv_proto::nokvpb::{Holder, ReplicationRecord, ViewResponse};

/// A lag above this is a problem, in milliseconds.
const LAG_MS_MAX: u64 = 60_000;
/// The same in the semi-synchronous mode, where every commit waits for the standby.
const SEMI_SYNC_LAG_MS_MAX: u64 = 5_000;

pub(super) fn add(state: &State, present_ms: u64, view: &mut ViewResponse) {
    let (record, hold) = (state.replication(), state.replication_hold(present_ms));
    let lag_ms = replication_lag_ms(record, present_ms);
    view.problems.extend(problem(record, lag_ms, hold.is_some()));
    let holder = |safe_point| Holder { name: "standby cluster".to_owned(), safe_point, ttl_s: i64::MAX };
    view.holders.extend(hold.map(holder));
    if record.role() != Role::None {
        view.replication = Some(ReplicationRecord { copy_ranges: Vec::new(), ..record.clone() });
        view.replication_lag_ms = lag_ms;
    }
}

fn problem(record: &ReplicationRecord, lag_ms: u64, is_held: bool) -> Option<String> {
    let (lag_s, is_semi_sync) = (lag_ms / 1_000, record.mode() == Mode::SemiSynchronous);
    Some(match (record.role(), record.phase()) {
        (_, Phase::Draining | Phase::Promoting | Phase::Opening) => {
            "a switchover or promotion is not finished, and writes are refused; if it was interrupted, run it again"
                .to_owned()
        }
        (Role::Primary, _) if is_semi_sync && lag_ms > SEMI_SYNC_LAG_MS_MAX => format!(
            "commits are waiting for the standby, which is {lag_s} s behind; check that a replicator is running, \
             or run `nokv replication mode async`"
        ),
        (Role::Primary, _) if lag_ms > 0 && !is_held => format!(
            "the standby is {lag_s} s behind, and garbage collection no longer waits for it; it may need a new copy"
        ),
        (Role::Primary, Phase::Streaming | Phase::Syncing) if lag_ms > LAG_MS_MAX => {
            format!("the standby is {lag_s} s behind; check that a replicator is running")
        }
        (Role::Standby, Phase::Streaming | Phase::Syncing) if lag_ms > LAG_MS_MAX => {
            format!("this standby is {lag_s} s behind its primary; check that a replicator is running")
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_a_problem_after_a_minute_except_during_the_initial_copy() {
        let text = |role: Role, phase: Phase, lag_ms, is_held| {
            let record = ReplicationRecord { role: role.into(), phase: phase.into(), ..Default::default() };
            problem(&record, lag_ms, is_held).unwrap_or_default()
        };
        assert_eq!(text(Role::None, Phase::Streaming, 0, false), "");
        assert_eq!(text(Role::Standby, Phase::Streaming, 60_000, false), "");
        assert_eq!(text(Role::Primary, Phase::Copying, 90_000, true), "");
        assert!(text(Role::Standby, Phase::Streaming, 90_000, false).starts_with("this standby is 90 s behind"));
        assert!(text(Role::Primary, Phase::Streaming, 90_000, true).ends_with("a replicator is running"));
        assert!(text(Role::Primary, Phase::Streaming, 90_000, false).ends_with("a new copy"));
        assert!(text(Role::None, Phase::Opening, 0, false).contains("not finished"));
    }

    #[test]
    fn a_semi_synchronous_primary_reports_within_seconds_that_commits_wait() {
        let (mode, phase) = (Mode::SemiSynchronous.into(), Phase::Streaming.into());
        let record = |role: Role| ReplicationRecord { role: role.into(), mode, phase, ..Default::default() };
        assert_eq!(problem(&record(Role::Primary), 5_000, true), None);
        assert!(problem(&record(Role::Primary), 5_001, true).unwrap().starts_with("commits are waiting"));
        assert_eq!(problem(&record(Role::Standby), 5_001, false), None);
    }
}
