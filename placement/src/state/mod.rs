//! Durable state of the cluster. One place decides, the leader of placement's region; its decision is a write batch,
//! which that region replicates like any other's.
//!
//! ```text
//!   Command ──▶ decide.rs ──▶ Reply, or Refusal (nothing is changed)
//!                  │
//!                  └──▶ write batch of records ──▶ the region's log ──▶ every replica's engine
//!                                                                          │
//!   State ◀── load.rs ◀── a view of the leader's engine, when it begins to lead
//! ```
//!
//! * `command.rs`, `refusal.rs`: commands, replies, and reasons for a refusal.
//! * `decide.rs`: from a command to the part that knows it: `initialize.rs` (the cluster begins), `stores.rs`,
//!   `drain.rs` (a store leaves), `ids.rs`, `map.rs` (the regions), `safe_points.rs`, `snapshots.rs`, `values.rs`,
//!   `keyspaces.rs`, with `keyspace_bounds.rs`: where the regions of a keyspace begin and end.
//! * `restore.rs`: the unfinished or last restore. `recovery.rs`: the same for recovery from a lost majority.
//! * `replication.rs`: this cluster's part in replication to a standby. `history.rs`: its histories.
//! * `records.rs`: every key and value in bytes. `load.rs`: a state from its records, and records from a state.
//! * `access.rs`: users, roles and tokens. `settings.rs`: settings that administrators may change.
//! * `metadata/`: the changes of users and keyspaces, for a standby and the log backup.
//! * `change_setting.rs`: changing one by its name (`setting_names.rs`) and a text (`setting_values.rs`).
//! * `events.rs`: the event log. `jobs/`: long operations. `log_backup.rs`: the log backup task.
//! * `upgrade.rs`: the cluster version, and what it gates. `backup_schedule.rs`: when backups are made.
//! * `backup_locations.rs`: the identities of backup locations. `store_receipts.rs`: stores on old disks.
//!
//! Invariants: a state read from its records is the state that wrote them; a refused command writes nothing; nothing
//! here looks at a clock. The caller answers a command when its batch is applied, and not before: a leader whose batch
//! fails throws its state away and reads it again when it leads again.

mod access;
mod backup_locations;
mod backup_schedule;
mod change_setting;
mod command;
mod decide;
mod drain;
mod events;
mod history;
mod ids;
mod initialize;
mod jobs;
mod keyspace_bounds;
mod keyspaces;
mod load;
mod log_backup;
mod map;
mod metadata;
mod records;
mod recovery;
mod refusal;
mod replication;
mod restore;
mod safe_points;
mod setting_names;
mod setting_values;
mod settings;
mod snapshots;
mod store_receipts;
mod stores;
mod upgrade;
mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nokv_proto::accesspb::AccessTable;
use nokv_proto::metapb::StoreState;
use nokv_proto::nokvpb::{Event, ReplicationRecord, RestoreJob};
use nokv_raftstore::StoreId;

pub use change_setting::{DEFAULT_VALUE, InvalidSetting};
pub use command::{Command, Reply};
pub use events::{EVENTS_MAX, EventKind};
pub use ids::IDS_MAX;
#[doc(hidden)]
pub use jobs::{AUTOMATIC_HOLD, JobRefusal, Ownership, SCHEDULE_HOLD, backup_hold, job_failpoints, recent_ms};
pub use keyspace_bounds::{KEYSPACE_ID_MAX, keyspace_bounds};
pub use keyspaces::{DEFAULT_KEYSPACE, KeyspaceRef};
pub use load::LoadError;
#[doc(hidden)]
pub use log_backup::LOG_BACKUP_KEYS;
#[doc(hidden)]
pub use metadata::MetadataEntries;
pub use records::{AccessRecord, ClusterRecord, HolderRecord, RECORD_CF, SnapshotRecord, StoreRecord};
pub use recovery::RecoveryChange;
pub use refusal::Refusal;
pub use replication::{RECOVERED_STANDBY_IS_COMPLETE, ReplicationRefusal, implied_mark, replication_lag_ms};
pub use restore::RestoreChange;
pub use safe_points::{ServiceSafePoint, seconds_left};
pub use settings::Settings;
pub use stores::VERSION_MAJOR;
pub use upgrade::UpgradeRefusal;

use crate::regions::RegionMap;
use ids::Ids;
use keyspaces::Keyspaces;

/// State of placement. The map's figures (leaders, sizes, flows) are what heartbeats reported; all else is kept.
#[derive(Clone, Debug, Default)]
pub struct State {
    cluster: ClusterRecord,
    ids: Ids,
    timestamp_bound_ms: u64,
    stores: BTreeMap<StoreId, StoreRecord>,
    regions: RegionMap,
    safe_point: u64,
    holders: BTreeMap<String, HolderRecord>,
    snapshots: BTreeMap<String, SnapshotRecord>,
    settings: Settings,
    /// The last change of each setting, by its name.
    setting_changes: BTreeMap<String, Event>,
    events: events::Events,
    version: records::VersionRecord,
    values: BTreeMap<Bytes, Bytes>,
    keyspaces: Keyspaces,
    recovery: nokv_proto::nokvpb::FenceRecord,
    restore: RestoreJob,
    replication: ReplicationRecord,
    access: Arc<AccessTable>,
    metadata: metadata::MetadataState,
    backup_schedule: Option<nokv_proto::nokvpb::BackupSchedule>,
    jobs: jobs::Jobs,
    history: history::HistoryRecord,
    store_receipts: BTreeMap<StoreId, store_receipts::StoreReceipts>,
    revision: u64,
}

impl State {
    /// The cluster's id; 0 until it is initialized.
    pub fn cluster_id(&self) -> u64 {
        self.cluster.id
    }

    /// True if the cluster has its first store and region.
    pub fn is_bootstrapped(&self) -> bool {
        self.cluster.bootstrapped
    }

    /// No timestamp whose physical part is this or more has been handed out, in milliseconds.
    pub fn timestamp_bound_ms(&self) -> u64 {
        self.timestamp_bound_ms
    }

    /// Every store that ever was, by id.
    pub fn stores(&self) -> impl Iterator<Item = &StoreRecord> {
        self.stores.values()
    }

    /// Number of stores that ever were.
    pub(crate) fn store_count(&self) -> usize {
        self.stores.len()
    }

    /// A store.
    pub fn store(&self, id: StoreId) -> Option<&StoreRecord> {
        self.stores.get(&id)
    }

    /// The stores that are neither being removed nor tombstones.
    pub fn stores_up(&self) -> impl Iterator<Item = &StoreRecord> {
        self.stores().filter(|record| record.state() == StoreState::Up)
    }

    /// The number of replicas that the configuration requires of every region. This is the setting `replicas`, except
    /// that its default requires no more replicas than there are stores: a single node is an ordinary cluster.
    pub fn wanted_replicas(&self) -> usize {
        let replicas = usize::try_from(self.settings.replicas).unwrap_or(usize::MAX);
        let is_default = self.settings.replicas == Settings::initial().replicas;
        if is_default { self.stores_up().take(replicas).count() } else { replicas }
    }

    /// The map.
    pub fn regions(&self) -> &RegionMap {
        &self.regions
    }

    /// The safe point: versions that no read at or above this timestamp needs may be removed.
    pub fn safe_point(&self) -> u64 {
        self.safe_point
    }

    /// Holders of the safe point, by name, expired ones included.
    pub fn holders(&self) -> &BTreeMap<String, HolderRecord> {
        &self.holders
    }

    /// The named snapshots.
    pub fn snapshots(&self) -> &BTreeMap<String, SnapshotRecord> {
        &self.snapshots
    }

    /// Settings that administrators may change.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// A value that a client keeps here, with etcd's calls.
    pub fn value(&self, key: &[u8]) -> Option<&Bytes> {
        self.values.get(key)
    }

    /// Number of changes of keyspaces and clients' values since this state was read: who watches them compares it.
    pub fn revision(&self) -> u64 {
        self.revision
    }
}
