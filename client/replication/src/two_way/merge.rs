//! Merge functions: what they receive and return.
//! They see users' keys and values; the stored forms stay in this file.

use std::sync::Arc;

use bytes::Bytes;
use nokv_percolator::Timestamp;
use nokv_spaces::Value;
use nokv_spaces::two_way::tombstone;

use super::step::Replica;

/// Two writes of one key, neither of which was made after the other had arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conflict {
    /// The key.
    pub key: Bytes,
    /// The state of the key in the cluster that was named first when the space was created. It may be the result of an
    /// earlier merge that has not reached the other cluster.
    pub first: Write,
    /// Its state in the other cluster.
    pub second: Write,
}

/// One side of a [`Conflict`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Write {
    /// `None` if the key was deleted or has expired.
    pub entry: Option<Entry>,
    /// The commit timestamp, by the clock of the cluster that accepted the write.
    pub timestamp: Timestamp,
}

/// A value, and when it expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The value.
    pub value: Bytes,
    /// In milliseconds since 1970; `None` if it does not expire.
    pub expires_at_ms: Option<u64>,
}

impl Entry {
    /// An entry that does not expire.
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self { value: value.into(), expires_at_ms: None }
    }
}

type Function = dyn Fn(&Conflict) -> Option<Entry> + Send + Sync;

#[derive(Clone)]
pub(super) struct Merge {
    pub(super) name: String,
    pub(super) function: Arc<Function>,
}

impl Merge {
    /// The stored form of the result for the user's key `key`.
    pub(super) fn apply(&self, key: Bytes, [first, second]: &[Replica; 2]) -> nokv_spaces::Result<Bytes> {
        let write = |replica: &Replica| {
            let value = replica.stored.as_ref().filter(|_| replica.is_live).map(Value::decode_entry).transpose()?;
            let entry = value.map(|value| Entry { value: value.payload, expires_at_ms: value.ends_at_ms });
            Ok(Write { entry, timestamp: replica.stamp.written })
        };
        let merged = (self.function)(&Conflict { key, first: write(first)?, second: write(second)? });
        Ok(merged.map_or_else(tombstone, |entry| Value::bytes(entry.value, entry.expires_at_ms).encode_kept()))
    }
}
