//! One call of `Run`: which restore it means, and the checks before a new one changes anything.
//! A preview is the same call, ended before its first change.

use nokv_access::Caller;
use nokv_backup::Storage;
use nokv_engine::{Engine, ShownKey, failpoint};
use nokv_percolator::Timestamp;
use nokv_placement::state::RestoreChange;
use nokv_proto::errors::{ErrorCode, is_permanent, tag};
use nokv_proto::nokvpb::control_job_request::Action as Control;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_request::Action;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{Job, OldVersions, RestoreJob, RestoreMapping, RestoreRequest, RestoreSource};
use nokv_proto::version::{Feature, Version};
use slog::info;
use tokio::sync::watch;
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::defaults::{named_history, notes, with_defaults};
use super::failpoints::CLEAR_BEFORE_CHECKING;
use super::hosted::Hosted;
use super::names::Destination;
use super::plan::moment;
use super::{Cluster as _, END_OF_LOG, Plan, Restore, RestoreError, RestoreService, Result, refused};
use crate::backup::{BackupError, clock_lead_ms, locate};
use crate::doctor::words::duration;

/// Metadata of an error.
const CHANGED: &str = "nokv-changed";
/// For so long a command with an age continues its unfinished restore, although it names a later moment by then.
const SAME_AGE_MS_MAX: u64 = 3_600_000;

pub(super) fn with_effect(mut status: Status, has_changed: bool) -> Status {
    status.metadata_mut().insert(CHANGED, MetadataValue::from_static(if has_changed { "true" } else { "false" }));
    status
}

/// False if a call of `Run` that failed with `status` before its first message is known to have changed nothing.
pub fn may_have_changed(status: &Status) -> bool {
    status.metadata().get(CHANGED).map_or(!is_permanent(status), |value| value == "true")
}

pub(super) struct Call<E: Engine> {
    pub(super) service: RestoreService<E>,
    pub(super) cluster: Hosted<E>,
    pub(super) request: RestoreRequest,
    pub(super) caller: Caller,
    pub(super) request_id: u64,
    /// True once a change may have been made.
    pub(super) has_changed: bool,
}

pub(super) enum Accepted {
    Preview(RestoreJob),
    /// The id of the restore, and its job unless that is forgotten.
    Running(u64, Option<Job>),
}

/// Sends a message to the caller.
type Report<'a> = &'a (dyn Fn(&RestoreJob) + Sync);

impl<E: Engine> Call<E> {
    pub(super) async fn accept(&mut self, report: Report<'_>) -> Result<Accepted> {
        let (request_id, source) = (self.request_id, self.request.source.clone().unwrap_or_default());
        let read = self.cluster.placement.with_state(move |state, _| {
            let own = state.jobs().rfind(|job| job.kind() == Kind::Restore && job.request_id == request_id);
            (state.restore().clone(), state.is_restoring(), own.map(|job| job.object_id), state.replication().fenced)
        });
        let (stored, is_unfinished, own, is_fenced) = read.await?;
        if is_fenced && own.is_none() && matches!(stored.phase(), Phase::Writing | Phase::Removing) {
            return refused(
                "this cluster is fenced, so its restore can be neither continued nor aborted; keep clients away, run \
                 `nokv replication stop` here, and then repeat this command",
            );
        }
        let known = Some(self.request.id).filter(|&id| id != 0).or(own);
        if known.is_some_and(|id| id != stored.id) {
            return refused("another restore has begun since");
        }
        let (Ok(action), Ok(_)) = (Action::try_from(self.request.action), Scope::try_from(source.scope)) else {
            return refused("this request requires a newer version: upgrade the nodes first");
        };
        let is_preview = matches!(action, Action::PreviewStart | Action::PreviewResume | Action::PreviewAbort);
        let control = match (action, is_unfinished || known.is_some()) {
            (Action::Start | Action::PreviewStart, false) => {
                return self.begin(source, stored, is_preview, report).await;
            }
            (_, false) => return refused("no restore is unfinished"),
            (Action::Start | Action::PreviewStart, _)
                if known.is_none() && !(continues(&source, &stored) && self.has_history_of(&stored).await?) =>
            {
                return refused(format!(
                    "another restore is unfinished, to timestamp {}; run `nokv restore --resume` or `nokv restore \
                     --abort`",
                    moment(stored.timestamp)
                ));
            }
            (Action::Abort | Action::PreviewAbort, _) => match stored.phase() {
                Phase::Opening | Phase::Done => {
                    let advice = if is_unfinished { "; finish it with `nokv restore --resume`" } else { "" };
                    return refused(format!("the restore is complete and cannot be aborted{advice}"));
                }
                _ => Some(Control::Cancel),
            },
            // A command that has only lost its connection does not overrule a pause.
            _ => (is_unfinished && own.is_none()).then_some(Control::Resume),
        };
        if is_preview {
            return self.preview_of_unfinished(stored, action != Action::PreviewAbort).await;
        }
        self.attach(stored.id, None, control).await
    }

    /// False if the request names another history than `job` restores.
    async fn has_history_of(&self, job: &RestoreJob) -> Result<bool> {
        if self.request.history == 0 {
            return Ok(true);
        }
        let storage = self.service.locations.open(&job.location)?;
        let history = named_history(&storage, &self.request).await?;
        Ok(storage.manifest(job.backup).await?.cluster_id == history)
    }

    async fn preview_of_unfinished(&self, job: RestoreJob, goes_on: bool) -> Result<Accepted> {
        let mut old = OldVersions::default();
        if goes_on && job.phase() == Phase::Checking {
            old = Restore::new(&self.cluster, job.clone(), watch::Sender::default()).inspect(&job).await?;
        }
        if goes_on && self.request.read_files && matches!(job.phase(), Phase::Checking | Phase::Writing) {
            let storage = self.service.locations.open(&job.location)?;
            Plan::read(storage, job.backup, job.timestamp).await?.verify(&job.mappings).await?;
        }
        Ok(Accepted::Preview(RestoreJob { preview: Some(old), ..job }))
    }

    /// Checks a new restore, and stores it in place of the `last` one.
    async fn begin(
        &mut self,
        mut source: RestoreSource,
        last: RestoreJob,
        is_preview: bool,
        report: Report<'_>,
    ) -> Result<Accepted> {
        let placement = self.cluster.placement.clone();
        if let Some(reason) = placement.read_state(|state| state.restore_obstacle())? {
            return refused(reason);
        }
        let (location, plan, notes) = self.plan(&source).await?;
        if !is_preview && !notes.is_empty() {
            report(&RestoreJob { notes: notes.clone(), ..RestoreJob::default() });
        }
        let destination = self.cluster.prepare(&source, &plan, &self.caller).await?;
        let (mappings, is_new) = (destination.mappings(), !matches!(destination, Destination::Ranges(_)));
        mappings.iter().filter(|it| it.txn).try_for_each(|it| plan.check_log(&it.from))?;
        let version = placement.read_state(|state| state.cluster_version())?;
        if plan.skips_deleted_keys(&mappings) {
            // A leader of release 0.3 that resumed it would write those keys back.
            version.require(Feature::RangeHistory).map_err(Status::from)?;
        }
        source.age_s = source.age_s.filter(|_| version.enables(Feature::Histories));
        let (id, backup, timestamp) = (placement.timestamps(3).await?, plan.backup(), plan.timestamp());
        let mut job = RestoreJob {
            id,
            source: Some(source.clone()),
            location,
            backup,
            timestamp,
            mappings,
            ..Default::default()
        };
        add_older_parts(&mut job, &plan, version).await?;
        let restore = Restore::new(&self.cluster, last.clone(), watch::Sender::default());
        // Before the marks, so that a mistaken command does not lock clients out.
        let old = if is_new { OldVersions::default() } else { restore.inspect(&job).await? };
        self.check_content(&source, &plan, &job.mappings, old).await?;

        // No backup is deleted from here until the job protects it.
        let _deletions = placement.job_host().deletions(&job.location).lock_owned().await;
        let tasks = plan.tasks(&job.mappings);
        if !failpoint::is_on(CLEAR_BEFORE_CHECKING) {
            plan.check_present(&tasks).await?;
        }
        if is_preview {
            let (files, bytes) = (tasks.len() as u64, tasks.iter().map(|task| task.file.data_bytes).sum());
            return Ok(Accepted::Preview(RestoreJob { id: 0, files, bytes, preview: Some(old), notes, ..job }));
        }
        if placement.read_state(|state| state.restore().id != last.id)? {
            // It may be an earlier attempt of the same command, which the next one recognises.
            return Err(RestoreError::Unavailable("another restore has begun since".to_owned()));
        }
        if is_new {
            let allocated = self.cluster.allocate(destination, job).await;
            // Nobody sees an id that no space has.
            self.has_changed = source.scope() == Scope::Keyspace && !is_refusal(&allocated);
            job = allocated?;
            restore.inspect(&job).await?;
        }
        self.cluster.resolve_locks(&job).await?;
        // The checks may have taken long, and the id becomes the history number of the ranges.
        job.id = placement.timestamps(3).await?;
        info!(self.service.log, "starting a restore"; "location" => &job.location, "backup" => backup,
            "timestamp" => timestamp, "scope" => source.scope().as_str_name());
        *self.service.prepared.lock() = Some((job.id, plan));
        self.attach(job.id, Some(RestoreChange::Job(Box::new([last, job]))), None).await
    }

    /// The URL of the location, the plan, and the warnings about it.
    async fn plan(&self, source: &RestoreSource) -> Result<(String, Plan, Vec<String>)> {
        let placement = &self.cluster.placement;
        let (location, storage) = match locate(placement, &self.service.locations, &source.location).await {
            Err(BackupError::Storage(error)) => return Err(error.into()),
            located => located.map_err(Status::from)?,
        };
        if self.request.to_is_date || self.request.to_is_second || source.age_s.is_some() {
            self.check_clock(&storage, source.to).await?;
        }
        let request = with_defaults(&storage, &self.request).await?;
        let is_latest = request.source.as_ref().is_some_and(|source| source.to == END_OF_LOG);
        let catalog = placement.job_host().catalog(&location).lock_owned().await;
        if let Some(task) = placement.running_log_in(&location)?.filter(|_| is_latest) {
            let (owners, own) = (storage.owners().await?, placement.cluster_id());
            let written = owners.current().map_or(own, |claim| claim.history);
            if owners.cluster_of(written) == own && [0, written].contains(&request.history) {
                storage.check_log_checkpoint(written, task.id, task.checkpoint).await?;
            }
        }
        let plan = Plan::of_request(storage, &request).await?;
        drop(catalog);
        let notes = notes(&plan, &self.service.locations, &location, &request).await;
        Ok((location, plan, notes))
    }

    /// After a jump of the clock, the timestamp `to` that was computed from a date has older data than that date.
    async fn check_clock(&self, storage: &Storage, to: u64) -> Result<()> {
        let placement = &self.cluster.placement;
        let newest = storage.newest(&|_| true).await?.map_or(0, |entry| entry.id);
        let latest_ms = Timestamp(newest).physical_ms().max(placement.present_ms()?);
        let Some(lead_ms) = clock_lead_ms(latest_ms, placement.wall_ms()) else { return Ok(()) };
        refused(format!(
            "cannot restore to a date or an age: timestamps are {} ahead of the clock; use --to {to} for a time from \
             before they moved ahead or from `nokv backup list`, or about --to {} for a later time",
            duration(lead_ms),
            Timestamp(to).later(lead_ms).0
        ))
    }

    /// Checks that there is something to restore, and that `old` versions are given up only for intact files.
    async fn check_content(
        &self,
        source: &RestoreSource,
        plan: &Plan,
        mappings: &[RestoreMapping],
        old: OldVersions,
    ) -> Result<()> {
        if failpoint::is_on(CLEAR_BEFORE_CHECKING) {
            return Ok(());
        }
        // A cluster, space or keyspace without keys still has users, a name or options.
        let is_prefix = source.scope() == Scope::Prefix;
        if (is_prefix || old.count > 0) && !plan.has_key(mappings).await? {
            let which =
                if is_prefix { format!(" with the prefix {}", ShownKey::new(&source.name)) } else { String::new() };
            let text = format!(
                "no key{which} existed at timestamp {}, so nothing was restored; choose another --backup or --to",
                moment(plan.timestamp())
            );
            return refused(tag(ErrorCode::NotFound, text));
        }
        if self.request.read_files || old.count > 0 || old.incomplete {
            plan.verify(mappings).await?;
        }
        Ok(())
    }

    /// Makes the changes, and in the same batch records this request in the job of the restore `id`.
    async fn attach(&mut self, id: u64, change: Option<RestoreChange>, control: Option<Control>) -> Result<Accepted> {
        let request_id = self.request_id;
        let attached = self.cluster.placement.change_jobs(move |state, now_ms, batch| {
            if let Some(change) = change {
                state.change_restore(change, batch)?;
                state.derive_jobs(now_ms, batch);
            }
            let job = state.jobs().rfind(|job| job.kind() == Kind::Restore && job.object_id == id).cloned();
            let Some(job) = job else { return Ok(None) };
            if let Some(control) = control.filter(|&it| it == Control::Cancel || !job.has_ended()) {
                state.control_job(job.id, control, now_ms, batch)?;
            }
            state.attach_to_job(job.id, request_id, batch).map(Some)
        });
        let attached = attached.await.map_err(RestoreError::from);
        self.has_changed |= !is_refusal(&attached);
        Ok(Accepted::Running(id, attached?))
    }
}

/// Notes the timestamps of the raw keys and of the metadata, and the parent of a cluster that is restored as a whole.
async fn add_older_parts(job: &mut RestoreJob, plan: &Plan, version: Version) -> Result<()> {
    if job.mappings.iter().any(|it| it.raw || it.raw_v2) {
        job.raw_ts = plan.raw_timestamp().await?;
    }
    if job.mappings.iter().any(|it| it.raw) {
        job.metadata_ts = plan.metadata_ts;
        let parent = plan.parent().await?;
        job.parent = version.enables(Feature::Histories).then_some(parent);
    }
    Ok(())
}

fn is_refusal<T>(result: &Result<T>) -> bool {
    matches!(result, Err(RestoreError::Refused(_)))
}

/// True if `source` is the command that began `job`, typed again.
fn continues(source: &RestoreSource, job: &RestoreJob) -> bool {
    job.source.as_ref().is_some_and(|first| {
        let is_recent = Timestamp(source.to.abs_diff(first.to)).physical_ms() <= SAME_AGE_MS_MAX;
        let is_same_age = source.age_s.is_some() && source.age_s == first.age_s && is_recent;
        let to = if is_same_age { first.to } else { source.to };
        *first == RestoreSource { to, age_s: first.age_s, ..source.clone() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_continues_a_restore_only_if_it_is_the_same_and_recent() {
        let typed = |now_s: u64, age_s| RestoreSource {
            to: Timestamp::compose((now_s - age_s) * 1_000, 0).0,
            age_s: Some(age_s),
            ..RestoreSource::default()
        };
        let job = RestoreJob { source: Some(typed(1_000, 600)), ..RestoreJob::default() };
        let again = [typed(1_060, 600), typed(1_060, 300), typed(87_400, 600)];
        assert_eq!(again.map(|source| continues(&source, &job)), [true, false, false]);
    }
}
