//! The newest versions of keys that were read lately. Readers add entries; the writer only corrects those that exist,
//! so a store that nobody reads keeps none. Entries that were not read since the last round make room.
//!
//! A reader may come with what it found when the key has been written again. So the writer also notes each write in a
//! slot chosen by the key's hash, under the same lock as the entries: either the reader sees that note and keeps
//! nothing, or the writer finds the entry.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, DefaultHasher, Hasher};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::ReadCacheStatistics;
use super::record::{Written, is_change};
use crate::failpoint::{self, CACHE_OUTDATED_VERSIONS, KEEP_CACHED_VERSION_AT_WRITE};

/// Parts with a lock of their own.
const SHARDS: usize = 16;
/// Slots of a shard. Keys that share one keep each other out of the cache at times.
const SLOTS: usize = 256;
/// Memory that an entry takes besides its key and value.
const ENTRY_BYTES: usize = 256;
/// Share of its shard that a key or a value may take, at most.
const ENTRY_SHARE: usize = 8;

/// A put or a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Timestamp of its record.
    pub commit_ts: u64,
    /// The record.
    pub record: Bytes,
    /// The value that the record refers to, if it is at hand.
    pub large_value: Option<Bytes>,
}

/// The cache's answer to a reader of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The change that the reader sees, or that there is none.
    Hit(Option<Change>),
    /// Read the key's newest change from the view, and offer it.
    Miss,
    /// Read from the view: the reader or its view is older than what the cache has or would keep.
    Bypass,
}

#[derive(Debug)]
pub(super) struct NewestVersions {
    seed: u64,
    shards: [Mutex<Shard>; SHARDS],
}

#[derive(Debug, Default)]
struct Shard {
    entries: HashMap<u64, Entry, BuildHasherDefault<AsIs>>,
    /// The hashes of all entries, in the order in which they are considered for eviction.
    order: VecDeque<u64>,
    bytes: usize,
    bytes_max: usize,
    slots: Vec<Slot>,
    /// Entries of another generation are void; they stay until they are replaced or evicted.
    generation: u64,
    /// The write that began this generation.
    generation_since: u64,
    hits: u64,
    misses: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// The last write to its keys, other than of a lock record or rollback mark.
    changed_by: u64,
    /// The highest timestamp of those. They keep no reader out: a key may get one with every read.
    marked_ts: u64,
}

#[derive(Debug)]
struct Entry {
    /// The key, then the record of its newest change: a hit waits for one fetch from memory instead of three.
    key_and_record: Box<[u8]>,
    key_bytes: usize,
    /// Timestamp of that change; `None` if the key has none.
    commit_ts: Option<u64>,
    large_value: Option<Bytes>,
    /// `None`: void.
    generation: Option<u64>,
    /// The write from which on that change is the newest.
    since: u64,
    /// No record of the key is newer.
    newest_ts: u64,
    /// Read since it was last considered for eviction.
    is_used: bool,
}

impl NewestVersions {
    pub(super) fn new(bytes_max: usize, seed: u64) -> Self {
        let shard =
            |_| Shard { bytes_max: bytes_max / SHARDS, slots: vec![Slot::default(); SLOTS], ..Shard::default() };
        Self { seed, shards: std::array::from_fn(shard).map(Mutex::new) }
    }

    pub(super) fn resize(&self, bytes_max: usize) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.bytes_max = bytes_max / SHARDS;
            shard.make_room();
        }
    }

    pub(super) fn add_to(&self, statistics: &mut ReadCacheStatistics) {
        for shard in &self.shards {
            let shard = shard.lock();
            statistics.hits += shard.hits;
            statistics.misses += shard.misses;
            statistics.bytes += shard.bytes as u64;
        }
    }

    pub(super) fn look_up(&self, key: &[u8], version: u64, applied: u64) -> Lookup {
        let (hash, mut shard) = self.shard(key);
        let lookup = match shard.entry(hash, key).map(|entry| entry.read(version, applied)) {
            Some(Some(change)) => Lookup::Hit(change),
            None if shard.admits(key) && shard.unchanged_since(hash, applied).is_some() => Lookup::Miss,
            _ => Lookup::Bypass,
        };
        *(if matches!(lookup, Lookup::Hit(_)) { &mut shard.hits } else { &mut shard.misses }) += 1;
        lookup
    }

    pub(super) fn peek(
        &self,
        key: &[u8],
        version: u64,
        applied: u64,
        is_whole: impl FnOnce(&Change) -> bool,
    ) -> Option<Option<Change>> {
        let (hash, mut shard) = self.shard(key);
        let change = shard.entry(hash, key)?.read(version, applied)?;
        let change = change.as_ref().is_none_or(is_whole).then_some(change)?;
        shard.hits += 1;
        Some(change)
    }

    pub(super) fn has_nothing_from(&self, key: &[u8], from: u64, applied: u64) -> bool {
        let (hash, mut shard) = self.shard(key);
        shard.entry(hash, key).is_some_and(|entry| entry.since <= applied && entry.newest_ts < from)
    }

    pub(super) fn keep(&self, key: &[u8], newest_ts: u64, change: Option<Change>, applied: u64) {
        let (hash, mut shard) = self.shard(key);
        let Some(since) = shard.unchanged_since(hash, applied).filter(|_| shard.admits(key)) else { return };
        let (generation, newest_ts) = (Some(shard.generation), newest_ts.max(shard.slot(hash).marked_ts));
        let key_and_record = [key, change.as_ref().map_or(&[], |change| &change.record)].concat().into();
        let (commit_ts, large_value) = change.map_or((None, None), |it| (Some(it.commit_ts), it.large_value));
        let (key_bytes, is_used) = (key.len(), false);
        let entry = Entry { key_and_record, key_bytes, commit_ts, large_value, generation, since, newest_ts, is_used };
        shard.bytes += entry.bytes();
        match shard.entries.insert(hash, entry) {
            Some(before) => shard.bytes -= before.bytes(),
            None => shard.order.push_back(hash),
        }
        shard.make_room();
    }

    pub(super) fn keep_large_value(&self, key: &[u8], commit_ts: u64, value: &Bytes, applied: u64) {
        let (hash, mut shard) = self.shard(key);
        let Some(since) = shard.unchanged_since(hash, applied).filter(|_| shard.admits(value)) else { return };
        shard.update(hash, key, |entry| {
            if entry.commit_ts == Some(commit_ts) {
                (entry.large_value, entry.since) = (Some(value.clone()), since);
            }
        });
    }

    /// Brings the entry of a key up to date with write `number`.
    pub(super) fn announce(&self, written: &Written<'_>, number: u64) {
        let (hash, mut shard) = self.shard(written.key);
        let slot = shard.slot(hash);
        match written.record {
            Some(record) if !is_change(record) => slot.marked_ts = slot.marked_ts.max(written.ts),
            _ => slot.changed_by = number,
        }
        if !failpoint::is_on(KEEP_CACHED_VERSION_AT_WRITE) {
            shard.update(hash, written.key, |entry| entry.apply(written, number));
        }
    }

    /// The same for a write to `Cf::Default`.
    pub(super) fn announce_large_value(&self, versioned: &[u8], number: u64) {
        let Some(Written { key, .. }) = Written::new(versioned, None) else { return };
        let (hash, mut shard) = self.shard(key);
        shard.slot(hash).changed_by = number;
        shard.update(hash, key, |entry| entry.large_value = None);
    }

    /// Voids the entry of a record's key.
    pub(super) fn forget(&self, versioned: &[u8]) {
        let Some(Written { key, .. }) = Written::new(versioned, None) else { return };
        let (hash, mut shard) = self.shard(key);
        shard.update(hash, key, |entry| entry.generation = None);
    }

    /// Voids all entries, and keeps out what views from before write `number` show.
    pub(super) fn forget_all(&self, number: u64) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            (shard.generation, shard.generation_since) = (shard.generation + 1, number);
        }
    }

    fn shard(&self, key: &[u8]) -> (u64, MutexGuard<'_, Shard>) {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.seed);
        hasher.write(key);
        let hash = hasher.finish();
        // The table of entries takes the lowest and the highest bits.
        (hash, self.shards.get((hash >> 32) as usize % SHARDS).expect("the index is a remainder").lock())
    }
}

impl Shard {
    fn entry(&mut self, hash: u64, key: &[u8]) -> Option<&mut Entry> {
        let generation = Some(self.generation);
        self.entries.get_mut(&hash).filter(|entry| entry.generation == generation && entry.parts().0 == key)
    }

    fn slot(&mut self, hash: u64) -> &mut Slot {
        self.slots.get_mut((hash >> 40) as usize % SLOTS).expect("the index is a remainder")
    }

    /// A write after which no other has changed the key; `None` if a view with `applied` may lack it.
    fn unchanged_since(&mut self, hash: u64, applied: u64) -> Option<u64> {
        let since = self.slot(hash).changed_by.max(self.generation_since);
        (since <= applied || failpoint::is_on(CACHE_OUTDATED_VERSIONS)).then_some(since)
    }

    fn admits(&self, bytes: &[u8]) -> bool {
        bytes.len() <= self.bytes_max / ENTRY_SHARE
    }

    /// Changes the entry of `key`, if there is one.
    fn update(&mut self, hash: u64, key: &[u8], change: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.entry(hash, key) else { return };
        let before = entry.bytes();
        change(entry);
        let after = entry.bytes();
        self.bytes = self.bytes + after - before;
        self.make_room();
    }

    fn make_room(&mut self) {
        while self.bytes > self.bytes_max {
            let Some(hash) = self.order.pop_front() else { return };
            match self.entries.get_mut(&hash) {
                Some(entry) if entry.is_used => {
                    entry.is_used = false;
                    self.order.push_back(hash);
                }
                _ => self.bytes -= self.entries.remove(&hash).map_or(0, |entry| entry.bytes()),
            }
        }
    }
}

impl Entry {
    /// Its key and its record.
    fn parts(&self) -> (&[u8], &[u8]) {
        self.key_and_record.split_at(self.key_bytes)
    }

    /// Its change, unless that is too new for the reader or its view.
    fn read(&mut self, version: u64, applied: u64) -> Option<Option<Change>> {
        self.is_used = true;
        let is_seen = self.since <= applied && self.commit_ts <= Some(version);
        let (record, large_value) = (self.parts().1, &self.large_value);
        let change =
            |commit_ts| Change { commit_ts, record: Bytes::copy_from_slice(record), large_value: large_value.clone() };
        is_seen.then(|| self.commit_ts.map(change))
    }

    fn apply(&mut self, written: &Written<'_>, number: u64) {
        let (commit_ts, cached_ts) = (written.ts, self.commit_ts);
        self.newest_ts = self.newest_ts.max(commit_ts);
        match written.record {
            Some(record) if is_change(record) && cached_ts <= Some(commit_ts) => {
                self.key_and_record = [self.parts().0, record].concat().into();
                (self.commit_ts, self.large_value, self.since) = (Some(commit_ts), None, number);
            }
            _ if cached_ts == Some(commit_ts) => self.generation = None,
            _ => {}
        }
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.key_and_record.len() + self.large_value.as_ref().map_or(0, Bytes::len)
    }
}

/// Takes a hash for what it is.
#[derive(Debug, Default)]
struct AsIs(u64);

impl Hasher for AsIs {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        // Never called: keys are whole numbers.
        bytes.iter().for_each(|byte| self.0 = self.0 << 8 | u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: usize = SHARDS << 16;

    fn put(commit_ts: u64) -> Option<Change> {
        Some(Change { commit_ts, record: Bytes::from_static(b"\x11"), large_value: None })
    }

    fn announce(versions: &NewestVersions, ts: u64, record: &[u8], number: u64) {
        versions.announce(&Written { versioned: b"", key: b"key", ts, record: Some(record) }, number);
    }

    #[test]
    fn a_write_is_not_shown_to_older_views_or_readers() {
        let versions = NewestVersions::new(ROOM, 0);
        versions.keep(b"key", 5, put(5), 1);
        announce(&versions, 9, b"\x11", 2);
        assert_eq!(versions.look_up(b"key", 9, 1), Lookup::Bypass);
        assert_eq!(versions.look_up(b"key", 8, 2), Lookup::Bypass);
        assert_eq!(versions.look_up(b"key", 9, 2), Lookup::Hit(put(9)));
    }

    #[test]
    fn a_slow_reader_keeps_nothing_that_was_replaced() {
        let versions = NewestVersions::new(ROOM, 0);
        assert_eq!(versions.look_up(b"key", 7, 1), Lookup::Miss);
        announce(&versions, 9, b"\x11", 2);
        versions.keep(b"key", 5, put(5), 1);
        assert_eq!(versions.look_up(b"key", 9, 2), Lookup::Miss);
    }

    #[test]
    fn a_lock_record_keeps_no_reader_out_and_is_a_conflict_all_the_same() {
        let versions = NewestVersions::new(ROOM, 0);
        announce(&versions, 9, b"\x13", 2);
        versions.keep(b"key", 5, put(5), 1);
        assert_eq!(versions.look_up(b"key", 7, 1), Lookup::Hit(put(5)));
        assert_eq!([9, 10].map(|from| versions.has_nothing_from(b"key", from, 2)), [false, true]);
    }

    #[test]
    fn it_takes_no_more_memory_than_it_may_and_keeps_what_is_read() {
        let (versions, value) = (NewestVersions::new(ROOM, 0), Bytes::from(vec![0; 1_000]));
        for number in 0..10_000u32 {
            versions.keep(&number.to_be_bytes(), 5, put(5), 0);
            versions.keep_large_value(&number.to_be_bytes(), 5, &value, 0);
            assert!(matches!(versions.look_up(&[0; 4], 7, 0), Lookup::Hit(_)));
        }
        let shards = || versions.shards.iter().map(Mutex::lock);
        let count: usize = shards().map(|shard| shard.entries.len()).sum();
        assert!(shards().all(|shard| shard.bytes <= ROOM / SHARDS && shard.order.len() == shard.entries.len()));
        assert!((500..1_000).contains(&count), "{count} entries");
        versions.resize(0);
        assert!(shards().all(|shard| shard.bytes == 0));
        assert_eq!(versions.look_up(&[0; 4], 7, 0), Lookup::Bypass);
    }
}
