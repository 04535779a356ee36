//! Verdicts on a cluster's data that placement's list cannot give: they need the stores' answers or the user's limits.
//! Ages are measured by the stores' clocks, not by that of the machine that asks.

use std::time::Duration;

use nokv_client::PlacementLink;
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::backup_info::State;
use nokv_proto::nokvpb::{BackupScheduleResponse, LogBackupResponse};
use tonic::Code;

use super::facts::{Facts, PlacementFacts};
use super::findings::{Findings, Verdict, failure, note, ok, skipped, warning};
use super::words::{counted, date_of, duration};
use crate::backup::clock_lead_ms;
use crate::placement::{START_NODES, late_service, late_snapshot};

const HOUR_MS: u64 = 3_600_000;
/// For a leader that does not report its settings.
const GC_LIFE_DEFAULT: Duration = Duration::from_secs(600);

/// Ages from which something is reported.
#[derive(Clone, Copy, Debug)]
pub struct AgeLimits {
    /// `None`: two intervals of the schedule, else a day.
    pub max_backup_age: Option<Duration>,
    pub max_gc_delay: Duration,
    pub max_lock_age: Duration,
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn age_ms(facts: &Facts, timestamp: u64) -> u64 {
    facts.cluster_now_ms().saturating_sub(Timestamp(timestamp).physical_ms())
}

pub(super) fn check(facts: &Facts, limits: AgeLimits, findings: &mut Findings) {
    findings.add("regions", None, regions(facts));
    findings.add("locks", None, locks(facts, limits));
    let Some(placement) = facts.placement() else {
        findings.add("safe-point", None, skipped("requires placement"));
        return findings.add("backups", None, skipped("requires placement"));
    };
    safe_point(facts, placement, limits).into_iter().for_each(|verdict| findings.add("safe-point", None, verdict));
    findings.add("backups", None, backups(facts, placement, limits));
    let timestamp_ms = placement.log_backup.as_ref().map_or(0, |it| Timestamp(it.now).physical_ms());
    if let Some(lead_ms) = clock_lead_ms(timestamp_ms, facts.cluster_now_ms()) {
        let remedy = "check that the clocks are right; until they catch up, use timestamps instead of dates and ages";
        let message = format!("timestamps are {} ahead of the clocks", duration(lead_ms));
        findings.add("clock", None, warning(message, remedy));
    }
    match placement.log_backup.as_ref().map(log_lag_ms) {
        Ok(None) => {}
        Ok(Some(ms)) => findings.add("log-backup", None, ok(format!("the log backup is {} behind", duration(ms)))),
        Err(status) => findings.add("log-backup", None, skipped(PlacementLink::reason(status))),
    }
}

/// What the stores say, which they can without placement.
fn regions(facts: &Facts) -> Verdict {
    match facts.nodes().map(|(_, node)| node.ping.regions_without_leader).max() {
        None => skipped("no store has answered"),
        Some(0) => ok("every region has a leader"),
        Some(count) => {
            failure(format!("no leader is known for {}; see `nokv regions`", counted(count, "region")), START_NODES)
        }
    }
}

fn locks(facts: &Facts, limits: AgeLimits) -> Verdict {
    if facts.nodes().next().is_none() {
        return skipped("no store has answered");
    }
    let oldest = facts.nodes().filter_map(|(_, node)| node.report.oldest_lock).min_by_key(|lock| lock.start_ts);
    let Some(lock) = oldest else { return ok("there are no locks") };
    let age_ms = age_ms(facts, lock.start_ts);
    let message = format!(
        "transaction {} began {} ago and has a lock in region {}",
        lock.start_ts,
        duration(age_ms),
        lock.region_id
    );
    if age_ms <= ms(limits.max_lock_age) {
        return ok(message);
    }
    warning(message, "end the client that runs it; a read of the key, or `nokv gc`, resolves an abandoned lock")
}

fn safe_point(facts: &Facts, placement: &PlacementFacts, limits: AgeLimits) -> Vec<Verdict> {
    let (view, life_ms) = (&placement.view, ms(placement.gc_life.unwrap_or(GC_LIFE_DEFAULT)));
    if life_ms == 0 {
        return vec![note("old versions are kept until `nokv gc` runs", "run `nokv cluster set gc-life 10m`")];
    }
    let is_late = |timestamp: u64, delay_ms: u64| age_ms(facts, timestamp).saturating_sub(life_ms) > delay_ms;
    let mut verdicts = Vec::new();
    for snapshot in view.snapshots.iter().filter(|it| is_late(it.timestamp, ms(limits.max_gc_delay))) {
        verdicts.push(late_snapshot(&snapshot.name, snapshot.timestamp, facts.cluster_now_ms()).into());
    }
    for holder in view.holders.iter().filter(|it| is_late(it.safe_point, ms(limits.max_gc_delay))) {
        let late = late_service(&holder.name, holder.safe_point, holder.ttl_s, facts.cluster_now_ms());
        verdicts.push(if holder.name.starts_with("backup/") { note(late.cause, late.remedy) } else { late.into() });
    }
    // A leader of release 0.4 or earlier has only its own record.
    let reached = if view.reached_safe_point == 0 { view.safe_point } else { view.reached_safe_point };
    if verdicts.is_empty() && reached != 0 && is_late(reached, ms(limits.max_gc_delay).max(HOUR_MS)) {
        verdicts.push(warning(
            format!("the safe point is {} old, although nothing holds it", duration(age_ms(facts, reached))),
            format!("it advances only while all regions are available; see the log of store {}", view.leader_store_id),
        ));
    }
    verdicts.extend(verdicts.is_empty().then(|| ok("nothing delays garbage collection")));
    verdicts
}

fn backups(facts: &Facts, placement: &PlacementFacts, limits: AgeLimits) -> Verdict {
    const REMEDY: &str = "run `nokv backup enable`, and then check `nokv backup status`";
    let BackupScheduleResponse { schedule, last_backup, .. } = placement.schedule.clone().unwrap_or_default();
    let newest = match &placement.backups {
        Ok(all) => {
            let own =
                all.iter().filter(|it| it.state() == State::Complete && it.cluster_id == placement.view.cluster_id);
            own.map(|backup| backup.id).max()
        }
        Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::Aborted) => {
            let remedy = format!("provide a location that every node can use; then {REMEDY}");
            return warning(format!("cannot list backups: {}", PlacementLink::reason(status)), remedy);
        }
        // Listing needs the admin permission.
        Err(_) if last_backup != 0 => Some(last_backup),
        Err(status) => return skipped(PlacementLink::reason(status)),
    };
    let Some(newest) = newest else { return warning("this cluster has no backup", REMEDY) };
    let usual_ms = schedule.map_or(24 * HOUR_MS, |schedule| schedule.every_s.saturating_mul(2_000));
    let message = format!("the last backup is {} old ({})", duration(age_ms(facts, newest)), date_of(newest));
    if age_ms(facts, newest) > limits.max_backup_age.map_or(usual_ms, ms) {
        warning(message, REMEDY)
    } else {
        ok(message)
    }
}

/// How far the log backup is behind, if one is running.
pub(super) fn log_lag_ms(log: &LogBackupResponse) -> Option<u64> {
    let task = log.task.as_ref().filter(|task| !task.stopped)?;
    Some(Timestamp(log.now).physical_ms().saturating_sub(Timestamp(task.checkpoint).physical_ms()))
}
