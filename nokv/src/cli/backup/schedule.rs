//! `nokv backup schedule set`, `show` and `remove`. Each prints the schedule as it is afterwards.
//! `set` first asks which backups the new retention period can delete.

use nokv_proto::nokvpb::{
    BackupSchedule, BackupSchedulePreview, BackupScheduleResponse, GetBackupScheduleRequest, SetBackupScheduleRequest,
};
use nokv_server::doctor::words::counted;
use serde_json::{Value, json};

use super::calls::{change_on_leader, on_leader, on_policy_leader};
use super::command::{ScheduleArgs, ScheduleCommand};
use crate::cli::cluster::placement_calls::said;
use crate::cli::consent::{ConsentArgs, Preview};
use crate::cli::exit::{Answer, Failure, note};
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;

/// Seconds in the largest unit that divides them.
fn period(seconds: u64) -> String {
    let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')];
    let (size, unit) = units.into_iter().find(|&(size, _)| seconds.is_multiple_of(size)).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / size)
}

/// The settings of a schedule, without its location.
pub(super) fn describe(it: &BackupSchedule) -> String {
    let (every, full_every, keep) = (period(it.every_s), period(it.full_every_s), period(it.keep_s));
    let users = if it.without_users { ", without users" } else { "" };
    format!("every {every}, full every {full_every}, kept for {keep}{users}")
}

pub(super) fn to_json(it: &BackupSchedule) -> Value {
    json!({
        "location": it.location, "every_s": it.every_s, "full_every_s": it.full_every_s, "keep_s": it.keep_s,
        "without_users": it.without_users,
    })
}

/// The request that sets `schedule`, if its periods are valid.
pub(super) fn request(schedule: BackupSchedule, take_over: bool) -> Result<SetBackupScheduleRequest, Failure> {
    if schedule.every_s == 0 || schedule.keep_s == 0 || schedule.full_every_s < schedule.every_s {
        return Err(Failure::usage("--every and --keep must be at least 1s, and --full-every at least --every"));
    }
    Ok(SetBackupScheduleRequest { schedule: Some(schedule), take_over })
}

pub(super) async fn get(cluster: &ClusterArgs) -> Result<BackupScheduleResponse, Failure> {
    let response = on_leader(cluster, async |mut client| client.get_backup_schedule(GetBackupScheduleRequest {}).await);
    Ok(response.await?.into_inner())
}

pub(super) async fn set(
    cluster: &ClusterArgs,
    request: &SetBackupScheduleRequest,
) -> Result<BackupScheduleResponse, Failure> {
    let response = change_on_leader(cluster, async |mut client| client.set_backup_schedule(request.clone()).await);
    Ok(Box::pin(response).await?.into_inner())
}

/// Runs the checks of `request`, and changes nothing.
pub(super) async fn check(
    cluster: &ClusterArgs,
    request: &SetBackupScheduleRequest,
) -> Result<BackupSchedulePreview, Failure> {
    let response = on_policy_leader(cluster, async |mut client| client.preview_backup_schedule(request.clone()).await);
    Ok(Box::pin(response).await?.into_inner())
}

/// The backups that the retention period does not need, if there are any.
pub(super) fn expired(checked: &BackupSchedulePreview) -> Option<String> {
    let (first, last) = (checked.expired.first()?, checked.expired.last()?);
    Some(format!("{} from {} to {}", counted(checked.expired.len() as u64, "backup"), date_of(*first), date_of(*last)))
}

pub(super) async fn preview(
    cluster: &ClusterArgs,
    request: &SetBackupScheduleRequest,
    checked: &BackupSchedulePreview,
) -> Result<Preview, Failure> {
    let settings = request.schedule.as_ref().map(describe).unwrap_or_default();
    let preview = cluster.placement()?.preview(format!("schedule backups {settings}")).await?;
    Ok(preview
        .item("location", checked.location.as_str())
        .line(format!("can be deleted: {}", expired(checked).unwrap_or_else(|| "nothing".to_owned())))
        .field("backups_str", Vec::from_iter(checked.expired.iter().map(u64::to_string)))
        .field("backups", checked.expired.clone())
        .harmless_if(checked.expired.is_empty()))
}

async fn run_set(args: &ScheduleArgs) -> Result<Answer, Failure> {
    let schedule = BackupSchedule {
        location: args.at.location.clone(),
        every_s: args.every.as_secs(),
        full_every_s: args.full_every.unwrap_or(args.every).as_secs(),
        keep_s: args.keep.as_secs(),
        without_users: args.without_users,
        is_policy: false,
    };
    let (cluster, request) = (&args.at.cluster, request(schedule, args.owner.take_over)?);
    let checked = check(cluster, &request).await;
    if args.dry_run {
        let checked = checked?;
        let (consent, preview) =
            (ConsentArgs { dry_run: true, yes: false }, preview(cluster, &request, &checked).await?);
        return consent.confirm(&preview, cluster.output.json)?.ok_or_else(|| Failure::error("nothing was changed"));
    }
    // Below cluster version 0.5 there is no preview. The change reports any other error itself.
    if let Some(backups) = checked.ok().as_ref().and_then(expired) {
        note(&format!("with this --keep, retention can delete {backups}"));
    }
    Ok(answer(cluster, set(cluster, &request).await?))
}

pub(super) async fn run(command: &ScheduleCommand) -> Result<Answer, Failure> {
    match command {
        ScheduleCommand::Set(args) => Box::pin(run_set(args)).await,
        ScheduleCommand::Show(cluster) => Ok(answer(cluster, get(cluster).await?)),
        ScheduleCommand::Remove(cluster) => {
            Ok(answer(cluster, set(cluster, &SetBackupScheduleRequest::default()).await?))
        }
    }
}

fn answer(cluster: &ClusterArgs, response: BackupScheduleResponse) -> Answer {
    let (BackupScheduleResponse { schedule, last_backup, last_error }, is_json) = (response, cluster.output.json);
    let Some(schedule) = schedule else {
        return said(is_json, "no backup schedule".to_owned(), &json!({ "schedule": null }));
    };
    let mut text = format!("backup to {} {}", schedule.location, describe(&schedule));
    let (last_backup, last_error) =
        (Some(last_backup).filter(|&id| id != 0), Some(last_error).filter(|it| !it.is_empty()));
    text.extend(last_backup.map(|id| format!("\nlast backup: {id} ({})", date_of(id))));
    text.extend(last_error.as_ref().map(|error| format!("\nlast error: {error}")));
    let value = json!({ "schedule": to_json(&schedule), "last_backup": last_backup, "last_error": last_error });
    said(is_json, text, &value)
}
