//! Every key and value of placement's state, byte by byte: the format on disk and in the log.
//!
//! ```text
//!   01                    the cluster           ClusterRecord
//!   02                    ids below this are taken                   u64be
//!   03                    timestamps below this may be handed out    u64be, milliseconds
//!   04 · store u64be      a store               StoreRecord
//!   05 · region u64be     a region              metapb.Region
//!   06                    the safe point        u64be
//!   07 · name             a holder of it        HolderRecord
//!   08 · name             a named snapshot      SnapshotRecord
//!   09                    settings              Settings and VersionRecord, as one message
//!   0a · key              a client's value      its bytes
//!   0b · id u32be         a keyspace            keyspacepb.KeyspaceMeta
//!   0c                    of permissions        AccessRecord
//!   0d · name             a role                accesspb.Role
//!   0e · name             a user                accesspb.User
//!   0f · name             a token               accesspb.Token
//!   11                    the last recovery     nokvpb.FenceRecord
//!   12                    the last restore      nokvpb.RestoreJob
//!   13 · sequence u64be   an event              nokvpb.Event
//!   14 · name             a setting's last change                    nokvpb.Event
//!   15                    replication           nokvpb.ReplicationRecord
//!   16 · id u64be         a job                 nokvpb.Job
//!   17                    the histories         HistoryRecord
//!   17 · 00               their receipts        u64be
//!   17 · store u64be      those of a store      StoreReceipts
//!   18                    what a standby has received                Received
//!   18 · number u64be     a user or keyspace before a change         nokvpb.MetadataEntry
//! ```
//!
//! The first byte is kind and format: another format of one kind takes another byte. Records are protobuf.

use bytes::Bytes;
use nokv_engine::{Cf, WriteBatch};
use nokv_proto::accesspb::{Role, Token, User};
use nokv_proto::keyspacepb::KeyspaceMeta;
use nokv_proto::metapb::{Region, Store, StoreState};
use nokv_proto::nokvpb::{Event, FenceRecord, Job, ReplicationRecord, RestoreJob};
use nokv_proto::version::Feature;
use nokv_raftstore::{RegionId, StoreId};
use prost::Message;

use super::history::HistoryRecord;
use super::{Settings, State};

/// The column family of the records. Placement's region has an engine of its own, so they meet nobody's keys.
pub const RECORD_CF: Cf = Cf::Raw;

/// The kinds of record: a key's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    Cluster = 1,
    Ids = 2,
    TimestampBound = 3,
    Store = 4,
    Region = 5,
    SafePoint = 6,
    Holder = 7,
    Snapshot = 8,
    Settings = 9,
    Value = 10,
    Keyspace = 11,
    Access = 12,
    Role = 13,
    User = 14,
    Token = 15,
    BackupSchedule = 0x10,
    Recovery = 0x11,
    Restore = 0x12,
    Event = 0x13,
    SettingChange = 0x14,
    Replication = 0x15,
    Job = 0x16,
    History = 0x17,
    Metadata = 0x18,
}

impl Kind {
    /// The feature that a record of this kind needs. A node that finds an unknown kind cannot lead placement.
    pub(super) fn feature(self) -> Feature {
        match self {
            Kind::Cluster
            | Kind::Ids
            | Kind::TimestampBound
            | Kind::Store
            | Kind::Region
            | Kind::SafePoint
            | Kind::Holder
            | Kind::Snapshot
            | Kind::Settings
            | Kind::Value
            | Kind::Keyspace
            | Kind::Access
            | Kind::Role
            | Kind::User
            | Kind::Token => Feature::Base,
            Kind::BackupSchedule => Feature::Backup,
            Kind::Recovery => Feature::Recovery,
            Kind::Restore => Feature::Restore,
            Kind::Event | Kind::SettingChange => Feature::Events,
            Kind::Replication => Feature::Standby,
            Kind::Job => Feature::Jobs,
            Kind::History => Feature::Histories,
            Kind::Metadata => Feature::Histories,
        }
    }

    pub(super) fn of(byte: u8) -> Option<Kind> {
        const ALL: &[Kind] = &[
            Kind::Cluster,
            Kind::Ids,
            Kind::TimestampBound,
            Kind::Store,
            Kind::Region,
            Kind::SafePoint,
            Kind::Holder,
            Kind::Snapshot,
            Kind::Settings,
            Kind::Value,
            Kind::Keyspace,
            Kind::Access,
            Kind::Role,
            Kind::User,
            Kind::Token,
            Kind::BackupSchedule,
            Kind::Recovery,
            Kind::Restore,
            Kind::Event,
            Kind::SettingChange,
            Kind::Replication,
            Kind::Job,
            Kind::History,
            Kind::Metadata,
        ];
        ALL.iter().copied().find(|kind| *kind as u8 == byte)
    }
}

/// The cluster.
#[derive(Clone, PartialEq, Message)]
pub struct ClusterRecord {
    /// Its id; 0 = it is not initialized.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// True if it has its first store and region.
    #[prost(bool, tag = "2")]
    pub bootstrapped: bool,
}

/// Further fields of the settings record. They are not in [`Settings`], so that changing a setting cannot change them.
#[derive(Clone, PartialEq, Message)]
pub(super) struct VersionRecord {
    /// The cluster version, as `Version::to_number` gives it; absent = 0.2.
    #[prost(uint32, tag = "18")]
    pub(super) number: u32,
    /// See [`State::finishes_automatically`]. A leader of release 0.2 may drop it; it must be false then anyway.
    #[prost(bool, tag = "19")]
    pub(super) is_automatic: bool,
}

/// A store.
#[derive(Clone, PartialEq, Message)]
pub struct StoreRecord {
    /// Its id, address, labels and version.
    #[prost(message, required, tag = "1")]
    pub store: Store,
    /// Id of its data directory; 0 = none was given.
    #[prost(fixed64, tag = "2")]
    pub directory: u64,
    /// Number of its peers when its removal began; progress is measured from there.
    #[prost(uint64, tag = "3")]
    pub drained_from: u64,
    /// True if it is being removed because it was disconnected and another came to its address, not because an
    /// administrator asked for it: if it comes back, it stays.
    #[prost(bool, tag = "4")]
    pub replaced: bool,
}

impl StoreRecord {
    /// Its id.
    pub fn id(&self) -> StoreId {
        StoreId(self.store.id)
    }

    /// State of the store: up, being removed or a tombstone.
    pub fn state(&self) -> StoreState {
        self.store.state()
    }

    /// The value of its label `key`.
    pub fn label(&self, key: &str) -> Option<&str> {
        self.store.labels.iter().find(|label| label.key == key).map(|label| label.value.as_str())
    }
}

/// Holder of the safe point: old versions are kept for it.
#[derive(Clone, PartialEq, Message)]
pub struct HolderRecord {
    /// It reads at this timestamp and later.
    #[prost(uint64, tag = "1")]
    pub safe_point: u64,
    /// Time at which it expires, in milliseconds since 1970; `u64::MAX` = never.
    #[prost(uint64, tag = "2")]
    pub until_ms: u64,
}

/// The whole key space as of a timestamp.
#[derive(Clone, PartialEq, Message)]
pub struct SnapshotRecord {
    /// The timestamp.
    #[prost(uint64, tag = "1")]
    pub timestamp: u64,
    /// Time of its creation, in milliseconds since 1970; for people.
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
}

/// Users, roles and tokens as a whole.
#[derive(Clone, PartialEq, Message)]
pub struct AccessRecord {
    /// Number of their changes.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// True if permissions count.
    #[prost(bool, tag = "2")]
    pub enabled: bool,
}

/// Writes records into a batch.
pub(super) struct Records<'a>(pub(super) &'a mut WriteBatch);

impl Records<'_> {
    pub(super) fn cluster(&mut self, record: &ClusterRecord) {
        self.put(Kind::Cluster, &[], &record.encode_to_vec());
    }

    pub(super) fn id_bound(&mut self, bound: u64) {
        self.put(Kind::Ids, &[], &bound.to_be_bytes());
    }

    pub(super) fn timestamp_bound(&mut self, bound_ms: u64) {
        self.put(Kind::TimestampBound, &[], &bound_ms.to_be_bytes());
    }

    pub(super) fn store(&mut self, record: &StoreRecord) {
        self.put(Kind::Store, &record.store.id.to_be_bytes(), &record.encode_to_vec());
    }

    pub(super) fn region(&mut self, region: &Region) {
        self.put(Kind::Region, &region.id.to_be_bytes(), &region.encode_to_vec());
    }

    pub(super) fn no_region(&mut self, id: RegionId) {
        self.0.delete(RECORD_CF, &key(Kind::Region, &id.0.to_be_bytes()));
    }

    pub(super) fn safe_point(&mut self, safe_point: u64) {
        self.put(Kind::SafePoint, &[], &safe_point.to_be_bytes());
    }

    pub(super) fn holder(&mut self, name: &str, record: Option<&HolderRecord>) {
        self.put_or_delete(Kind::Holder, name, record);
    }

    pub(super) fn snapshot(&mut self, name: &str, record: Option<&SnapshotRecord>) {
        self.put_or_delete(Kind::Snapshot, name, record);
    }

    pub(super) fn settings(&mut self, settings: &Settings, version: &VersionRecord) {
        self.put(Kind::Settings, &[], &[settings.encode_to_vec(), version.encode_to_vec()].concat());
    }

    pub(super) fn value(&mut self, name: &Bytes, value: Option<&Bytes>) {
        match value {
            Some(value) => self.put(Kind::Value, name, value),
            None => self.0.delete(RECORD_CF, &key(Kind::Value, name)),
        }
    }

    pub(super) fn keyspace(&mut self, keyspace: &KeyspaceMeta) {
        self.put(Kind::Keyspace, &keyspace.id().to_be_bytes(), &keyspace.encode_to_vec());
    }

    pub(super) fn no_keyspace(&mut self, id: u32) {
        self.0.delete(RECORD_CF, &key(Kind::Keyspace, &id.to_be_bytes()));
    }

    pub(super) fn metadata(&mut self, rest: &[u8], record: Option<&impl Message>) {
        match record {
            Some(record) => self.put(Kind::Metadata, rest, &record.encode_to_vec()),
            None => self.0.delete(RECORD_CF, &key(Kind::Metadata, rest)),
        }
    }

    pub(super) fn restore(&mut self, job: &RestoreJob) {
        self.put(Kind::Restore, &[], &job.encode_to_vec());
    }

    pub(super) fn replication(&mut self, record: &ReplicationRecord) {
        self.put(Kind::Replication, &[], &record.encode_to_vec());
    }

    pub(super) fn history(&mut self, record: &HistoryRecord) {
        self.put(Kind::History, &[], &record.encode_to_vec());
    }

    pub(super) fn receipts(&mut self, count: u64) {
        self.put(Kind::History, &[0], &count.to_be_bytes());
    }

    pub(super) fn store_receipts(&mut self, store: u64, record: &super::store_receipts::StoreReceipts) {
        self.put(Kind::History, &store.to_be_bytes(), &record.encode_to_vec());
    }

    pub(super) fn recovery(&mut self, record: &FenceRecord) {
        self.put(Kind::Recovery, &[], &record.encode_to_vec());
    }

    pub(super) fn access(&mut self, record: &AccessRecord) {
        self.put(Kind::Access, &[], &record.encode_to_vec());
    }

    pub(super) fn role(&mut self, name: &str, record: Option<&Role>) {
        self.put_or_delete(Kind::Role, name, record);
    }

    pub(super) fn user(&mut self, name: &str, record: Option<&User>) {
        self.put_or_delete(Kind::User, name, record);
    }

    pub(super) fn token(&mut self, name: &str, record: Option<&Token>) {
        self.put_or_delete(Kind::Token, name, record);
    }

    pub(super) fn backup_schedule(&mut self, record: Option<&nokv_proto::nokvpb::BackupSchedule>) {
        self.put_or_delete(Kind::BackupSchedule, "", record);
    }

    pub(super) fn event(&mut self, sequence: u64, event: Option<&Event>) {
        match event {
            Some(event) => self.put(Kind::Event, &sequence.to_be_bytes(), &event.encode_to_vec()),
            None => self.0.delete(RECORD_CF, &key(Kind::Event, &sequence.to_be_bytes())),
        }
    }

    pub(super) fn job(&mut self, id: u64, job: Option<&Job>) {
        match job {
            Some(job) => self.put(Kind::Job, &id.to_be_bytes(), &job.encode_to_vec()),
            None => self.0.delete(RECORD_CF, &key(Kind::Job, &id.to_be_bytes())),
        }
    }

    pub(super) fn setting_change(&mut self, name: &str, event: &Event) {
        self.put(Kind::SettingChange, name.as_bytes(), &event.encode_to_vec());
    }

    fn put_or_delete(&mut self, kind: Kind, name: &str, record: Option<&impl Message>) {
        match record {
            Some(record) => self.put(kind, name.as_bytes(), &record.encode_to_vec()),
            None => self.0.delete(RECORD_CF, &key(kind, name.as_bytes())),
        }
    }

    fn put(&mut self, kind: Kind, rest: &[u8], value: &[u8]) {
        self.0.put(RECORD_CF, &key(kind, rest), value);
    }
}

fn key(kind: Kind, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(kind as u8);
    key.extend_from_slice(rest);
    key
}

impl State {
    /// Every record of this state.
    pub fn records(&self) -> WriteBatch {
        let mut batch = WriteBatch::new();
        let mut records = Records(&mut batch);
        if self.cluster.id == 0 {
            return batch;
        }
        records.cluster(&self.cluster);
        records.id_bound(self.ids.bound());
        records.settings(&self.settings, &self.version);
        if self.timestamp_bound_ms != 0 {
            records.timestamp_bound(self.timestamp_bound_ms);
        }
        self.stores.values().for_each(|record| records.store(record));
        self.regions.iter().for_each(|info| records.region(&info.region));
        if self.safe_point != 0 {
            records.safe_point(self.safe_point);
        }
        self.holders.iter().for_each(|(name, record)| records.holder(name, Some(record)));
        self.snapshots.iter().for_each(|(name, record)| records.snapshot(name, Some(record)));
        self.values.iter().for_each(|(name, value)| records.value(name, Some(value)));
        self.keyspaces.recorded().for_each(|keyspace| records.keyspace(keyspace));
        self.backup_schedule.iter().for_each(|schedule| records.backup_schedule(Some(schedule)));
        if self.recovery.fence.is_some() {
            records.recovery(&self.recovery);
        }
        if self.restore.id != 0 {
            records.restore(&self.restore);
        }
        if self.replication.revision != 0 {
            records.replication(&self.replication);
        }
        if self.lineage().current() != 0 {
            records.history(&self.history);
        }
        self.jobs().filter(|_| self.stores_jobs()).for_each(|job| records.job(job.id, Some(job)));
        self.events().for_each(|event| records.event(event.sequence, Some(event)));
        self.setting_changes.iter().for_each(|(name, event)| records.setting_change(name, event));
        self.metadata.store(&mut records);
        let access = &self.access;
        if access.revision != 0 {
            records.access(&AccessRecord { revision: access.revision, enabled: access.enabled });
        }
        access.roles.iter().for_each(|role| records.role(&role.name, Some(role)));
        access.users.iter().for_each(|user| records.user(&user.name, Some(user)));
        access.tokens.iter().for_each(|token| records.token(&token.name, Some(token)));
        batch
    }
}

#[cfg(test)]
#[path = "records_tests.rs"]
mod tests;
