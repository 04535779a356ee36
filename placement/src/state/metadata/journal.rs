//! The journal: for each change of an entry, its timestamp and the value before it. An earlier state is the current
//! one with the later changes undone. As with versions of keys, nothing above the safe point is removed.

use std::collections::BTreeMap;

use nokv_engine::WriteBatch;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::{Metadata, MetadataEntry, MetadataSnapshot};
use nokv_proto::version::Feature;
use prost::Message as _;

use super::entries::{MetadataEntries, kind_of};
use crate::state::records::{Kind, Records};
use crate::state::{Refusal, State};

/// Changes below the safe point are kept up to this size. They tell a standby of revoked tokens that it has imported.
pub(super) const KEPT_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, Default)]
pub(super) struct Journal {
    /// By their numbers, which begin at 0. Their timestamps do not fall.
    pub(super) undo: BTreeMap<u64, MetadataEntry>,
    pub(super) bytes: usize,
    /// The timestamp of the next change. It is not stored.
    clock: u64,
}

impl Journal {
    pub(super) fn insert(&mut self, number: u64, entry: MetadataEntry) {
        self.bytes += entry.encoded_len();
        self.undo.insert(number, entry);
    }

    /// Newest first.
    fn after(&self, timestamp: u64) -> impl Iterator<Item = &MetadataEntry> {
        self.undo.values().rev().take_while(move |entry| entry.timestamp > timestamp)
    }
}

#[doc(hidden)]
impl State {
    /// Sets the timestamp of the next changes: above all that were allocated, and not above any that will be.
    pub fn set_metadata_clock(&mut self, timestamp: u64) {
        self.metadata.journal.clock = timestamp;
    }

    /// The metadata as of `timestamp`, or as of the beginning of the journal if that is later.
    pub fn metadata_at(&self, timestamp: u64) -> MetadataEntries {
        let mut entries = MetadataEntries::of(&self.access, self.keyspaces_from(0));
        self.metadata.journal.after(timestamp).for_each(|undo| drop(entries.apply(undo)));
        entries
    }

    /// The timestamp of the last change; 0 if there is none.
    pub fn metadata_changed_ts(&self) -> u64 {
        self.metadata.journal.undo.last_key_value().map_or(0, |(_, entry)| entry.timestamp)
    }

    /// The metadata as of `timestamp`, with the changes after `after_ts` that the journal still has.
    ///
    /// # Errors
    /// [`Refusal::BelowSafePoint`] if changes after `timestamp` were removed.
    pub fn read_metadata(&self, after_ts: u64, timestamp: u64) -> Result<Metadata, Refusal> {
        self.cluster_version().require(Feature::Histories)?;
        if timestamp < self.journal_floor() {
            return Err(Refusal::BelowSafePoint { asked: timestamp, safe_point: self.safe_point });
        }
        let entries = self.metadata_at(timestamp);
        let past = |after_ts| self.metadata.journal.after(after_ts).filter(|it| it.timestamp <= timestamp);
        let mut earlier = entries.clone();
        let mut changes: Vec<_> =
            past(after_ts).map(|undo| MetadataEntry { value: earlier.apply(undo), ..undo.clone() }).collect();
        changes.reverse();
        let tokens = past(0).filter(|it| kind_of(&it.key) == Some(Kind::Token) && it.value.is_some());
        let revoked = tokens.map(|it| it.key.clone()).filter(|key| !entries.0.contains_key(key)).collect();
        let received_from = self.metadata.received.from;
        let snapshot = Some(MetadataSnapshot { entries: entries.into_wire(), revoked, received_from });
        Ok(Metadata { cluster_id: self.cluster_id(), after_ts, timestamp, changes, snapshot, without_users: false })
    }

    /// No change above this timestamp was removed.
    fn journal_floor(&self) -> u64 {
        let first = self.metadata.journal.undo.first_key_value().filter(|(number, _)| **number != 0);
        first.map_or(0, |(_, entry)| entry.timestamp.min(self.safe_point))
    }

    /// A change on a draining primary might not reach the standby.
    pub(in crate::state) fn check_no_switchover(&self) -> Result<(), Refusal> {
        let is_draining = self.replication.phase() == Phase::Draining && !self.replication.fenced;
        if is_draining && self.cluster_version().enables(Feature::Histories) {
            return Err(Refusal::Wrong(
                "users and keyspaces cannot be changed during a switchover; repeat this on the new primary",
            ));
        }
        Ok(())
    }

    /// Records that the entries `old` become `new`. Every change of metadata passes through here.
    pub(in crate::state) fn journal(&mut self, old: &MetadataEntries, new: &MetadataEntries, batch: &mut WriteBatch) {
        if !self.cluster_version().enables(Feature::Histories) {
            return;
        }
        let (journal, mut records) = (&mut self.metadata.journal, Records(batch));
        let now = if self.replication.role() == Role::Standby { self.replication.resolved_ts } else { journal.clock };
        let (next, last) = journal.undo.last_key_value().map_or((0, 1), |(number, it)| (number + 1, it.timestamp));
        for (number, (key, _)) in (next..).zip(old.differences(new)) {
            let undo = MetadataEntry { key: key.clone(), value: old.0.get(key).cloned(), timestamp: now.max(last) };
            records.metadata(&number.to_be_bytes(), Some(&undo));
            journal.insert(number, undo);
        }
        while journal.bytes > KEPT_BYTES
            && journal.undo.len() > 1
            && let Some(oldest) = journal.undo.first_entry().filter(|it| it.get().timestamp <= self.safe_point)
        {
            records.metadata(&oldest.key().to_be_bytes(), None::<&MetadataEntry>);
            journal.bytes -= oldest.remove().encoded_len();
        }
    }
}
