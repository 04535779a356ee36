//! Keyspaces: named, numbered parts of the key space, each as if it were a cluster of its own to clients of API V2.
//! The rules are PD's: an id is never given twice, and a keyspace goes from state to state in one order. The default
//! one is always there; a cluster that uses no other has no record of any, so that older programs can read its state.

use std::collections::BTreeMap;
use std::fmt;

use nokv_engine::WriteBatch;
use nokv_proto::accesspb::AccessTable;
use nokv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use nokv_proto::nokvpb::history::Cause;
use nokv_proto::nokvpb::replication_record::Role;

use super::keyspace_bounds::KEYSPACE_ID_MAX;
use super::records::Records;
use super::{MetadataEntries, Refusal, Reply, State};

/// Name of the keyspace that every cluster has, with id 0.
pub const DEFAULT_KEYSPACE: &str = "DEFAULT";
/// The most keyspaces that there ever were: each has up to four regions.
const KEYSPACES_MAX: usize = 10_000;
/// Ids that are skipped, at least, when the cluster may have lost keyspaces.
const LOSS_GAP: u32 = 1 << 10;
/// The same after a restart, which may have been from old disks.
const RESTART_GAP: u32 = 1 << 8;
/// The most characters in a name.
const NAME_MAX: usize = 20;
/// The most bytes of a keyspace's configuration.
const CONFIG_BYTES_MAX: usize = 4 << 10;
/// Whose garbage collection it is; PD's key and value for one safe point for all.
const GC_MANAGEMENT: (&str, &str) = ("gc_management_type", "unified");

/// Names a keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyspaceRef {
    /// By its id.
    Id(u32),
    /// By its name.
    Name(String),
}

/// The keyspaces by id, and their ids by name.
#[derive(Clone, Debug)]
pub(super) struct Keyspaces {
    by_id: BTreeMap<u32, KeyspaceMeta>,
    ids: BTreeMap<String, u32>,
}

impl Default for Keyspaces {
    fn default() -> Self {
        let mut keyspaces = Self { by_id: BTreeMap::new(), ids: BTreeMap::new() };
        keyspaces.insert(default_keyspace());
        keyspaces
    }
}

fn default_keyspace() -> KeyspaceMeta {
    KeyspaceMeta { id: Some(0), name: DEFAULT_KEYSPACE.to_owned(), ..KeyspaceMeta::default() }
}

impl Keyspaces {
    pub(super) fn insert(&mut self, keyspace: KeyspaceMeta) {
        self.ids.insert(keyspace.name.clone(), keyspace.id());
        self.by_id.insert(keyspace.id(), keyspace);
    }

    fn get(&self, keyspace: &KeyspaceRef) -> Option<&KeyspaceMeta> {
        match keyspace {
            KeyspaceRef::Id(id) => self.by_id.get(id),
            KeyspaceRef::Name(name) => self.by_id.get(self.ids.get(name)?),
        }
    }

    /// Those that have a record: all but the default one as it is in every cluster.
    pub(super) fn recorded(&self) -> impl Iterator<Item = &KeyspaceMeta> {
        self.by_id.values().filter(|keyspace| **keyspace != default_keyspace())
    }

    /// Whether a keyspace is there, and not a tombstone.
    pub(super) fn has_keys(&self, id: u32) -> bool {
        self.by_id.get(&id).is_some_and(|keyspace| keyspace.state() != KeyspaceState::Tombstone)
    }
}

impl State {
    /// A keyspace.
    pub fn keyspace(&self, keyspace: &KeyspaceRef) -> Option<&KeyspaceMeta> {
        self.keyspaces.get(keyspace)
    }

    /// The keyspaces from an id on, by id.
    pub fn keyspaces_from(&self, first: u32) -> impl Iterator<Item = &KeyspaceMeta> {
        self.keyspaces.by_id.range(first..).map(|(_, keyspace)| keyspace)
    }

    pub(super) fn create_keyspace(
        &mut self,
        name: String,
        config: BTreeMap<String, String>,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        check_name(&name)?;
        check_config(&config)?;
        if self.keyspaces.ids.contains_key(&name) {
            // A script may create it in both clusters, and the replicator may be faster.
            if self.replication.role() == Role::Standby {
                return self.known_keyspace(&KeyspaceRef::Name(name)).map(Reply::Keyspace);
            }
            return Err(Refusal::KeyspaceExists(name));
        }
        let Some(id) = self.unused_keyspace_id().filter(|_| self.keyspaces.by_id.len() < KEYSPACES_MAX) else {
            return Err(Refusal::Full { what: "keyspaces", count: self.keyspaces.by_id.len() });
        };
        let (state, now_s) = (KeyspaceState::Enabled.into(), seconds(now_ms));
        let (created_at, state_changed_at) = (now_s, now_s);
        let keyspace = KeyspaceMeta { id: Some(id), name, state, created_at, state_changed_at, config };
        self.put_keyspace(keyspace, batch).inspect(|_| self.note_new_keyspace(batch))
    }

    /// The next id that has no grant, and that no keyspace of a lost part of the history had.
    fn unused_keyspace_id(&self) -> Option<u32> {
        let (last, _) = self.keyspaces.by_id.last_key_value()?;
        let gaps = self.histories_since_keyspace().filter_map(|it| match it.cause() {
            Cause::Created => None,
            Cause::Election => Some(RESTART_GAP),
            _ => Some(LOSS_GAP),
        });
        let gap = match self.replication.role() {
            // Release 0.3 replicates no keyspaces, so a script creates them in both clusters and expects the same ids.
            Role::Standby if self.replication.source_history == 0 => None,
            // The next ids are the primary's.
            Role::Standby => Some(LOSS_GAP),
            _ => gaps.max(),
        };
        // The random part separates two histories that continue from the same keyspace.
        let gap = gap.map_or(0, |gap| gap + u32::try_from(self.lineage().current() % u64::from(gap)).unwrap_or(0));
        (last + 1 + gap..=KEYSPACE_ID_MAX).find(|id| {
            let [_, high, middle, low] = id.to_be_bytes();
            !b"rx".iter().any(|&mode| self.has_grant_within(&[mode, high, middle, low]))
        })
    }

    /// True if a grant of some role begins among the keys with this prefix.
    #[doc(hidden)]
    pub fn has_grant_within(&self, prefix: &[u8]) -> bool {
        self.access().roles.iter().flat_map(|role| &role.grants).any(|grant| grant.start.starts_with(prefix))
    }

    pub(super) fn set_keyspace_state(
        &mut self,
        keyspace: &KeyspaceRef,
        to: KeyspaceState,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        let known = self.known_keyspace(keyspace)?;
        if known.id() == 0 {
            return Err(Refusal::Wrong("the state of the default keyspace cannot be changed"));
        }
        let from = known.state();
        if from == to {
            return Ok(Reply::Keyspace(known));
        }
        let allowed = matches!(
            (from, to),
            (KeyspaceState::Enabled, KeyspaceState::Disabled)
                | (KeyspaceState::Disabled, KeyspaceState::Enabled | KeyspaceState::Archived)
                | (KeyspaceState::Archived, KeyspaceState::Tombstone)
        );
        if !allowed {
            return Err(Refusal::KeyspaceStep { name: known.name, from: from.as_str_name(), to: to.as_str_name() });
        }
        self.put_keyspace(KeyspaceMeta { state: to.into(), state_changed_at: seconds(now_ms), ..known }, batch)
    }

    pub(super) fn configure_keyspace(
        &mut self,
        name: String,
        changes: BTreeMap<String, Option<String>>,
        expected: &BTreeMap<String, Option<String>>,
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        let mut keyspace = self.known_keyspace(&KeyspaceRef::Name(name))?;
        if !matches!(keyspace.state(), KeyspaceState::Enabled | KeyspaceState::Disabled) {
            return Err(Refusal::Wrong("the configuration of an archived keyspace cannot be changed"));
        }
        let differs = |(key, value): &(&String, &Option<String>)| keyspace.config.get(*key) != value.as_ref();
        if let Some((key, _)) = expected.iter().find(differs) {
            return Err(Refusal::KeyspaceChanged { name: keyspace.name, key: key.clone() });
        }
        for (key, value) in changes {
            match value {
                Some(value) => keyspace.config.insert(key, value),
                None => keyspace.config.remove(&key),
            };
        }
        check_config(&keyspace.config)?;
        self.put_keyspace(keyspace, batch)
    }

    fn known_keyspace(&self, keyspace: &KeyspaceRef) -> Result<KeyspaceMeta, Refusal> {
        self.keyspace(keyspace).cloned().ok_or_else(|| Refusal::KeyspaceNotFound(keyspace.clone()))
    }

    /// Replaces all keyspaces by checked ones.
    pub(super) fn replace_keyspaces(&mut self, keyspaces: Vec<KeyspaceMeta>, batch: &mut WriteBatch) {
        let (old, mut records) = (std::mem::take(&mut self.keyspaces).by_id, Records(batch));
        keyspaces.into_iter().for_each(|keyspace| self.keyspaces.insert(keyspace));
        let new = &self.keyspaces.by_id;
        old.keys().filter(|id| !new.contains_key(*id)).for_each(|id| records.no_keyspace(*id));
        new.values().filter(|it| old.get(&it.id()) != Some(*it)).for_each(|it| records.keyspace(it));
        self.revision += u64::from(old != *new);
    }

    pub(super) fn put_keyspace(&mut self, keyspace: KeyspaceMeta, batch: &mut WriteBatch) -> Result<Reply, Refusal> {
        let [old, new] = [self.keyspaces.by_id.get(&keyspace.id()), Some(&keyspace)]
            .map(|keyspace| MetadataEntries::of(&AccessTable::default(), keyspace));
        self.check_no_switchover()?;
        self.journal(&old, &new, batch);
        Records(batch).keyspace(&keyspace);
        self.keyspaces.insert(keyspace.clone());
        self.revision += 1;
        Ok(Reply::Keyspace(keyspace))
    }
}

fn check_name(name: &str) -> Result<(), Refusal> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if name.is_empty() || name.len() > NAME_MAX || !name.bytes().all(is_allowed) {
        return Err(Refusal::Wrong("a keyspace name must consist of 1 to 20 letters, digits, hyphens and underscores"));
    }
    Ok(())
}

fn check_config(config: &BTreeMap<String, String>) -> Result<(), Refusal> {
    let (key, only) = GC_MANAGEMENT;
    if config.get(key).is_some_and(|value| value != only) {
        return Err(Refusal::Wrong("per-keyspace safe points are not supported: gc_management_type must be unified"));
    }
    if config.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > CONFIG_BYTES_MAX {
        return Err(Refusal::Wrong("the configuration of a keyspace must not exceed 4 KiB"));
    }
    Ok(())
}

fn seconds(ms: u64) -> i64 {
    i64::try_from(ms / 1_000).unwrap_or(i64::MAX)
}

impl fmt::Display for KeyspaceRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyspaceRef::Id(id) => write!(f, "{id}"),
            KeyspaceRef::Name(name) => write!(f, "{name:?}"),
        }
    }
}
