//! `nokv backup list`, `verify` and `delete`.
//! With `--offline` the first two read the location themselves, with the code that a node uses.

use indicatif::HumanBytes;
use nokv_backup::Storage;
use nokv_proto::nokvpb::backup_info::State;
use nokv_proto::nokvpb::{
    BackupInfo, BackupInterval, DeleteBackupRequest, DeleteBackupResponse, ListBackupsRequest, ListBackupsResponse,
    VerifyBackupRequest, VerifyBackupResponse,
};
use serde_json::{Value, json};

use super::calls::{interrupted, on_leader, progress_bar};
use super::command::{DeleteArgs, ReadArgs, VerifyArgs};
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Exit, Failure};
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

fn to_json(it: &BackupInfo) -> Value {
    json!({
        "id": it.id, "time": date_of(it.id), "kind": kind(it), "state": state(it),
        "parent": Some(it.parent).filter(|&id| id != 0), "cluster_id": it.cluster_id, "scheduled": it.scheduled,
        "files": it.files, "bytes": it.bytes, "records": it.records, "raw_pairs": it.raw_pairs,
        "problem": Some(&it.problem).filter(|text| !text.is_empty()),
        "overlapped_until": Some(it.overlapped_until).filter(|&timestamp| timestamp != 0),
    })
}

fn intervals_json(intervals: &[BackupInterval]) -> Value {
    intervals.iter().map(|it| json!({ "from": it.from_ts, "to": it.to_ts })).collect()
}

/// A line for each interval.
fn interval_lines(label: &str, intervals: &[BackupInterval]) -> String {
    let moment = |timestamp| format!("{timestamp} ({})", date_of(timestamp));
    intervals.iter().map(|it| format!("{label} from {} to {}\n", moment(it.from_ts), moment(it.to_ts))).collect()
}

pub(super) async fn list(args: &ReadArgs) -> Result<Answer, Failure> {
    let request = ListBackupsRequest { location: args.at.location.clone() };
    let ListBackupsResponse { backups, windows } = match offline(args)? {
        Some(storage) => nokv_server::backup::list(&storage).await.map_err(failure)?,
        None => {
            let listed = on_leader(&args.at.cluster, async |mut client| client.list_backups(request.clone()).await);
            listed.await?.into_inner()
        }
    };
    if args.at.cluster.output.json {
        let backups: Vec<_> = backups.iter().map(to_json).collect();
        return Ok(Answer::json(&json!({ "backups": backups, "windows": intervals_json(&windows) })));
    }
    let mut table = Table::new(&["ID", "TIME", "KIND", "PARENT", "STATE", "RECORDS", "SIZE"]);
    for it in &backups {
        let parent = if it.parent == 0 { String::new() } else { it.parent.to_string() };
        let totals =
            (it.state() == State::Complete).then(|| [it.records.to_string(), HumanBytes(it.bytes).to_string()]);
        let state = state(it) + if it.overlapped_until == 0 { "" } else { ",overlapped" };
        let cells = [it.id.to_string(), date_of(it.id), kind(it).unwrap_or_default().to_owned(), parent, state];
        table.row(cells.into_iter().chain(totals.unwrap_or_default()));
    }
    let mut notes: Vec<_> = backups.iter().map(|it| it.problem.as_str()).filter(|text| !text.is_empty()).collect();
    let none = match args.at.location.as_str() {
        "" => "there are no backups in the default location".to_owned(),
        location => format!("there are no backups in {location:?}"),
    };
    notes.extend(backups.is_empty().then_some(none.as_str()));
    if backups.iter().any(|it| it.raw_pairs > 0) {
        notes.push("raw keys are only in full backups, each region as of the moment when it was read");
    }
    if backups.iter().any(|it| it.overlapped_until != 0) {
        notes.push(
            "an overlapped backup ran during a range deletion or a restore, and may lack those keys; it needs the log \
             backup, or `nokv restore --backup ID`",
        );
    }
    let newest = backups.iter().filter(|it| it.state() == State::Complete).map(|it| it.id).max().unwrap_or(0);
    let of_log = if args.offline { None } else { super::log::note_after(&args.at.cluster, newest).await };
    notes.extend(of_log.as_deref());
    let answer = Answer::ok(table.render() + &interval_lines("restorable", &windows));
    Ok(if notes.is_empty() { answer } else { answer.with_note(notes.join("\nnote: ")) })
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
    let VerifyBackupResponse { intact, damaged, problems, gaps, .. } = verified;
    let value = json!({ "intact": intact, "damaged": damaged, "problems": problems, "gaps": intervals_json(&gaps) });
    let mut text: String = problems.iter().map(|problem| format!("{problem}\n")).collect();
    text += &interval_lines("the log has a gap", &gaps);
    let answer = said(at.cluster.output.json, format!("{text}files: {intact} intact, {damaged} unreadable"), &value);
    Ok(answer.with_exit(if damaged == 0 { Exit::Ok } else { Exit::Error }))
}

pub(super) async fn delete(args: &DeleteArgs) -> Result<Answer, Failure> {
    let DeleteArgs { id, cascade, with_log, .. } = *args;
    let request = DeleteBackupRequest { location: args.at.location.clone(), id, cascade, with_log };
    let response = on_leader(&args.at.cluster, async |mut client| client.delete_backup(request.clone()).await);
    let DeleteBackupResponse { deleted, log_files } = response.await?.into_inner();
    let mut lines: Vec<_> = deleted.iter().map(|id| format!("deleted backup {id}")).collect();
    lines.extend((log_files > 0).then(|| format!("deleted log files: {log_files}")));
    Ok(said(args.at.cluster.output.json, lines.join("\n"), &json!({ "deleted": deleted, "log_files": log_files })))
}
