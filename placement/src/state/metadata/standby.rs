//! The metadata of a standby: the primary's entries, which follow the primary, and its own, which stay.
//! One record lists the primary's keys, so that an entry which the primary no longer has is told from an own one.
//!
//! A cluster that becomes the standby of a new peer keeps its own entries, but of an earlier primary's entries only the
//! administrators. After a switchover it has no own entries. A former primary that rejoins keeps the entries that the
//! peer never received; of the entries created after the clusters diverged, it keeps only the replicator's user.

use std::collections::BTreeSet;

use bytes::Bytes;
use nokv_access::{Caller, Right, Rules};
use nokv_engine::WriteBatch;
use nokv_proto::accesspb::AccessTable;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::keyspacepb::KeyspaceMeta;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::{ApplyMetadataRequest, ApplyMetadataResponse, MetadataSnapshot, ReplicationRecord};
use nokv_proto::version::Feature;
use prost::Message;

use super::entries::{MetadataEntries, describe, key, kind_of};
use super::merge::{merge, of_administrators};
use crate::state::access::TABLE_BYTES_MAX;
use crate::state::records::{Kind, Records};
use crate::state::{Refusal, State};

const INVALID: &str = "the primary's users and keyspaces are invalid, or from a newer version";

/// What a standby has of its primary's metadata.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Received {
    /// The cluster from which metadata was last applied.
    #[prost(fixed64, tag = "1")]
    pub(super) from: u64,
    /// Its timestamp; 0 if none was applied since this cluster became a standby.
    #[prost(uint64, tag = "2")]
    timestamp: u64,
    /// The entries that are not its own, in order.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    keys: Vec<Bytes>,
    /// Of a former primary: further ones, if its standby has received metadata at all.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    sent: Vec<Bytes>,
    /// Its keys were deleted, and its own grants on them are not dropped yet.
    #[prost(bool, tag = "5")]
    is_erased: bool,
    /// The revision of the table in which replication enabled access control.
    #[prost(uint64, tag = "6")]
    enabled_at: u64,
    /// Of a former primary: administrators' entries from after the clusters diverged. Only the replicator's stay.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    late: Vec<Bytes>,
}

impl Received {
    fn has(&self, key: &Bytes) -> bool {
        self.keys.binary_search(key).is_ok()
    }
}

#[doc(hidden)]
impl State {
    /// Makes the metadata that of the primary, besides this standby's own entries. `unprotected` is the reason why
    /// access control cannot be enabled, if there is one.
    ///
    /// # Errors
    /// The reason for a refusal; nothing was changed.
    pub fn apply_metadata(
        &mut self,
        request: &ApplyMetadataRequest,
        (caller, unprotected): (&Caller, Option<&str>),
        batch: &mut WriteBatch,
    ) -> Result<ApplyMetadataResponse, String> {
        let metadata = request.metadata.as_ref().ok_or(INVALID)?;
        let snapshot = metadata.snapshot.as_ref().ok_or(INVALID)?;
        let primary = MetadataEntries::from_wire(&snapshot.entries);
        let enables = primary.0.contains_key(&key(Kind::Access, "")) && !self.access.enabled;
        self.cluster_version().require(Feature::Histories).map_err(|why| why.to_string())?;
        let mut response = ApplyMetadataResponse::default();
        let link = &self.replication;
        let follows = (link.role(), link.peer_cluster_id) == (Role::Standby, metadata.cluster_id);
        let received = if follows { self.metadata.received.clone() } else { Received::default() };
        response.stale =
            !(request.dry_run || follows && link.epoch == request.epoch && link.phase() != Phase::Promoting);
        response.later_ts = if received.timestamp > metadata.timestamp { received.timestamp } else { 0 };
        if response.stale || response.later_ts != 0 {
            return Ok(response);
        }
        if let Some(why) = unprotected.filter(|_| enables) {
            return Err(format!("the other cluster has access control, and this one cannot enable it: {why}"));
        }
        let old = self.metadata_at(u64::MAX);
        let removals = metadata.changes.iter().filter(|it| it.value.is_none() && it.timestamp > received.timestamp);
        let dropped: BTreeSet<Bytes> = removals.map(|it| it.key.clone()).collect();
        let own = self.own_entries(old.clone(), &received, &dropped, snapshot, caller);
        let mut new = merge(&own, &primary, &dropped, received.is_erased).ok_or(INVALID)?;
        response.differences = old.differences(&new).map(describe).collect();
        response.removed = old.0.iter().filter(|(key, _)| !new.0.contains_key(*key)).map(describe).collect();
        response.own = new.0.iter().filter(|(key, _)| !primary.0.contains_key(*key)).map(describe).collect();
        let name_there = |id: u32| {
            Some(KeyspaceMeta::decode(primary.0.get(&key(Kind::Keyspace, id.to_be_bytes()))?.clone()).ok()?.name)
        };
        let other = self.keyspaces_from(1).find(|it| name_there(it.id()).as_ref() != Some(&it.name));
        response.other_keyspace = other.map(|it| it.name.clone()).unwrap_or_default();
        // A token that was revoked here stays revoked.
        new.0.retain(|key, _| kind_of(key) != Some(Kind::Token) || old.0.contains_key(key) || !received.has(key));
        let (table, keyspaces) = new.decode().ok_or(INVALID)?;
        check_table(&table, caller)?;
        if request.dry_run {
            return Ok(response);
        }
        self.journal(&old, &new, batch);
        let table = AccessTable { revision: self.access.revision, ..table };
        if table != *self.access {
            self.replace_access(AccessTable { revision: table.revision + 1, ..table }, batch);
        }
        self.replace_keyspaces(keyspaces, batch);
        let enabled_at = if enables { self.access.revision } else { received.enabled_at };
        let (from, timestamp, keys) = (metadata.cluster_id, metadata.timestamp, primary.0.into_keys().collect());
        self.put_received(Received { from, timestamp, keys, enabled_at, ..Received::default() }, batch);
        Ok(response)
    }

    /// A store whose table has a lower revision does not know that replication has enabled access control.
    pub fn access_enabled_at(&self) -> u64 {
        self.metadata.received.enabled_at
    }

    /// Leaves out of `all` what came from the primary, also by `nokv auth import`.
    fn own_entries(
        &self,
        mut all: MetadataEntries,
        received: &Received,
        dropped: &BTreeSet<Bytes>,
        snapshot: &MetadataSnapshot,
        caller: &Caller,
    ) -> MetadataEntries {
        let sent = received.sent.iter().filter(|_| snapshot.received_from == self.cluster_id());
        for key in received.keys.iter().chain(sent).chain(&snapshot.revoked).chain(dropped) {
            all.0.remove(key);
        }
        if !received.late.is_empty() {
            let needed = of_administrators(&self.access, |user| matches!(caller, Caller::User(name) if name == user));
            received.late.iter().filter(|key| !needed.contains(*key)).for_each(|key| drop(all.0.remove(key)));
        }
        all
    }

    /// If the next record, `new`, makes this cluster a standby, decides which entries remain its own.
    pub(in crate::state) fn prepare_metadata(&mut self, new: &ReplicationRecord, batch: &mut WriteBatch) {
        let (old, before) = (&self.replication, &self.metadata.received);
        let is_erased = old.link_id != new.link_id;
        let rejoins = new.phase() == Phase::Rejoining && old.phase() != Phase::Rejoining;
        let begins = new.role() == Role::Standby && (old.role() != Role::Standby || is_erased || rejoins);
        if !begins || !self.cluster_version().enables(Feature::Histories) {
            return;
        }
        let now = self.metadata_at(u64::MAX);
        let mut received = Received { from: before.from, is_erased, ..Received::default() };
        let mut keys = BTreeSet::new();
        if old.peer_cluster_id == new.peer_cluster_id {
            keys.extend(before.keys.iter().filter(|key| now.0.contains_key(*key)).cloned());
            received.sent.clone_from(&before.sent);
            received.late.clone_from(&before.late);
            if old.role() != Role::Standby {
                let shared_ts = if is_erased { old.resolved_ts } else { new.switch_ts };
                let (shared, spared) =
                    (self.metadata_at(shared_ts.max(old.promoted_ts)), of_administrators(&self.access, |_| true));
                keys.extend(now.0.into_keys().filter(|key| !shared.0.contains_key(key) && !spared.contains(key)));
                received.late.extend(spared.into_iter().filter(|key| !shared.0.contains_key(key)));
                // Otherwise the peer has not followed this cluster since its promotion.
                if shared_ts > old.promoted_ts {
                    received.sent = shared.0.into_keys().collect();
                }
            }
        } else if old.role() == Role::Standby {
            let spared = of_administrators(&self.access, |_| true);
            keys.extend(before.keys.iter().filter(|key| !spared.contains(*key)).cloned());
        }
        self.put_received(Received { keys: keys.into_iter().collect(), ..received }, batch);
    }

    /// Writes the record for a salvaged standby. It lists no tokens: those that were lost would count as revoked.
    pub(in crate::state) fn salvage_received(&self, batch: &mut WriteBatch) {
        let mut received = Received { enabled_at: 0, ..self.metadata.received.clone() };
        received.keys.retain(|key| kind_of(key) != Some(Kind::Token));
        Records(batch).metadata(&[], Some(&received).filter(|it| **it != Received::default()));
    }

    /// Keeps a change on a standby away from the primary's entries. Any token can be revoked.
    pub(in crate::state) fn restrict_on_standby(&self, change: &mut Change) -> Result<(), Refusal> {
        let is_standby = self.replication.role() == Role::Standby;
        let is_replicated = |kind, name: &[u8]| is_standby && self.metadata.received.has(&key(kind, name));
        let is_refused = match change {
            Change::PutRole(role) => {
                is_replicated(Kind::Role, role.name.as_bytes()) && !self.access.roles.contains(role)
            }
            Change::PutUser(user) => {
                is_replicated(Kind::User, user.name.as_bytes()) && !self.access.users.contains(user)
            }
            Change::DropRole(name) => is_replicated(Kind::Role, name.as_bytes()),
            Change::DropUser(name) => is_replicated(Kind::User, name.as_bytes()),
            Change::Enable(enabled) => !*enabled && is_replicated(Kind::Access, &[]),
            Change::NewToken(_) | Change::RevokeToken(_) => false,
            Change::PutAll(table) => {
                table.roles.retain(|it| !is_replicated(Kind::Role, it.name.as_bytes()));
                table.users.retain(|it| !is_replicated(Kind::User, it.name.as_bytes()));
                table.tokens.retain(|it| !is_replicated(Kind::Token, &it.hash));
                false
            }
        };
        if is_refused {
            return Err(Refusal::Wrong("this cluster is a standby, and this is replicated; change it on the primary"));
        }
        Ok(())
    }

    fn put_received(&mut self, received: Received, batch: &mut WriteBatch) {
        if received != self.metadata.received {
            Records(batch).metadata(&[], Some(&received).filter(|it| **it != Received::default()));
            self.metadata.received = received;
        }
    }
}

/// Checks that nodes can use `table`, and that `caller` is an administrator in it.
fn check_table(table: &AccessTable, caller: &Caller) -> Result<(), String> {
    let rules = Rules::compile(table).map_err(|error| format!("{INVALID}: {error}"))?;
    if table.encoded_len() > TABLE_BYTES_MAX {
        return Err(format!("with those of the other cluster, {}", Refusal::AccessFull));
    }
    match caller {
        Caller::Unknown if table.enabled => Err(Refusal::CallerUnknown.to_string()),
        Caller::User(name) if table.enabled && !rules.user(name).is_some_and(|it| it.has(Right::Admin)) => {
            Err(format!(
                "with the other cluster's users, access control would lock user {name:?} out of this one; \
                 connect as a user that has the right `admin` there, or that exists only here"
            ))
        }
        _ => Ok(()),
    }
}
