//! The plan of a restore: a chain of backups, the files of the log after it, and the tasks that write them.
//! It is not stored: a restore that is resumed reads it again.

use bytes::Bytes;
use nokv_backup::log::{self, Break};
use nokv_backup::{Chain, ClusterMetadata, Error, FileInfo, Manifest, Piece, State, Storage, overlap};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::restore_step_request::Step;
use nokv_proto::nokvpb::{RestoreMapping, RestoreRequest, RestoreSource, RestoreStepRequest, RestoredFrom};
use prost::Message as _;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::choice::{backups_of, newest};
use super::mapping::{owned, prefix_range, restored_range, without};
use super::search::Outlines;
use super::{RestoreError, Result, refused};

/// As the timestamp to restore: the latest one that the log backup covers.
pub const END_OF_LOG: u64 = u64::MAX;
/// Data between two bounds at which regions are split beforehand, in bytes.
const REGION_BYTES: u64 = 48 << 20;
/// A moment at most this long before an overlapped backup is restored in its place, if the log ends too early for it.
const LOG_LAG_MS_MAX: u64 = 300_000;

/// The files that make up the state at one timestamp.
#[derive(Debug)]
pub struct Plan {
    pub(super) storage: Storage,
    pub(super) outlines: Outlines,
    chain: Chain,
    log: log::Plan,
    /// The range deletions that the backup overlapped, newest first.
    deleted: Vec<Break>,
    timestamp: u64,
    metadata: ClusterMetadata,
    /// The moment that `metadata` is of.
    pub(super) metadata_ts: u64,
}

/// Writes the records of one file under one mapping.
pub(super) struct Task {
    pub(super) request: RestoreStepRequest,
    pub(super) file: FileInfo,
    /// The manifest's checksum of what is written, if that is the whole file.
    pub(super) checksum: Option<u64>,
}

impl Plan {
    /// The plan for timestamp `to`, or the backup's own if that is 0. If `backup` is 0, the newest one is used.
    /// If that has overlapped a range deletion, the log has to bring it to the timestamp of the deletion at least.
    ///
    /// # Errors
    /// There is no such backup, several histories have one, a manifest is damaged, or the log does not reach `to`.
    pub async fn read(storage: Storage, backup: u64, to: u64) -> Result<Self> {
        let source = Some(RestoreSource { backup, to, ..RestoreSource::default() });
        Self::of_request(storage, &RestoreRequest { source, ..RestoreRequest::default() }).await
    }

    pub(super) async fn of_request(storage: Storage, request: &RestoreRequest) -> Result<Self> {
        let RestoreSource { backup, to, .. } = request.source.clone().unwrap_or_default();
        let last = if request.to_is_second { to.saturating_add(Timestamp::compose(1_000, 0).0 - 1) } else { to };
        let is_named = backup != 0;
        let is_part = request.source.as_ref().is_some_and(|source| source.scope() != Scope::Cluster);
        let own = if is_part { request.cluster_id } else { 0 };
        let entries =
            if is_named { Vec::new() } else { backups_of(&storage, request.history, own, (to, last)).await? };
        let read = async {
            let backup = if is_named { backup } else { newest(&storage, &entries, to).await? };
            Self::of_backup(storage.clone(), backup, is_named, to).await
        };
        // Lists show the time of a backup rounded down.
        let complete = entries.iter().filter(|it| matches!(it.state, State::Complete(_))).map(|it| it.id);
        let meant = complete.chain([backup]).find(|&id| to < id && id <= last);
        match (read.await, meant) {
            (Err(RestoreError::Refused(_)), Some(id)) => Self::of_backup(storage, id, is_named, id).await,
            (plan, _) => plan,
        }
    }

    async fn of_backup(storage: Storage, backup: u64, is_named: bool, to: u64) -> Result<Self> {
        let chain = storage.chain(backup).await?;
        if is_named && storage.is_cancelled(backup).await? {
            return refused(format!("backup {backup} was cancelled or deleted; see `nokv backup list`"));
        }
        let cluster = chain.newest().cluster_id;
        let earliest = if is_named { backup } else { chain.newest().consistent_from() };
        let timestamp = match to {
            0 => earliest,
            END_OF_LOG => storage.log_end(cluster, backup).await?,
            to if to < backup => return refused(format!("backup {backup} is newer than timestamp {to}")),
            to => to,
        };
        let is_logged = |&(from, to): &(u64, u64)| from <= backup && earliest <= to;
        if earliest > backup && (timestamp < earliest || !storage.log_intervals(cluster).await?.iter().any(is_logged)) {
            if to == 0 {
                let found = storage.restorable(cluster, &|_| false).await?;
                let earlier = |to| Box::pin(Self::of_backup(storage.clone(), found.backup, false, to));
                if found.to > found.backup && Timestamp(found.to).later(LOG_LAG_MS_MAX).0 >= backup {
                    // A damaged file or a gap must not pass for the end of the log.
                    found.damage.map_or(Ok(()), Err)?;
                    earlier(END_OF_LOG).await?;
                    return earlier(found.to).await;
                }
            }
            return refused(format!(
                "keys were deleted by range or restored while backup {backup} was running, so it may lack them; name \
                 an earlier backup with --backup ID, or accept this one with --backup {backup}"
            ));
        }
        let (log, deleted, logged) = match timestamp > backup {
            true => log_plan(&storage, chain.newest(), timestamp).await?,
            false => Default::default(),
        };
        let (metadata, metadata_ts) = super::metadata::replay(chain.newest(), &logged, timestamp)?;
        Ok(Self { storage, outlines: Outlines::default(), chain, log, deleted, timestamp, metadata, metadata_ts })
    }

    /// True if commits of the log are skipped under these mappings, which a coordinator of release 0.3 would write.
    #[doc(hidden)]
    pub fn skips_deleted_keys(&self, mappings: &[RestoreMapping]) -> bool {
        let mut ranges = self.deleted.iter().map(Break::bounds);
        ranges.any(|[start, end]| mappings.iter().any(|it| it.txn && restored_range(it, (&start, &end)).is_some()))
    }

    /// The newest backup that is used.
    pub fn backup(&self) -> u64 {
        self.chain.newest().timestamp
    }

    /// The history of the location that is restored.
    pub(super) fn history(&self) -> u64 {
        self.chain.newest().cluster_id
    }

    /// The timestamp of the restored state.
    pub fn timestamp(&self) -> u64 {
        self.timestamp
    }

    /// Keyspaces and permissions, as of [`Plan::timestamp`] if the log has their changes.
    pub fn metadata(&self) -> &ClusterMetadata {
        &self.metadata
    }

    /// Checks that the files of `tasks` exist, and the manifest, with which a deletion begins.
    pub(super) async fn check_present(&self, tasks: &[Task]) -> Result<()> {
        let mut files = vec![FileInfo { name: nokv_backup::manifest_name(self.backup()), ..FileInfo::default() }];
        files.extend(tasks.iter().map(|task| task.file.clone()));
        Ok(self.storage.check_files(&files).await?)
    }

    /// The parent of the history that a restore of the whole cluster begins.
    pub(super) async fn parent(&self) -> Result<RestoredFrom> {
        let cluster_id = self.storage.owners().await?.cluster_of(self.chain.newest().cluster_id);
        let generation = self.storage.extension(self.backup()).await?.generation;
        Ok(RestoredFrom { cluster_id, generation, timestamp: self.timestamp })
    }

    /// The backup whose raw keys are restored.
    pub(super) async fn raw_timestamp(&self) -> Result<u64> {
        Ok(self.storage.raw_timestamp(&self.chain).await?)
    }

    /// Checks that the log has every change of the keys below `prefix`.
    pub(super) fn check_log(&self, prefix: &[u8]) -> Result<()> {
        let range = prefix_range(prefix);
        let breaks = self.log.breaks.iter().filter(|it| {
            let [start, end] = it.bounds();
            overlap((&start, &end), (&range.start, &range.end)).is_some()
        });
        let Some(at) = breaks.map(|it| it.after).min() else { return Ok(()) };
        let accept = (self.backup() < self.timestamp && self.timestamp == self.chain.newest().consistent_from())
            .then(|| format!(", or accept a backup that may lack those keys with --backup {}", self.backup()));
        refused(format!(
            "cannot restore to timestamp {}: keys were deleted by range or restored after timestamp {at}; restore to \
             that timestamp or an earlier one, or from a later backup{}",
            self.timestamp,
            accept.unwrap_or_default()
        ))
    }

    /// The tasks, in the same order every time.
    pub(super) fn tasks(&self, mappings: &[RestoreMapping]) -> Vec<Task> {
        let pieces = self.chain.pieces();
        let of_backups = pieces.iter().flat_map(|piece| mappings.iter().filter_map(|it| self.piece_task(piece, it)));
        let of_log = self.log.files.iter().flat_map(|file| mappings.iter().flat_map(|it| self.log_tasks(file, it)));
        of_backups.chain(of_log).collect()
    }

    fn piece_task(&self, piece: &Piece, mapping: &RestoreMapping) -> Option<Task> {
        let range = (&piece.start[..], &piece.end[..]);
        let manifest = self.chain.manifests.iter().find(|manifest| manifest.timestamp == piece.backup)?;
        let part = manifest.parts_in(range).next()?;
        let (txn, raw, raw_v2) = (mapping.txn && piece.txn, mapping.raw && piece.raw, mapping.raw_v2 && piece.raw);
        let request = RestoreStepRequest {
            ranges: vec![restored_range(mapping, range).filter(|_| txn || raw || raw_v2)?],
            mapping: Some(RestoreMapping { txn, raw, raw_v2, ..mapping.clone() }),
            up_to_ts: piece.backup,
            verify: part.replaces || !piece.txn,
            ..write(&piece.file)
        };
        let FileInfo { txn: of_txn, raw: of_raw, .. } = piece.file;
        let checksum = (mapping.from.is_empty() && range == part.range())
            .then(|| (if txn { of_txn.sum } else { 0 }).wrapping_add(if raw { of_raw.sum } else { 0 }));
        Some(Task { request, file: piece.file.clone(), checksum })
    }

    /// In a range that was deleted, only the commits after its last deletion are written.
    fn log_tasks(&self, file: &FileInfo, mapping: &RestoreMapping) -> Vec<Task> {
        let (mut rest, mut parts) = (vec![prefix_range(&mapping.to)], Vec::new());
        for deletion in self.deleted.iter().filter(|it| it.timestamp >= file.commit_ts_min) {
            let [start, end] = deletion.bounds();
            let Some(range) = restored_range(mapping, (&start, &end)) else { continue };
            let inside = rest.iter().filter_map(|it| overlap((&it.start, &it.end), (&range.start, &range.end)));
            parts.push((Vec::from_iter(inside.map(owned)), deletion.timestamp));
            rest = without(rest, &range);
        }
        parts.push((rest, self.backup()));
        parts.retain(|(ranges, after_ts)| mapping.txn && !ranges.is_empty() && *after_ts < file.commit_ts_max);
        let task = |(ranges, after_ts)| {
            let (mapping, up_to_ts) = (Some(mapping.clone()), self.timestamp);
            let request = RestoreStepRequest { ranges, mapping, after_ts, up_to_ts, forwards: true, ..write(file) };
            Task { request, file: file.clone(), checksum: None }
        };
        parts.into_iter().map(task).collect()
    }
}

/// Bounds that divide the data of `tasks` into regions.
pub(super) fn region_bounds(tasks: &[Task]) -> Vec<Bytes> {
    let complete = tasks.iter().filter(|task| task.request.verify);
    let mut starts: Vec<_> =
        complete.filter_map(|task| Some((&task.request.ranges.first()?.start, task.file.data_bytes))).collect();
    starts.sort();
    let (mut bounds, mut bytes) = (Vec::new(), 0);
    let mut previous = starts.first().map_or_else(Bytes::new, |&(start, _)| start.clone());
    for (start, data_bytes) in starts {
        if bytes >= REGION_BYTES {
            let bound = Key::encode(&Key::first_from(start)).into_encoded();
            bounds.push(crate::auto_split::without_value(bound.clone(), &previous));
            (bytes, previous) = (0, bound);
        }
        bytes += data_bytes;
    }
    bounds.dedup();
    bounds
}

fn write(file: &FileInfo) -> RestoreStepRequest {
    RestoreStepRequest { step: Step::Write.into(), file: file.encode_to_vec().into(), ..Default::default() }
}

/// A timestamp with its date.
pub(super) fn moment(timestamp: u64) -> String {
    let seconds = i64::try_from(Timestamp(timestamp).physical_ms() / 1_000).unwrap_or(i64::MAX);
    let date = OffsetDateTime::from_unix_timestamp(seconds).ok().and_then(|date| date.format(&Rfc3339).ok());
    date.map_or_else(|| timestamp.to_string(), |date| format!("{timestamp} ({date})"))
}

/// [`Storage::log_plan`], with advice if `to` is past the end of the log.
async fn log_plan(storage: &Storage, base: &Manifest, to: u64) -> Result<(log::Plan, Vec<Break>, Vec<(u64, Bytes)>)> {
    let plan = storage.log_plan_from(base, to).await;
    if let Err(Error::Refused(_)) = plan
        && let Some(end) = storage.log_end(base.cluster_id, base.timestamp).await.ok().filter(|&end| end < to)
    {
        return refused(format!(
            "the log backup does not cover {}: the latest moment is {}; if the log backup is running, repeat the \
             command after its next upload; otherwise use --to latest",
            moment(to),
            moment(end)
        ));
    }
    Ok(plan?)
}

#[cfg(test)]
#[path = "plan_model.rs"]
mod model;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nokv_backup::{MemoryTarget, Part};

    use super::*;

    /// A location with one empty backup at timestamp 100, whose one range has this history number.
    async fn storage(history: u64) -> Storage {
        let storage = Storage::new(Arc::new(MemoryTarget::default()), None);
        let parts = vec![Part { history, replaces: true, ..Part::default() }];
        storage.write_manifest(&Manifest { timestamp: 100, parts, ..Manifest::default() }).await.unwrap();
        storage
    }

    #[test]
    fn an_index_whose_values_begin_alike_is_divided_into_regions() {
        let key = |rest: &str| Key::encode(&[&b"\xffNK\x04spaceindexid"[..], rest.as_bytes()].concat()).into_encoded();
        let task = |number: u32| {
            let start = key(&format!("\x04user-{number}@example.com"));
            let ranges = vec![owned((&start[..], &b""[..]))];
            let request = RestoreStepRequest { ranges, verify: true, ..Default::default() };
            Task { request, file: FileInfo { data_bytes: REGION_BYTES, ..Default::default() }, checksum: None }
        };
        assert_eq!(region_bounds(&[0, 1, 2, 3].map(task)), ["\x04user-1", "\x04user-2", "\x04user-3"].map(key));
    }

    #[tokio::test]
    async fn a_backup_that_overlapped_a_range_deletion_needs_the_log_or_its_name() {
        assert!(Plan::read(storage(99).await, 0, 0).await.is_ok());
        let error = Plan::read(storage(101).await, 0, 0).await.unwrap_err();
        assert!(error.to_string().contains("--backup 100"), "{error}");
        assert!(Plan::read(storage(101).await, 100, 0).await.is_ok());
    }

    #[tokio::test]
    async fn a_moment_is_restored_from_before_an_overlapped_backup_and_latest_needs_the_whole_log() {
        let storage = storage(105).await;
        let parts = vec![Part { replaces: true, ..Part::default() }];
        storage.write_manifest(&Manifest { timestamp: 90, parts, ..Manifest::default() }).await.unwrap();
        storage.begin_log(0, 80, 80).await.unwrap();
        let segment = nokv_backup::log::Segment { from: 80, to: 104, ..Default::default() };
        storage.write_segment(0, 81, &segment).await.unwrap();
        assert_eq!(Plan::read(storage.clone(), 0, 103).await.unwrap().backup(), 90);
        let default = Plan::read(storage.clone(), 0, 0).await.unwrap();
        assert_eq!((default.backup(), default.timestamp()), (90, 104), "the log had not reached the deletion");
        assert_eq!(Plan::read(storage.clone(), 90, END_OF_LOG).await.unwrap().timestamp(), 104);
        storage.advance_log(0, 80, 110).await.unwrap();
        let error = Plan::read(storage.clone(), 90, END_OF_LOG).await.unwrap_err();
        assert!(error.to_string().contains("from 104 to 110"), "{error}");
        assert!(Plan::read(storage.clone(), 0, 0).await.is_err(), "a lost segment is not the end of the log");

        let timestamp = Timestamp(104).later(2 * LOG_LAG_MS_MAX).0;
        let parts = vec![Part { history: timestamp + 1, replaces: true, ..Part::default() }];
        storage.write_manifest(&Manifest { timestamp, parts, ..Manifest::default() }).await.unwrap();
        assert!(Plan::read(storage, 0, 0).await.is_err(), "a much older state needs the operator's word");
    }

    #[tokio::test]
    async fn refusals_show_dates_and_say_what_to_do() {
        let plain = storage(0).await;
        let encrypted = Storage::new(plain.target.clone(), nokv_backup::EncryptionKey::parse(&"a".repeat(64)).ok());
        let refusal = async |to| Plan::read(plain.clone(), 0, to).await.unwrap_err().to_string();
        assert!(refusal(99).await.contains("before 99 (1970-01-01T00:00:00Z)"));
        assert!(refusal(101).await.contains("100 (1970-01-01T00:00:00Z); if the log backup is running, repeat"));
        encrypted.write_manifest(&plain.manifest(100).await.unwrap()).await.unwrap();
        assert!(refusal(0).await.contains("`nokv serve`"));
        assert!(matches!(crate::backup::list(&plain).await, Err(Error::WrongKey { .. })));
    }
}
