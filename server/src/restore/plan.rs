//! The plan of a restore: a chain of backups, the files of the log after it, and the tasks that write them.
//! It is not stored: a restore that is resumed reads it again.

use std::collections::BTreeSet;

use bytes::Bytes;
use nokv_backup::log::{self, Break};
use nokv_backup::{
    Chain, ClusterMetadata, Error, FileInfo, Manifest, Piece, Record, RecordKind, State, Storage, overlap,
};
use nokv_engine::KeyRange;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use nokv_proto::nokvpb::restore_step_request::Step;
use nokv_proto::nokvpb::{RestoreMapping, RestoreStepRequest};
use prost::Message as _;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::mapping::{of_prefix, owned, prefix_range, restored_range, without};
use super::{Result, refused};

/// As the timestamp to restore: the latest one that the log backup covers.
pub const END_OF_LOG: u64 = u64::MAX;
/// Data between two bounds at which regions are split beforehand, in bytes.
const REGION_BYTES: u64 = 48 << 20;
/// Ids are allocated in order. A key that begins with `x` and an id further ahead than this is a plain key.
const LATER_KEYSPACES_MAX: u32 = 4_096;

/// The files that make up the state at one timestamp.
#[derive(Debug)]
pub struct Plan {
    storage: Storage,
    chain: Chain,
    log: log::Plan,
    /// The range deletions that the backup overlapped, newest first.
    deleted: Vec<Break>,
    timestamp: u64,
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
    /// There is no such backup, a manifest is damaged, or the log does not reach `to`.
    pub async fn read(storage: Storage, backup: u64, to: u64) -> Result<Self> {
        let is_named = backup != 0;
        let backup = if is_named { backup } else { newest(&storage, to).await? };
        let chain = storage.chain(backup).await?;
        if is_named && storage.state(backup).await? == Some(State::Deleting) {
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
            return refused(format!(
                "keys were deleted by range or restored while backup {backup} was running, so it may lack them; name \
                 an earlier backup with --backup ID, or accept this one with --backup {backup}"
            ));
        }
        let (log, deleted) = match timestamp > backup {
            true => log_plan(&storage, chain.newest(), timestamp).await?,
            false => Default::default(),
        };
        Ok(Self { storage, chain, log, deleted, timestamp })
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

    /// The timestamp of the restored state.
    pub fn timestamp(&self) -> u64 {
        self.timestamp
    }

    /// Keyspaces and permissions, as of [`Plan::backup`].
    pub fn metadata(&self) -> &ClusterMetadata {
        &self.chain.newest().cluster
    }

    /// [`Plan::metadata`], with a disabled keyspace for each one that was created later and has keys in the log.
    /// Otherwise the next new keyspace would get its id, and its keys.
    pub(super) async fn metadata_with_later_keyspaces(&self) -> Result<ClusterMetadata> {
        let mut metadata = self.metadata().clone();
        let last = metadata.keyspaces.iter().filter_map(|keyspace| keyspace.id).max().unwrap_or(0);
        let mut ids = BTreeSet::new();
        for file in &self.log.files {
            let records = self.storage.read_data(file).await?;
            let restored = records.iter().filter(|record| record.commit_ts <= self.timestamp);
            ids.extend(restored.filter_map(|record| match record.key[..] {
                [b'x', a, b, c, ..] => Some(u32::from_be_bytes([0, a, b, c])),
                _ => None,
            }));
        }
        metadata.keyspaces.extend(ids.range(last + 1..=last + LATER_KEYSPACES_MAX).map(|&id| KeyspaceMeta {
            id: Some(id),
            name: format!("restored-{id}"),
            state: KeyspaceState::Disabled.into(),
            ..KeyspaceMeta::default()
        }));
        Ok(metadata)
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
            verify: part.replaces,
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
            let request = RestoreStepRequest { ranges, mapping, after_ts, up_to_ts, ..write(file) };
            Task { request, file: file.clone(), checksum: None }
        };
        parts.into_iter().map(task).collect()
    }

    /// The value of a transactional key in the restored state.
    pub(super) async fn get(&self, key: &Bytes) -> Result<Option<Bytes>> {
        self.check_log(key)?;
        let position = Key::encode(key);
        let position = position.as_encoded();
        let mut newest: Option<Record> = None;
        for Task { request, file, .. } in self.tasks(&[of_prefix(key.clone(), key.clone())]) {
            if request.ranges.iter().any(|it| KeyRange::new(&it.start, &it.end).contains(position)) {
                let window = request.after_ts + 1..=request.up_to_ts;
                let records = self.storage.read_data(&file).await?.into_iter();
                let versions = records.filter(|record| record.key == key && window.contains(&record.commit_ts));
                newest = versions.chain(newest).max_by_key(|record| record.commit_ts);
            }
        }
        Ok(newest.filter(|record| record.kind == RecordKind::Put).map(|record| record.value))
    }
}

/// Bounds that divide the data of `tasks` into regions.
pub(super) fn region_bounds(tasks: &[Task]) -> Vec<Bytes> {
    let complete = tasks.iter().filter(|task| task.request.verify);
    let mut starts: Vec<_> =
        complete.filter_map(|task| Some((&task.request.ranges.first()?.start, task.file.data_bytes))).collect();
    starts.sort();
    let (mut bounds, mut bytes) = (Vec::new(), 0);
    for (start, data_bytes) in starts {
        if bytes >= REGION_BYTES {
            bounds.push(Key::encode(&Key::first_from(start)).into_encoded());
            bytes = 0;
        }
        bytes += data_bytes;
    }
    bounds
}

fn write(file: &FileInfo) -> RestoreStepRequest {
    RestoreStepRequest { step: Step::Write.into(), file: file.encode_to_vec().into(), ..Default::default() }
}

/// A timestamp with its date.
fn moment(timestamp: u64) -> String {
    let seconds = i64::try_from(Timestamp(timestamp).physical_ms() / 1_000).unwrap_or(i64::MAX);
    let date = OffsetDateTime::from_unix_timestamp(seconds).ok().and_then(|date| date.format(&Rfc3339).ok());
    date.map_or_else(|| timestamp.to_string(), |date| format!("{timestamp} ({date})"))
}

/// [`Storage::log_plan`], with advice if `to` is past the end of the log.
async fn log_plan(storage: &Storage, base: &Manifest, to: u64) -> Result<(log::Plan, Vec<Break>)> {
    let plan = storage.log_plan_from(base, to).await;
    if let Err(Error::Refused(_)) = plan
        && let Some(end) = storage.log_end(base.cluster_id, base.timestamp).await.ok().filter(|&end| end < to)
    {
        return refused(format!(
            "the log backup does not cover {}: the latest moment is {}; use --to latest, or see `nokv backup list`",
            moment(to),
            moment(end)
        ));
    }
    Ok(plan?)
}

/// The newest complete backup that is not after `to`. A damaged one is an error, not a reason to use an older one.
/// For a given moment, one that overlapped a later range deletion is returned only if there is no other.
async fn newest(storage: &Storage, to: u64) -> Result<u64> {
    let mut overlapped = None;
    for entry in storage.backups().await?.into_iter().rev().filter(|entry| to == 0 || entry.id <= to) {
        match entry.state {
            State::Complete(it) if it.overlapped && to != 0 && to != END_OF_LOG => {
                if storage.manifest(entry.id).await?.consistent_from() <= to {
                    return Ok(entry.id);
                }
                overlapped = overlapped.or(Some(entry.id));
            }
            State::Complete(_) => return Ok(entry.id),
            State::Damaged(error @ Error::WrongKey { .. }) => {
                return refused(format!(
                    "{error}; it is a flag of `nokv serve`, and every node needs the backup's key"
                ));
            }
            State::Damaged(error) => return refused(format!("{error}; choose another backup with --backup ID")),
            State::Unfinished(_) | State::Deleting => {}
        }
    }
    let before = if to == 0 || to == END_OF_LOG { String::new() } else { format!(" from before {}", moment(to)) };
    overlapped
        .map_or_else(|| refused(format!("the location has no complete backup{before}; see `nokv backup list`")), Ok)
}

#[cfg(test)]
#[path = "plan_model.rs"]
mod model;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nokv_backup::{DataFile, MemoryTarget, Part};

    use super::*;

    /// A location with one empty backup at timestamp 100, whose one range has this history number.
    async fn storage(history: u64) -> Storage {
        let storage = Storage::new(Arc::new(MemoryTarget::default()), None);
        let parts = vec![Part { history, replaces: true, ..Part::default() }];
        storage.write_manifest(&Manifest { timestamp: 100, parts, ..Manifest::default() }).await.unwrap();
        storage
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
        assert_eq!(Plan::read(storage.clone(), 90, END_OF_LOG).await.unwrap().timestamp(), 104);
        storage.advance_log(0, 80, 110).await.unwrap();
        let error = Plan::read(storage, 90, END_OF_LOG).await.unwrap_err();
        assert!(error.to_string().contains("from 104 to 110"), "{error}");
    }

    #[tokio::test]
    async fn refusals_show_dates_and_say_what_to_do() {
        let plain = storage(0).await;
        let encrypted = Storage::new(plain.target.clone(), nokv_backup::EncryptionKey::parse(&"a".repeat(64)).ok());
        let refusal = async |to| Plan::read(plain.clone(), 0, to).await.unwrap_err().to_string();
        assert!(refusal(99).await.contains("before 99 (1970-01-01T00:00:00Z)"));
        assert!(refusal(101).await.contains("100 (1970-01-01T00:00:00Z); use --to latest"));
        encrypted.write_manifest(&plain.manifest(100).await.unwrap()).await.unwrap();
        assert!(refusal(0).await.contains("`nokv serve`"));
        assert!(matches!(crate::backup::list(&plain).await, Err(Error::WrongKey { .. })));
    }

    #[tokio::test]
    async fn a_keyspace_that_only_the_log_knows_keeps_its_id() {
        let mut plan = Plan::read(storage(0).await, 0, 0).await.unwrap();
        let mut file = DataFile::default();
        for (key, commit_ts) in
            [(&b"x\0\0\0a"[..], 110), (b"x\0\0\x04a", 110), (b"x\0\0\x05a", 130), (b"xylophone", 110)]
        {
            file.push(&Record::put(key, "value", 105, commit_ts));
        }
        plan.log.files.push(plan.storage.write_data("log/file", file).await.unwrap());
        plan.timestamp = 120;
        let keyspaces = plan.metadata_with_later_keyspaces().await.unwrap().keyspaces;
        let found: Vec<_> = keyspaces.iter().map(|it| (it.id, it.name.as_str(), it.state())).collect();
        assert_eq!(found, [(Some(4), "restored-4", KeyspaceState::Disabled)]);
    }
}
