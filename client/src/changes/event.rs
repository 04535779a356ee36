//! The events of a change feed, and how they are made from the wire's.
//! In a space, keys lose the space's prefix and values their header.

use bytes::Bytes;
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::FeedEvent;
use nokv_proto::nokvpb::feed_event::Kind;
use nokv_spaces::Value;

use crate::error::{Error, Result};
use crate::read::scan::ScanRange;
use crate::space::{Space, understood};

/// A committed write of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// Its new value; `None` if it was deleted.
    pub value: Option<Bytes>,
    /// Commit timestamp of the transaction.
    pub commit_ts: Timestamp,
    /// Start timestamp of the transaction, which identifies it. Transactions can share a commit timestamp.
    pub start_ts: Timestamp,
    /// When an entry of a space expires, in milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
}

/// An event of a change feed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeEvent {
    /// A key was written or deleted.
    Change(Change),
    /// All changes of one transaction within the feed's range, in key order: see
    /// [`crate::Changes::in_transactions`].
    Transaction(Vec<Change>),
    /// Every event up to this timestamp has been delivered.
    Resolved(Timestamp),
    /// All keys in the range were deleted without a transaction, with all their versions.
    RangeDeleted {
        /// The keys.
        range: ScanRange,
        /// The time of the deletion.
        timestamp: Timestamp,
    },
    /// A restore, or a range deletion while the feed was not connected, may have changed keys in the range. Discard
    /// what is known of the range, and read it again. A range deletion in a sharded space is reported this way too,
    /// unless it covers all shards at once. So is the feed's whole range if the cluster has lost commits that the
    /// consumer may have seen, or if the space was dropped and created again.
    Invalidated {
        /// The keys.
        range: ScanRange,
        /// The time of the latest such operation.
        timestamp: Timestamp,
    },
}

impl ChangeEvent {
    pub(super) fn decode(event: FeedEvent, space: Option<&Space>) -> Result<Self> {
        let (kind, timestamp) = (event.kind(), Timestamp(event.commit_ts));
        if matches!(kind, Kind::RangeDeleted | Kind::Invalidated) {
            return Ok(Self::of_range(event, space));
        }
        let key = space.map_or(event.key.clone(), |space| space.layout.strip(&event.key).unwrap_or_default());
        let (value, expires_at_ms) = match (kind, space) {
            (Kind::Put, None) => (Some(event.value), None),
            (Kind::Put, Some(space)) if space.tombstone().as_ref() == Some(&event.value) => (None, None),
            (Kind::Put, Some(_)) => {
                let value = understood(&key, Value::decode_entry(&event.value))?;
                (Some(value.payload), value.ends_at_ms)
            }
            (Kind::Delete, _) => (None, None),
            _ => {
                return Err(Error::Protocol(format!("change feed: unknown event kind {}", event.kind)));
            }
        };
        Ok(Self::Change(Change {
            key,
            value,
            commit_ts: timestamp,
            start_ts: Timestamp(event.start_ts),
            expires_at_ms,
        }))
    }

    /// Keys that were deleted in some shards remain in others, so such a range has to be read again.
    fn of_range(event: FeedEvent, space: Option<&Space>) -> Self {
        let (kind, timestamp) = (event.kind(), Timestamp(event.commit_ts));
        let (start, end, is_exact) = match space {
            Some(space) => space.layout.deleted(&event.key, &event.end_key),
            None => (event.key, event.end_key, true),
        };
        let range = ScanRange { start, end };
        if kind == Kind::RangeDeleted && is_exact {
            return Self::RangeDeleted { range, timestamp };
        }
        Self::Invalidated { range, timestamp }
    }
}
