//! The two cursors of a scan, over locks and over records, walked in step: at each turn the nearer of their keys is
//! decided. Stepping is cheap while a key has few versions; past [`STEPS_BEFORE_SEEK`] a seek is cheaper.

use std::cell::Cell;

use bytes::{Bytes, BytesMut};
use nokv_engine::{Cf, Cursor, ReadView};

use super::large_values::LargeValues;
use super::{Pair, Scan};
use crate::{Error, Found, Key, KeyError, Lock, ReadPoint, Result, Timestamp, WriteKind, WriteRecord};

/// Records of a key that are stepped over before a seek.
const STEPS_BEFORE_SEEK: usize = 8;
/// Keys read in one step of a scan, which bounds the time that others are kept waiting.
const KEYS_PER_STEP: usize = 1_024;

/// Block that keys and values are copied into. A memory allocation for each of them took a third of a scan's time, and
/// left them all over the heap. Whoever keeps one keeps its block, so blocks are small.
const BLOCK_BYTES: usize = 1 << 10;

pub(crate) struct ScanCursors<'v, V: ReadView + 'v> {
    pub(super) read: ReadPoint,
    pub(super) key_only: bool,
    pub(super) reverse: bool,
    pub(super) locks: Option<V::Cursor<'v>>,
    pub(super) records: V::Cursor<'v>,
    values: LargeValues<'v, V>,
    /// The encoded user key being decided. Invariant between turns: both cursors have left it.
    pub(super) key: Vec<u8>,
    /// The rest of the block in use.
    block: Cell<BytesMut>,
    /// Keys that may be decided in a step, and in this one.
    keys_max: usize,
    pub(super) keys_left: usize,
}

/// The newest visible record, copied out of the cursor.
struct Visible {
    commit_ts: Timestamp,
    start_ts: Timestamp,
    is_put: bool,
    short_value: Option<Bytes>,
}

impl<'v, V: ReadView> ScanCursors<'v, V> {
    /// Places both cursors at the scan's beginning.
    pub(crate) fn new(view: &'v V, scan: &Scan<'_>) -> Result<Self> {
        let place = |cf| -> Result<V::Cursor<'v>> {
            let mut cursor = view.cursor(cf, scan.range)?;
            if scan.reverse {
                cursor.seek_to_last()?
            } else {
                cursor.seek_to_first()?
            }
            Ok(cursor)
        };
        let keys_max = if scan.bytes_max == 0 { usize::MAX } else { KEYS_PER_STEP };
        Ok(Self {
            read: scan.read.clone(),
            key_only: scan.key_only,
            reverse: scan.reverse,
            locks: if scan.read.respects_locks() { Some(place(Cf::Lock)?) } else { None },
            records: place(Cf::Write)?,
            values: LargeValues::new(view, scan.range, scan.reverse),
            key: Vec::new(),
            block: Cell::new(BytesMut::with_capacity(BLOCK_BYTES)),
            keys_max,
            keys_left: keys_max,
        })
    }

    /// Begins another step of the same scan.
    pub(crate) fn begin_step(&mut self) {
        self.keys_left = self.keys_max;
    }

    /// The next pair in the scan's direction; `None` at the end of the range or of the step, which [`Self::resume_at`]
    /// distinguishes.
    pub(crate) fn next(&mut self) -> Result<Option<Pair>> {
        while self.keys_left > 0 && self.turn_to_nearest_key()? {
            self.keys_left -= 1;
            let blocked = self.check_lock()?;
            let visible = if self.reverse { self.climb(blocked.is_none())? } else { self.descend(blocked.is_none())? };
            let result = match (blocked, visible) {
                (Some(error), _) => Err(error),
                (None, Some(visible)) if visible.is_put => Ok(self.load(visible)?),
                (None, _) => continue,
            };
            return Ok(Some(Pair { key: self.user_key()?, result }));
        }
        Ok(None)
    }

    /// Start of the rest of the range or, in a reverse scan, its end; `None` if there is no rest.
    pub(crate) fn resume_at(&self) -> Result<Option<Key>> {
        let Some(nearest) = self.nearest_key()? else { return Ok(None) };
        let bound = if self.reverse { &self.key } else { nearest };
        Ok(Some(Key::from_encoded(Bytes::copy_from_slice(bound))))
    }

    fn nearest_key(&self) -> Result<Option<&[u8]>> {
        let locked = self.locks.as_ref().and_then(|locks| locks.key());
        let recorded = match self.records.key() {
            Some(versioned) => Some(Key::split_ts(versioned)?.0),
            None => None,
        };
        Ok(match (locked, recorded) {
            (Some(a), Some(b)) => Some(if self.reverse { a.max(b) } else { a.min(b) }),
            (a, b) => a.or(b),
        })
    }

    fn turn_to_nearest_key(&mut self) -> Result<bool> {
        let mut key = std::mem::take(&mut self.key);
        key.clear();
        let nearest = self.nearest_key()?;
        let found = nearest.is_some();
        key.extend_from_slice(nearest.unwrap_or_default());
        self.key = key;
        Ok(found)
    }

    /// The error of a lock on this key that stops the read. Moves the lock cursor off the key.
    fn check_lock(&mut self) -> Result<Option<KeyError>> {
        let Some(locks) = &mut self.locks else { return Ok(None) };
        let (Some(key), Some(record)) = (locks.key(), locks.value()) else { return Ok(None) };
        if key != self.key {
            return Ok(None);
        }
        let lock = Lock::decode(&Bytes::copy_from_slice(record))?;
        if self.reverse {
            locks.prev()?
        } else {
            locks.next()?
        }
        Ok(self.read.check_lock(&Key::from_encoded(Bytes::copy_from_slice(&self.key)), &lock)?.err())
    }

    /// The timestamp and bytes of the record under the cursor, if it is this key's.
    fn record(&self) -> Result<Option<(Timestamp, &[u8])>> {
        let Some((versioned, record)) = self.records.item() else { return Ok(None) };
        let (key, at) = Key::split_ts(versioned)?;
        Ok((key == self.key).then_some((at, record)))
    }

    fn versioned(&self, at: Timestamp) -> Vec<u8> {
        Key::from_encoded(Bytes::copy_from_slice(&self.key)).append_ts(at)
    }

    /// Forward: from the key's newest record to the next key. Returns the newest visible change on the way, if it
    /// `is_wanted`.
    fn descend(&mut self, mut is_wanted: bool) -> Result<Option<Visible>> {
        let (mut visible, mut steps) = (None, 0);
        while let Some((at, record)) = self.record()? {
            if is_wanted && at <= self.read.version {
                // Locks and rollback marks are passed one by one.
                visible = self.change(at, record)?;
                (is_wanted, steps) = (visible.is_none(), 0);
            } else if steps == STEPS_BEFORE_SEEK {
                if !is_wanted {
                    self.seek_past_key()?;
                    break;
                }
                let target = self.versioned(self.read.version);
                self.records.seek(&target)?;
                continue;
            }
            self.records.next()?;
            steps += 1;
        }
        Ok(visible)
    }

    /// From a visible record down to the first put or deletion.
    fn change_from_here(&mut self) -> Result<Option<Visible>> {
        while let Some((at, record)) = self.record()? {
            if let Some(change) = self.change(at, record)? {
                return Ok(Some(change));
            }
            self.records.next()?;
        }
        Ok(None)
    }

    /// Forward: to the next key, from any record of this one.
    pub(super) fn leave_key(&mut self) -> Result<()> {
        self.descend(false).map(drop)
    }

    /// Reverse: from the key's oldest record up to the key before. Returns the newest visible change on the way, if it
    /// `is_wanted`.
    fn climb(&mut self, is_wanted: bool) -> Result<Option<Visible>> {
        let (mut visible, mut steps) = (None, 0);
        while let Some((at, record)) = self.record()? {
            let is_visible = is_wanted && at <= self.read.version;
            if steps == STEPS_BEFORE_SEEK {
                if is_visible {
                    let target = self.versioned(self.read.version);
                    self.records.seek(&target)?;
                    visible = self.change_from_here()?;
                }
                self.seek_past_key()?;
                break;
            }
            if is_visible {
                visible = self.change(at, record)?.or(visible);
            }
            self.records.prev()?;
            steps += 1;
        }
        Ok(visible)
    }

    fn change(&self, commit_ts: Timestamp, record: &[u8]) -> Result<Option<Visible>> {
        let record = WriteRecord::decode(record)?;
        let is_put = match record.kind {
            WriteKind::Put => true,
            WriteKind::Delete => false,
            WriteKind::Lock | WriteKind::Rollback => return Ok(None),
        };
        let short_value = record.short_value.map(|value| if self.key_only { Bytes::new() } else { self.copy(value) });
        Ok(Some(Visible { commit_ts, start_ts: record.start_ts, is_put, short_value }))
    }

    fn user_key(&self) -> Result<Bytes> {
        if self.key.len() > BLOCK_BYTES / 4 {
            return Ok(Key::decode_encoded(&self.key)?.into());
        }
        let mut block = self.block.take();
        Key::decode_to(&self.key, &mut block)?;
        let user_key = block.split().freeze();
        self.block.set(block);
        Ok(user_key)
    }

    /// A copy of a value that lay in its record, and so is short.
    fn copy(&self, value: &[u8]) -> Bytes {
        let mut block = self.block.take();
        block.extend_from_slice(value);
        let copy = block.split().freeze();
        self.block.set(block);
        copy
    }

    /// Moves the record cursor by a seek to the neighbouring key's first record in the scan's direction.
    fn seek_past_key(&mut self) -> Result<()> {
        if self.reverse {
            // Every version is the key with something behind it, so none is at or before the bare key.
            self.records.seek_for_prev(&self.key)?;
        } else {
            let target = Key::from_encoded(Bytes::copy_from_slice(&self.key)).behind_versions();
            self.records.seek(&target)?;
        }
        if self.record()?.is_some() { Err(Error::Corrupt { what: "key of a write record" }) } else { Ok(()) }
    }

    fn load(&mut self, visible: Visible) -> Result<Found> {
        let value = match visible.short_value {
            Some(value) => value,
            None if self.key_only => Bytes::new(),
            None => {
                let versioned = self.versioned(visible.start_ts);
                self.values.load(&versioned)?
            }
        };
        Ok(Found { value, commit_ts: visible.commit_ts })
    }
}
