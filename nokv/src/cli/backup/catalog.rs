//! `nokv backup list`, `verify` and `delete`.
//! With `--offline` the first two read the location themselves, with the code that a node uses.

use std::num::NonZeroU64;

use indicatif::HumanBytes;
use nokv_backup::Storage;
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::backup_info::State;
use nokv_proto::nokvpb::{
    BackupInfo, BackupInterval, DeleteBackupRequest, DeleteBackupResponse, ListBackupsRequest, ListBackupsResponse,
    VerifyBackupRequest, VerifyBackupResponse,
};
use serde_json::{Value, json};

use super::calls::{change_on_leader, interrupted, on_leader, progress_bar};
use super::command::{DeleteArgs, LocationArgs, ReadArgs, VerifyArgs};
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::json::with_strings;
use crate::cli::moment::date_of;
use crate::cli::table::Table;

fn failure(error: nokv_backup::Error) -> Failure {
    Failure::error(error.to_string())
}

/// The location, if this process is to read it.
fn offline(args: &ReadArgs) -> Result<Option<Storage>, Failure> {
    let keys = &args.keys;
    if args.offline {
        let locations = keys.locations(std::slice::from_ref(&args.at.location));
        return locations.and_then(|it| it.open("")).map(Some).map_err(|error| Failure::usage(error.to_string()));
    }
    if keys.backup_key_file.is_some() || keys.s3_credentials_file.is_some() || keys.s3_instance_credentials {
        return Err(Failure::usage("keys and credentials require --offline; otherwise the nodes use their own"));
    }
    Ok(None)
}

fn kind(backup: &BackupInfo) -> Option<&'static str> {
    let is_known = matches!(backup.state(), State::Complete | State::Unfinished);
    is_known.then_some(if backup.parent == 0 { "full" } else { "incremental" })
}

fn state(backup: &BackupInfo) -> String {
    backup.state().as_str_name().to_lowercase()
}

/// A node of release 0.3 does not send it.
fn history(backup: &BackupInfo) -> u64 {
    if backup.history == 0 { backup.cluster_id } else { backup.history }
}

fn to_json(it: &BackupInfo) -> Value {
    let value = json!({
        "id": it.id, "time": date_of(it.id), "kind": kind(it), "state": state(it),
        "parent": Some(it.parent).filter(|&id| id != 0), "cluster_id": it.cluster_id, "scheduled": it.scheduled,
        "history": history(it), "without_raw_keys": it.without_raw_keys,
        "files": it.files, "bytes": it.bytes, "records": it.records, "raw_pairs": it.raw_pairs,
        "problem": Some(&it.problem).filter(|text| !text.is_empty()),
        "overlapped_until": Some(it.overlapped_until).filter(|&timestamp| timestamp != 0),
    });
    with_strings(&["history"], value)
}

pub(super) fn intervals_json(intervals: &[BackupInterval]) -> Value {
    let to_json = |it: &BackupInterval| match it.history {
        0 => json!({ "from": it.from_ts, "to": it.to_ts }),
        history => json!({ "from": it.from_ts, "to": it.to_ts, "history": history }),
    };
    intervals.iter().map(|it| with_strings(&["from", "to", "history"], to_json(it))).collect()
}

/// A line for each interval.
fn interval_lines(label: &str, intervals: &[BackupInterval]) -> String {
    let moment = |timestamp| format!("{timestamp} ({})", date_of(timestamp));
    let line = |it: &BackupInterval| {
        let history = if it.history == 0 { String::new() } else { format!(" in history {}", it.history) };
        format!("{label} from {} to {}{history}\n", moment(it.from_ts), moment(it.to_ts))
    };
    intervals.iter().map(line).collect()
}

fn table(backups: &[BackupInfo]) -> String {
    let mut table = Table::new(&["ID", "TIME", "KIND", "PARENT", "STATE", "RECORDS", "SIZE", "CLUSTER", "HISTORY"]);
    for it in backups {
        let [parent, cluster, history] =
            [it.parent, it.cluster_id, history(it)].map(|id| if id == 0 { String::new() } else { id.to_string() });
        let totals =
            (it.state() == State::Complete).then(|| [it.records.to_string(), HumanBytes(it.bytes).to_string()]);
        let state = state(it) + if it.overlapped_until == 0 { "" } else { ",overlapped" };
        let cells = [it.id.to_string(), date_of(it.id), kind(it).unwrap_or_default().to_owned(), parent, state];
        table.row(cells.into_iter().chain(totals.unwrap_or_default()).chain([cluster, history]));
    }
    table.render()
}

/// Names the incremental backups that have no raw keys.
fn raw_note(ids: &[u64]) -> Option<String> {
    let which = match ids {
        [] => return None,
        [id] => format!("incremental backup {id}"),
        [first, .., last] => format!("{} incremental backups from {first} to {last}", ids.len()),
    };
    Some(format!(
        "raw keys are not in {which}, made before cluster version 0.4; they are restored as of the full backup"
    ))
}

pub(super) async fn list(args: &ReadArgs) -> Result<Answer, Failure> {
    let request = ListBackupsRequest { location: args.at.location.clone(), owner_only: false };
    let listed = match offline(args)? {
        Some(storage) => {
            let listed = nokv_server::backup::list(&storage).await.map_err(failure)?;
            ListBackupsResponse { location: args.at.location.trim_end_matches('/').to_owned(), ..listed }
        }
        None => {
            let listed = on_leader(&args.at.cluster, async |mut client| client.list_backups(request.clone()).await);
            listed.await?.into_inner()
        }
    };
    let ListBackupsResponse { backups, mut windows, owner, history: current, denied, location, newer_folders, .. } =
        listed;
    let newer = Vec::from_iter(newer_folders.iter().map(|folder| format!("{location}/{folder}")));
    if args.at.cluster.output.json {
        let backups: Vec<_> = backups.iter().map(to_json).collect();
        let ([owner, history], windows) = ([owner, current].map(NonZeroU64::new), intervals_json(&windows));
        let value = json!({
            "backups": backups, "windows": windows, "owner": owner, "history": history, "newer_locations": newer,
        });
        return Ok(Answer::json(&with_strings(&["owner", "history"], value)));
    }
    let has_others = backups.iter().any(|it| ![0, current].contains(&history(it)));
    windows.iter_mut().filter(|_| !has_others).for_each(|window| window.history = 0);
    let mut notes: Vec<_> = backups.iter().map(|it| it.problem.as_str()).filter(|text| !text.is_empty()).collect();
    notes.dedup();
    let of_others = format!("the current history is {current}; retention does not delete the backups of others");
    notes.extend((has_others && current != 0).then_some(of_others.as_str()));
    notes.extend(Some(denied.as_str()).filter(|text| !text.is_empty()));
    let none = match args.at.location.as_str() {
        "" => "there are no backups in the default location".to_owned(),
        location => format!("there are no backups in {location:?}"),
    };
    notes.extend(backups.is_empty().then_some(none.as_str()));
    if backups.iter().any(|it| it.raw_pairs > 0) {
        notes.push("a backup has the raw keys of each region as of the moment when it was read");
    }
    let of_raw = raw_note(&Vec::from_iter(backups.iter().filter(|it| it.without_raw_keys).map(|it| it.id)));
    notes.extend(of_raw.as_deref());
    notes.extend((!windows.is_empty()).then_some(super::log::NO_RAW_KEYS));
    if backups.iter().any(|it| it.overlapped_until != 0) {
        notes.push(
            "an overlapped backup ran during a range deletion or a restore, and may lack those keys; it needs the log \
             backup, or `nokv restore --backup ID`",
        );
    }
    let newest = backups.iter().filter(|it| it.state() == State::Complete).map(|it| it.id).max().unwrap_or(0);
    let of_log = if args.offline { None } else { super::log::note_after(&args.at.cluster, newest).await };
    notes.extend(of_log.as_deref());
    let answer = Answer::ok(table(&backups) + &interval_lines("restorable", &windows));
    let newer = newer.iter().map(|url| format!("{url} has newer backups; list them with --location {url}"));
    Ok(answer.with_notes(notes).with_notes(newer))
}

pub(super) async fn verify(args: &VerifyArgs) -> Result<Answer, Failure> {
    let (at, bar) = (&args.read.at, progress_bar("{pos} files read, {elapsed}"));
    let show = |so_far: &VerifyBackupResponse| bar.set_position(so_far.intact + so_far.damaged);
    let request = VerifyBackupRequest { location: at.location.clone(), id: args.id.unwrap_or(0) };
    let verified = match offline(&args.read)? {
        Some(storage) => nokv_server::backup::verify(&storage, request.id, &show).await.map_err(failure)?,
        None => {
            let verified = on_leader(&at.cluster, async |mut client| {
                let mut updates = client.verify_backup(request.clone()).await?.into_inner();
                loop {
                    match updates.message().await?.ok_or_else(interrupted)? {
                        last if last.complete => return Ok(last),
                        so_far => show(&so_far),
                    }
                }
            });
            verified.await?
        }
    };
    let VerifyBackupResponse { intact, damaged, problems, gaps, without_raw_keys, has_log, windows, .. } = verified;
    let value = json!({
        "intact": intact, "damaged": damaged, "problems": problems, "gaps": intervals_json(&gaps),
        "without_raw_keys": without_raw_keys, "windows": intervals_json(&windows),
    });
    let value = with_strings(&["without_raw_keys"], value);
    let mut text: String = problems.iter().map(|problem| format!("{problem}\n")).collect();
    text += &interval_lines("the log has a gap", &gaps);
    let answer = said(at.cluster.output.json, format!("{text}files: {intact} intact, {damaged} unreadable"), &value);
    let mut notes = Vec::from_iter(raw_note(&without_raw_keys));
    notes.extend(interval_lines("restorable", &windows).lines().map(str::to_owned));
    notes.extend(has_log.then(|| super::log::NO_RAW_KEYS.to_owned()));
    let answer = if at.cluster.output.json { answer } else { answer.with_notes(notes) };
    Ok(answer.with_exit(if damaged == 0 { Exit::Ok } else { Exit::Error }))
}

/// True if the placement leader knows nothing of histories.
async fn is_release_0_3(at: &LocationArgs) -> bool {
    let request = ListBackupsRequest { location: at.location.clone(), owner_only: true };
    let listed = on_leader(&at.cluster, async |mut client| client.list_backups(request.clone()).await).await;
    listed.is_ok_and(|it| it.get_ref().history == 0 && it.get_ref().denied.is_empty())
}

pub(super) async fn delete(args: &DeleteArgs) -> Result<Answer, Failure> {
    let (DeleteArgs { id, cascade, with_log, consent, .. }, cluster) = (args.clone(), &args.at.cluster);
    let call = async |id, dry_run_id| {
        let (location, take_over) = (args.at.location.clone(), args.owner.take_over);
        let request = DeleteBackupRequest { location, id, cascade, with_log, take_over, dry_run_id };
        let delete = async |mut client: BackupClient<_>| Ok(client.delete_backup(request.clone()).await?.into_inner());
        if dry_run_id == 0 { change_on_leader(cluster, delete).await } else { on_leader(cluster, delete).await }
    };
    if consent.shows_preview() {
        let DeleteBackupResponse { deleted, location, log_segments, remaining, .. } = match call(0, id).await {
            Err(_) if is_release_0_3(&args.at).await => {
                return Err(Failure::refused("the placement leader is too old to show what would be deleted")
                    .with_advice("upgrade it, or delete without a preview by --yes"));
            }
            checked => checked?,
        };
        let preview = cluster.placement()?.preview(format!("delete backup {id}")).await?.item("location", location);
        let preview = preview
            .item("backups to delete", deleted.len())
            .field("backups_str", Vec::from_iter(deleted.iter().map(u64::to_string)))
            .field("backups", deleted)
            .item("log segments to delete", log_segments)
            .item("intact backups left in its history", remaining);
        if let Some(answer) = consent.confirm(&preview, cluster.output.json)? {
            return Ok(answer);
        }
    }
    let DeleteBackupResponse { deleted, log_files, .. } = args.owner.run(&args.at, Box::pin(call(id, 0))).await?;
    let mut lines: Vec<_> = deleted.iter().map(|id| format!("deleted backup {id}")).collect();
    lines.extend((log_files > 0).then(|| format!("deleted log files: {log_files}")));
    let value = with_strings(&["deleted"], json!({ "deleted": deleted, "log_files": log_files }));
    Ok(said(args.at.cluster.output.json, lines.join("\n"), &value))
}
