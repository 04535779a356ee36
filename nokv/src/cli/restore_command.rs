//! `nokv restore`: asks the placement leader to restore a backup, and shows the progress.
//! The restore is a job: it goes on without this command, unless a signal has the command pause it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clap::{ArgGroup, Args};
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use nokv_client::jobs::Backoff;
use nokv_client::{PlacementLeader, PlacementLink, Timestamp};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::jobs::detached;
use nokv_proto::nokvpb::restore_client::RestoreClient;
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_request::Action;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{RestoreJob, RestoreRequest, RestoreSource, ShowRestoreRequest};
use nokv_server::restore::{END_OF_LOG, may_have_changed};
use nokv_topology::KeyText;
use serde_json::json;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::cluster::placement_calls::said;
use super::connect::block_on;
use super::consent::{ConsentArgs, Preview};
use super::data::write_command::definite;
use super::exit::{Answer, Exit, Failure, note};
use super::find_args::unreached;
use super::job_command::{self, NOT_PAUSED};
use super::moment::{Moment, date_of};
use super::region::args::ClusterArgs;
use super::signals::interruption;

/// The least time for which a restore that has begun is retried without progress.
const PATIENCE: Duration = Duration::from_secs(30);
const UNFINISHED: &str = "the restore is unfinished, and its keys stay closed to clients; run `nokv restore --resume` \
                          or `nokv restore --abort`";
const INTERRUPTED: &str = "see `nokv restore --status`: the keys of an unfinished restore stay closed to clients until \
                           `nokv restore --resume` or `nokv restore --abort`";
const ABORTED: &str = "the restored keys were removed; run the restore again to get them";
const RECOVERED: &str = "the cluster was recovered during the restore, so keys may be missing";
const NO_PREVIEW: &str = "release 0.3 has no preview; to restore without one, use --yes, and neither --dry-run nor \
                          --history";
/// The year 2001. A smaller number is probably Unix time, which is easily mistaken for a timestamp.
const TIMESTAMP_MS_MIN: u64 = 1_000_000_000_000;

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("part").args(["prefix", "space", "bucket", "keyspace"])))]
#[command(group(ArgGroup::new("other").args(["resume", "abort", "status"])
    .conflicts_with_all(["part", "location", "backup", "history", "to", "skip_users"])))]
pub(super) struct RestoreArgs {
    /// Backup location: an absolute path or s3://BUCKET/PREFIX [default: the cluster's location, or the nodes' first
    /// --backup-location]
    #[arg(value_name = "URL", value_parser = super::parse_location)]
    location: Option<String>,
    /// Id of the backup [default: the newest one that is not after --to]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    backup: Option<u64>,
    /// History to restore from, as `nokv backup list` or `nokv cluster status` shows it [default: the newest]
    #[arg(long, value_name = "ID", conflicts_with = "backup", value_parser = parse_history)]
    history: Option<HistoryId>,
    /// Point in time to restore with the log backup: a timestamp, a date (UTC unless it names a zone), an age such as
    /// 10m, or "latest" [default: latest in a location of `nokv backup enable`, otherwise the time of the backup]
    #[arg(long, value_name = "MOMENT", value_parser = Moment::parse_time)]
    to: Option<Moment>,
    /// Restore only the transactional keys with this prefix
    #[arg(long, value_name = "KEY")]
    prefix: Option<KeyText>,
    /// Restore only this space
    #[arg(long, value_name = "NAME")]
    space: Option<String>,
    /// Restore only this bucket, with its indexes
    #[arg(long, value_name = "ACCOUNT/BUCKET")]
    bucket: Option<String>,
    /// Restore only this keyspace
    #[arg(long, value_name = "NAME")]
    keyspace: Option<String>,
    /// New prefix or name of the restored part [default: the same]
    #[arg(long = "as", value_name = "NAME", requires = "part")]
    new_name: Option<String>,
    /// Do not restore users, roles and tokens
    #[arg(long)]
    skip_users: bool,
    /// Continue the unfinished restore
    #[arg(long)]
    resume: bool,
    /// Abort the unfinished restore, and remove the keys that it has written
    #[arg(long)]
    abort: bool,
    /// Show the unfinished or last restore
    #[arg(long, conflicts_with = "dry_run")]
    status: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// A value of `--history`. A list of backups shows a decimal id, and the cluster's status a hexadecimal generation.
#[derive(Clone, Copy, Debug, Default)]
struct HistoryId {
    id: u64,
    generation: u64,
}

fn parse_history(text: &str) -> Result<HistoryId, String> {
    let generation = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    let id = text.parse::<u64>().ok().or(generation).filter(|&id| id != 0);
    let id = id.ok_or("expected an id from `nokv backup list` or `nokv cluster status`")?;
    Ok(HistoryId { id, generation: generation.unwrap_or(0) })
}

pub(super) fn run(args: &RestoreArgs) -> Result<Answer, Failure> {
    let (action, previewed) = match (args.resume, args.abort) {
        (true, _) => (Action::Resume, Action::PreviewResume),
        (_, true) => (Action::Abort, Action::PreviewAbort),
        _ => (Action::Start, Action::PreviewStart),
    };
    let mut request = args.request(action)?;
    let (request_id, timeout) = (rand::random::<u64>() | 1, args.cluster.stores.timeout);
    // A leader of release 0.3 would ignore the history, but refuses a preview.
    let has_preview = (args.consent.shows_preview() || args.history.is_some()) && !args.status;
    if has_preview {
        let (job, leader) = block_on(async {
            let (placement, action) = (args.cluster.placement()?, previewed.into());
            let job = follow(placement.link(), RestoreRequest { action, ..request.clone() }, request_id, timeout, true)
                .await?;
            Ok::<_, Failure>((job, placement.link().leader().await.map_err(|status| unreached(&status))?))
        })??;
        if let Some(answer) = args.consent.confirm(&preview(&job, args.abort, &leader), args.cluster.output.json)? {
            return Ok(answer);
        }
        // The answer does not apply to a restore that has begun meanwhile.
        request.id = job.id;
    }
    let job = block_on(async {
        let placement = args.cluster.placement()?;
        if args.status {
            let show = placement.ask(|leader| async move {
                RestoreClient::new(leader.channel()).show(ShowRestoreRequest { cluster_id: leader.cluster_id }).await
            });
            return show.await;
        }
        let interrupted = interruption()?;
        tokio::select! {
            job = follow(placement.link(), request, request_id, timeout, !has_preview) => job,
            _ = interrupted => {
                let text = match job_command::pause(&args.cluster, request_id).await {
                    Some(_) => "interrupted".to_owned(),
                    None => format!("interrupted; {NOT_PAUSED}"),
                };
                Err(Failure::error(text).after_change(INTERRUPTED))
            }
        }
    })??;
    if job.phase() == Phase::Aborted && !(args.abort || args.status) {
        return Err(Failure::refused("the restore was aborted").after_change(ABORTED));
    }
    if job.may_lack_keys() && !args.status {
        let advice = "the restored keys are open to clients; restore the backup again, under another name or into a \
                      new cluster";
        return Err(Failure::refused(RECOVERED).after_change(advice));
    }
    // A leader of release 0.3 does not look for a key first.
    if args.prefix.is_some() && job.records == 0 {
        let advice = "nothing was restored; check the prefix, or choose another --backup or --to";
        return Err(Failure::not_found("a key with this prefix").after_change(advice));
    }
    Ok(answer(args, &job))
}

fn preview(job: &RestoreJob, aborts: bool, leader: &PlacementLeader) -> Preview {
    let verb = match job.id {
        0 => "restore",
        _ if aborts => "abort the restore of",
        _ => "continue the restore of",
    };
    let preview = Preview::new(format!("{verb} backup {} from {}", job.backup, job.location))
        .cluster(leader.cluster_id, &leader.address)
        .line(moments(job))
        .field("raw_timestamp", Some(job.raw_ts).filter(|&ts| ts != 0))
        .field("metadata_timestamp", Some(job.metadata_ts).filter(|&ts| ts != 0))
        .field("location", job.location.as_str())
        .field("backup", job.backup)
        .field("timestamp", job.timestamp);
    if aborts {
        // Progress is stored from time to time.
        let line = format!("restored records to discard: at least {}", job.records);
        return preview.line(line).field("records_to_discard", job.records);
    }
    let old = job.preview.unwrap_or_default();
    preview
        .line(format!("files: {} ({} uncompressed)", job.files, HumanBytes(job.bytes)))
        .line(format!("old versions to discard: {}{}", if old.incomplete { "at least " } else { "" }, old.count))
        .field("files", job.files)
        .field("bytes", job.bytes)
        .field("old_versions_to_discard", old.count)
        .harmless_if(old.count == 0 && !old.incomplete)
}

fn answer(args: &RestoreArgs, job: &RestoreJob) -> Answer {
    let value = json!({
        "state": state(job), "location": job.location, "backup": job.backup, "timestamp": job.timestamp,
        "files": job.files, "files_done": job.files_done, "bytes": job.bytes, "bytes_done": job.bytes_done,
        "records": job.records, "raw_timestamp": Some(job.raw_ts).filter(|&ts| ts != 0),
        "metadata_timestamp": Some(job.metadata_ts).filter(|&ts| ts != 0),
    });
    let answer = said(args.cluster.output.json, describe(job), &value);
    let is_whole = job.phase() == Phase::Done && job.mappings.iter().any(|mapping| mapping.to.is_empty());
    if !is_whole || args.status {
        return answer;
    }
    answer.with_note(format!(
        "backups are not enabled by a restore; if this cluster replaces the old cluster, run `nokv backup enable {} \
         --keep 7d --take-over`",
        job.location
    ))
}

impl RestoreArgs {
    fn request(&self, action: Action) -> Result<RestoreRequest, Failure> {
        let HistoryId { id: history, generation } = self.history.unwrap_or_default();
        Ok(RestoreRequest {
            action: action.into(),
            source: Some(self.source()?),
            history,
            generation,
            read_files: self.consent.dry_run,
            to_is_date: matches!(self.to, Some(Moment::Date(_))),
            to_is_second: matches!(self.to, Some(Moment::Date(ms)) if ms.is_multiple_of(1_000)),
            ..RestoreRequest::default()
        })
    }

    fn source(&self) -> Result<RestoreSource, Failure> {
        let named = [(Scope::Space, &self.space), (Scope::Bucket, &self.bucket), (Scope::Keyspace, &self.keyspace)];
        let named = named.into_iter().find_map(|(scope, name)| Some((scope, name.clone()?.into_bytes())));
        let (scope, name) = match &self.prefix {
            Some(prefix) => (Scope::Prefix, definite(prefix)?),
            None => named.unwrap_or((Scope::Cluster, Vec::new())),
        };
        let new_name = match self.new_name.as_deref() {
            Some("") => return Err(Failure::usage("--as must not be empty")),
            Some(text) if scope == Scope::Prefix => {
                definite(&text.parse::<KeyText>().map_err(|error| Failure::usage(error.to_string()))?)?
            }
            text => text.unwrap_or_default().into(),
        };
        Ok(RestoreSource {
            location: self.location.clone().unwrap_or_default(),
            backup: self.backup.unwrap_or(0),
            to: self.to.as_ref().map_or(Ok(0), timestamp_of)?,
            scope: scope.into(),
            name: name.into(),
            new_name: new_name.into(),
            skip_users: self.skip_users,
            age_s: if let Some(Moment::Ago(age)) = self.to { Some(age.as_secs()) } else { None },
        })
    }
}

fn timestamp_of(moment: &Moment) -> Result<u64, Failure> {
    let ms = match moment {
        Moment::Timestamp(timestamp) if timestamp.physical_ms() < TIMESTAMP_MS_MIN => {
            return Err(Failure::usage(format!(
                "{timestamp} is not a NoKV timestamp; instead of Unix time, give a date such as 2026-01-31T12:00Z"
            )));
        }
        Moment::Timestamp(timestamp) => return Ok(timestamp.0),
        Moment::Snapshot(name) if name == "latest" => return Ok(END_OF_LOG),
        Moment::Snapshot(text) => {
            let expected = "expected a timestamp, a date such as 2026-01-31T12:00Z, an age such as 10m, or \"latest\"";
            return Err(Failure::usage(format!("invalid point in time {text:?}; {expected}")));
        }
        Moment::Date(ms) => *ms,
        Moment::Ago(age) if age.subsec_nanos() > 0 => {
            return Err(Failure::usage("an age in --to must be a whole number of seconds"));
        }
        Moment::Ago(age) => {
            let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(*age);
            u64::try_from(since.as_millis()).unwrap_or_default()
        }
    };
    // 0 would mean the newest backup.
    Ok(Timestamp::compose(ms, 0).0.max(1))
}

/// Runs `request` until the restore is done or aborted, or has been previewed.
async fn follow(
    link: &PlacementLink,
    request: RestoreRequest,
    request_id: u64,
    timeout: Duration,
    shows_notes: bool,
) -> Result<RestoreJob, Failure> {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {bytes}/{total_bytes}, {eta} left");
    let bar = ProgressBar::new(0).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.set_message("checking");
    let (mut job, mut progressed) = (RestoreJob::default(), Instant::now());
    let (mut backoff, in_doubt) = (Backoff::default(), AtomicUsize::new(0));
    let status = loop {
        let request = RestoreRequest { id: job.id.max(request.id), ..request.clone() };
        let result = call(link, request, request_id, &in_doubt, |new| {
            new.notes.iter().filter(|_| shows_notes).for_each(|text| bar.suspend(|| note(text)));
            let has_only_notes = new.id == 0 && new.preview.is_none() && !new.notes.is_empty();
            if new != job && !has_only_notes {
                bar.set_message(if new.id == 0 { "checking" } else { state(&new) });
                bar.set_length(new.bytes);
                bar.set_position(new.bytes_done);
                (job, progressed) = (new, Instant::now());
                backoff.reset();
            }
        });
        let status = result.await.err().unwrap_or_else(|| Status::unavailable("the node ended the stream"));
        let patience = if job.id == 0 { timeout } else { timeout.max(PATIENCE) };
        if errors::is_permanent(&status)
            || is_over(&job)
            || PlacementLink::is_refused(&status)
            || progressed.elapsed() > patience
        {
            break status;
        }
        backoff.wait().await;
    };
    bar.finish_and_clear();
    if errors::code_of(status.message()) == Some(ErrorCode::Unconfirmed) {
        let (exit, reason) = (Exit::Undetermined, Some(ErrorCode::Unconfirmed.name()));
        let advice = "do not repeat the restore; see `nokv replication status`";
        return Err(Failure { exit, reason, ..Failure::error(status.message()) }.with_advice(advice));
    }
    let failure = match status.code() {
        Code::FailedPrecondition | Code::InvalidArgument => Failure::refused(status.message()),
        _ if is_over(&job) => return Ok(job),
        _ if job.id == 0 && (PlacementLink::is_refused(&status) || link.leader().await.is_err()) => unreached(&status),
        Code::Unimplemented => Failure::refused("the nodes run a release without restore; upgrade them first"),
        _ => Failure { reason: Some("unavailable"), ..Failure::error(PlacementLink::reason(&status)) },
    };
    let is_preview = !matches!(request.action(), Action::Start | Action::Resume | Action::Abort);
    let is_of_0_3 = status.code() == Code::FailedPrecondition && !status.metadata().contains_key("nokv-changed");
    Err(match job.id {
        _ if is_preview && is_of_0_3 => failure.with_advice(NO_PREVIEW),
        _ if is_preview => failure,
        0 if in_doubt.into_inner() == 0 => failure,
        0 => failure.after_change(INTERRUPTED),
        _ => failure.after_change(if is_over(&job) { ABORTED } else { UNFINISHED }),
    })
}

/// `in_doubt` counts the calls that were sent, and are not known to have changed nothing.
async fn call(
    link: &PlacementLink,
    request: RestoreRequest,
    request_id: u64,
    in_doubt: &AtomicUsize,
    mut seen: impl FnMut(RestoreJob),
) -> Result<(), Status> {
    let settle = |status: &Status| {
        let is_harmless = !may_have_changed(status) || PlacementLink::is_refused(status);
        in_doubt.fetch_sub(is_harmless.into(), Ordering::Relaxed);
    };
    let jobs = link.ask(|leader| {
        in_doubt.fetch_add(1, Ordering::Relaxed);
        let request = RestoreRequest { cluster_id: leader.cluster_id, ..request.clone() };
        async move { RestoreClient::new(leader.channel()).run(detached(request, request_id)).await.inspect_err(settle) }
    });
    let mut jobs = jobs.await?;
    while let Some(job) = jobs.message().await.inspect_err(settle)? {
        seen(job);
    }
    Ok(())
}

fn is_over(job: &RestoreJob) -> bool {
    job.preview.is_some() || matches!(job.phase(), Phase::Done | Phase::Aborted)
}

fn state(job: &RestoreJob) -> &'static str {
    match job.phase() {
        _ if job.id == 0 => "none",
        Phase::Checking => "checking",
        Phase::Writing => "writing",
        Phase::Opening => "opening",
        _ if job.may_lack_keys() => "incomplete",
        Phase::Done => "done",
        Phase::Removing | Phase::Releasing => "aborting",
        Phase::Aborted => "aborted",
    }
}

/// The moment that is restored, and a line for each part that is older.
fn moments(job: &RestoreJob) -> String {
    let mut text = format!("as of timestamp {} ({})", job.timestamp, date_of(job.timestamp));
    let parts = [
        ("raw keys: as of backup", job.raw_ts),
        ("users, tokens, access control and keyspaces: as of timestamp", job.metadata_ts),
    ];
    for (what, timestamp) in parts.into_iter().filter(|(_, timestamp)| (1..job.timestamp).contains(timestamp)) {
        text += &format!("\n{what} {timestamp} ({}); later changes are not restored", date_of(timestamp));
    }
    text
}

fn describe(job: &RestoreJob) -> String {
    let RestoreJob { backup, location, files, files_done, records, .. } = job;
    let (what, size) = (format!("backup {backup} from {location}"), HumanBytes(job.bytes_done));
    let progress = format!("files: {files_done} of {files} ({size} uncompressed), records: {records}");
    match job.phase() {
        _ if job.id == 0 => "this cluster has run no restore".to_owned(),
        _ if job.may_lack_keys() => format!("the restore of {what} has ended, but {RECOVERED}"),
        Phase::Done => format!("restored {what}\n{}\n{progress}", moments(job)),
        Phase::Aborted => format!("aborted the restore of {what}"),
        _ => format!("the restore of {what} is unfinished ({})\n{progress}", state(job)),
    }
}
