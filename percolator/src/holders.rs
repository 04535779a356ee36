//! The locks on one key: either one exclusive lock, or the shared locks of several transactions. Shared locks are
//! stored in one record: the oldest holder's lock, with the other locks in a field. A reader therefore decodes only one
//! lock.

use bytes::Bytes;
use nokv_engine::failpoint::{self, RELEASE_ALL_HOLDERS};
use nokv_engine::{Cf, ReadView, WriteBatch};

use crate::field_codec::{put_chunk, put_field};
use crate::lock::{TAG_CLOSED, TAG_COPIED_TS, TAG_SHARED, WHAT};
use crate::{Error, Key, Lock, LockInfo, Result, Timestamp};

/// The maximum number of transactions that can share a key. Each change rewrites the whole record.
const HOLDERS_MAX: usize = 1_024;
/// The maximum total size of the key and the primary key over all holders. A list of locks repeats both per holder.
const KEY_BYTES_MAX: usize = 256 << 10;
/// The maximum number of holders that a rejection reports. The remaining holders are reported after these finish.
const REPORTED_HOLDERS_MAX: usize = 16;

/// The locks on one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders {
    /// Sorted by start timestamp.
    locks: Vec<Lock>,
    sharing: Sharing,
    /// Set only for an exclusive lock. It is not a field of [`Lock`], because adding one would break programs that
    /// construct that struct.
    copied_ts: Timestamp,
}

/// Encodes an exclusive lock together with its `copied_ts` (see [`Holders::copied_ts`]).
pub(crate) fn exclusive_record(lock: &Lock, copied_ts: Timestamp) -> Vec<u8> {
    let mut out = lock.encode();
    if !copied_ts.is_zero() {
        put_field(&mut out, TAG_COPIED_TS, &copied_ts.0.to_be_bytes());
    }
    out
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Sharing {
    /// There is at most one lock.
    #[default]
    Exclusive,
    /// The lock is shared, and more transactions may join.
    Open,
    /// The lock is shared, but a transaction has waited for an exclusive lock. No transaction may join until all
    /// holders have finished.
    Closed,
}

impl Holders {
    /// Decodes a record of `Cf::Lock`.
    ///
    /// # Errors
    /// As [`Lock::decode`].
    pub fn decode(record: &Bytes) -> Result<Self> {
        let corrupt = || Error::Corrupt { what: WHAT };
        let (mut locks, mut sharing, mut copied_ts) = (Vec::with_capacity(1), Sharing::Exclusive, Timestamp::ZERO);
        let oldest = Lock::decode_with(record, |tag, mut content| {
            sharing = match (tag, sharing) {
                (TAG_SHARED, _) => Sharing::Open,
                (TAG_COPIED_TS, Sharing::Exclusive) => {
                    copied_ts = content.timestamp()?;
                    sharing
                }
                (TAG_CLOSED, Sharing::Open) => Sharing::Closed,
                _ => return Err(corrupt()),
            };
            while tag == TAG_SHARED && !content.is_empty() {
                locks.push(Lock::decode_with(&record.slice_ref(content.chunk()?), |_, _| Err(corrupt()))?);
            }
            content.end()
        })?;
        locks.insert(0, oldest);
        let follows = |older: &Lock, younger: &Lock| older.start_ts < younger.start_ts && !younger.kind.changes_value();
        if locks.is_sorted_by(follows) { Ok(Self { locks, sharing, copied_ts }) } else { Err(corrupt()) }
    }

    /// Encodes the record, or returns `None` if there is no lock.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let (oldest, younger) = self.locks.split_first()?;
        if !self.are_shared() {
            return Some(exclusive_record(oldest, self.copied_ts));
        }
        let (mut out, mut content) = (oldest.encode(), Vec::new());
        younger.iter().for_each(|lock| put_chunk(&mut content, &lock.encode()));
        put_field(&mut out, TAG_SHARED, &content);
        if self.sharing == Sharing::Closed {
            put_field(&mut out, TAG_CLOSED, &[]);
        }
        Some(out)
    }

    /// The locks on `key`; there may be none.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn load<V: ReadView>(view: &V, key: &Key) -> Result<Self> {
        view.get(Cf::Lock, key.as_encoded())?.as_ref().map_or_else(|| Ok(Self::default()), Self::decode)
    }

    /// Replaces the record at the `encoded` key with these locks.
    pub fn write(&self, batch: &mut WriteBatch, encoded: &[u8]) {
        match self.encode() {
            Some(record) => batch.put(Cf::Lock, encoded, &record),
            None => batch.delete(Cf::Lock, encoded),
        }
    }

    /// The locks, sorted by start timestamp.
    pub fn locks(&self) -> &[Lock] {
        &self.locks
    }

    /// The timestamp up to which a backup or change feed may have copied the key without seeing its exclusive lock.
    /// Zero if that timestamp is not above the lock's `start_ts`.
    #[doc(hidden)]
    pub fn copied_ts(&self) -> Timestamp {
        self.copied_ts
    }

    /// True if the key is locked in shared mode.
    pub fn are_shared(&self) -> bool {
        self.sharing != Sharing::Exclusive
    }

    /// The locks to report to the blocked transaction `start_ts`: the oldest locks of other transactions on `key`.
    ///
    /// # Errors
    /// As [`Lock::info`].
    pub fn in_the_way(&self, key: &Key, start_ts: Timestamp) -> Result<Vec<LockInfo>> {
        self.locks
            .iter()
            .filter(|lock| lock.start_ts != start_ts)
            .take(REPORTED_HOLDERS_MAX)
            .map(|lock| lock.info(key))
            .collect()
    }

    /// Removes the lock of the transaction `start_ts` and returns it.
    pub fn take(&mut self, start_ts: Timestamp) -> Option<Lock> {
        let at = self.locks.iter().position(|lock| lock.start_ts == start_ts)?;
        Some(self.locks.remove(at))
    }

    /// Closes a shared lock to new holders. Returns false if the lock is exclusive or already closed.
    pub(crate) fn close(&mut self) -> bool {
        self.are_shared() && std::mem::replace(&mut self.sharing, Sharing::Closed) == Sharing::Open
    }

    /// True if a transaction with this `primary` may join the holders of `key`.
    pub(crate) fn admit(&self, key: &Key, primary: &[u8]) -> bool {
        let primaries = self.locks.iter().map(|lock| lock.primary.len()).chain([primary.len()]);
        let key_bytes: usize = primaries.map(|bytes| bytes + key.as_encoded().len()).sum();
        self.sharing == Sharing::Open && self.locks.len() < HOLDERS_MAX && key_bytes <= KEY_BYTES_MAX
    }

    /// Adds `lock` to the holders and writes the shared record. The lock's transaction must not be a holder already.
    pub(crate) fn write_with(mut self, batch: &mut WriteBatch, key: &Key, lock: Lock) {
        if !self.are_shared() {
            self.sharing = Sharing::Open;
        }
        self.locks.insert(self.locks.partition_point(|older| older.start_ts < lock.start_ts), lock);
        self.write(batch, key.as_encoded());
    }
}

/// One transaction's lock on a key, and the locks of the other transactions that share the key.
#[derive(Clone, Debug)]
pub(crate) struct OwnLock {
    pub(crate) lock: Lock,
    pub(crate) others: Holders,
}

impl OwnLock {
    /// The lock of the transaction `start_ts` on `key`, if any.
    pub(crate) fn load<V: ReadView>(view: &V, key: &Key, start_ts: Timestamp) -> Result<Option<Self>> {
        let mut others = Holders::load(view, key)?;
        Ok(others.take(start_ts).map(|lock| Self { lock, others }))
    }

    /// Writes the modified lock back.
    pub(crate) fn rewrite(self, batch: &mut WriteBatch, key: &Key) {
        if self.others.are_shared() {
            self.others.write_with(batch, key, self.lock);
        } else {
            batch.put(Cf::Lock, key.as_encoded(), &exclusive_record(&self.lock, self.others.copied_ts));
        }
    }

    /// Removes this transaction's lock and keeps the locks of the other holders.
    pub(crate) fn remove(&self, batch: &mut WriteBatch, key: &Key) {
        if failpoint::is_on(RELEASE_ALL_HOLDERS) {
            return batch.delete(Cf::Lock, key.as_encoded());
        }
        self.others.write(batch, key.as_encoded());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LockKind;

    fn lock(kind: LockKind, start_ts: u64) -> Lock {
        Lock {
            kind,
            primary: Bytes::from_static(b"p"),
            start_ts: Timestamp(start_ts),
            ttl_ms: 3,
            for_update_ts: Timestamp::ZERO,
            txn_size: 0,
            min_commit_ts: Timestamp::ZERO,
            short_value: None,
            async_commit: None,
        }
    }

    fn shared(count: u64) -> Holders {
        let locks = (0..count).map(|start_ts| lock(LockKind::Lock, start_ts)).collect();
        Holders { locks, sharing: Sharing::Open, ..Holders::default() }
    }

    #[test]
    fn encoding_is_stable() {
        let locks = vec![lock(LockKind::Lock, 1), lock(LockKind::Pessimistic, 2)];
        let mut holders = Holders { locks, sharing: Sharing::Open, ..Holders::default() };
        assert!(holders.close() && !holders.close());
        let record = Bytes::from(holders.encode().unwrap());
        let oldest = [0x13, 0, 0, 0, 0, 0, 0, 0, 1, 3, 1, b'p'];
        let younger = [0x14, 0, 0, 0, 0, 0, 0, 0, 2, 3, 1, b'p'];
        assert_eq!(record, [&oldest[..], &[7, 13, 12], &younger, &[8, 0]].concat());
        assert_eq!(Holders::decode(&record).unwrap(), holders);
        assert_eq!(Lock::decode(&record).unwrap(), lock(LockKind::Lock, 1));
        assert!(shared(1).encode().unwrap().ends_with(&[b'p', 7, 0]));
    }

    #[test]
    fn invalid_shared_lock_records_are_rejected() {
        let is_corrupt = |younger: &[u8]| {
            let (mut record, mut content) = (lock(LockKind::Lock, 1).encode(), Vec::new());
            put_chunk(&mut content, younger);
            put_field(&mut record, TAG_SHARED, &content);
            matches!(Holders::decode(&record.into()), Err(Error::Corrupt { .. }))
        };
        let good = lock(LockKind::Lock, 2).encode();
        assert!(!is_corrupt(&good));
        assert!(is_corrupt(&lock(LockKind::Put, 2).encode()));
        assert!(is_corrupt(&lock(LockKind::Lock, 1).encode()));
        assert!(is_corrupt(&[&good[..], &[TAG_SHARED, 0]].concat()));
        assert!(is_corrupt(&good[..5]));
        assert!(Holders::decode(&[&good[..], &[TAG_CLOSED, 0]].concat().into()).is_err(), "only shared locks close");
    }

    #[test]
    fn holders_and_reported_locks_are_limited() {
        let (key, long) = (Key::encode(b"k"), Key::encode(&vec![b'k'; 64 << 10]));
        assert_eq!([1_023, 1_024].map(|count| shared(count).admit(&key, b"p")), [true, false]);
        assert_eq!([2, 3].map(|count| shared(count).admit(&long, b"p")), [true, false]);
        assert_eq!(shared(100).in_the_way(&key, Timestamp(0)).unwrap().len(), 16);
    }
}
