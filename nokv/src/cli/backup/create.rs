//! `nokv backup create`. The backup is a job: it goes on without this command, and on placement's next leader.
//! A signal has the command pause it, and say how to resume.

use indicatif::HumanBytes;
use nokv_proto::jobs::detached;
use nokv_proto::nokvpb::{CreateBackupRequest, Job};
use nokv_proto::version::Feature;
use serde_json::json;

use super::calls::{change_on_leader, interrupted, progress_bar};
use super::command::CreateArgs;
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Failure};
use crate::cli::job_command::{self, NOT_PAUSED};
use crate::cli::moment::date_of;
use crate::cli::signals::interruption;

pub(super) async fn run(args: &CreateArgs) -> Result<Answer, Failure> {
    let mut request = CreateBackupRequest {
        location: args.at.location.clone(),
        incremental: args.incremental,
        hold_for_s: args.hold_for.unwrap_or_default().as_secs(),
        without_users: args.without_users,
        resume_id: args.resume.unwrap_or(0),
        take_over: args.owner.take_over,
    };
    let (stop, request_id) = (interruption()?, rand::random::<u64>() | 1);
    let bar = progress_bar("{bar:30} {pos}/{len} ranges, {elapsed}, {wide_msg}");
    let mut is_sent = false;
    let created = change_on_leader(&args.at.cluster, async |mut client| {
        is_sent = true;
        let mut updates = client.create_backup(detached(request.clone(), request_id)).await?.into_inner();
        loop {
            let progress = updates.message().await?.ok_or_else(interrupted)?;
            if progress.complete {
                return Ok(progress);
            }
            (request.resume_id, request.take_over) = (progress.id, false);
            bar.set_length(progress.ranges);
            bar.set_position(progress.ranges_done);
            bar.set_message(format!("{} {}", HumanBytes(progress.bytes), progress.waiting_for));
        }
    });
    let created = tokio::select! {
        created = created => created,
        signal = stop => {
            let text = format!("interrupted by {signal}");
            if !is_sent {
                return Err(Failure::error(text));
            }
            let Some(Job { id, object_id, .. }) = job_command::pause(&args.at.cluster, request_id).await else {
                let id = if request.resume_id == 0 { "ID".to_owned() } else { request.resume_id.to_string() };
                let advice = format!("if `nokv backup list` shows it as unfinished, continue it with --resume {id}");
                return Err(Failure::error(format!("{text}; {NOT_PAUSED}")).after_change(advice));
            };
            request.resume_id = object_id;
            Err(Failure::error(text).with_advice(format!("run `nokv job resume {id}` or `nokv job cancel {id}`")))
        }
    };
    let is_refused = created.as_ref().is_err_and(|failure| failure.reason == Some("refused"));
    let has_ended = is_refused && request.resume_id != 0 && job_command::has_ended(&args.at.cluster, request_id).await;
    let done = created.map_err(|failure| match request.resume_id {
        id if id == 0 || args.resume.is_some() || has_ended => failure,
        id => failure.with_advice(format!(
            "backup {id} is unfinished: repeat the command with --resume {id}, or run `nokv backup delete {id}`"
        )),
    })?;
    let (kind, time) = (if done.parent == 0 { "full" } else { "incremental" }, date_of(done.id));
    let noun = if done.records == 1 { "record" } else { "records" };
    let text =
        format!("created {kind} backup {} as of {time}: {} {noun}, {}", done.id, done.records, HumanBytes(done.bytes));
    let parent = Some(done.parent).filter(|&parent| parent != 0);
    let value = json!({
        "id": done.id, "kind": kind, "time": time, "parent": parent, "records": done.records, "bytes": done.bytes,
    });
    let answer = said(args.at.cluster.output.json, text, &value);
    if args.incremental && parent.is_none() {
        let note = "the backup is full: this location has no intact backup whose versions are still held (--hold-for)";
        return Ok(answer.with_note(note.to_owned()));
    }
    if parent.is_some() && !has_raw_increments(args).await {
        return Ok(answer.with_note("below cluster version 0.4, raw keys are only in full backups".to_owned()));
    }
    Ok(answer)
}

/// False also if the cluster version is unknown.
async fn has_raw_increments(args: &CreateArgs) -> bool {
    let Ok(placement) = args.at.cluster.placement() else { return false };
    placement.link().cluster_version().await.is_ok_and(|version| version.enables(Feature::Histories))
}
