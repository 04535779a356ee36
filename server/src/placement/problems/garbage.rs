//! Whether garbage is being removed: the safe point reaches every region, and nobody holds it back for long.
//! The holds of backups and of a standby are needed; if these fall behind, they have a problem of their own.

use std::collections::BTreeMap;

use nokv_percolator::{Key, Timestamp};
use nokv_placement::state::{State, StoreRecord, seconds_left};
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::Problem;
use nokv_raftstore::StoreId;

use crate::doctor::words::{date_of, duration};
use crate::placement::leader::health::DISCONNECTED_MS;
use crate::placement::leader::leader_state::LeaderState;

/// For how long a snapshot or a service may delay garbage collection.
const DELAY_MS_MAX: u64 = 3_600_000;
/// The time from one look to the end of the next turn, and what each region adds to it.
const TURN_MS: u64 = 20_000;
const REGION_MS: u64 = 20;

/// How far `keep_safe_point` is, and which safe points the stores have.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// When it last had nothing left to send, in placement's time; `None` until it runs.
    pub(crate) done_ms: Option<u64>,
    /// For how long its turn waits on purpose.
    pub(crate) notice_ms: u64,
    /// Why its last turn failed.
    pub(crate) error: Option<String>,
    /// The safe point in each store's last heartbeat to this node, which may be of an earlier term; 0 = none.
    reported: BTreeMap<StoreId, u64>,
}

impl Delivery {
    /// Records the safe point in a store's heartbeat.
    pub(crate) fn on_heartbeat(&mut self, store: StoreId, safe_point: u64) {
        self.reported.insert(store, safe_point);
    }

    /// The safe point that has reached every region: the lowest among the stores that lead one. `None` until a store
    /// has reported one in this term. Every report of the progress of garbage collection uses this value.
    ///
    /// A store that has been down since the election is left out. If a region is unavailable without it, no other
    /// store gets a new safe point either, so the result is at most one turn too high.
    pub(crate) fn reached(&self, leader: &LeaderState, now_ms: u64) -> Option<u64> {
        let (map, scheduler) = (leader.state.regions(), &leader.scheduler);
        let is_heard = |store: StoreId| scheduler.last_word(store, now_ms).is_some();
        let has_peers = |store: StoreId| map.on_store(store).peers() > 0;
        let leads = |store: StoreId| {
            let mut led = map.on_store(store).leaders.iter().filter_map(|id| map.get(*id));
            led.any(|info| has_user_keys(&info.region))
        };
        let reported = self.reported.iter().map(|(store, safe_point)| (*store, *safe_point));
        let reported = reported.filter(|&(store, safe_point)| safe_point > 0 && is_heard(store) && has_peers(store));
        if let Some(lowest) = reported.clone().filter(|it| leads(it.0)).map(|it| it.1).min() {
            return Some(lowest);
        }
        // No leader has reported. A follower may be far behind after a restart, so wait for all, and take the highest.
        let is_awaited = |store: StoreId| {
            has_peers(store) && !is_heard(store) && scheduler.heartbeat_age_ms(store, now_ms) < DISCONNECTED_MS
        };
        if leader.state.stores().map(StoreRecord::id).any(is_awaited) {
            return None;
        }
        reported.map(|it| it.1).max()
    }

    /// The problem of a turn that is overdue. `now_ms` is placement's own time, `present_ms` that of its timestamps.
    pub(super) fn problem(
        &self,
        regions: usize,
        reached: Option<u64>,
        now_ms: u64,
        present_ms: u64,
    ) -> Option<Problem> {
        let waited_ms = now_ms.saturating_sub(self.done_ms?);
        let (why, more_ms) = match &self.error {
            Some(error) => (format!(": {error}"), 0),
            None => (String::new(), self.notice_ms + REGION_MS * regions as u64),
        };
        let age = reached.map(|reached| duration(present_ms.saturating_sub(Timestamp(reached).physical_ms())));
        let age = age.map(|age| format!(", and the last one that did is {age} old")).unwrap_or_default();
        let cause = format!("the safe point has not reached every region{age}{why}");
        let remedy = "old versions are removed only while all regions are available, so check them with `nokv doctor`";
        (waited_ms > TURN_MS + more_ms).then(|| Problem::warning("garbage", cause, remedy))
    }
}

/// A region between two raw keys may have no transactional key. No safe point is sent to it.
fn has_user_keys(region: &Region) -> bool {
    region.end_key.is_empty() || Key::first_from(&region.start_key) < Key::first_from(&region.end_key)
}

/// The snapshots and services that keep much more than `gc-life` and the needed holds do.
pub(super) fn hold_problems(state: &State, present_ms: u64) -> Vec<Problem> {
    let ms = |timestamp| Timestamp(timestamp).physical_ms();
    let holders = || state.holders().iter().filter(|(_, hold)| hold.until_ms > present_ms);
    let needed = holders().filter(|(name, _)| matches!(name.split_once('/'), Some(("backup" | "log-backup", _))));
    let needed = needed.map(|(_, hold)| hold.safe_point).chain(state.replication_hold(present_ms));
    let kept_from_ms = needed.map(ms).fold(present_ms.saturating_sub(state.settings().gc_life_ms), u64::min);
    let is_late = |timestamp| ms(timestamp) + DELAY_MS_MAX < kept_from_ms;
    let mut problems = Vec::new();
    for (name, snapshot) in state.snapshots() {
        if is_late(snapshot.timestamp) && present_ms.saturating_sub(snapshot.created_ms) > DELAY_MS_MAX {
            problems.push(late_snapshot(name, snapshot.timestamp, present_ms));
        }
    }
    for (name, hold) in holders().filter(|(_, hold)| is_late(hold.safe_point)) {
        problems.push(late_service(name, hold.safe_point, seconds_left(hold.until_ms, present_ms), present_ms));
    }
    problems
}

pub(crate) fn late_snapshot(name: &str, timestamp: u64, present_ms: u64) -> Problem {
    let remedy = format!("if it is no longer needed, run `nokv snapshot drop {name}`");
    held(&format!("snapshot {name}"), timestamp, present_ms, remedy)
}

pub(crate) fn late_service(name: &str, timestamp: u64, ttl_s: i64, present_ms: u64) -> Problem {
    let expiry = match ttl_s {
        i64::MAX => "the hold never expires".to_owned(),
        ttl_s => format!("the hold expires in {}", duration(ttl_s.unsigned_abs().saturating_mul(1_000))),
    };
    let remedy = match name.split_once('/') {
        Some(("backup", _)) => format!("incremental backups need this; make them more often; {expiry}"),
        Some(("feed", name)) => format!("resume or drop the change feed {name}; {expiry}"),
        _ => format!("let that service advance or remove its safe point; {expiry}"),
    };
    held(&format!("service {name}"), timestamp, present_ms, remedy)
}

fn held(by: &str, timestamp: u64, present_ms: u64, remedy: String) -> Problem {
    let age = duration(present_ms.saturating_sub(Timestamp(timestamp).physical_ms()));
    let cause = format!("{by} holds the safe point at {} ({age} ago), so old versions pile up", date_of(timestamp));
    Problem::warning("safe-point", cause, remedy)
}

#[cfg(test)]
mod tests {
    use nokv_engine::WriteBatch;
    use nokv_placement::state::Command;

    use super::*;

    #[test]
    fn a_turn_may_take_longer_in_a_large_cluster_unless_it_has_failed() {
        let reached = Some(Timestamp::compose(4_000, 0).0);
        let problem = |delivery: &Delivery, regions, now_ms| delivery.problem(regions, reached, now_ms, 70_000);
        assert_eq!(problem(&Delivery::default(), 1, 90_000), None);
        let mut delivery = Delivery { done_ms: Some(0), ..Delivery::default() };
        assert!(problem(&delivery, 1, 20_000).is_none() && problem(&delivery, 1, 21_000).is_some());
        assert_eq!(problem(&delivery, 1_000, 21_000), None);
        delivery.error = Some("no leader".to_owned());
        assert!(problem(&delivery, 1_000, 21_000).unwrap().cause.ends_with("is 66 s old: no leader"));
    }

    #[test]
    fn a_hold_is_a_problem_unless_it_is_new_or_a_backup_needs_as_much() {
        let (mut state, at) = (State::default(), Timestamp::compose(60_000, 0).0);
        let mut after = |command, minute: u64, looked_at: [u64; 2]| {
            state.decide(command, minute * 60_000, &mut WriteBatch::new()).unwrap();
            looked_at.map(|minute| hold_problems(&state, minute * 60_000).len())
        };
        let hold = |name: &str, ttl_s| Command::HoldSafePoint { holder: name.to_owned(), safe_point: at, ttl_s };
        after(Command::Initialize { cluster_id: 7 }, 1, [1, 1]);
        assert_eq!(after(hold("feed/a", i64::MAX), 1, [71, 72]), [0, 1]);
        assert_eq!(after(Command::CreateSnapshot { name: "a".to_owned(), timestamp: at }, 100, [160, 161]), [1, 2]);
        assert_eq!(after(hold("backup/schedule", 600), 200, [209, 210]), [0, 2]);
    }
}
