//! Spaces within a snapshot or a transaction, so that several of them, and plain keys, are read and written as one.
//! An entry is there or has expired as of the moment at which the snapshot was taken, however long it is kept.

use std::ops::RangeBounds;
use std::time::Duration;

use bytes::Bytes;
use nokv_engine::{Engine, RocksEngine};
use nokv_percolator::{Key, OwnWritesView, Span, Timestamp};
use nokv_spaces::{span_of, span_of_prefix};

use crate::commit::Write;
use crate::shards::Shards;
use crate::space::{WithTtl, read};
use crate::{Error, Result, Snapshot, Space, Transaction};

impl<E: Engine> Snapshot<E> {
    /// A space as it is in this snapshot.
    pub fn space(&self, space: &Space<E>) -> SpaceSnapshot<E> {
        SpaceSnapshot { space: space.clone(), snapshot: self.clone() }
    }
}

impl<E: Engine> Transaction<E> {
    /// A space, to read and write in this transaction.
    pub fn space<'t>(&'t mut self, space: &'t Space<E>) -> SpaceTransaction<'t, E> {
        SpaceTransaction { space, txn: self }
    }
}

/// A snapshot of a space; see [`Snapshot::space`].
#[derive(Clone, Debug)]
pub struct SpaceSnapshot<E: Engine = RocksEngine> {
    space: Space<E>,
    snapshot: Snapshot<E>,
}

impl<E: Engine> SpaceSnapshot<E> {
    /// As [`Space::get`].
    ///
    /// # Errors
    /// As [`Space::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.get_with_ttl(key)?.map(|(value, _)| value))
    }

    /// As [`Space::get_with_ttl`]; the time to live is relative to the snapshot's timestamp.
    ///
    /// # Errors
    /// As [`Space::get_with_ttl`].
    pub fn get_with_ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<WithTtl>> {
        let (whole_key, at) = (self.space.checked_key(key.as_ref())?, self.space.judged_at(&self.snapshot)?);
        let Some(bytes) = self.snapshot.get_encoded(Key::encode(&whole_key))? else { return Ok(None) };
        read(key.as_ref(), &bytes, at)
    }

    /// The entries whose keys lie within `bounds`, in key order, from either end.
    pub fn range<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>) -> SpaceRange<E> {
        self.of(span_of(bounds))
    }

    /// The entries whose keys begin with `prefix`.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> SpaceRange<E> {
        self.of(span_of_prefix(prefix.as_ref()))
    }

    /// All entries.
    pub fn iter(&self) -> SpaceRange<E> {
        self.prefix([])
    }

    fn of(&self, span: Span) -> SpaceRange<E> {
        SpaceRange::new(&self.space, &self.snapshot, &span, None)
    }
}

/// A space within a transaction; see [`Transaction::space`].
#[derive(Debug)]
pub struct SpaceTransaction<'t, E: Engine = RocksEngine> {
    space: &'t Space<E>,
    txn: &'t mut Transaction<E>,
}

impl<E: Engine> SpaceTransaction<'_, E> {
    /// The value of `key`: its own write if there is one, else the snapshot's.
    ///
    /// # Errors
    /// As [`Space::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.get_with_ttl(key)?.map(|(value, _)| value))
    }

    /// Like [`SpaceTransaction::get`], with the remaining time to live as of the start of the transaction.
    ///
    /// # Errors
    /// As [`Space::get`].
    pub fn get_with_ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<WithTtl>> {
        let (whole_key, at) = (self.space.checked_key(key.as_ref())?, self.space.judged_at(&self.txn.snapshot)?);
        let encoded = Key::encode(&whole_key);
        let reads = self
            .txn
            .snapshot
            .reads()
            .filter(|_| !matches!(self.txn.writes.get(encoded.as_encoded()), Some(Write::Put(_))));
        let Some(bytes) = self.txn.get_encoded(encoded)? else { return Ok(None) };
        if let Some(reads) = reads {
            reads.note_entry(&whole_key, &bytes, at);
        }
        read(key.as_ref(), &bytes, at)
    }

    /// As [`Transaction::get_for_update`].
    ///
    /// # Errors
    /// As [`Space::get`], and as [`Transaction::get_for_update`].
    pub fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.lock_key(key.as_ref())?;
        self.get(key)
    }

    /// The entries whose keys lie within `bounds`, own writes included, in key order, from either end. What is written
    /// afterwards is not in it.
    pub fn range<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>) -> SpaceRange<E> {
        self.of(span_of(bounds))
    }

    /// The entries whose keys begin with `prefix`, as [`SpaceTransaction::range`].
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> SpaceRange<E> {
        self.of(span_of_prefix(prefix.as_ref()))
    }

    /// All entries, as [`SpaceTransaction::range`].
    pub fn iter(&self) -> SpaceRange<E> {
        self.prefix([])
    }

    /// Sets `key` to `value` at commit, without a time to live.
    ///
    /// # Errors
    /// [`Error::SpaceDropped`], and as [`Transaction::put`].
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        let write = self.space.new_value(key.as_ref(), value.into(), None)?;
        self.write(key.as_ref(), write)
    }

    /// Like [`SpaceTransaction::put`], for an entry that expires `ttl` after this call, not after the commit.
    ///
    /// # Errors
    /// [`InvalidInput::Ttl`](crate::InvalidInput::Ttl), and as [`SpaceTransaction::put`].
    pub fn put_with_ttl(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>, ttl: Duration) -> Result<()> {
        let write = self.space.new_value(key.as_ref(), value.into(), Some(ttl))?;
        self.write(key.as_ref(), write)
    }

    /// Like [`SpaceTransaction::put`], for a key that must not exist. An expired key does not exist.
    ///
    /// # Errors
    /// As [`Transaction::insert`].
    pub fn insert(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        self.check_absent(key.as_ref())?;
        self.put(key, value)
    }

    /// Like [`SpaceTransaction::insert`], with a time to live.
    ///
    /// # Errors
    /// As [`SpaceTransaction::insert`] and [`SpaceTransaction::put_with_ttl`].
    pub fn insert_with_ttl(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>, ttl: Duration) -> Result<()> {
        self.check_absent(key.as_ref())?;
        self.put_with_ttl(key, value, ttl)
    }

    /// Removes `key` at commit.
    ///
    /// # Errors
    /// As [`SpaceTransaction::put`].
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.write(key.as_ref(), Write::Delete)
    }

    /// As [`Transaction::lock_key`].
    ///
    /// # Errors
    /// As [`SpaceTransaction::put`].
    pub fn lock_key(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        if self.txn.writes.contains_key(Key::encode(&self.space.checked_key(key.as_ref())?).as_encoded()) {
            return Ok(());
        }
        self.write(key.as_ref(), Write::Lock)
    }

    fn of(&self, span: Span) -> SpaceRange<E> {
        SpaceRange::new(self.space, &self.txn.snapshot, &span, self.txn.own_writes())
    }

    fn check_absent(&self, key: &[u8]) -> Result<()> {
        match self.get(key)? {
            Some(_) => Err(Error::AlreadyExists { key: Bytes::copy_from_slice(key) }),
            None => Ok(()),
        }
    }

    fn write(&mut self, key: &[u8], write: Write) -> Result<()> {
        let whole_key = self.space.checked_key(key)?;
        self.space.judged_at(&self.txn.snapshot)?;
        self.txn.write_reserved(&whole_key, write)
    }
}

/// Entries of a space, by key; an iterator from both ends, without those that have expired. It ends after an error.
#[derive(Clone, Debug)]
#[must_use = "iterators are lazy and read nothing unless consumed"]
pub struct SpaceRange<E: Engine = RocksEngine> {
    space: Space<E>,
    /// The time by which they are judged.
    at: Timestamp,
    /// The moment that is read.
    read_at: Timestamp,
    skips_values: bool,
    /// True in a serializable transaction, which has to know when each entry expires.
    notes_expiry: bool,
    /// Why there are none, until that was said.
    refusal: Option<Error>,
    pairs: Option<Shards<E>>,
}

impl<E: Engine> SpaceRange<E> {
    fn new(space: &Space<E>, snapshot: &Snapshot<E>, span: &Span, own: Option<OwnWritesView>) -> Self {
        let (at, refusal) = match space.judged_at(snapshot) {
            Ok(at) => (at, None),
            Err(error) => (Timestamp::ZERO, Some(error)),
        };
        let pairs = refusal.is_none().then(|| Shards::new(&space.layout, snapshot, span, own));
        let (read_at, notes_expiry) = (snapshot.timestamp(), snapshot.reads().is_some());
        Self { space: space.clone(), at, read_at, skips_values: false, notes_expiry, refusal, pairs }
    }

    /// Only the keys. Large values are not read, unless the space may have entries that have expired and are not swept
    /// yet: the time to live is stored with the value.
    pub fn keys(mut self) -> impl DoubleEndedIterator<Item = Result<Bytes>> {
        if self.space.are_all_live(self.read_at, if self.notes_expiry { Timestamp::MAX } else { self.at }) {
            self.skips_values = true;
            self.pairs.iter_mut().for_each(Shards::skip_values);
        }
        self.map(|pair| pair.map(|(key, _)| key))
    }

    fn take(&mut self, reverse: bool) -> Option<Result<(Bytes, Bytes)>> {
        if let Some(refusal) = self.refusal.take() {
            return Some(Err(refusal));
        }
        loop {
            let pair = self.pairs.as_mut()?.take(reverse);
            let found = pair?.and_then(|(key, bytes)| self.entry(&key, &bytes));
            if found.is_err() {
                self.pairs = None;
            }
            if let Some(found) = found.transpose() {
                return Some(found);
            }
        }
    }

    fn entry(&self, key: &Bytes, bytes: &Bytes) -> Result<Option<(Bytes, Bytes)>> {
        let key = self.space.layout.strip(key).unwrap_or_default();
        if self.skips_values && bytes.is_empty() {
            return Ok(Some((key, Bytes::new())));
        }
        Ok(read(&key, bytes, self.at)?.map(|(value, _)| (key, value)))
    }
}

impl<E: Engine> Iterator for SpaceRange<E> {
    type Item = Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.take(false)
    }
}

impl<E: Engine> DoubleEndedIterator for SpaceRange<E> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.take(true)
    }
}

impl<E: Engine> std::iter::FusedIterator for SpaceRange<E> {}
