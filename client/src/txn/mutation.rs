//! The mutations of a transaction, and their form in requests.
//! Each key is encoded once, for routing, and the encoding is kept with the mutation.

use bytes::Bytes;
use nokv_percolator::{Key, OwnWrite, OwnWrites};
use nokv_proto::kvrpcpb;

use crate::routing::spread::Located;

/// One key's change within a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutation {
    /// The user key.
    pub key: Bytes,
    /// The change to the key.
    pub write: Write,
}

/// Change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets the key to this value, which may be empty.
    Put(Bytes),
    /// Deletes the key.
    Delete,
    /// Leaves the key unchanged, but conflicts with any other write of the key between this transaction's start and
    /// commit. Use it to check at commit that a key that was read has not changed.
    Lock,
}

impl Mutation {
    /// Sets `key` to `value`.
    pub fn put(key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Self {
        Mutation { key: Bytes::copy_from_slice(key.as_ref()), write: Write::Put(value.into()) }
    }

    /// Removes `key`.
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Mutation { key: Bytes::copy_from_slice(key.as_ref()), write: Write::Delete }
    }

    /// Locks `key` without changing it.
    pub fn lock(key: impl AsRef<[u8]>) -> Self {
        Mutation { key: Bytes::copy_from_slice(key.as_ref()), write: Write::Lock }
    }

    /// Bytes of key and value.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.write.bytes()
    }
}

/// The mutations of a transaction, in the order of their keys.
pub(super) fn mutations_of(writes: OwnWrites) -> Vec<Mutation> {
    writes.into_sorted().into_iter().map(|(key, write)| Mutation { key, write: Write::from_own(write) }).collect()
}

impl Write {
    fn from_own(write: OwnWrite) -> Self {
        match write {
            OwnWrite::Put(value) => Write::Put(value),
            OwnWrite::Delete => Write::Delete,
            OwnWrite::Lock => Write::Lock,
        }
    }

    pub(super) fn into_own(self) -> OwnWrite {
        match self {
            Write::Put(value) => OwnWrite::Put(value),
            Write::Delete => OwnWrite::Delete,
            Write::Lock => OwnWrite::Lock,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Write::Put(value) => value.len(),
            Write::Delete | Write::Lock => 0,
        }
    }
}

/// A mutation with its key encoded for routing.
#[derive(Clone, Debug)]
pub(crate) struct LocatedMutation {
    pub(crate) key: LocatedKey,
    pub(crate) write: Write,
}

impl From<Mutation> for LocatedMutation {
    fn from(mutation: Mutation) -> Self {
        LocatedMutation { key: mutation.key.into(), write: mutation.write }
    }
}

impl LocatedMutation {
    /// The mutation in kvproto's form.
    pub(crate) fn to_wire(&self) -> kvrpcpb::Mutation {
        let (op, value) = match &self.write {
            Write::Put(value) => (kvrpcpb::Op::Put, value.clone()),
            Write::Delete => (kvrpcpb::Op::Del, Bytes::new()),
            Write::Lock => (kvrpcpb::Op::Lock, Bytes::new()),
        };
        kvrpcpb::Mutation { op: op.into(), key: self.key.user.clone(), value, ..Default::default() }
    }
}

impl Located for LocatedMutation {
    fn encoded(&self) -> &[u8] {
        self.key.encoded()
    }

    fn bytes(&self) -> usize {
        self.key.bytes() + self.write.bytes()
    }
}

/// A user key with its encoding.
#[derive(Clone, Debug)]
pub(crate) struct LocatedKey {
    pub(crate) user: Bytes,
    encoded: Key,
}

impl From<Bytes> for LocatedKey {
    fn from(user: Bytes) -> Self {
        let encoded = Key::encode(&user);
        LocatedKey { user, encoded }
    }
}

impl Located for LocatedKey {
    fn encoded(&self) -> &[u8] {
        self.encoded.as_encoded()
    }

    fn bytes(&self) -> usize {
        self.user.len()
    }
}
