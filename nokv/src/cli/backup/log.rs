//! `nokv backup log start|status|stop`. The task runs on the node that leads placement, without this command.
//! `status` is meant for monitoring: its exit code is 1 unless a recent moment can be restored from the log.

use std::time::Duration;

use clap::{Args, Subcommand};
use nokv_client::{PlacementLeader, Timestamp};
use nokv_proto::errors;
use nokv_proto::nokvpb::feed_state_client::FeedStateClient;
use nokv_proto::nokvpb::{LogBackupRequest, LogBackupResponse, LogBackupTask, StartLogBackupRequest};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::command::{LocationArgs, OwnerArgs};
use crate::cli::cluster::placement_calls::said;
use crate::cli::conventions::parse_duration;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::json::with_strings;
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;

pub(super) const NO_RAW_KEYS: &str = "raw keys are not in the log; they are restored as of the last backup";
const NO_LATER_COMMITS: &str =
    "commits after the checkpoint are not in the log; to save them, run `nokv backup create`";
/// How much longer than a flush interval `stop` waits for the last upload.
const LAST_UPLOAD_MAX: Duration = Duration::from_secs(20);
pub(super) const POLL: Duration = Duration::from_millis(250);
/// The default of `--log-hold-max`.
const HOLD_MAX: Duration = Duration::from_secs(48 * 3_600);

#[derive(Clone, Debug, Subcommand)]
pub(super) enum LogCommand {
    /// Start to copy every commit to a location
    ///
    /// A log that was stopped is continued without a gap if its changes have not been garbage collected.
    Start(StartArgs),
    /// Show the checkpoint, up to which commits are in the location
    ///
    /// The exit code is 1 unless the log backup is running without errors, and a recent moment can be restored.
    Status(ClusterArgs),
    /// Stop the log backup and release garbage collection; its files are kept
    ///
    /// It first waits until all earlier commits are uploaded, for at most the flush interval plus 20 seconds.
    Stop(ClusterArgs),
}

#[derive(Clone, Debug, Args)]
pub(super) struct StartArgs {
    /// Start after this timestamp, such as the id of a recent backup [default: now]
    #[arg(long, value_name = "TIMESTAMP", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Interval between uploads, at most 60s. Commits since the last upload are lost with the cluster
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    flush_interval: Duration,
    /// Longest time for which garbage collection waits for the log backup; after that the log backup fails
    #[arg(long, value_name = "DURATION", default_value = "48h", value_parser = parse_duration)]
    log_hold_max: Duration,
    #[command(flatten)]
    pub(super) owner: OwnerArgs,
    #[command(flatten)]
    pub(super) at: LocationArgs,
}

impl LogCommand {
    pub(super) fn cluster(&self) -> &ClusterArgs {
        match self {
            Self::Start(args) => &args.at.cluster,
            Self::Status(cluster) | Self::Stop(cluster) => cluster,
        }
    }
}

impl StartArgs {
    fn request(&self) -> StartLogBackupRequest {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let task = LogBackupTask {
            target: self.at.location.clone(),
            start_ts: self.from.unwrap_or(0),
            flush_ms: ms(self.flush_interval),
            hold_max_ms: ms(self.log_hold_max),
            ..LogBackupTask::default()
        };
        StartLogBackupRequest { task: Some(task), take_over: self.owner.take_over }
    }
}

async fn ask(command: &LogCommand) -> Result<LogBackupResponse, Failure> {
    let placement = command.cluster().placement()?;
    let call = |leader: PlacementLeader| async move {
        let mut client = FeedStateClient::new(leader.channel());
        match command {
            LogCommand::Start(args) => client.start_log_backup(args.request()).await,
            LogCommand::Status(_) => client.get_log_backup(LogBackupRequest {}).await,
            LogCommand::Stop(_) => client.stop_log_backup(LogBackupRequest {}).await,
        }
    };
    let outcome = |response: LogBackupResponse| match response.refused.as_str() {
        "" => Ok(response),
        refused => Err(Failure::refused(errors::of_placement(&response.code, refused))),
    };
    match command {
        LogCommand::Status(_) => outcome(placement.ask(call).await?),
        LogCommand::Start(_) | LogCommand::Stop(_) => placement.change(call, outcome).await,
    }
}

/// Waits, within a limit, until a running log has all commits up to the present. Returns that timestamp.
async fn await_last_upload(cluster: &ClusterArgs) -> Result<u64, Failure> {
    let (status, began) = (LogCommand::Status(cluster.clone()), Instant::now());
    let LogBackupResponse { mut task, now, .. } = ask(&status).await?;
    let is_awaited = |task: &LogBackupTask| {
        let wait_max = Duration::from_millis(task.flush_ms) + LAST_UPLOAD_MAX;
        !task.stopped && task.checkpoint < now && began.elapsed() < wait_max
    };
    while task.as_ref().is_some_and(is_awaited) {
        sleep(POLL).await;
        task = ask(&status).await?.task;
    }
    Ok(now)
}

/// Makes the log backup run in `at`, whose location is in its normal form, and returns the start of the log.
pub(super) async fn ensure_running(
    at: LocationArgs,
    flush_interval: Duration,
    owner: OwnerArgs,
) -> Result<u64, Failure> {
    let start = StartArgs { from: None, flush_interval, log_hold_max: HOLD_MAX, owner, at };
    let (cluster, wanted) = (start.at.cluster.clone(), start.request().task.unwrap_or_default());
    let running = ask(&LogCommand::Status(cluster.clone())).await?.task.filter(|task| !task.stopped);
    if let Some(task) = &running {
        if task.target != wanted.target {
            await_last_upload(&cluster).await?;
        } else if task.flush_ms == wanted.flush_ms && !owner.take_over {
            return Ok(task.start_ts);
        }
        ask(&LogCommand::Stop(cluster)).await?;
    }
    match ask(&LogCommand::Start(start)).await {
        Ok(started) => Ok(started.task.map_or(0, |task| task.start_ts)),
        Err(failure) if running.is_some() => Err(failure.after_change("the log backup is stopped; repeat the command")),
        Err(failure) => Err(failure),
    }
}

/// Stops the log backup if it is running or has failed. Returns a note if commits are missing from the log.
pub(super) async fn ensure_stopped(cluster: &ClusterArgs) -> Result<Option<&'static str>, Failure> {
    let task = ask(&LogCommand::Status(cluster.clone())).await?.task;
    if task.is_none_or(|task| task.stopped && task.failure.is_empty()) {
        return Ok(None);
    }
    let stop_ts = await_last_upload(cluster).await?;
    let stopped = ask(&LogCommand::Stop(cluster.clone())).await?.task;
    Ok(stopped.filter(|task| task.checkpoint < stop_ts).map(|_| NO_LATER_COMMITS))
}

/// The state of `task` in a word.
pub(super) fn state_of(task: &LogBackupTask) -> &'static str {
    match (task.stopped, task.failure.is_empty()) {
        (false, _) => "running",
        (true, true) => "stopped",
        (true, false) => "failed",
    }
}

pub(super) async fn run(command: &LogCommand) -> Result<Answer, Failure> {
    let stop_ts = match command {
        LogCommand::Stop(cluster) => await_last_upload(cluster).await?,
        _ => 0,
    };
    let LogBackupResponse { task, now, last_error, .. } = ask(command).await?;
    let task = task.ok_or_else(|| Failure::not_found("log backup").with_advice("run `nokv backup log start`"))?;
    let (state, error) = (state_of(&task), if task.stopped { task.failure.as_str() } else { last_error.as_str() });
    let lag_s = Timestamp(now).physical_ms().saturating_sub(Timestamp(task.checkpoint).physical_ms()) / 1_000;
    let mut text = format!(
        "state:       {state}\nlocation:    {}\nstart:       {} ({})\ncheckpoint:  {} ({}, {lag_s} s ago)\n\
         raw keys:    only in backups",
        task.target,
        task.start_ts,
        date_of(task.start_ts),
        task.checkpoint,
        date_of(task.checkpoint),
    );
    if !error.is_empty() {
        text += &format!("\nerror:       {error}");
    }
    let value = json!({
        "state": state, "location": task.target, "start": task.start_ts, "checkpoint": task.checkpoint,
        "lag_seconds": lag_s, "error": Some(error).filter(|text| !text.is_empty()),
        "last_range_deletion": Some(task.last_break_ts).filter(|&timestamp| timestamp != 0),
    });
    let answer = said(command.cluster().output.json, text, &with_strings(&["start"], value));
    Ok(match command {
        LogCommand::Start(_) => answer.with_note(format!(
            "a point-in-time restore needs a backup from the start of the log or later; a schedule makes one at once, \
             otherwise run `nokv backup create`\nnote: {NO_RAW_KEYS}"
        )),
        LogCommand::Stop(_) if task.checkpoint < stop_ts => answer.with_note(NO_LATER_COMMITS.to_owned()),
        LogCommand::Status(_) if task.stopped || !error.is_empty() => answer.with_exit(Exit::Error),
        LogCommand::Status(_) if task.last_break_ts != 0 => answer.with_note(break_note(&task)),
        _ => answer,
    })
}

/// For `backup list`: a warning if the log has a range deletion after the backup `newest`.
pub(super) async fn note_after(cluster: &ClusterArgs, newest: u64) -> Option<String> {
    let task = ask(&LogCommand::Status(cluster.clone())).await.ok()?.task?;
    (task.last_break_ts > newest).then(|| break_note(&task))
}

fn break_note(task: &LogBackupTask) -> String {
    if task.last_break_ts == task.start_ts {
        return "the log was restarted in a new history; restoring that needs a backup taken after its start"
            .to_owned();
    }
    format!(
        "a key range was deleted or restored, or had a late commit, at {} ({}); restoring it to a later time needs a \
         backup taken after that",
        task.last_break_ts,
        date_of(task.last_break_ts)
    )
}
