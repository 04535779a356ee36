//! `nokv job list`, `pause`, `resume` and `cancel`.
//! Each change returns once it is stored; the job's owner carries it out.

use clap::{Args, Subcommand};
use nokv_client::{PlacementLeader, Timestamp};
use nokv_proto::nokvpb::control_job_request::Action;
use nokv_proto::nokvpb::jobs_client::JobsClient;
use nokv_proto::nokvpb::{ControlJobRequest, Job, ListJobsRequest, ListJobsResponse};
use serde_json::json;
use tonic::{Code, Status};

use super::cluster::attempts::Attempts;
use super::cluster::placement_calls::said;
use super::connect::block_on;
use super::consent::{ConsentArgs, Preview};
use super::exit::{Answer, Failure};
use super::moment::date_of;
use super::region::args::ClusterArgs;
use super::table::Table;
use crate::job_view::{error_of, job_json};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum JobCommand {
    /// List the unfinished jobs and the last ended ones, with their errors
    List(ClusterArgs),
    /// Pause a backup or a restore
    Pause(JobArgs),
    /// Continue a job that is paused or has failed
    Resume(JobArgs),
    /// End a job: delete an unfinished backup, abort a restore, remove the schedule or stop the log backup
    Cancel {
        #[command(flatten)]
        args: JobArgs,
        #[command(flatten)]
        consent: ConsentArgs,
    },
}

#[derive(Clone, Debug, Args)]
pub(super) struct JobArgs {
    /// Id of the job, as `nokv job list` shows it
    id: u64,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl JobCommand {
    pub(super) fn json(&self) -> bool {
        match self {
            Self::List(cluster) => cluster.output.json,
            Self::Pause(args) | Self::Resume(args) | Self::Cancel { args, .. } => args.cluster.output.json,
        }
    }
}

pub(super) fn run(command: &JobCommand) -> Result<Answer, Failure> {
    let (args, action) = match command {
        JobCommand::List(cluster) => return Ok(show(&block_on(list(cluster))??, command.json())),
        JobCommand::Pause(args) => (args, Action::Pause),
        JobCommand::Resume(args) => (args, Action::Resume),
        JobCommand::Cancel { args, consent } => {
            if consent.shows_preview()
                && let Some(answer) = consent.confirm(&block_on(preview(args))??, command.json())?
            {
                return Ok(answer);
            }
            (args, Action::Cancel)
        }
    };
    let job = block_on(control(&args.cluster, args.id, action))??;
    let text = format!("job {} ({}) is {}", job.id, job.kind_name(), job.state_name());
    Ok(said(command.json(), text, &job_json(&job, job.changed_ms)))
}

async fn preview(JobArgs { id, cluster }: &JobArgs) -> Result<Preview, Failure> {
    let job = control(cluster, *id, Action::CheckCancel).await?;
    let preview = cluster.placement()?.preview(format!("cancel job {id} ({})", job.kind_name())).await?;
    let details = [("subject", job.subject.as_str()), ("progress", &job.progress)];
    let details = details.into_iter().filter(|(_, text)| !text.is_empty());
    Ok(details.fold(preview, |preview, (label, text)| preview.item(label, text)).harmless_if(job.has_ended()))
}

/// What an interrupted command adds if [`pause`] has failed.
pub(super) const NOT_PAUSED: &str = "no job was paused, so one that has started may continue or have finished";

/// Pauses the job of a command that was interrupted, and returns it. `None` does not mean that there is no job:
/// placement may be unreachable, the request may still arrive, or the job may be about to end.
pub(super) async fn pause(cluster: &ClusterArgs, request_id: u64) -> Option<Job> {
    let jobs = list(cluster).await.ok()?.jobs;
    let job = jobs.iter().find(|job| job.request_id == request_id && !job.has_ended())?;
    control(cluster, job.id, Action::Pause).await.ok().filter(|job| !job.is_active())
}

/// True if the job of a command is known to have ended, so that it cannot be resumed.
pub(super) async fn has_ended(cluster: &ClusterArgs, request_id: u64) -> bool {
    list(cluster).await.is_ok_and(|list| list.jobs.iter().any(|job| job.request_id == request_id && job.has_ended()))
}

async fn list(cluster: &ClusterArgs) -> Result<ListJobsResponse, Failure> {
    let call = |leader: PlacementLeader| async move {
        let request = ListJobsRequest { cluster_id: leader.cluster_id };
        JobsClient::new(leader.channel()).list_jobs(request).await.map_err(or_too_old)
    };
    cluster.placement()?.ask_new_call(call).await
}

async fn control(cluster: &ClusterArgs, id: u64, action: Action) -> Result<Job, Failure> {
    let call = |leader: PlacementLeader| async move {
        let request = ControlJobRequest { cluster_id: leader.cluster_id, id, action: action.into() };
        JobsClient::new(leader.channel()).control_job(request).await.map_err(or_too_old)
    };
    let attempts = Attempts::default();
    let outcome = cluster.placement()?.ask_new_call(|leader| attempts.send(call(leader))).await;
    if action == Action::CheckCancel { outcome } else { attempts.conclude(outcome) }
}

fn or_too_old(status: Status) -> Status {
    match status.code() {
        Code::Unimplemented => {
            Status::failed_precondition("placement's leader runs a release before 0.4: upgrade it first")
        }
        _ => status,
    }
}

fn show(ListJobsResponse { jobs, now_ms }: &ListJobsResponse, is_json: bool) -> Answer {
    if is_json {
        return Answer::json(&json!({ "jobs": Vec::from_iter(jobs.iter().map(|job| job_json(job, *now_ms))) }));
    }
    let mut table = Table::new(&["ID", "KIND", "STATE", "STARTED", "OWNER", "SUBJECT", "PROGRESS"]);
    for job in jobs {
        let Job { id, owner, subject, progress, .. } = job.clone();
        let started = date_of(Timestamp::compose(job.started_ms, 0).0);
        table.row([id.to_string(), job.kind_name(), job.state_name(), started, owner, subject, progress]);
    }
    let mut text = table.render();
    let failing = jobs.iter().filter(|job| !error_of(job).is_empty());
    text.extend(failing.map(|job| format!("job {}: {}\n", job.id, error_of(job))));
    Answer::ok(text)
}
