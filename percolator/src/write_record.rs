//! The write record in `Cf::Write`, stored under (key, timestamp). It records a transaction's commit or rollback.
//!
//! ```text
//! header (0x10 | kind) · start_ts u64 big-endian · fields …
//!   kind   1 Put, 2 Delete, 3 Lock, 4 Rollback
//!   field  tag · length · content
//!            1 short value   2 overlapped rollback (empty content)
//!            3 is reserved for a garbage-collection fence, 4 for the distance to the last change
//! ```

use crate::field_codec::{FieldReader, head, put_field};
use crate::{Error, INLINE_VALUE_BYTES_MAX, Result, Timestamp};

const WHAT: &str = "write record";
const TAG_SHORT_VALUE: u8 = 1;
const TAG_OVERLAPPED_ROLLBACK: u8 = 2;

/// The kind of a write record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum WriteKind {
    /// The transaction set the key's value.
    Put = 1,
    /// The transaction deleted the key.
    Delete = 2,
    /// The transaction locked the key and committed without changing it. Readers skip the record, but writers can
    /// conflict with it.
    Lock = 3,
    /// The transaction that started at this record's timestamp is permanently rolled back. Other transactions skip the
    /// record.
    Rollback = 4,
}

/// A record of the `Write` column family, borrowed from its bytes.
///
/// A commit record is stored at the transaction's commit timestamp, and a rollback record at its *start* timestamp. The
/// two can collide if clients supply their own timestamps. In that case the commit record is kept, and
/// `has_overlapped_rollback` records the rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteRecord<'a> {
    /// Kind of the record.
    pub kind: WriteKind,
    /// The start timestamp of the transaction that wrote the record. A large value is in `Cf::Default` at this
    /// timestamp.
    pub start_ts: Timestamp,
    /// A put's value, unless it is in `Cf::Default`; at most [`INLINE_VALUE_BYTES_MAX`] long.
    pub short_value: Option<&'a [u8]>,
    /// True if the transaction that *started* at this record's timestamp is rolled back as well.
    pub has_overlapped_rollback: bool,
}

impl<'a> WriteRecord<'a> {
    /// Creates a commit record.
    pub fn commit(kind: WriteKind, start_ts: Timestamp, short_value: Option<&'a [u8]>) -> Self {
        Self { kind, start_ts, short_value, has_overlapped_rollback: false }
    }

    /// Creates the rollback record of the transaction `start_ts`. It must be stored at `start_ts`.
    pub fn rollback_mark(start_ts: Timestamp) -> Self {
        Self { kind: WriteKind::Rollback, start_ts, short_value: None, has_overlapped_rollback: false }
    }

    /// Encodes the write record.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(16 + self.short_value.map_or(0, <[u8]>::len));
        out.push(head(self.kind as u8));
        out.extend_from_slice(&self.start_ts.0.to_be_bytes());
        if let Some(value) = self.short_value {
            put_field(&mut out, TAG_SHORT_VALUE, value);
        }
        if self.has_overlapped_rollback {
            put_field(&mut out, TAG_OVERLAPPED_ROLLBACK, &[]);
        }
        out
    }

    /// Decodes a write record.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::UnknownFormat`] if the record cannot be decoded.
    pub fn decode(record: &'a [u8]) -> Result<Self> {
        let mut reader = FieldReader::new(record, WHAT);
        let kind = match reader.head()? {
            1 => WriteKind::Put,
            2 => WriteKind::Delete,
            3 => WriteKind::Lock,
            4 => WriteKind::Rollback,
            kind => return Err(Error::UnknownFormat { what: "write record type", tag: kind }),
        };
        let mut decoded = Self::commit(kind, reader.timestamp()?, None);
        while let Some((tag, content)) = reader.field()? {
            match tag {
                TAG_SHORT_VALUE => {
                    let value = content.remaining();
                    if value.len() > INLINE_VALUE_BYTES_MAX || kind != WriteKind::Put {
                        return Err(Error::Corrupt { what: WHAT });
                    }
                    decoded.short_value = Some(value);
                }
                TAG_OVERLAPPED_ROLLBACK => {
                    content.end()?;
                    decoded.has_overlapped_rollback = true;
                }
                tag => return Err(Error::UnknownFormat { what: "write record field", tag }),
            }
        }
        Ok(decoded)
    }

    /// True if this record, stored at timestamp `at`, records the rollback of the transaction `start_ts`.
    pub fn rolls_back(&self, at: Timestamp, start_ts: Timestamp) -> bool {
        at == start_ts && (self.kind == WriteKind::Rollback || self.has_overlapped_rollback)
    }

    /// True if this record is the commit of the transaction `start_ts`.
    pub fn commits(&self, start_ts: Timestamp) -> bool {
        self.kind != WriteKind::Rollback && self.start_ts == start_ts
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn encoding_is_stable() {
        let mark = WriteRecord::rollback_mark(Timestamp(0x0102));
        assert_eq!(mark.encode(), [0x14, 0, 0, 0, 0, 0, 0, 1, 2]);
        let mut put = WriteRecord::commit(WriteKind::Put, Timestamp(7), Some(b"v"));
        put.has_overlapped_rollback = true;
        assert_eq!(put.encode(), [0x11, 0, 0, 0, 0, 0, 0, 0, 7, 1, 1, b'v', 2, 0]);
        assert_eq!(WriteRecord::decode(&put.encode()).unwrap(), put);
    }

    #[test]
    fn read_cache_recognizes_puts_and_deletes() {
        let kinds = [WriteKind::Put, WriteKind::Delete, WriteKind::Lock, WriteKind::Rollback];
        let is_change = |kind| nokv_engine::is_change(&WriteRecord::commit(kind, Timestamp(7), None).encode());
        assert_eq!(kinds.map(is_change), [true, true, false, false]);
    }

    #[test]
    fn unknown_or_malformed_records_are_rejected() {
        let good = WriteRecord::rollback_mark(Timestamp(9)).encode();
        for (head, what) in [(0x04, WHAT), (0x24, WHAT), (0x10, "write record type"), (0x15, "write record type")] {
            let record = [&[head], &good[1..]].concat();
            assert!(
                matches!(WriteRecord::decode(&record), Err(Error::UnknownFormat { what: found, .. }) if found == what)
            );
        }
        for tag in [3, 4, 99] {
            let record = [&good[..], &[tag, 0]].concat();
            let found = WriteRecord::decode(&record).unwrap_err();
            assert!(matches!(found, Error::UnknownFormat { what: "write record field", tag: t } if t == tag));
        }
        for length in 0..good.len() {
            assert!(WriteRecord::decode(&good[..length]).is_err(), "cut off at {length}");
        }
        assert!(WriteRecord::decode(&[&good[..], &[1, 1, b'v']].concat()).is_err(), "a rollback mark has no value");
        assert!(WriteRecord::decode(&[&good[..], &[2, 1, 0]].concat()).is_err(), "a flag has no content");
        let too_long = WriteRecord::commit(WriteKind::Put, Timestamp(9), Some(&[0; INLINE_VALUE_BYTES_MAX + 1]));
        assert!(WriteRecord::decode(&too_long.encode()).is_err());
    }

    proptest! {
        #[test]
        fn records_round_trip(
            kind in prop_oneof![
                Just(WriteKind::Put), Just(WriteKind::Delete), Just(WriteKind::Lock), Just(WriteKind::Rollback)
            ],
            start: u64,
            value in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..=INLINE_VALUE_BYTES_MAX)),
            has_overlapped_rollback: bool,
        ) {
            let record = WriteRecord {
                kind,
                start_ts: Timestamp(start),
                short_value: value.as_deref().filter(|_| kind == WriteKind::Put),
                has_overlapped_rollback,
            };
            let encoded = record.encode();
            prop_assert_eq!(WriteRecord::decode(&encoded).unwrap(), record);
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(record in any::<Vec<u8>>()) {
            let _ = WriteRecord::decode(&record);
        }
    }
}
