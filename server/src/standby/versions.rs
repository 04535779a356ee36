//! What the steps of a replicator read and write, as pure functions of a view. Each examines a limited number of keys,
//! and says where to resume. They walk the records themselves, and leave the caches to clients.

use bytes::Bytes;
use nokv_engine::{Cf, Cursor, KeyRange, ReadView, WriteBatch};
use nokv_percolator::{Error, Holders, Key, Result, SHORT_VALUE_BYTES_MAX, Timestamp, WriteKind, WriteRecord};
use nokv_proto::nokvpb::StandbyChange;
use nokv_raftstore::marks::{Span, Stage};
use nokv_spaces::Sweeper;

/// Bytes of keys and values after which a step ends, or begins another proposal.
pub(super) const STEP_BYTES: usize = 1 << 20;

/// Adds the commit record of `change`, and its value, to `batch`.
pub(super) fn put(change: &StandbyChange, batch: &mut WriteBatch) {
    let (key, start_ts) = (Key::encode(&change.key), Timestamp(change.start_ts));
    let (kind, short_value) = if change.delete {
        (WriteKind::Delete, None)
    } else if change.value.len() <= SHORT_VALUE_BYTES_MAX {
        (WriteKind::Put, Some(&change.value[..]))
    } else {
        batch.put(Cf::Default, &key.append_ts(start_ts), &change.value);
        (WriteKind::Put, None)
    };
    let record = WriteRecord::commit(kind, start_ts, short_value);
    batch.put(Cf::Write, &key.append_ts(Timestamp(change.commit_ts)), &record.encode());
}

/// The put or deletion of a key that a reader sees.
struct Visible {
    commit_ts: Timestamp,
    record: Vec<u8>,
}

impl Visible {
    fn is_put(&self) -> Result<bool> {
        Ok(WriteRecord::decode(&self.record)?.kind == WriteKind::Put)
    }

    /// Its value or deletion, without the key.
    fn load(&self, view: &impl ReadView, key: &Key) -> Result<StandbyChange> {
        let record = WriteRecord::decode(&self.record)?;
        let (delete, start_ts) = (record.kind == WriteKind::Delete, record.start_ts);
        let value = match record.short_value {
            None if !delete => view
                .get(Cf::Default, &key.append_ts(start_ts))?
                .ok_or(Error::Corrupt { what: "a commit record has no value" })?,
            short => Bytes::copy_from_slice(short.unwrap_or_default()),
        };
        Ok(StandbyChange { key: Bytes::new(), value, delete, start_ts: start_ts.0, commit_ts: self.commit_ts.0 })
    }

    fn has_value(&self, view: &impl ReadView, key: &Key, value: &[u8]) -> Result<bool> {
        let record = WriteRecord::decode(&self.record)?;
        Ok(match record.short_value {
            Some(short) => short == value,
            None if record.kind == WriteKind::Put && value.len() > SHORT_VALUE_BYTES_MAX => {
                view.get(Cf::Default, &key.append_ts(record.start_ts))?.is_some_and(|stored| stored == value)
            }
            None => false,
        })
    }
}

/// A walk over the keys of a range that have records.
struct Keys<C>(C);

impl<C: Cursor> Keys<C> {
    fn new(mut cursor: C) -> Result<Self> {
        cursor.seek_to_first()?;
        Ok(Self(cursor))
    }

    fn key(&self) -> Result<Option<Key>> {
        self.0.key().map(|key| Ok(Key::from_encoded(Key::split_ts(key)?.0.to_vec()))).transpose()
    }

    /// The record under the cursor, if it belongs to `key`.
    fn record_of(&self, key: &Key) -> Result<Option<(Timestamp, &[u8])>> {
        let Some((versioned, record)) = self.0.item() else { return Ok(None) };
        let (encoded, at) = Key::split_ts(versioned)?;
        Ok((encoded == key.as_encoded()).then_some((at, record)))
    }

    /// What a reader at `version` sees of `key`, which is under the cursor. Moves on to the next key.
    fn take(&mut self, key: &Key, version: Timestamp) -> Result<Option<Visible>> {
        let visible = self.find(key, version)?;
        self.leave(key).map(|()| visible)
    }

    /// The same, but it moves only behind the version that it returns.
    fn find(&mut self, key: &Key, version: Timestamp) -> Result<Option<Visible>> {
        if self.record_of(key)?.is_some_and(|(at, _)| at > version) {
            self.0.seek(&key.append_ts(version))?;
        }
        let mut visible = None;
        while visible.is_none()
            && let Some((commit_ts, record)) = self.record_of(key)?
        {
            if matches!(WriteRecord::decode(record)?.kind, WriteKind::Put | WriteKind::Delete) {
                visible = Some(Visible { commit_ts, record: record.to_vec() });
            }
            self.0.next()?;
        }
        Ok(visible)
    }

    fn leave(&mut self, key: &Key) -> Result<()> {
        if self.record_of(key)?.is_some() {
            self.0.seek(&key.behind_versions())?;
        }
        Ok(())
    }
}

/// A key that has a value or a lock, and where to resume. The expiry runner's records, which every cluster has, are
/// ignored.
pub(super) fn inspect(view: &impl ReadView, range: KeyRange<'_>, limit: usize) -> Result<(Option<Bytes>, Option<Key>)> {
    let of_sweeper = Sweeper::lease_key();
    let counts = |key: &[u8]| Key::decode_encoded(key).map(|key| (!key.starts_with(&of_sweeper)).then(|| key.into()));
    let mut locks = view.walk(Cf::Lock, range)?;
    locks.seek_to_first()?;
    while let Some(key) = locks.key() {
        if let Some(found) = counts(key)? {
            return Ok((Some(found), None));
        }
        locks.next()?;
    }
    let mut keys = Keys::new(view.walk(Cf::Write, range)?)?;
    for _ in 0..limit {
        let Some(key) = keys.key()? else { break };
        if keys.take(&key, Timestamp::MAX)?.map_or(Ok(false), |visible| visible.is_put())?
            && let Some(found) = counts(key.as_encoded())?
        {
            return Ok((Some(found), None));
        }
    }
    Ok((None, keys.key()?))
}

pub(super) fn has_raw_keys(view: &impl ReadView, range: KeyRange<'_>) -> Result<bool> {
    for cf in [Cf::Raw, Cf::RawV2] {
        let mut keys = view.walk(cf, range)?;
        keys.seek_to_first()?;
        if keys.key().is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The keys that were changed after a timestamp.
#[derive(Default)]
pub(super) struct Changed {
    pub(super) keys: u64,
    /// The newest version of each, and the one at the timestamp.
    pub(super) values: Vec<(StandbyChange, StandbyChange)>,
    pub(super) resume_at: Option<Key>,
}

/// What a trim to `since` would undo, apart from locks and the expiry runner's records. A restore writes keys with
/// old timestamps, so all keys count in the `spans` whose history number is above `since`.
pub(super) fn changed(
    view: &impl ReadView,
    range: KeyRange<'_>,
    spans: &[Span],
    since: Timestamp,
    limit: usize,
    with_values: bool,
) -> Result<Changed> {
    let mut keys = Keys::new(view.walk(Cf::Write, range)?)?;
    let (mut changed, mut bytes) = (Changed::default(), 0);
    for _ in 0..limit {
        let Some(key) = keys.key()?.filter(|_| bytes < STEP_BYTES) else { break };
        let rewritten = spans.iter().find(|span| span.history > since.0 && span.range().contains(key.as_encoded()));
        let since = if rewritten.is_some_and(|span| span.stage == Stage::Restored) { Timestamp::ZERO } else { since };
        let Some(newest) = keys.find(&key, Timestamp::MAX)?.filter(|it| it.commit_ts > since || rewritten.is_some())
        else {
            keys.leave(&key)?;
            continue;
        };
        let (older, user_key) = (keys.take(&key, since)?, Bytes::from(key.decode()?));
        let is_old = newest.commit_ts <= since;
        if Sweeper::owns(&user_key) || (is_old || since == Timestamp::ZERO) && !newest.is_put()? {
            continue;
        }
        let previous = if is_old { Some(&newest) } else { older.as_ref() };
        changed.keys += 1;
        if with_values {
            let absent = StandbyChange { delete: true, ..StandbyChange::default() };
            let previous = previous.map_or(Ok(absent), |previous| previous.load(view, &key))?;
            let newest = StandbyChange { key: user_key, ..newest.load(view, &key)? };
            bytes += newest.key.len() + newest.value.len() + previous.value.len();
            changed.values.push((newest, previous));
        }
    }
    Ok(Changed { resume_at: keys.key()?, ..changed })
}

/// Makes a range at `timestamp` equal to `pairs`.
pub(super) struct SyncRange<'a> {
    pub(super) range: KeyRange<'a>,
    /// In key order, within the range.
    pub(super) pairs: &'a [StandbyChange],
    pub(super) timestamp: Timestamp,
    /// Readers may have seen everything up to here, so nothing is written at or below it.
    pub(super) after_ts: Timestamp,
    /// Stored keys to examine.
    pub(super) limit: usize,
}

impl SyncRange<'_> {
    /// The changes to write, and where to resume.
    pub(super) fn differences(&self, view: &impl ReadView) -> Result<(Vec<StandbyChange>, Option<Key>)> {
        let mut keys = Keys::new(view.walk(Cf::Write, self.range)?)?;
        let mut pairs = self.pairs.iter().map(|pair| (Key::encode(&pair.key), pair)).peekable();
        let (mut changes, mut examined, mut deleted_bytes) = (Vec::new(), 0, 0);
        loop {
            let stored = keys.key()?;
            while let Some((key, pair)) = pairs.next_if(|(key, _)| stored.as_ref().is_none_or(|stored| key < stored)) {
                changes.extend(self.change_to(view, &key, pair, None)?);
            }
            let Some(key) = stored else { return Ok((changes, None)) };
            if examined >= self.limit || deleted_bytes >= STEP_BYTES {
                return Ok((changes, Some(key)));
            }
            examined += 1;
            let visible = keys.take(&key, self.timestamp)?;
            if let Some((_, pair)) = pairs.next_if(|(wanted, _)| *wanted == key) {
                changes.extend(self.change_to(view, &key, pair, visible.as_ref())?);
            } else if visible.map_or(Ok(false), |visible| visible.is_put())? {
                deleted_bytes += key.as_encoded().len();
                let (key, at) = (key.decode()?.into(), self.timestamp.0);
                changes.push(StandbyChange { key, delete: true, start_ts: at, commit_ts: at, value: Bytes::new() });
            }
        }
    }

    /// The put that replaces `visible` by `pair`, if one is needed. It keeps the pair's commit timestamp where it can.
    fn change_to(
        &self,
        view: &impl ReadView,
        key: &Key,
        pair: &StandbyChange,
        visible: Option<&Visible>,
    ) -> Result<Option<StandbyChange>> {
        let above = visible.map_or(self.after_ts, |visible| visible.commit_ts.max(self.after_ts));
        let commit_ts = if pair.commit_ts > above.0 {
            pair.commit_ts
        } else if visible.map_or(Ok(false), |visible| visible.has_value(view, key, &pair.value))? {
            return Ok(None);
        } else {
            self.timestamp.0
        };
        let start_ts = match pair.start_ts {
            _ if pair.value.len() > SHORT_VALUE_BYTES_MAX => free_start_ts(view, key)?,
            0 => commit_ts,
            known => known,
        };
        Ok(Some(StandbyChange { start_ts, commit_ts, ..pair.clone() }))
    }
}

/// A large value is stored under its start timestamp, which no other record of the key may share. So a copied one gets
/// the lowest number that is free: no transaction starts there.
fn free_start_ts(view: &impl ReadView, key: &Key) -> Result<u64> {
    let mut start_ts = 1;
    while view.get(Cf::Default, &key.append_ts(Timestamp(start_ts)))?.is_some() {
        start_ts += 1;
    }
    Ok(start_ts)
}

/// What a step of a trim removes.
#[derive(Default)]
pub(super) struct Trimmed {
    pub(super) batch: WriteBatch,
    pub(super) records: u64,
    /// The highest commit timestamp among them.
    pub(super) highest_ts: u64,
    pub(super) resume_at: Option<Key>,
}

/// Removes locks, and records above `timestamp`.
pub(super) fn trim(view: &impl ReadView, range: KeyRange<'_>, timestamp: Timestamp, limit: usize) -> Result<Trimmed> {
    let mut trimmed = Trimmed::default();
    let locks_left_at = trim_locks(view, range, limit, &mut trimmed)?;
    let range = locks_left_at.as_ref().map_or(range, |key| KeyRange::new(range.start, key.as_encoded()));
    let mut keys = Keys::new(view.walk(Cf::Write, range)?)?;
    let (mut changed, bytes_max) = (None::<(Key, Key)>, trimmed.batch.encoded_bytes() + STEP_BYTES);
    for _ in 0..limit {
        let Some(key) = keys.key()?.filter(|_| trimmed.batch.encoded_bytes() < bytes_max) else { break };
        let Some((at, record)) = keys.record_of(&key)?.filter(|(at, _)| *at > timestamp) else {
            keys.0.next()?;
            keys.leave(&key)?;
            continue;
        };
        let record = WriteRecord::decode(record)?;
        if record.kind == WriteKind::Put && record.short_value.is_none() {
            trimmed.batch.delete(Cf::Default, &key.append_ts(record.start_ts));
        }
        trimmed.batch.delete(Cf::Write, &key.append_ts(at));
        (trimmed.records, trimmed.highest_ts) = (trimmed.records + 1, trimmed.highest_ts.max(at.0));
        changed = Some((changed.map_or_else(|| key.clone(), |(first, _)| first), key));
        keys.0.next()?;
    }
    if let Some((first, last)) = changed {
        // Older versions show again, which the read cache may know as history. This makes it forget the range.
        trimmed.batch.delete_range(Cf::Lock, first.as_encoded(), &last.behind_versions());
    }
    trimmed.resume_at = keys.key()?.or_else(|| locks_left_at.clone());
    Ok(trimmed)
}

/// Removes up to `limit` locks with their values. Returns the first one that is left.
fn trim_locks(view: &impl ReadView, range: KeyRange<'_>, limit: usize, trimmed: &mut Trimmed) -> Result<Option<Key>> {
    let mut locks = view.walk(Cf::Lock, range)?;
    locks.seek_to_first()?;
    while let Some((key, record)) = locks.item() {
        let key = Key::from_encoded(key.to_vec());
        if trimmed.records >= limit as u64 || trimmed.batch.encoded_bytes() >= STEP_BYTES {
            return Ok(Some(key));
        }
        for lock in Holders::decode(&Bytes::copy_from_slice(record))?.locks().iter().filter(|it| it.has_large_value()) {
            trimmed.batch.delete(Cf::Default, &key.append_ts(lock.start_ts));
        }
        trimmed.batch.delete(Cf::Lock, key.as_encoded());
        trimmed.records += 1;
        locks.next()?;
    }
    Ok(None)
}
