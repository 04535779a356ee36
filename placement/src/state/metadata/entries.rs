//! Metadata as one map, in which it is compared, journaled and sent.
//!
//! ```text
//!   0b · id u32be   keyspacepb.KeyspaceMeta        0d · name   accesspb.Role
//!   0c              access control is enabled      0e · name   accesspb.User
//!                                                  0f · hash   accesspb.Token
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_proto::accesspb::{AccessTable, Token};
use nokv_proto::keyspacepb::KeyspaceMeta;
use nokv_proto::nokvpb::MetadataEntry;
use prost::Message;

use crate::state::KEYSPACE_ID_MAX;
use crate::state::records::Kind;

/// A cluster's metadata at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataEntries(pub(super) BTreeMap<Bytes, Bytes>);

pub(super) fn key(kind: Kind, name: impl AsRef<[u8]>) -> Bytes {
    [&[kind as u8], name.as_ref()].concat().into()
}

pub(super) fn kind_of(key: &[u8]) -> Option<Kind> {
    Kind::of(*key.first()?)
}

impl MetadataEntries {
    /// The entries of a table and of keyspaces.
    pub fn of<'a>(access: &AccessTable, keyspaces: impl IntoIterator<Item = &'a KeyspaceMeta>) -> Self {
        let keyspaces =
            keyspaces.into_iter().map(|it| (key(Kind::Keyspace, it.id().to_be_bytes()), it.encode_to_vec()));
        let entries = keyspaces
            .chain(access.enabled.then(|| (key(Kind::Access, ""), Vec::new())))
            .chain(access.roles.iter().map(|it| (key(Kind::Role, &it.name), it.encode_to_vec())))
            .chain(access.users.iter().map(|it| (key(Kind::User, &it.name), it.encode_to_vec())))
            .chain(access.tokens.iter().map(|it| (key(Kind::Token, &it.hash), it.encode_to_vec())));
        Self(entries.map(|(key, value)| (key, value.into())).collect())
    }

    /// True if `entry` is a user, a role or a token.
    pub fn is_of_users(entry: &MetadataEntry) -> bool {
        matches!(kind_of(&entry.key), Some(Kind::Role | Kind::User | Kind::Token))
    }

    /// The entries of a snapshot.
    pub fn from_wire(entries: &[MetadataEntry]) -> Self {
        Self(entries.iter().filter_map(|it| Some((it.key.clone(), it.value.clone()?))).collect())
    }

    pub(super) fn into_wire(self) -> Vec<MetadataEntry> {
        self.0.into_iter().map(|(key, value)| MetadataEntry { key, value: Some(value), timestamp: 0 }).collect()
    }

    /// Makes a change, and returns the previous value.
    pub fn apply(&mut self, change: &MetadataEntry) -> Option<Bytes> {
        match &change.value {
            Some(value) => self.0.insert(change.key.clone(), value.clone()),
            None => self.0.remove(&change.key),
        }
    }

    /// The table, without a revision, and the keyspaces. `None` if an entry is unknown, or is not what its key says.
    pub fn decode(&self) -> Option<(AccessTable, Vec<KeyspaceMeta>)> {
        let (mut access, mut keyspaces) = (AccessTable::default(), Vec::new());
        for (key, value) in &self.0 {
            let value = value.as_ref();
            match kind_of(key)? {
                Kind::Keyspace => {
                    keyspaces.push(KeyspaceMeta::decode(value).ok().filter(|it| it.id() <= KEYSPACE_ID_MAX)?);
                }
                Kind::Access => access.enabled = true,
                Kind::Role => access.roles.push(Message::decode(value).ok()?),
                Kind::User => access.users.push(Message::decode(value).ok()?),
                Kind::Token => access.tokens.push(Message::decode(value).ok()?),
                _ => return None,
            }
        }
        access.tokens.sort_by(|one, other| one.name.cmp(&other.name));
        (Self::of(&access, &keyspaces) == *self).then_some((access, keyspaces))
    }

    /// The entries that differ in `other`, each with its value here or else there.
    pub(super) fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> {
        let changed = self.0.iter().filter(|(key, value)| other.0.get(*key) != Some(*value));
        changed.chain(other.0.iter().filter(|(key, _)| !self.0.contains_key(*key)))
    }
}

/// Names an entry for people.
pub(super) fn describe((key, value): (&Bytes, &Bytes)) -> String {
    let (name, value) = (String::from_utf8_lossy(key.get(1..).unwrap_or_default()), value.as_ref());
    match kind_of(key) {
        Some(Kind::Keyspace) => format!("keyspace {:?}", KeyspaceMeta::decode(value).unwrap_or_default().name),
        Some(Kind::Role) => format!("role {name:?}"),
        Some(Kind::User) => format!("user {name:?}"),
        Some(Kind::Token) => format!("token {:?}", Token::decode(value).unwrap_or_default().name),
        _ => "access control".to_owned(),
    }
}
