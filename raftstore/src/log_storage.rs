//! Implements the raft-rs `Storage` trait for one region: entries from the cache or the disk, terms, the hard state and
//! the membership. This module never writes to disk itself. It adds its writes to the ready batch.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use nokv_engine::{LogBatch, LogEntry, LogOp, RaftLog};
use nokv_proto::metapb::{Peer, PeerRole, Region};
use nokv_transport::RegionId;
use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::log_cache::{CachedBytes, LogCache, entry_bytes};
use crate::log_sizes::EntrySizes;
use crate::records::{ApplyRecord, INITIAL_INDEX, decode_hard_state, encode_hard_state, initial_hard_state};
use crate::{Config, RegionExt, StoreError};

/// One region's part of the store's Raft log.
///
/// Invariant: `truncated_index ≤ applied ≤ committed ≤ last_index`; the cache holds every entry not yet on disk.
#[derive(Debug)]
pub struct LogStorage {
    region: RegionId,
    log: Arc<dyn RaftLog>,
    cache: LogCache,
    truncated_index: u64,
    truncated_term: u64,
    /// The first index that may still be on disk. It can be below the truncated index after a crash between recording a
    /// compaction and deleting its entries.
    disk_first: u64,
    last_index: u64,
    /// The term of the last entry, or 0 until it has been read.
    last_term: u64,
    hard_state: HardState,
    conf_state: ConfState,
    /// The sizes of the entries after the truncated index.
    sizes: EntrySizes,
    /// Snapshot for peers that need entries up to the truncated index.
    snapshot: Option<Snapshot>,
    /// Set when Raft has requested a snapshot and no usable one exists.
    snapshot_wanted: Cell<bool>,
    /// Bytes that raft may still read from disk for followers; `None` without a limit.
    read_budget: Cell<Option<usize>>,
    /// The last index and the size of each read that was charged to `read_budget`.
    reads: RefCell<Vec<(u64, usize)>>,
    /// The index and term of the last entry whose term was read from disk. Raft requests the same term at every
    /// heartbeat while a follower waits for read budget.
    term_read: Cell<Option<(u64, u64)>>,
}

impl LogStorage {
    /// Loads the region's Raft state from disk.
    ///
    /// # Errors
    /// If a record is missing or the log ends before the applied index. The store must then stop.
    pub fn load(log: Arc<dyn RaftLog>, region: &Region, apply: &ApplyRecord) -> Result<Self, StoreError> {
        let id = region.region_id();
        let unreadable = StoreError::Unreadable { region: id, what: "its raft state" };
        let mut hard_state = match log.state(id.0)? {
            Some(bytes) => decode_hard_state(&bytes).ok_or(unreadable)?,
            // A region created by a split has no hard state until it first votes or appends.
            None if apply.applied_index == INITIAL_INDEX => initial_hard_state(),
            // An uninitialized replica has no hard state unless it has voted.
            None if apply.applied_index == 0 => HardState::default(),
            None => return Err(unreadable),
        };
        let next = apply.truncated_index + 1;
        let (disk_first, last_index) = log.bounds(id.0)?.unwrap_or((next, apply.truncated_index));
        let last_index = last_index.max(apply.truncated_index);
        let reached = apply.applied_index.max(hard_state.commit);
        if last_index < reached {
            return Err(StoreError::LogLost { region: id, expected: reached, actual: last_index });
        }
        if apply.truncated_index > apply.applied_index {
            return Err(StoreError::Unreadable {
                region: id,
                what: "its apply record (the truncated index is above the applied index)",
            });
        }
        // The commit index is not persisted on every change, but every applied entry is committed.
        hard_state.commit = hard_state.commit.max(apply.applied_index);
        let mut sizes = EntrySizes::default();
        sizes.append(0, log.sizes(id.0, disk_first.max(next), last_index + 1)?);
        let mut storage = Self {
            region: id,
            log,
            cache: LogCache::default(),
            truncated_index: apply.truncated_index,
            truncated_term: apply.truncated_term,
            disk_first: disk_first.min(next),
            last_index,
            last_term: 0,
            hard_state,
            conf_state: conf_state(region),
            sizes,
            snapshot: None,
            snapshot_wanted: Cell::new(false),
            read_budget: Cell::new(None),
            reads: RefCell::default(),
            term_read: Cell::new(None),
        };
        storage.last_term = storage.term(last_index).map_err(|error| storage.fault(&error))?;
        storage.check();
        Ok(storage)
    }

    /// Makes the cache of a newly loaded log count towards the store-wide `total`.
    pub(crate) fn cached_within(self, total: CachedBytes) -> Self {
        Self { cache: LogCache::part_of(total), ..self }
    }

    /// Panics if the log has a gap, because the peer would acknowledge entries that it does not have.
    fn check(&self) {
        let (first, last) = (self.truncated_index + 1, self.last_index);
        assert!(first <= last + 1, "region {}: the log ends at {last}, before its first entry {first}", self.region);
        assert!(self.disk_first <= first, "region {}: log entries from index {first} are missing on disk", self.region);
    }

    /// Adds `entries` to the log batch and the cache. They can be read back immediately, as raft-rs requires.
    pub fn append(&mut self, entries: &[Entry], batch: &mut LogBatch) -> Result<(), StoreError> {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(()) };
        let encoded = entries
            .iter()
            .map(|entry| Ok(LogEntry { index: entry.index, encoded: entry.write_to_bytes()?.into() }))
            .collect::<Result<Vec<_>, protobuf::ProtobufError>>()
            .map_err(|error| StoreError::Raft { region: self.region, reason: error.to_string() })?;
        let kept = first.index.saturating_sub(self.truncated_index + 1);
        self.sizes.append(kept, encoded.iter().map(|entry| entry.encoded.len()));
        batch.ops.push(LogOp::Append { group: self.region.0, entries: encoded, stale_last: self.last_index });
        self.cache.append(entries);
        self.term_read.get_mut().take_if(|(index, _)| *index >= first.index);
        (self.last_index, self.last_term) = (last.index, last.term);
        self.check();
        Ok(())
    }

    /// Adds raft's hard state to the ready batch.
    pub fn set_hard_state(&mut self, state: &HardState, batch: &mut LogBatch) {
        self.hard_state = state.clone();
        batch.ops.push(LogOp::State { group: self.region.0, state: encode_hard_state(state) });
    }

    /// Removes the entries up to and including `index`. A replica that still needs them must get a snapshot.
    pub fn compact(&mut self, index: u64, term: u64, batch: &mut LogBatch) {
        if index <= self.truncated_index {
            return;
        }
        batch.ops.push(LogOp::Compact { group: self.region.0, from: self.disk_first, to: index + 1 });
        self.sizes.compact(index - self.truncated_index);
        (self.truncated_index, self.truncated_term) = (index, term);
        self.disk_first = index + 1;
        self.cache.shrink(index, 0);
        self.check();
    }

    /// Deletes compacted entries that are still on disk because a crash lost their deletion.
    pub fn compact_once_more(&mut self, batch: &mut LogBatch) {
        let first = self.truncated_index + 1;
        if self.disk_first < first {
            nokv_engine::coverage::hit(crate::coverage::COMPACTION_LOST);
            batch.ops.push(LogOp::Compact { group: self.region.0, from: self.disk_first, to: first });
            self.disk_first = first;
        }
    }

    /// Discards the whole log and restarts it at the snapshot's index.
    pub fn reset(&mut self, snapshot: &Snapshot, batch: &mut LogBatch) {
        self.remove(batch);
        let metadata = snapshot.get_metadata();
        (self.truncated_index, self.truncated_term) = (metadata.index, metadata.term);
        (self.last_index, self.last_term) = (metadata.index, metadata.term);
        self.disk_first = metadata.index + 1;
        self.conf_state = metadata.get_conf_state().clone();
        self.cache.clear();
        self.term_read.set(None);
        self.sizes = EntrySizes::default();
        self.snapshot = None;
    }

    /// Removes the log and the hard state from disk.
    pub fn remove(&self, batch: &mut LogBatch) {
        batch.ops.push(LogOp::Remove { group: self.region.0, first: self.disk_first, last: self.last_index });
    }

    /// Returns and clears the flag that Raft has requested a missing snapshot. Raft repeats the request.
    pub fn take_snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.take()
    }

    /// Sets the snapshot that raft may send from now on.
    pub fn set_snapshot(&mut self, snapshot: Option<Snapshot>) {
        self.snapshot = snapshot;
    }

    /// The size of the log in bytes.
    pub fn bytes(&self) -> u64 {
        self.sizes.of_first(u64::MAX)
    }

    /// The size in bytes of the entries up to `index`.
    pub fn bytes_up_to(&self, index: u64) -> u64 {
        self.sizes.of_first(index.saturating_sub(self.truncated_index))
    }

    /// Evicts cached entries, up to the index `up_to`, while the cache is larger than `bytes_max`.
    pub fn shrink_cache(&mut self, up_to: u64, bytes_max: usize) {
        self.cache.shrink(up_to, bytes_max);
    }

    /// The number of bytes that the cache may hold under the per-region and per-store limits.
    pub(crate) fn cache_room(&self, config: &Config) -> usize {
        self.cache.room(config.store_cache_bytes_max()).min(config.cache_bytes_max)
    }

    /// Entries below this index have to be read from disk.
    pub(crate) fn first_cached(&self) -> u64 {
        self.cache.first_index().unwrap_or(self.last_index + 1)
    }

    /// Limits what raft reads from disk for followers. The last message may exceed the limit.
    pub(crate) fn allow_reads(&mut self, bytes: usize) {
        self.read_budget.set(Some(bytes));
    }

    /// Sets the read budget to zero, and returns the last index and the size of each read that was charged to it.
    pub(crate) fn end_reads(&mut self) -> Vec<(u64, usize)> {
        self.allow_reads(0);
        self.reads.take()
    }

    /// The first and last index that may be on disk.
    pub fn on_disk(&self) -> (u64, u64) {
        (self.disk_first, self.last_index)
    }

    /// Truncated index: the last entry that was compacted.
    pub fn truncated_index(&self) -> u64 {
        self.truncated_index
    }

    fn read(&self, low: u64, high: u64, bytes_max: u64) -> raft::Result<Vec<Entry>> {
        let read = self.log.entries(self.region.0, low, high, bytes_max).map_err(other)?;
        read.into_iter().map(|entry| Entry::parse_from_carllerche_bytes(&entry.encoded).map_err(other)).collect()
    }

    fn read_term(&self, index: u64) -> raft::Result<u64> {
        if let Some((_, term)) = self.term_read.get().filter(|(read, _)| *read == index) {
            return Ok(term);
        }
        let term = self.read(index, index + 1, u64::MAX)?.first().ok_or(StorageError::Unavailable)?.term;
        self.term_read.set(Some((index, term)));
        Ok(term)
    }

    fn fault(&self, error: &raft::Error) -> StoreError {
        StoreError::Raft { region: self.region, reason: error.to_string() }
    }
}

impl Storage for LogStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.truncated_index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if high > self.last_index + 1 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        let cached = self.cache.first_index().unwrap_or(u64::MAX).max(low);
        let on_disk = high.min(cached);
        // Only reads for followers can be postponed.
        let room = self.read_budget.get().filter(|_| low < on_disk && context.can_async());
        if room == Some(0) {
            return Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable));
        }
        let mut entries = if low < on_disk { self.read(low, on_disk, bytes_max)? } else { Vec::new() };
        if entries.len() as u64 == on_disk - low {
            self.cache.copy_to(cached, high, bytes_max, &mut entries);
        }
        if let (Some(room), Some(last)) = (room, entries.last()) {
            let bytes = entries.iter().map(entry_bytes).sum();
            self.read_budget.set(Some(room.saturating_sub(bytes)));
            self.reads.borrow_mut().push((last.index, bytes));
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.truncated_index {
            return Ok(self.truncated_term);
        }
        if index == self.last_index && self.last_term != 0 {
            return Ok(self.last_term);
        }
        if index < self.truncated_index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if index > self.last_index {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        self.cache.get(index).map_or_else(|| self.read_term(index), |entry| Ok(entry.term))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.truncated_index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_index)
    }

    /// Returns the prepared snapshot if the peer `to` can use it: the peer is in the snapshot's membership, and the log
    /// still has the entries after the snapshot.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let good = |snapshot: &&Snapshot| {
            let metadata = snapshot.get_metadata();
            let members = metadata.get_conf_state();
            let named = [members.get_voters(), members.get_learners(), members.get_voters_outgoing()];
            metadata.index >= request_index.max(self.truncated_index) && named.iter().any(|ids| ids.contains(&to))
        };
        self.snapshot.as_ref().filter(good).cloned().ok_or_else(|| {
            self.snapshot_wanted.set(true);
            raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable)
        })
    }
}

fn other(error: impl std::error::Error + Send + Sync + 'static) -> raft::Error {
    raft::Error::Store(StorageError::Other(Box::new(error)))
}

/// Converts a region's peers to a Raft `ConfState`.
pub(crate) fn conf_state(region: &Region) -> ConfState {
    let ids = |wanted: &[PeerRole]| -> Vec<u64> {
        let is_wanted = |peer: &&Peer| wanted.contains(&peer.role());
        region.peers.iter().filter(is_wanted).map(|peer| peer.id).collect()
    };
    let mut state = ConfState::default();
    state.set_voters(ids(&[PeerRole::Voter, PeerRole::IncomingVoter]));
    state.set_learners(ids(&[PeerRole::Learner]));
    if crate::is_joint(region) {
        state.set_voters_outgoing(ids(&[PeerRole::Voter, PeerRole::DemotingVoter]));
        state.set_learners_next(ids(&[PeerRole::DemotingVoter]));
    }
    state
}

#[cfg(test)]
mod tests {
    use nokv_engine::{MemoryEngine, SharedRaftLog};

    use super::*;

    /// Loads a log that was compacted to 10 and ends at 20.
    fn load(applied_index: u64, truncated_index: u64, commit: u64) -> Result<LogStorage, StoreError> {
        let log = SharedRaftLog::new(MemoryEngine::new());
        let entry = |index| Entry { index, term: 7, ..Entry::default() };
        let entries = (11..=20).map(|index| LogEntry { index, encoded: entry(index).write_to_bytes().unwrap().into() });
        let state = encode_hard_state(&HardState { term: 7, commit, ..HardState::default() });
        let ops = vec![
            LogOp::Append { group: 1, entries: entries.collect(), stale_last: 10 },
            LogOp::State { group: 1, state },
        ];
        log.write(&LogBatch { ops, ..LogBatch::default() }, true).unwrap();
        let apply = ApplyRecord { applied_index, applied_term: 7, truncated_index, truncated_term: 7 };
        LogStorage::load(Arc::new(log), &Region { id: 1, ..Region::default() }, &apply)
    }

    #[test]
    fn overwritten_entry_has_its_new_term() {
        let (mut storage, mut batch) = (load(12, 10, 12).unwrap(), LogBatch::default());
        assert_eq!(storage.term(15), Ok(7));
        storage.append(&[15, 16].map(|index| Entry { index, term: 8, ..Entry::default() }), &mut batch).unwrap();
        storage.log.write(&batch, true).unwrap();
        storage.shrink_cache(16, 0);
        assert_eq!([15, 14].map(|index| storage.term(index)), [Ok(8), Ok(7)]);
    }

    #[test]
    fn incomplete_log_is_rejected_on_load() {
        assert_eq!(load(15, 10, 18).unwrap().hard_state.commit, 18);
        assert_eq!(load(15, 10, 12).unwrap().hard_state.commit, 15, "what was applied was committed");
        for (applied, commit) in [(21, 18), (15, 21)] {
            let refused = load(applied, 10, commit).unwrap_err();
            assert!(matches!(refused, StoreError::LogLost { expected: 21, actual: 20, .. }), "{refused}");
        }
        let refused = load(12, 14, 18).unwrap_err();
        assert!(refused.to_string().contains("its apply record"), "{refused}");
    }
}
