//! Verdicts on a cluster's data: regions, locks, garbage collection and backups.
//! Ages are measured by the stores' clocks, not by that of the machine that asks.

use std::time::Duration;

use clap::Args;
use nokv_client::PlacementLink;
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::backup_info::State;
use nokv_proto::nokvpb::{BackupScheduleResponse, LogBackupResponse};
use tonic::Code;

use super::findings::{Findings, Verdict, counted, duration, failure, note, ok, skipped, warning};
use super::gather::{Facts, PlacementFacts};
use super::store_checks::START_NODES;
use crate::cli::moment::{date_of, parse_age};

const HOUR_MS: u64 = 3_600_000;
const LOG_LAG_MS_MAX: u64 = 600_000;
/// For a leader that does not report its settings.
const GC_LIFE_DEFAULT: Duration = Duration::from_secs(600);

/// Ages from which something is reported.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct AgeLimits {
    /// Age from which the last backup is too old, such as 12h [default: two intervals of the schedule, else 24h]
    #[arg(long, value_name = "AGE", value_parser = parse_age)]
    pub(super) max_backup_age: Option<Duration>,
    /// Time for which a snapshot or a service may delay garbage collection
    #[arg(long, value_name = "AGE", value_parser = parse_age, default_value = "1h")]
    pub(super) max_gc_delay: Duration,
    /// Age from which a transaction's lock is too old
    #[arg(long, value_name = "AGE", value_parser = parse_age, default_value = "30m")]
    pub(super) max_lock_age: Duration,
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
    match &placement.log_backup {
        Ok(log) => log_backup(log).into_iter().for_each(|verdict| findings.add("log-backup", None, verdict)),
        Err(status) => findings.add("log-backup", None, skipped(PlacementLink::reason(status))),
    }
}

fn regions(facts: &Facts) -> Verdict {
    let view = facts.placement().map(|placement| &placement.view);
    // Placement keeps the last leader that it has heard of, so the stores are asked too.
    let on_stores = facts.nodes().map(|(_, node)| node.ping.regions_without_leader);
    match (on_stores.chain(view.map(|view| view.regions_without_leader)).max(), view) {
        (None, _) => skipped("no store has answered"),
        (Some(count @ 1..), _) => {
            failure(format!("no leader is known for {}; see `nokv regions`", counted(count, "region")), START_NODES)
        }
        (_, Some(view)) if view.regions_lacking_replicas > 0 => warning(
            format!("replicas are missing in {}", counted(view.regions_lacking_replicas, "region")),
            "follow the repair with `nokv operator list`; it needs enough running stores with free disk space",
        ),
        _ => ok("every region has a leader"),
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
    let (view, setting) = (&placement.view, placement.settings.get("gc-life"));
    if setting.is_some_and(|life| life == "0") {
        return vec![note("old versions are kept until `nokv gc` runs", "run `nokv cluster set gc-life 10m`")];
    }
    let life_ms = ms(setting.and_then(|life| parse_age(life).ok()).unwrap_or(GC_LIFE_DEFAULT));
    let is_late = |timestamp: u64, delay_ms: u64| age_ms(facts, timestamp).saturating_sub(life_ms) > delay_ms;
    let held = |by: String, timestamp: u64| {
        let age = duration(age_ms(facts, timestamp));
        format!("{by} holds the safe point at {} ({age} ago), so old versions pile up", date_of(timestamp))
    };
    let mut verdicts = Vec::new();
    for snapshot in view.snapshots.iter().filter(|it| is_late(it.timestamp, ms(limits.max_gc_delay))) {
        let remedy = format!("if it is no longer needed, run `nokv snapshot drop {}`", snapshot.name);
        verdicts.push(warning(held(format!("snapshot {}", snapshot.name), snapshot.timestamp), remedy));
    }
    for holder in view.holders.iter().filter(|it| is_late(it.safe_point, ms(limits.max_gc_delay))) {
        let message = held(format!("service {}", holder.name), holder.safe_point);
        let expiry = match holder.ttl_s {
            i64::MAX => "the hold never expires".to_owned(),
            ttl_s => format!("the hold expires in {}", duration(ttl_s.unsigned_abs().saturating_mul(1_000))),
        };
        verdicts.push(match holder.name.split_once('/') {
            Some(("backup", _)) => {
                note(message, format!("incremental backups need this; make them more often; {expiry}"))
            }
            Some(("feed", name)) => warning(message, format!("resume or drop the change feed {name}; {expiry}")),
            _ => warning(message, format!("let that service advance or remove its safe point; {expiry}")),
        });
    }
    if verdicts.is_empty() && view.safe_point != 0 && is_late(view.safe_point, ms(limits.max_gc_delay).max(HOUR_MS)) {
        verdicts.push(warning(
            format!("the safe point is {} old, although nothing holds it", duration(age_ms(facts, view.safe_point))),
            format!("it advances only while all regions are available; see the log of store {}", view.leader_store_id),
        ));
    }
    verdicts.extend(verdicts.is_empty().then(|| ok("nothing delays garbage collection")));
    verdicts
}

fn backups(facts: &Facts, placement: &PlacementFacts, limits: AgeLimits) -> Verdict {
    const REMEDY: &str = "run `nokv backup create`, and schedule backups with `nokv backup schedule set`";
    let BackupScheduleResponse { schedule, last_backup, last_error } = placement.schedule.clone().unwrap_or_default();
    if !last_error.is_empty() {
        let remedy = "check that every node can write to the location; see `nokv backup schedule show`";
        return failure(format!("the last scheduled backup has failed: {last_error}"), remedy);
    }
    let newest = match &placement.backups {
        Ok(all) => {
            let own =
                all.iter().filter(|it| it.state() == State::Complete && it.cluster_id == placement.view.cluster_id);
            own.map(|backup| backup.id).max()
        }
        Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::Aborted) => {
            let remedy = format!("give every node a working --backup-location; then {REMEDY}");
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

/// `None` if the cluster does not use a log backup.
fn log_backup(log: &LogBackupResponse) -> Option<Verdict> {
    let task = log.task.as_ref().filter(|task| !task.stopped || !task.failure.is_empty())?;
    if !task.failure.is_empty() {
        let remedy = "repair the location, then run `nokv backup log start` and `nokv backup create`";
        return Some(failure(format!("the log backup has failed: {}", task.failure), remedy));
    }
    let lag_ms = Timestamp(log.now).physical_ms().saturating_sub(Timestamp(task.checkpoint).physical_ms());
    let message = format!("the log backup is {} behind", duration(lag_ms));
    let is_late = lag_ms > LOG_LAG_MS_MAX.max(task.flush_ms.saturating_mul(2));
    Some(if is_late { warning(message, "see the last error in `nokv backup log status`") } else { ok(message) })
}
