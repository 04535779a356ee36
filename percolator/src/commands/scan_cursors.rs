//! The two cursors of a scan, over locks and over records, walked in step: at each turn the nearer of their keys is
//! decided. Stepping is cheap while a key has few versions; past [`STEPS_BEFORE_SEEK`] a lookup and a seek are.

use std::cell::Cell;

use bytes::{Bytes, BytesMut};
use nokv_engine::{Cf, Cursor, ReadView};

use super::large_values::LargeValues;
use super::scan_records::{Passed, ScanRecords};
use super::{Pair, Scan};
use crate::versions::find_change;
use crate::{Error, Found, Key, KeyError, Lock, ReadPoint, Result, Timestamp, WriteKind, WriteRecord};

/// Records of a key that are stepped over before a seek.
const STEPS_BEFORE_SEEK: usize = 8;
/// Keys read in one step of a scan, which bounds the time that others are kept waiting.
const KEYS_PER_STEP: usize = 1_024;

/// Block that keys and values are copied into. A memory allocation for each of them took a third of a scan's time, and
/// left them all over the heap. Whoever keeps one keeps its block, so blocks are small.
const BLOCK_BYTES: usize = 1 << 10;

pub(crate) struct ScanCursors<'v, V: ReadView + 'v> {
    read: ReadPoint,
    key_only: bool,
    reverse: bool,
    locks: Option<V::Cursor<'v>>,
    pub(super) records: ScanRecords<'v, V>,
    values: LargeValues<'v, V>,
    /// The encoded user key being decided. Invariant between turns: both cursors have left it.
    key: Vec<u8>,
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
        let place_on_locks = || -> Result<V::Cursor<'v>> {
            let mut cursor = view.cursor(Cf::Lock, scan.range)?;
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
            locks: if scan.read.respects_locks() { Some(place_on_locks()?) } else { None },
            records: ScanRecords::new(view, scan)?,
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
        self.records.resume();
    }

    /// The next pair in the scan's direction; `None` at the end of the range or of the step, which [`Self::resume_at`]
    /// distinguishes.
    pub(crate) fn next(&mut self) -> Result<Option<Pair>> {
        while self.keys_left > 0 && self.turn_to_nearest_key()? {
            self.keys_left -= 1;
            let blocked = self.check_lock()?;
            let visible = self.pass_key()?;
            let result = match (blocked, visible) {
                (Some(error), _) => Err(error),
                (None, Some(visible)) if visible.is_put => Ok(self.load(visible)?),
                (None, _) => continue,
            };
            return Ok(Some(Pair { key: self.user_key()?, result }));
        }
        Ok(None)
    }

    /// Adds the pairs of [`Self::lend_run`] to `pairs`, until there are `limit`, or no `bytes_left`, or the step ends.
    /// Returns whether there was one.
    pub(super) fn copy_run(&mut self, pairs: &mut Vec<Pair>, limit: usize, bytes_left: &mut usize) -> Result<bool> {
        let before = pairs.len();
        let limit = limit.min(before.saturating_add(self.keys_left));
        if before >= limit || *bytes_left == 0 {
            return Ok(false);
        }
        let mut block = self.block.take();
        let has_found = self.lend_run(|key, value, commit_ts| {
            let (key, value) = (user_key_in(&mut block, key)?, copy_in(&mut block, value));
            *bytes_left = bytes_left.saturating_sub(key.len() + value.len());
            pairs.push(Pair { key, result: Ok(Found { value, commit_ts }) });
            Ok(pairs.len() < limit && *bytes_left > 0)
        });
        self.block.set(block);
        self.keys_left -= pairs.len() - before;
        has_found
    }

    /// Forward: passes the run of unlocked keys that need no more than their newest record, with one look at each.
    /// `take` gets the encoded key, the value and its commit timestamp, and says whether it wants more.
    /// Returns whether there was such a key.
    pub(super) fn lend_run(&mut self, mut take: impl FnMut(&[u8], &[u8], Timestamp) -> Result<bool>) -> Result<bool> {
        if self.reverse {
            return Ok(false);
        }
        let next_lock = self.locks.as_ref().and_then(Cursor::key);
        let (mut has_found, mut wants_more) = (false, true);
        while let Some((versioned, record)) = self.records.item() {
            let (key, at) = Key::split_ts(versioned)?;
            if has_found && key == self.key {
                self.leave_key()?;
                break;
            }
            if !wants_more || at > self.read.version || next_lock.is_some_and(|locked| locked <= key) {
                break;
            }
            let value: &[u8] = match WriteRecord::decode(record)? {
                WriteRecord { kind: WriteKind::Put, .. } if self.key_only => &[],
                WriteRecord { kind: WriteKind::Put, short_value: Some(value), .. } => value,
                _ => break,
            };
            (has_found, wants_more) = (true, take(key, value, at)?);
            self.key.clear();
            self.key.extend_from_slice(key);
            self.records.pass_put(&self.key, at)?;
        }
        Ok(has_found)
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

    /// From the key's first record in the scan's direction to the next key. Returns the newest visible change.
    fn pass_key(&mut self) -> Result<Option<Visible>> {
        let (mut visible, mut has_newer, mut steps_at_change) = (None, false, None);
        for steps in 0.. {
            let Some((at, record)) = self.record()? else { break };
            // Forward, the first visible change is the newest; in reverse, the last.
            let is_open = self.reverse || visible.is_none();
            if steps == STEPS_BEFORE_SEEK {
                if is_open {
                    let (passed_ts, steps_so_far) = (visible.map(|it: Visible| it.commit_ts), self.records.steps());
                    (visible, has_newer) = self.look_up()?;
                    if visible.as_ref().map(|it| it.commit_ts) != passed_ts {
                        steps_at_change = Some(steps_so_far);
                    }
                }
                self.seek_past_key()?;
                break;
            }
            if at > self.read.version {
                has_newer = true;
            } else if is_open && let Some(change) = self.change(at, record)? {
                (visible, steps_at_change) = (Some(change), Some(self.records.steps()));
            }
            self.records.advance()?;
        }
        let change = visible.as_ref().map(|visible| (visible.commit_ts, visible.is_put));
        let steps = steps_at_change.unwrap_or_else(|| self.records.steps());
        self.records.pass(&self.key, Passed { change, has_newer, steps });
        Ok(visible)
    }

    /// The key's newest visible change as a point read finds it, and true if there may be a newer one.
    fn look_up(&self) -> Result<(Option<Visible>, bool)> {
        let (view, key) = (self.records.view, Key::from_encoded(Bytes::copy_from_slice(&self.key)));
        let newest = view.cache().map(|_| find_change(view, &key, Timestamp::MAX)).transpose()?;
        let (change, has_newer) = match newest {
            Some(newest) if newest.as_ref().is_none_or(|it| it.commit_ts <= self.read.version.0) => (newest, false),
            _ => (find_change(view, &key, self.read.version)?, true),
        };
        let visible = change.map(|change| self.change(Timestamp(change.commit_ts), &change.record)).transpose()?;
        Ok((visible.flatten(), has_newer))
    }

    /// Forward: to the next key, from this one's second record.
    fn leave_key(&mut self) -> Result<()> {
        for _ in 1..STEPS_BEFORE_SEEK {
            self.records.advance()?;
            if self.record()?.is_none() {
                return Ok(());
            }
        }
        self.seek_past_key()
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
        let mut block = self.block.take();
        let user_key = user_key_in(&mut block, &self.key);
        self.block.set(block);
        user_key
    }

    /// A copy of a value that lay in its record, and so is short.
    fn copy(&self, value: &[u8]) -> Bytes {
        let mut block = self.block.take();
        let copy = copy_in(&mut block, value);
        self.block.set(block);
        copy
    }

    /// Moves the record cursor by a seek to the neighbouring key's first record in the scan's direction.
    fn seek_past_key(&mut self) -> Result<()> {
        if self.reverse {
            // Every version is the key with something behind it, so none is at or before the bare key.
            self.records.go_to(Some(&self.key))?;
        } else {
            let target = Key::from_encoded(Bytes::copy_from_slice(&self.key)).behind_versions();
            self.records.go_to(Some(&target))?;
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

/// Decodes a key, into `block` if it is short.
#[inline]
fn user_key_in(block: &mut BytesMut, encoded: &[u8]) -> Result<Bytes> {
    if encoded.len() > BLOCK_BYTES / 4 {
        return Ok(Key::decode_encoded(encoded)?.into());
    }
    Key::decode_to(encoded, block)?;
    Ok(block.split().freeze())
}

/// Copies a value, into `block` if it is short.
#[inline]
fn copy_in(block: &mut BytesMut, value: &[u8]) -> Bytes {
    if value.is_empty() || value.len() > BLOCK_BYTES / 4 {
        return Bytes::copy_from_slice(value);
    }
    block.extend_from_slice(value);
    block.split().freeze()
}
