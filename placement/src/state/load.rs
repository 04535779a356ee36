//! Recovery of a state from its records, when a leader begins to lead. An unknown record stops it: a newer program
//! wrote it, and what it means must not be guessed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nokv_engine::{Cursor as _, KeyRange, ReadView};
use nokv_proto::keyspacepb::KeyspaceMeta;
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::{Event, Job};
use nokv_raftstore::StoreId;
use prost::Message;

use super::ids::Ids;
use super::records::Kind;
use super::{AccessRecord, ClusterRecord, HolderRecord, RECORD_CF, Settings, SnapshotRecord, State, StoreRecord};
use crate::regions::Report;

/// Reason why a state cannot be read. This machine cannot lead placement; stop, loudly.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The disk.
    #[error("failed to read placement's records: {0}")]
    Engine(#[from] nokv_engine::Error),
    /// A record of another program, or damage.
    #[error("placement record {key:02x?} is damaged or was written by a newer version")]
    Unreadable {
        /// Its key.
        key: Vec<u8>,
    },
}

impl State {
    /// Reads all records; none at all is a cluster that is not initialized.
    ///
    /// # Errors
    /// [`LoadError`].
    pub fn load(view: &impl ReadView) -> Result<State, LoadError> {
        let mut state = State::default();
        let mut cursor = view.cursor(RECORD_CF, KeyRange::ALL)?;
        cursor.seek_to_first()?;
        while let (Some(key), Some(value)) = (cursor.key(), cursor.value()) {
            let read = state.take_record(key, value);
            read.ok_or_else(|| LoadError::Unreadable { key: key.to_vec() })?;
            cursor.next()?;
        }
        if state.history.doubts_regions {
            state.regions.doubt_all();
        }
        Ok(state)
    }

    /// The cluster's id in a follower's data; 0 if it has none yet.
    ///
    /// # Errors
    /// [`LoadError`].
    pub fn cluster_id_in(view: &impl ReadView) -> Result<u64, LoadError> {
        let key = [Kind::Cluster as u8];
        let Some(value) = view.get(RECORD_CF, &key)? else { return Ok(0) };
        let record = ClusterRecord::decode(value).map_err(|_| LoadError::Unreadable { key: key.to_vec() })?;
        Ok(record.id)
    }

    /// Takes one record in; `None` if it cannot be read.
    fn take_record(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let (kind, rest) = key.split_first()?;
        match Kind::of(*kind)? {
            Kind::Cluster => self.cluster = Message::decode(value).ok()?,
            Kind::Ids => self.ids = Ids::from_bound(number(value)?),
            Kind::TimestampBound => self.timestamp_bound_ms = number(value)?,
            Kind::Store => {
                let record = StoreRecord::decode(value).ok()?;
                self.stores.insert(record.id(), record);
            }
            Kind::Region => {
                let region = Region::decode(value).ok()?;
                self.regions.take_in(Report { region: region.into(), ..Report::default() }, 0).ok()?;
            }
            Kind::SafePoint => self.safe_point = number(value)?,
            Kind::Holder => insert(&mut self.holders, rest, HolderRecord::decode(value).ok()?)?,
            Kind::Snapshot => insert(&mut self.snapshots, rest, SnapshotRecord::decode(value).ok()?)?,
            Kind::Settings => {
                (self.settings, self.version) = (Settings::decode(value).ok()?, Message::decode(value).ok()?)
            }
            Kind::Value => {
                self.values.insert(Bytes::copy_from_slice(rest), Bytes::copy_from_slice(value));
            }
            Kind::BackupSchedule => self.backup_schedule = Some(Message::decode(value).ok()?),
            Kind::Keyspace => self.keyspaces.insert(KeyspaceMeta::decode(value).ok()?),
            Kind::Recovery => self.recovery = Message::decode(value).ok()?,
            Kind::Restore => self.restore = Message::decode(value).ok()?,
            Kind::Replication => self.replication = Message::decode(value).ok()?,
            Kind::History if rest.is_empty() => self.history = Message::decode(value).ok()?,
            Kind::History if rest == [0] => self.history.lineage.receipts = number(value)?,
            Kind::History => {
                self.store_receipts.insert(StoreId(number(rest)?), Message::decode(value).ok()?);
            }
            Kind::Job => self.jobs.load(Job::decode(value).ok().filter(|it| number(rest) == Some(it.id))?),
            Kind::Event => self.events.push(Event::decode(value).ok().filter(|it| number(rest) == Some(it.sequence))?),
            Kind::SettingChange => insert(&mut self.setting_changes, rest, Event::decode(value).ok()?)?,
            Kind::Metadata => self.metadata.load(rest, value)?,
            Kind::Access => {
                let AccessRecord { revision, enabled } = Message::decode(value).ok()?;
                let access = Arc::make_mut(&mut self.access);
                (access.revision, access.enabled) = (revision, enabled);
            }
            // Records are sorted, so these are, too.
            Kind::Role => Arc::make_mut(&mut self.access).roles.push(Message::decode(value).ok()?),
            Kind::User => Arc::make_mut(&mut self.access).users.push(Message::decode(value).ok()?),
            Kind::Token => Arc::make_mut(&mut self.access).tokens.push(Message::decode(value).ok()?),
        }
        Some(())
    }
}

fn insert<R>(records: &mut BTreeMap<String, R>, name: &[u8], record: R) -> Option<()> {
    records.insert(String::from_utf8(name.to_vec()).ok()?, record);
    Some(())
}

fn number(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}
