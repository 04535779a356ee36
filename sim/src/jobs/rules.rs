//! The rules of jobs. Placement's records and the location are looked at throughout, the restored keys at the end.
//! The model is every commit that a replica has applied.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use nokv_backup::State as BackupState;
use nokv_client::{Client, ScanRange};
use nokv_proto::nokvpb::job::{Kind, State};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::{Job, RestoreJob};
use nokv_server::restore::END_OF_LOG;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::leased::check_fence;
use super::{PREFIXES, eventually};
use crate::backups::{Pairs, content};
use crate::checkers::snapshot::difference;
use crate::status::{closed_keys, copy_of_location, job_line, records};
use crate::world::World;

const LOOK: Duration = Duration::from_millis(200);

pub(super) struct Rules {
    world: Arc<World>,
    /// The last record seen of each job, and of each restore.
    jobs: Mutex<BTreeMap<u64, Job>>,
    restores: Mutex<BTreeMap<u64, RestoreJob>>,
}

impl Rules {
    pub(super) fn new(world: &Arc<World>) -> Self {
        Self { world: world.clone(), jobs: Mutex::default(), restores: Mutex::default() }
    }

    pub(super) async fn watch(&self) -> Result<Infallible, String> {
        let mut judged = BTreeSet::new();
        loop {
            for _ in 0..10 {
                sleep(LOOK).await;
                self.look();
            }
            self.world.check_from_time_to_time();
            self.judge_backups(&mut judged).await?;
        }
    }

    /// Judges and remembers placement's records.
    pub(super) fn look(&self) {
        let (world, mut jobs) = (&self.world, self.jobs.lock());
        let Some(state) = records(world) else { return };
        for job in state.jobs() {
            let before = jobs.entry(job.id).or_default();
            // A leader that was replaced may not know it yet.
            if job.epoch < before.epoch || job == &*before {
                continue;
            }
            if job_line(job) != job_line(before) {
                world.note(format_args!("{}", job_line(job)));
            }
            if before.has_ended() && job.state != before.state {
                world.violate("a job ends once", job_line(job));
            }
            // A backup fails if its parent is deleted while it is paused.
            if job.state() == State::Failed && job.kind() != Kind::Backup {
                world.violate("a job outlasts passing faults", job_line(job));
            }
            if job.kind() == Kind::IndexBuild {
                world.expect("only its owner changes a job", check_fence(before, job));
            }
            before.clone_from(job);
        }
        for name in state.holders().keys().filter(|name| name.contains("backup/") && !name.contains("/next")) {
            if !state.jobs().any(|job| !job.has_ended() && job.holds.contains(name)) {
                let jobs: Vec<_> = state.jobs().map(job_line).collect();
                world.violate("no hold outlives its job", format!("{name}\n  {}", jobs.join("\n  ")));
            }
        }
        if state.restore().id != 0 {
            self.restores.lock().insert(state.restore().id, state.restore().clone());
        }
    }

    /// Compares the complete backups that are not `judged` yet with the model.
    async fn judge_backups(&self, judged: &mut BTreeSet<u64>) -> Result<(), String> {
        let storage = copy_of_location(&self.world);
        for entry in storage.backups().await.map_err(|error| error.to_string())? {
            if !matches!(entry.state, BackupState::Complete(_)) || !judged.insert(entry.id) {
                continue;
            }
            let broken = |what: String| format!("a complete backup equals the model: backup {}: {what}", entry.id);
            let (pairs, _) = content(&storage, entry.id).await.map_err(|error| broken(error.to_string()))?;
            for prefix in PREFIXES.map(str::as_bytes) {
                let wrong = difference(&model(&self.world, prefix, entry.id), &below(prefix, &pairs));
                wrong.map_or(Ok(()), |what| Err(broken(what)))?;
            }
        }
        Ok(())
    }

    /// When all jobs have ended, and the replicas are level.
    pub(super) async fn judge(&self, client: &Client, has_late_writes: bool) -> Result<(), String> {
        self.look();
        if let Some(key) = closed_keys(&self.world).first() {
            return Err(format!("no closed range outlives its job: {}", key.escape_ascii()));
        }
        self.judge_backups(&mut BTreeSet::new()).await?;
        let (jobs, restores) = (self.jobs.lock().clone(), self.restores.lock().clone());
        let later_ones = |job: &Job| Vec::from_iter(jobs.values().filter(|it| it.kind == job.kind && it.id > job.id));
        for job in jobs.values().filter(|job| job.kind() == Kind::Restore) {
            let Some(restore) = restores.get(&job.object_id) else { continue };
            // A request that is repeated after its restore was cancelled starts another.
            let may_repeat = |it: &&Job| restores.get(&it.object_id).is_none_or(|it| it.source == restore.source);
            if job.state() == State::Done || !later_ones(job).iter().any(may_repeat) {
                let phase = if job.state() == State::Done { Phase::Done } else { Phase::Aborted };
                judge_restore(&self.world, client, &RestoreJob { phase: phase.into(), ..restore.clone() }).await?;
            }
        }
        for entry in copy_of_location(&self.world).backups().await.map_err(|error| error.to_string())? {
            let job = jobs.values().rfind(|job| job.kind() == Kind::Backup && job.object_id == entry.id);
            // If it could not delete the backup, its error says so.
            let is_cancelled = job.is_some_and(|job| job.state() == State::Cancelled && job.error.is_empty());
            let mut files = self.world.backup_target().names();
            files.retain(|name| name.starts_with(&format!("backups/{}/", entry.id)));
            // An export that was delayed uploads its file after the deletion. In a slow location any write may be late.
            let is_late = match entry.state {
                BackupState::Deleting => has_late_writes || files.iter().all(|name| name.contains("/data/")),
                BackupState::Complete(backup) => has_late_writes && backup.files == 0,
                _ => false,
            };
            if (is_cancelled && !is_late) || matches!(entry.state, BackupState::Damaged(_)) {
                return Err(format!("a cancelled or deleted backup leaves nothing: {files:?}: {:?}", entry.state));
            }
        }
        Ok(())
    }
}

/// Compares what `client` reads with what a restore that has ended should have left of the commits in `source`.
pub(crate) async fn judge_restore(source: &World, client: &Client, restore: &RestoreJob) -> Result<(), String> {
    let is_done = restore.phase() == Phase::Done;
    let rule = if is_done { "a restore equals the model" } else { "a cancelled restore leaves nothing" };
    let asked = restore.source.clone().unwrap_or_default();
    let at = [asked.to, asked.backup].into_iter().find(|it| ![0, END_OF_LOG].contains(it)).unwrap_or(restore.timestamp);
    for mapping in &restore.mappings {
        let found = eventually(rule, async || client.scan(ScanRange::prefix(&mapping.to), usize::MAX).await).await?;
        let expected = if is_done { model(source, &mapping.from, at) } else { Pairs::new() };
        if let Some(what) = difference(&expected, &below(&mapping.to, found)) {
            return Err(format!("{rule}: {what}: {restore:?}"));
        }
    }
    if !restore.directory_key.is_empty() {
        let record = eventually(rule, async || client.get(&restore.directory_key).await).await?;
        if is_done != (record.as_ref() == Some(&restore.directory_record)) {
            return Err(format!("{rule}: the name has the record {record:?}: {restore:?}"));
        }
    }
    Ok(())
}

/// The pairs below `prefix` at a timestamp, without the prefix.
fn model(world: &World, prefix: &[u8], at: u64) -> Pairs {
    let history = world.invariants.history.lock();
    let commits = history.iter().flat_map(|it| &it.commits).filter(|((_, commit_ts), _)| *commit_ts <= at);
    let mut newest = BTreeMap::new();
    newest.extend(commits.map(|((key, _), (_, value))| (key, value)));
    below(prefix, newest.into_iter().filter_map(|(key, value)| Some((key, value.as_ref()?))))
}

fn below(prefix: &[u8], pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>) -> Pairs {
    let pairs = pairs.into_iter();
    pairs.filter_map(|(key, value)| Some((key.as_ref().strip_prefix(prefix)?.into(), value.as_ref().into()))).collect()
}
