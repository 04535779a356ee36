//! The lock record in `Cf::Lock`, which reserves a key for a transaction until it commits or rolls back.
//!
//! ```text
//! header (0x10 | kind) · start_ts u64 · ttl_ms varint · primary (length, user key) · fields …
//!   kind   1 Put, 2 Delete, 3 Lock, 4 Pessimistic
//!   field  tag · length · content
//!            1 short value   2 txn_size varint   3 min_commit_ts u64   4 for_update_ts u64
//!            5 async commit: on the primary, the secondary keys (length, user key) …; otherwise empty
//!            6 reserved for rollback timestamps that overlap this lock
//!            7 the lock is shared: the records of its younger holders (length, record) …
//!            8 the shared lock is closed to new holders (empty content)
//!            9 copied_ts u64 of an exclusive lock (see `Holders::copied_ts`)
//! ```
//!
//! Fixed-size integers are big-endian. A field that is zero or absent is omitted.

use bytes::Bytes;

use crate::field_codec::{FieldReader, head, put_chunk, put_field, put_varint};
use crate::{Error, INLINE_VALUE_BYTES_MAX, Key, Result, Timestamp};

pub(crate) const WHAT: &str = "lock record";
const TAG_SHORT_VALUE: u8 = 1;
const TAG_TXN_SIZE: u8 = 2;
const TAG_MIN_COMMIT_TS: u8 = 3;
const TAG_FOR_UPDATE_TS: u8 = 4;
const TAG_ASYNC_COMMIT: u8 = 5;
pub(crate) const TAG_SHARED: u8 = 7;
pub(crate) const TAG_CLOSED: u8 = 8;
pub(crate) const TAG_COPIED_TS: u8 = 9;

/// The change that is applied to the key when the transaction commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum LockKind {
    /// Sets the key's value.
    Put = 1,
    /// Deletes the key.
    Delete = 2,
    /// Changes nothing, but blocks other writers. Readers ignore the lock.
    Lock = 3,
    /// A pessimistic lock, acquired before the prewrite. It has no change yet, and readers ignore it.
    Pessimistic = 4,
}

impl LockKind {
    /// True if committing the lock puts or deletes the key.
    pub fn changes_value(self) -> bool {
        matches!(self, LockKind::Put | LockKind::Delete)
    }
}

/// A lock record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The change to apply at commit.
    pub kind: LockKind,
    /// The transaction's primary key (a user key).
    pub primary: Bytes,
    /// The transaction.
    pub start_ts: Timestamp,
    /// Time to live after the physical part of `start_ts`, in milliseconds.
    pub ttl_ms: u64,
    /// The timestamp at which a pessimistic transaction checked for conflicts; zero for an optimistic transaction.
    pub for_update_ts: Timestamp,
    /// Number of the transaction's keys in this region, as a hint for lock resolution; 0 if unknown.
    pub txn_size: u64,
    /// The lower bound of the commit timestamp. Zero means that readers cannot push the transaction.
    pub min_commit_ts: Timestamp,
    /// A put's value, unless it is in `Cf::Default`; at most [`INLINE_VALUE_BYTES_MAX`] long.
    pub short_value: Option<Bytes>,
    /// `Some` if the transaction uses async commit. The primary lock lists all secondary keys (user keys). In the other
    /// locks, the list is empty.
    pub async_commit: Option<Vec<Bytes>>,
}

impl Lock {
    /// Encodes the lock record.
    pub fn encode(&self) -> Vec<u8> {
        let value_bytes = self.short_value.as_ref().map_or(0, Bytes::len);
        let mut out = Vec::with_capacity(48 + self.primary.len() + value_bytes);
        out.push(head(self.kind as u8));
        out.extend_from_slice(&self.start_ts.0.to_be_bytes());
        put_varint(&mut out, self.ttl_ms);
        put_chunk(&mut out, &self.primary);
        if let Some(value) = &self.short_value {
            put_field(&mut out, TAG_SHORT_VALUE, value);
        }
        if self.txn_size != 0 {
            let mut content = Vec::with_capacity(10);
            put_varint(&mut content, self.txn_size);
            put_field(&mut out, TAG_TXN_SIZE, &content);
        }
        if !self.min_commit_ts.is_zero() {
            put_field(&mut out, TAG_MIN_COMMIT_TS, &self.min_commit_ts.0.to_be_bytes());
        }
        if !self.for_update_ts.is_zero() {
            put_field(&mut out, TAG_FOR_UPDATE_TS, &self.for_update_ts.0.to_be_bytes());
        }
        if let Some(secondaries) = &self.async_commit {
            let mut content = Vec::new();
            secondaries.iter().for_each(|key| put_chunk(&mut content, key));
            put_field(&mut out, TAG_ASYNC_COMMIT, &content);
        }
        out
    }

    /// Decodes a lock record. The primary key and the short value share memory with `record`.
    ///
    /// For a shared lock, returns only the oldest holder's lock. That is enough for a reader, because no shared lock
    /// changes the value. [`Holders::decode`](crate::Holders::decode) returns all holders.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::UnknownFormat`] if the record cannot be decoded.
    pub fn decode(record: &Bytes) -> Result<Self> {
        Self::decode_with(record, |_, _| Ok(()))
    }

    /// Like [`Lock::decode`], but passes the fields that belong to [`Holders`](crate::Holders) to `holders_field`.
    pub(crate) fn decode_with<'r>(
        record: &'r Bytes,
        mut holders_field: impl FnMut(u8, FieldReader<'r>) -> Result<()>,
    ) -> Result<Self> {
        let mut reader = FieldReader::new(record, WHAT);
        let kind = match reader.head()? {
            1 => LockKind::Put,
            2 => LockKind::Delete,
            3 => LockKind::Lock,
            4 => LockKind::Pessimistic,
            kind => return Err(Error::UnknownFormat { what: "lock type", tag: kind }),
        };
        let mut lock = Lock {
            kind,
            start_ts: reader.timestamp()?,
            ttl_ms: reader.varint()?,
            primary: record.slice_ref(reader.chunk()?),
            for_update_ts: Timestamp::ZERO,
            txn_size: 0,
            min_commit_ts: Timestamp::ZERO,
            short_value: None,
            async_commit: None,
        };
        while let Some((tag, mut content)) = reader.field()? {
            match tag {
                TAG_SHORT_VALUE => {
                    let value = content.remaining();
                    if value.len() > INLINE_VALUE_BYTES_MAX || kind != LockKind::Put {
                        return Err(Error::Corrupt { what: WHAT });
                    }
                    lock.short_value = Some(record.slice_ref(value));
                    continue;
                }
                TAG_TXN_SIZE => lock.txn_size = content.varint()?,
                TAG_MIN_COMMIT_TS => lock.min_commit_ts = content.timestamp()?,
                TAG_FOR_UPDATE_TS => lock.for_update_ts = content.timestamp()?,
                TAG_ASYNC_COMMIT => {
                    let mut secondaries = Vec::new();
                    while !content.is_empty() {
                        secondaries.push(record.slice_ref(content.chunk()?));
                    }
                    lock.async_commit = Some(secondaries);
                }
                TAG_SHARED | TAG_CLOSED | TAG_COPIED_TS if tag == TAG_COPIED_TS || !kind.changes_value() => {
                    holders_field(tag, content)?;
                    continue;
                }
                tag => return Err(Error::UnknownFormat { what: "lock field", tag }),
            }
            content.end()?;
        }
        Ok(lock)
    }

    /// True if the value of this lock is in `Cf::Default`.
    pub fn has_large_value(&self) -> bool {
        self.kind == LockKind::Put && self.short_value.is_none()
    }

    /// True if `key`, the key that this lock is on, is the transaction's primary.
    pub fn is_on_primary(&self, key: &Key) -> bool {
        *key == Key::encode(&self.primary)
    }

    /// Converts the lock to the form that is returned to clients.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if `key` is not an encoded key.
    pub fn info(&self, key: &Key) -> Result<LockInfo> {
        Ok(LockInfo {
            key: key.decode()?.into(),
            primary: self.primary.clone(),
            start_ts: self.start_ts,
            ttl_ms: self.ttl_ms,
            kind: self.kind,
            txn_size: self.txn_size,
            for_update_ts: self.for_update_ts,
            min_commit_ts: self.min_commit_ts,
            use_async_commit: self.async_commit.is_some(),
            secondaries: self.async_commit.clone().unwrap_or_default(),
        })
    }
}

/// A lock as returned to clients: with its user key, without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockInfo {
    /// The locked user key.
    pub key: Bytes,
    /// The transaction's primary key (a user key), where its status can be checked.
    pub primary: Bytes,
    /// The transaction.
    pub start_ts: Timestamp,
    /// Time to live after the physical part of `start_ts`, in milliseconds.
    pub ttl_ms: u64,
    /// The change to apply at commit.
    pub kind: LockKind,
    /// Number of the transaction's keys in this region; 0 = unknown.
    pub txn_size: u64,
    /// The timestamp at which a pessimistic transaction checked for conflicts; zero for an optimistic transaction.
    pub for_update_ts: Timestamp,
    /// The lower bound of the commit timestamp; zero if there is none.
    pub min_commit_ts: Timestamp,
    /// True if the transaction uses async commit: it is committed as soon as all its keys are locked.
    pub use_async_commit: bool,
    /// All secondary keys, if this is the primary lock of an async-commit transaction.
    pub secondaries: Vec<Bytes>,
}

impl LockInfo {
    /// The memory used by the keys in this value, in bytes.
    pub fn bytes(&self) -> usize {
        let secondaries = self.secondaries.iter().map(|key| size_of::<Bytes>() + key.len()).sum::<usize>();
        self.key.len() + self.primary.len() + secondaries
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lock() -> Lock {
        Lock {
            kind: LockKind::Put,
            primary: Bytes::from_static(b"p"),
            start_ts: Timestamp(0x0102),
            ttl_ms: 3000,
            for_update_ts: Timestamp::ZERO,
            txn_size: 0,
            min_commit_ts: Timestamp::ZERO,
            short_value: None,
            async_commit: None,
        }
    }

    #[test]
    fn encoding_is_stable() {
        let plain = lock().encode();
        assert_eq!(plain, [0x11, 0, 0, 0, 0, 0, 0, 1, 2, 0xb8, 0x17, 1, b'p']);
        let full = Lock {
            short_value: Some(Bytes::from_static(b"v")),
            txn_size: 300,
            min_commit_ts: Timestamp(0x0103),
            for_update_ts: Timestamp(0x0104),
            ..lock()
        };
        let fields = [1, 1, b'v', 2, 2, 0xac, 0x02, 3, 8, 0, 0, 0, 0, 0, 0, 1, 3, 4, 8, 0, 0, 0, 0, 0, 0, 1, 4];
        assert_eq!(full.encode(), [&plain[..], &fields[..]].concat());
        assert_eq!(Lock::decode(&full.encode().into()).unwrap(), full);
        let secondary = Lock { async_commit: Some(Vec::new()), ..lock() };
        assert_eq!(secondary.encode(), [&plain[..], &[5, 0]].concat());
        assert_eq!(Lock::decode(&secondary.encode().into()).unwrap(), secondary);
        let keys = vec![Bytes::from_static(b"q"), Bytes::from_static(b"rs")];
        let primary = Lock { async_commit: Some(keys), ..lock() };
        assert_eq!(primary.encode(), [&plain[..], &[5, 5, 1, b'q', 2, b'r', b's']].concat());
        assert_eq!(Lock::decode(&primary.encode().into()).unwrap(), primary);
        let copied = Bytes::from(crate::holders::exclusive_record(&lock(), Timestamp(0x0105)));
        assert_eq!(copied, [&plain[..], &[9, 8, 0, 0, 0, 0, 0, 0, 1, 5]].concat());
        assert_eq!(Lock::decode(&copied).unwrap(), lock());
        let holders = crate::Holders::decode(&copied).unwrap();
        assert_eq!((holders.copied_ts(), holders.encode()), (Timestamp(0x0105), Some(copied.into())));
    }

    #[test]
    fn unknown_or_malformed_records_are_rejected() {
        let good = lock().encode();
        let decode_with = |at: usize, byte: u8| {
            let mut record = good.clone();
            record[at] = byte;
            Lock::decode(&record.into())
        };
        assert!(matches!(decode_with(0, 0x21), Err(Error::UnknownFormat { what: "lock record", tag: 0x21 })));
        assert!(matches!(decode_with(0, 0x15), Err(Error::UnknownFormat { what: "lock type", tag: 5 })));
        for tag in [6, 7, 200] {
            let record = [&good[..], &[tag, 0]].concat();
            let error = Lock::decode(&record.into()).unwrap_err();
            assert!(matches!(error, Error::UnknownFormat { what: "lock field", tag: found } if found == tag));
        }
        for length in 0..good.len() {
            assert!(Lock::decode(&Bytes::copy_from_slice(&good[..length])).is_err(), "cut off at {length}");
        }
        let mut long_value = good.clone();
        put_field(&mut long_value, TAG_SHORT_VALUE, &[0; INLINE_VALUE_BYTES_MAX + 1]);
        assert!(Lock::decode(&long_value.into()).is_err());
        let value_of_delete = [&[0x12], &good[1..], &[1, 1, b'v']].concat();
        assert!(Lock::decode(&value_of_delete.into()).is_err());
    }

    proptest! {
        #[test]
        fn records_round_trip(
            kind in prop_oneof![
                Just(LockKind::Put),
                Just(LockKind::Delete),
                Just(LockKind::Lock),
                Just(LockKind::Pessimistic)
            ],
            primary in any::<Vec<u8>>(),
            value in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..=INLINE_VALUE_BYTES_MAX)),
            numbers: (u64, u64, u64, u64, u64),
            others in proptest::option::of(proptest::collection::vec(any::<Vec<u8>>(), 0..4)),
        ) {
            let lock = Lock {
                kind,
                primary: primary.into(),
                start_ts: Timestamp(numbers.0),
                ttl_ms: numbers.1,
                for_update_ts: Timestamp(numbers.2),
                txn_size: numbers.3,
                min_commit_ts: Timestamp(numbers.4),
                short_value: value.filter(|_| kind == LockKind::Put).map(Bytes::from),
                async_commit: others.map(|others| others.into_iter().map(Bytes::from).collect()),
            };
            prop_assert_eq!(Lock::decode(&lock.encode().into()).unwrap(), lock);
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(record in any::<Vec<u8>>()) {
            let _ = Lock::decode(&record.into());
        }
    }
}
