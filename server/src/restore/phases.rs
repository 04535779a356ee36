//! The coordinator: takes a restore from phase to phase, and stores each before it acts on it.
//! It may be dropped at any point; another one continues from the stored job.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use nokv_backup::ClusterMetadata;
use nokv_engine::ShownKey;
use nokv_engine::failpoint::{self, RESTORE_WITHOUT_FENCE};
use nokv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::restore_step_request::Step;
use nokv_proto::nokvpb::{OldVersions, RestoreJob, RestoreMapping, RestoreRange, RestoreStepRequest};
use tokio::sync::watch;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::failpoints::IGNORE_SNAPSHOTS;
use super::mapping::{keyspace_prefix, prefix_range, without};
use super::plan::{Task, region_bounds};
use super::spread::{on_all_stores, spread};
use super::{Cluster, Plan, Result, old_versions, refused};

/// Files that are being written or wait for their store, for each store. A region has about six.
const FILES_PER_STORE: usize = 16;
/// Interval at which progress is stored.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// Ids are allocated in order. A key that begins with `x` and an id further ahead than this is a plain key.
const LATER_KEYSPACES_MAX: u32 = 4_096;
const KEYSPACE_ID_MAX: u32 = (1 << 24) - 1;

/// Coordinates one restore.
#[derive(Debug)]
pub struct Restore<'a, C> {
    cluster: &'a C,
    /// As it is stored.
    job: RestoreJob,
    progress: watch::Sender<RestoreJob>,
}

impl<'a, C: Cluster> Restore<'a, C> {
    /// Continues from the `stored` job, which is the default if there is none. `progress` gets every change.
    pub fn new(cluster: &'a C, stored: RestoreJob, progress: watch::Sender<RestoreJob>) -> Self {
        Self { cluster, job: stored, progress }
    }

    /// True if the stored job is neither done nor aborted.
    pub fn is_unfinished(&self) -> bool {
        self.job.is_unfinished()
    }

    /// Stores a new job, which needs its id, location and mappings. Changes nothing if its ranges are not empty.
    ///
    /// # Errors
    /// [`RestoreError`](super::RestoreError).
    pub async fn begin(&mut self, job: RestoreJob, plan: &Plan) -> Result<()> {
        assert!(!self.is_unfinished(), "a cluster runs one restore at a time");
        job.mappings.iter().filter(|it| it.txn).try_for_each(|it| plan.check_log(&it.from))?;
        let job = RestoreJob { backup: plan.backup(), timestamp: plan.timestamp(), ..job };
        // Before the marks, so that a mistaken command does not lock clients out.
        self.inspect(&job).await?;
        self.cluster.resolve_locks(&job).await?;
        self.save(job).await
    }

    /// Decides to abort the job; [`Restore::run`] then does it.
    ///
    /// # Errors
    /// [`RestoreError`](super::RestoreError).
    pub async fn abort(&mut self) -> Result<()> {
        match self.job.phase() {
            Phase::Checking => self.enter(Phase::Releasing).await,
            Phase::Writing => self.enter(Phase::Removing).await,
            Phase::Removing | Phase::Releasing | Phase::Aborted => Ok(()),
            Phase::Opening | Phase::Done => {
                refused("the restore is complete and cannot be aborted; finish it with `nokv restore --resume`")
            }
        }
    }

    /// Runs the job until it is done or aborted. `plan` is awaited only if files are still to be written.
    ///
    /// # Errors
    /// [`RestoreError`](super::RestoreError). Unless the ranges were not empty, they stay closed to clients.
    pub async fn run(&mut self, plan: impl Future<Output = Result<Plan>>) -> Result<()> {
        // The job was read from a leader's memory, where it may be outdated or not yet durable.
        self.save(self.job.clone()).await?;
        if self.job.phase() == Phase::Checking {
            self.check().await?;
        }
        if self.job.phase() == Phase::Writing {
            self.write(&plan.await?).await?;
        }
        if self.job.phase() == Phase::Removing {
            self.everywhere(Step::Mark).await?;
            self.everywhere(Step::Clear).await?;
            self.enter(Phase::Releasing).await?;
        }
        self.unmark().await
    }

    async fn check(&mut self) -> Result<()> {
        self.everywhere(Step::Mark).await?;
        if let Err(error) = self.inspect(&self.job).await {
            if matches!(error, super::RestoreError::Refused(_)) {
                self.enter(Phase::Releasing).await?;
                self.unmark().await?;
            }
            return Err(error);
        }
        // Deletions that are not collected yet would hide the restored versions.
        self.everywhere(Step::Clear).await?;
        self.enter(Phase::Writing).await
    }

    async fn write(&mut self, plan: &Plan) -> Result<()> {
        let cluster = self.cluster;
        cluster.advance_clock(self.job.timestamp).await?;
        self.everywhere(Step::Mark).await?;
        // Only after the marks, which are refused in a range that this restore has opened to clients.
        if self.job.recoveries > 0 {
            return self.enter(Phase::Removing).await;
        }
        let tasks = plan.tasks(&self.job.mappings);
        let digest = tasks.iter().fold(1, |digest, task| xxh3_64_with_seed(&task.request.file, digest));
        let mut job = self.job.clone();
        if job.plan != digest {
            let (files, bytes) = (tasks.len() as u64, tasks.iter().map(|task| task.file.data_bytes).sum());
            job = RestoreJob { plan: digest, files, bytes, files_done: 0, bytes_done: 0, records: 0, ..job };
            cluster.split(region_bounds(&tasks)).await;
            self.save(job.clone()).await?;
        }
        let (restore, location, mut saved) = (mark_id(&job), job.location.clone(), Instant::now());
        let left = tasks.into_iter().skip(usize::try_from(job.files_done).unwrap_or_default());
        let writes = left.map(move |task| write_file(cluster, plan, task, restore, location.clone()));
        let mut writes = stream::iter(writes).buffered(FILES_PER_STORE * cluster.stores()?.max(1)).boxed();
        while let Some((bytes, records)) = writes.next().await.transpose()? {
            (job.files_done, job.bytes_done) = (job.files_done + 1, job.bytes_done + bytes);
            job.records += records;
            self.progress.send_replace(job.clone());
            if saved.elapsed() >= SAVE_EVERY || job.files_done == job.files {
                self.save(job.clone()).await?;
                saved = Instant::now();
            }
        }
        let is_whole = self.job.source.as_ref().is_some_and(|source| source.scope() == Scope::Cluster);
        let mut metadata = plan.metadata().clone();
        if is_whole && plan.metadata_ts < self.job.timestamp {
            self.add_later_keyspaces(&mut metadata).await?;
        }
        cluster.install(&self.job, &metadata).await?;
        self.enter(Phase::Opening).await
    }

    async fn unmark(&mut self) -> Result<()> {
        let end = match self.job.phase() {
            Phase::Opening => Phase::Done,
            Phase::Releasing => Phase::Aborted,
            _ => return Ok(()),
        };
        if end == Phase::Done {
            // Seals the ranges: copies wait from here to the opening, so that none has only a part of them.
            self.everywhere(Step::Inspect).await?;
        }
        self.everywhere(Step::Unmark).await?;
        if end == Phase::Done {
            self.cluster.publish(&self.job).await?;
        }
        self.enter(end).await
    }

    /// Adds a disabled keyspace for each id that has restored keys, and is newer than `metadata`.
    /// Otherwise the next new keyspace would get that id, and its keys.
    async fn add_later_keyspaces(&self, metadata: &mut ClusterMetadata) -> Result<()> {
        let last = metadata.keyspaces.iter().filter_map(|keyspace| keyspace.id).max().unwrap_or(0);
        let range = |id: u32| prefix_range(&keyspace_prefix(b'x', id.min(KEYSPACE_ID_MAX)));
        let later = RestoreRange { end: range(last + LATER_KEYSPACES_MAX).end, ..range(last) };
        let mut request = RestoreStepRequest {
            ranges: without(vec![later], &range(last)),
            finds_deleted: true,
            ..step_of(&self.job, Step::Inspect, &RestoreMapping { txn: true, ..RestoreMapping::default() })
        };
        while let Some(key) = spread(self.cluster, request.clone()).await?.found {
            let done = if let [_, high, middle, low, ..] = key[..] {
                let (id, state) = (u32::from_be_bytes([0, high, middle, low]), KeyspaceState::Disabled.into());
                let name = format!("restored-{id}");
                metadata.keyspaces.push(KeyspaceMeta { id: Some(id), name, state, ..KeyspaceMeta::default() });
                range(id)
            } else {
                // A shorter key lies between two keyspaces.
                RestoreRange { end: prefix_range(&[&key[..], &[0]].concat()).start, ..prefix_range(&key) }
            };
            request.ranges = without(request.ranges, &done);
        }
        Ok(())
    }

    /// Runs a step in all ranges of the job.
    async fn everywhere(&self, step: Step) -> Result<()> {
        for mapping in &self.job.mappings {
            let mut request = step_of(&self.job, step, mapping);
            if step == Step::Mark && self.job.phase() == Phase::Writing && self.brings_history(mapping)? {
                request.up_to_ts = self.job.timestamp;
            }
            on_all_stores(self.cluster, request).await?;
        }
        Ok(())
    }

    /// True if timestamps up to the restored moment are to read the backup's history: the whole cluster is restored,
    /// has no named snapshot from that time, and can raise its safe point to the backup, which lacks older versions.
    fn brings_history(&self, mapping: &RestoreMapping) -> Result<bool> {
        let is_whole = mapping.from.is_empty() && mapping.to.is_empty();
        Ok(is_whole
            && self.cluster.named_snapshots()?.keys().all(|at| *at > self.job.timestamp)
            && self.cluster.held_at()?.is_none_or(|at| at >= self.job.backup))
    }

    /// Checks that the ranges of `job` may be cleared, and that their leaders can read the backup.
    /// Returns what would go.
    pub(super) async fn inspect(&self, job: &RestoreJob) -> Result<OldVersions> {
        let (snapshots, mut total) = (self.cluster.named_snapshots()?, OldVersions::default());
        for mapping in &job.mappings {
            let request = RestoreStepRequest {
                snapshots: snapshots.keys().copied().filter(|_| !failpoint::is_on(IGNORE_SNAPSHOTS)).collect(),
                location: job.location.clone(),
                backup: if job.id == self.job.id { 0 } else { job.backup },
                ..step_of(job, Step::Inspect, mapping)
            };
            let response = on_all_stores(self.cluster, request).await?;
            old_versions::add(&mut total, response.old_versions.unwrap_or_default());
            if let Some(key) = response.found {
                let what = if mapping.to.is_empty() { "cluster" } else { "key range" };
                // The error of a stored job is shown to users who may not read keys.
                let key =
                    if job.id == self.job.id { "a new key".to_owned() } else { format!("key {}", ShownKey::new(&key)) };
                return refused(format!(
                    "the {what} is not empty: {key} exists; restore into a new cluster, or restore a prefix, \
                     space, bucket or keyspace under an unused name with --as"
                ));
            }
        }
        if let Some(name) = snapshots.get(&total.snapshot) {
            return refused(format!(
                "snapshot {name:?} reads deleted keys that the restore would remove; restore under an unused name with \
                 --as, or drop the snapshot"
            ));
        }
        if total.incomplete && !snapshots.is_empty() && job.directory_key.is_empty() {
            return refused(
                "a node of release 0.3 cannot tell whether a named snapshot reads keys that the restore would remove; \
                 upgrade all nodes, or drop the snapshots",
            );
        }
        Ok(total)
    }

    async fn enter(&mut self, phase: Phase) -> Result<()> {
        self.save(RestoreJob { phase: phase.into(), ..self.job.clone() }).await
    }

    async fn save(&mut self, job: RestoreJob) -> Result<()> {
        self.cluster.save(&self.job, &job).await?;
        self.progress.send_replace(job.clone());
        self.job = job;
        Ok(())
    }
}

fn step_of(job: &RestoreJob, step: Step, mapping: &RestoreMapping) -> RestoreStepRequest {
    let seals = step == Step::Inspect && job.phase() == Phase::Opening;
    RestoreStepRequest {
        step: step.into(),
        restore: mark_id(job),
        ranges: vec![prefix_range(&mapping.to)],
        mapping: Some(if seals { RestoreMapping::default() } else { mapping.clone() }),
        phase: Some(job.phase),
        ..RestoreStepRequest::default()
    }
}

/// The id in the marks during the job's phase.
fn mark_id(job: &RestoreJob) -> u64 {
    if failpoint::is_on(RESTORE_WITHOUT_FENCE) { job.id } else { job.mark_id() }
}

/// Returns the size of the file, and the records written.
async fn write_file(
    cluster: &impl Cluster,
    plan: &Plan,
    task: Task,
    restore: u64,
    location: String,
) -> Result<(u64, u64)> {
    if !plan.may_write(&task) {
        return Ok((task.file.data_bytes, 0));
    }
    let Task { request, file, checksum } = task;
    let written = spread(cluster, RestoreStepRequest { restore, location, ..request }).await?;
    if checksum.is_some_and(|checksum| checksum != written.checksum) {
        return refused(format!("the records restored from backup file {} do not match the manifest", file.name));
    }
    Ok((file.data_bytes, written.records))
}
