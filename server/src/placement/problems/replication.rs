//! Whether the standby can be read and promoted, judged by this cluster's record alone.
//! The lag is counted by this cluster's clock, so it grows also while no replicator runs.

use nokv_proto::nokvpb::replication_record::{Mode, Phase, Role};
use nokv_proto::nokvpb::{Problem, ReplicationRecord};

/// A lag above this is a problem, in milliseconds. It is all that a primary sees of a standby that has failed.
const PRIMARY_LAG_MS_MAX: u64 = 20_000;
/// The same on the standby, whose lag includes the difference between the clusters' clocks.
const STANDBY_LAG_MS_MAX: u64 = 60_000;
/// The same in the semi-synchronous mode, where every commit waits for the standby.
const SEMI_SYNC_LAG_MS_MAX: u64 = 5_000;

const RUN: &str = "check that a replicator is running";
/// A primary that cannot be reached does not learn that its standby was promoted.
const PROMOTED: &str = "if the standby was promoted, keep clients away from here and see `nokv replication rejoin`";
const COPY: &str = "check that `nokv replication run` is running, and see `nokv replication status` on the standby";
const REPEAT: &str = "if it was interrupted, run it again";
const FENCE: &str = "keep clients away from it, and fence it with `nokv replication run` or `nokv replication rejoin`; \
                     if it is lost for good, run `nokv replication stop` here";

/// `is_held`: garbage collection waits for the standby.
pub(super) fn problem(record: &ReplicationRecord, lag_ms: u64, is_held: bool) -> Option<Problem> {
    let (lag_s, is_semi_sync) = (lag_ms / 1_000, record.mode() == Mode::SemiSynchronous);
    let failure = |cause: &str, remedy| Problem::failure("replication", cause, remedy);
    let warning = |cause: &str, remedy| Problem::warning("replication", cause, remedy);
    let mut problem = match (record.role(), record.shown_phase()) {
        _ if record.fenced => {
            return Some(failure(
                "this cluster is fenced and refuses reads and writes, because its standby was promoted",
                "run `nokv replication rejoin`; if the promotion was a mistake, run `nokv replication stop` here",
            ));
        }
        (Role::Primary | Role::Standby, _) if record.diverged => {
            return Some(failure(
                "replication has stopped, because the primary has lost data that the standby has",
                "promote the standby to keep its data, or discard that with `nokv replication start --overwrite`",
            ));
        }
        (_, Phase::Draining | Phase::Demoting | Phase::Promoting | Phase::Opening) => {
            failure("a switchover or promotion is not finished, and writes are refused", REPEAT)
        }
        (Role::None, _) if record.peer_unfenced => warning(
            &format!("the former primary, cluster {}, is not fenced and may accept writes", record.peer_cluster_id),
            FENCE,
        ),
        (Role::Standby, Phase::Preparing) => failure("`nokv replication start` is not finished", REPEAT),
        (Role::Standby, Phase::Rejoining) => failure("`nokv replication rejoin` is not finished", REPEAT),
        (Role::Standby, _) if record.readable_from_ts == 0 => {
            failure("this standby can be neither read nor promoted until its copy is complete", COPY)
        }
        (Role::Standby, _) if record.resolved_ts < record.readable_from_ts.max(record.allocated_ts) => {
            failure("this standby cannot be read until it has caught up with its primary", RUN)
        }
        (Role::Standby, _) if lag_ms > STANDBY_LAG_MS_MAX => {
            warning(&format!("this standby is {lag_s} s behind its primary"), RUN)
        }
        (Role::Primary, _) if is_semi_sync && lag_ms > SEMI_SYNC_LAG_MS_MAX => failure(
            &format!("commits are waiting for the standby, which is {lag_s} s behind"),
            "check that a replicator is running, or run `nokv replication mode async`",
        ),
        (Role::Primary, _) if lag_ms > 0 && !is_held => warning(
            &format!("the standby is {lag_s} s behind, and garbage collection no longer waits for it"),
            "it may need a new copy, which `nokv replication run` makes",
        ),
        (Role::Primary, Phase::Copying) => warning("the standby cannot take over until its copy is complete", COPY),
        (Role::Primary, _) if lag_ms > PRIMARY_LAG_MS_MAX => warning(&format!("the standby is {lag_s} s behind"), RUN),
        _ => return None,
    };
    if (record.role(), record.shown_phase()) == (Role::Primary, Phase::Streaming) {
        problem.remedy = format!("{}; {PROMOTED}", problem.remedy);
    }
    Some(problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn streaming(role: Role) -> ReplicationRecord {
        ReplicationRecord { role: role.into(), copy_ts: 5, readable_from_ts: 5, resolved_ts: 9, ..Default::default() }
    }

    fn text(record: ReplicationRecord, lag_ms: u64) -> String {
        problem(&record, lag_ms, true).map(|problem| problem.text()).unwrap_or_default()
    }

    #[test]
    fn lag_is_a_problem_soonest_where_commits_wait() {
        let semi_sync = |role| ReplicationRecord { mode: Mode::SemiSynchronous.into(), ..streaming(role) };
        for (record, lag_ms_max, beginning) in [
            (semi_sync(Role::Primary), 5_000, "commits are waiting"),
            (streaming(Role::Primary), 20_000, "the standby is 20 s behind; check that a replicator is running"),
            (semi_sync(Role::Standby), 60_000, "this standby is 60 s behind"),
        ] {
            assert_eq!(text(record.clone(), lag_ms_max), "");
            assert!(text(record, lag_ms_max + 1).starts_with(beginning), "{beginning}");
        }
        assert!(problem(&streaming(Role::Primary), 90_000, false).unwrap().remedy.contains("a new copy"));
        assert!(text(streaming(Role::Primary), 90_000).contains("nokv replication rejoin"));
        assert_eq!(problem(&ReplicationRecord::default(), 0, false), None);
    }

    #[test]
    fn a_standby_that_cannot_serve_is_a_problem_without_any_lag() {
        let standby = || streaming(Role::Standby);
        assert!(text(ReplicationRecord { readable_from_ts: 0, ..standby() }, 0).contains("neither read nor promoted"));
        assert!(text(ReplicationRecord { allocated_ts: 10, ..standby() }, 0).contains("cannot be read"));
        assert!(text(ReplicationRecord { copy_ts: 9, ..streaming(Role::Primary) }, 0).contains("cannot take over"));
        for phase in [Phase::Preparing, Phase::Rejoining, Phase::Demoting, Phase::Promoting] {
            assert!(text(ReplicationRecord { phase: phase.into(), ..standby() }, 0).contains("not finished"));
        }
        let opening = ReplicationRecord { phase: Phase::Opening.into(), ..Default::default() };
        assert!(text(opening, 0).contains("not finished"));
    }
}
