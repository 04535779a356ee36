//! `nokv backup schedule set`, `show` and `remove`.
//! Each prints the schedule as it is afterwards.

use nokv_proto::nokvpb::{BackupSchedule, BackupScheduleResponse, GetBackupScheduleRequest, SetBackupScheduleRequest};
use serde_json::json;

use super::calls::{change_on_leader, on_leader};
use super::command::ScheduleCommand;
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::date_of;

/// Seconds in the largest unit that divides them.
fn period(seconds: u64) -> String {
    let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')];
    let (size, unit) = units.into_iter().find(|&(size, _)| seconds.is_multiple_of(size)).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / size)
}

pub(super) async fn run(command: &ScheduleCommand) -> Result<Answer, Failure> {
    let schedule = match command {
        ScheduleCommand::Set(args) => Some(BackupSchedule {
            location: args.at.location.clone(),
            every_s: args.every.as_secs(),
            full_every_s: args.full_every.unwrap_or(args.every).as_secs(),
            keep_s: args.keep.as_secs(),
            without_users: args.without_users,
        }),
        ScheduleCommand::Show(_) | ScheduleCommand::Remove(_) => None,
    };
    if schedule.as_ref().is_some_and(|it| it.every_s == 0 || it.keep_s == 0 || it.full_every_s < it.every_s) {
        return Err(Failure::usage("--every and --keep must be at least 1s, and --full-every at least --every"));
    }
    let take_over = matches!(command, ScheduleCommand::Set(args) if args.owner.take_over);
    let (cluster, request) = (command.cluster(), SetBackupScheduleRequest { schedule, take_over });
    let response = match command {
        ScheduleCommand::Show(_) => {
            on_leader(cluster, async |mut client| client.get_backup_schedule(GetBackupScheduleRequest {}).await).await
        }
        _ => change_on_leader(cluster, async |mut client| client.set_backup_schedule(request.clone()).await).await,
    };
    let BackupScheduleResponse { schedule, last_backup, last_error } = response?.into_inner();
    let is_json = cluster.output.json;
    let Some(BackupSchedule { location, every_s, full_every_s, keep_s, without_users }) = schedule else {
        return Ok(said(is_json, "no backup schedule".to_owned(), &json!({ "schedule": null })));
    };
    let (every, full_every, keep) = (period(every_s), period(full_every_s), period(keep_s));
    let mut text = format!("backup to {location} every {every}, full every {full_every}, kept for {keep}");
    text.extend(without_users.then_some(", without users"));
    let (last_backup, last_error) =
        (Some(last_backup).filter(|&id| id != 0), Some(last_error).filter(|it| !it.is_empty()));
    text.extend(last_backup.map(|id| format!("\nlast backup: {id} ({})", date_of(id))));
    text.extend(last_error.as_ref().map(|error| format!("\nlast error: {error}")));
    let schedule = json!({
        "location": location, "every_s": every_s, "full_every_s": full_every_s, "keep_s": keep_s,
        "without_users": without_users,
    });
    Ok(said(is_json, text, &json!({ "schedule": schedule, "last_backup": last_backup, "last_error": last_error })))
}
