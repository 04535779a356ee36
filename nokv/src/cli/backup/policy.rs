//! `nokv backup enable`, `status` and `disable`. The policy is a schedule and a log backup in one location.
//! `enable` runs all checks before its first change, and can be repeated.

use std::time::Duration;

use indicatif::HumanBytes;
use nokv_client::Timestamp;
use nokv_proto::nokvpb::{
    BackupInterval, BackupSchedule, BackupScheduleResponse, BackupStatus, GetBackupStatusRequest, Problem,
    SetBackupScheduleRequest,
};
use nokv_server::doctor::words::{counted, duration, printable};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::calls::{on_policy_leader, progress_bar};
use super::catalog::intervals_json;
use super::command::{EnableArgs, LocationArgs};
use super::{log, schedule};
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;

const FULL_EVERY: Duration = Duration::from_secs(86_400);
const FLUSH_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// A schedule that has failed tries again within this time.
const RETRY_MAX: Duration = Duration::from_secs(70);
/// A problem whose cause was removed is reported for less than this time.
const STALE_MAX: Duration = Duration::from_secs(15);

pub(super) async fn enable(args: &EnableArgs) -> Result<Answer, Failure> {
    let EnableArgs { cluster, consent, owner, flush_interval, .. } = args;
    if flush_interval.is_zero() || *flush_interval > FLUSH_INTERVAL_MAX {
        return Err(Failure::usage("--flush-interval must be above 0 and at most 60s"));
    }
    let wanted = BackupSchedule {
        location: args.url.clone(),
        every_s: args.every.as_secs(),
        full_every_s: args.full_every.unwrap_or(FULL_EVERY.max(args.every)).as_secs(),
        keep_s: args.keep.as_secs(),
        without_users: args.without_users,
        is_policy: true,
    };
    let request = schedule::request(wanted, owner.take_over)?;
    let checked = schedule::check(cluster, &request).await?;
    let preview = schedule::preview(cluster, &request, &checked).await?;
    if let Some(answer) = consent.confirm(&preview, cluster.output.json)? {
        return Ok(answer);
    }
    if let Some(backups) = schedule::expired(&checked).filter(|_| !consent.yes && !consent.shows_preview()) {
        let failure = Failure::refused(format!("with this --keep, retention can delete {backups}"));
        return Err(failure.with_advice("check --keep, and add --yes to delete them"));
    }
    let at = LocationArgs { location: checked.location, cluster: cluster.clone() };
    // In a full location, the log can start only after a shorter retention has freed space.
    let is_shortened = |old: BackupSchedule| old.location == at.location && old.keep_s > args.keep.as_secs();
    let is_shortened = schedule::get(cluster).await?.schedule.is_some_and(is_shortened);
    if is_shortened {
        schedule::set(cluster, &request).await?;
    }
    let log_start = owner.run(&at, Box::pin(log::ensure_running(at.clone(), *flush_interval, *owner))).await;
    let log_start = log_start.map_err(|failure| match is_shortened {
        true => failure.after_change("--keep is changed, but the log backup may be stopped; repeat the command"),
        false => failure,
    })?;
    let set = schedule::set(cluster, &request).await;
    let set =
        set.map_err(|it| it.after_change("the log backup is running, but the schedule is not; repeat the command"))?;
    let status = Box::pin(await_first_backup(cluster, set, log_start)).await;
    let advice = "backups are enabled, and the cluster retries them; see `nokv backup status`";
    let status = status.map_err(|failure| failure.after_change(advice))?;
    Ok(match is_in_order(&status, log_start) {
        true => answer(cluster, &status),
        false => answer(cluster, &status).with_exit(Exit::Undetermined).with_note(advice.to_owned()),
    })
}

/// True if there is no problem, and the files in the location restore a time from the start of the log on.
fn is_in_order(status: &BackupStatus, log_start: u64) -> bool {
    status.problems.is_empty() && status.restorable.last().is_some_and(|it| it.to_ts >= log_start)
}

/// Waits for a scheduled backup that the log continues, and then briefly for a status that is in order.
async fn await_first_backup(
    cluster: &ClusterArgs,
    mut seen: BackupScheduleResponse,
    log_start: u64,
) -> Result<BackupStatus, Failure> {
    let (bar, began) = (progress_bar("waiting for the first backup, {elapsed}"), Instant::now());
    // An error from before this command counts only if it outlasts the next attempt.
    let patience = if seen.last_error.is_empty() { Duration::ZERO } else { RETRY_MAX };
    while seen.last_backup < log_start {
        if seen.schedule.is_none() {
            return Err(Failure::error("another command has removed the schedule"));
        }
        if !seen.last_error.is_empty() && began.elapsed() >= patience {
            return Err(Failure::error(format!("the first backup has failed: {}", seen.last_error)));
        }
        bar.tick();
        sleep(log::POLL).await;
        seen = schedule::get(cluster).await?;
    }
    let began = Instant::now();
    loop {
        let status = ask(cluster).await?;
        if is_in_order(&status, log_start) || began.elapsed() >= STALE_MAX {
            return Ok(status);
        }
        bar.tick();
        sleep(log::POLL).await;
    }
}

async fn ask(cluster: &ClusterArgs) -> Result<BackupStatus, Failure> {
    let status =
        on_policy_leader(cluster, async |mut client| client.get_backup_status(GetBackupStatusRequest {}).await);
    Ok(status.await?.into_inner())
}

pub(super) async fn status(cluster: &ClusterArgs) -> Result<Answer, Failure> {
    let status = ask(cluster).await?;
    Ok(answer(cluster, &status).with_exit(if status.problems.is_empty() { Exit::Ok } else { Exit::Error }))
}

pub(super) async fn disable(cluster: &ClusterArgs) -> Result<Answer, Failure> {
    schedule::set(cluster, &SetBackupScheduleRequest::default()).await?;
    let stopped = log::ensure_stopped(cluster).await;
    let note = stopped.map_err(|it| it.after_change("the log backup may still be running; repeat the command"))?;
    let text = "backups are disabled; the existing backups are kept, and no longer expire";
    Ok(said(cluster.output.json, text.to_owned(), &json!({ "enabled": false })).with_notes(note))
}

/// The last interval that can be restored, and the number of earlier intervals. A new backup is a single point in time
/// until the next upload of the log, and must not hide the interval before it.
fn restorable(status: &BackupStatus) -> String {
    let is_point = |it: &BackupInterval| it.from_ts == it.to_ts;
    let (earlier, last, point) = match &status.restorable[..] {
        [] => return "nothing".to_owned(),
        [earlier @ .., last, point] if is_point(point) && !is_point(last) => (earlier, last, Some(point)),
        [earlier @ .., last] => (earlier, last, None),
    };
    let newest = Timestamp(point.unwrap_or(last).to_ts);
    let age = duration(Timestamp(status.now).physical_ms().saturating_sub(newest.physical_ms()));
    let also = point.map(|point| format!(", and at {}", date_of(point.to_ts))).unwrap_or_default();
    let mut text = format!("from {} to {}{also} ({age} ago)", date_of(last.from_ts), date_of(last.to_ts));
    if !earlier.is_empty() {
        text += &format!(", and {} in `nokv backup list`", counted(earlier.len() as u64, "earlier interval"));
    }
    text
}

fn answer(cluster: &ClusterArgs, status: &BackupStatus) -> Answer {
    let BackupStatus { full_backups, incremental_backups, bytes, problems, .. } = status;
    let (location, key) = (Some(&status.location), Some(&status.key_fingerprint));
    let (location, key) = (location.filter(|it| !it.is_empty()), key.filter(|it| !it.is_empty()));
    let log_state = status.log.as_ref().map(log::state_of);
    let is_known = !status.is_unknown;
    let if_known = |text: String| Some(if is_known { text } else { "unknown".to_owned() });
    let lines = [
        ("restorable:", if_known(restorable(status))),
        ("location:", location.cloned()),
        ("schedule:", status.schedule.as_ref().map(schedule::describe)),
        ("log backup:", log_state.map(str::to_owned)),
        (
            "backups:",
            if_known(format!("{full_backups} full, {incremental_backups} incremental, {}", HumanBytes(*bytes))),
        ),
        ("encryption:", key.map(|fingerprint| format!("key {fingerprint}"))),
    ];
    let mut lines = Vec::from(lines.map(|(label, value)| format!("{label:13}{}", value.as_deref().unwrap_or("none"))));
    lines.extend(problems.iter().map(|problem| format!("problem: {}", printable(&problem.text()))));
    lines.extend(problems.is_empty().then(|| "no problems found".to_owned()));
    let problem_json = |it: &Problem| json!({ "check": it.check, "cause": it.cause, "remedy": it.remedy });
    let value = json!({
        "restorable": is_known.then(|| intervals_json(&status.restorable)), "location": location,
        "log_state": log_state, "schedule": status.schedule.as_ref().map(schedule::to_json),
        "full_backups": is_known.then_some(full_backups),
        "incremental_backups": is_known.then_some(incremental_backups),
        "bytes": is_known.then_some(bytes), "key_fingerprint": key,
        "problems": problems.iter().map(problem_json).collect::<Value>(),
    });
    said(cluster.output.json, lines.join("\n"), &value).with_notes(&status.notes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_backup_does_not_hide_the_interval_of_the_log() {
        let at = |seconds: u64| (seconds * 1_000) << 18;
        let interval = |from, to| BackupInterval { from_ts: at(from), to_ts: at(to), history: 0 };
        let restorable = vec![interval(1, 50), interval(59, 59)];
        let text = super::restorable(&BackupStatus { restorable, now: at(60), ..BackupStatus::default() });
        assert!(text.starts_with("from 1970-01-01T00:00:01Z to 1970-01-01T00:00:50Z"), "{text}");
        assert!(text.contains(", and at 1970-01-01T00:00:59Z (1"), "{text}");
    }
}
