//! The cache of the newest versions of recently read keys. Only readers add entries. The writer updates existing
//! entries, so a store without reads caches nothing. Eviction uses the CLOCK algorithm.
//!
//! A key may be written between a reader's lookup in the engine and its insertion into the cache. The writer therefore
//! records each write in a slot chosen by the key's hash, under the same mutex as the entries. Either the reader sees
//! that write and inserts nothing, or the writer finds the entry and updates it.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, DefaultHasher, Hasher};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::ReadCacheStatistics;
use super::record::{Written, is_change};
use crate::failpoint::{self, CACHE_OUTDATED_VERSIONS, KEEP_CACHED_VERSION_AT_WRITE};

/// The number of shards, each with its own mutex.
const SHARDS: usize = 16;
/// The number of slots per shard. A write to one key can prevent the caching of another key in the same slot.
const SLOTS: usize = 256;
/// The memory overhead of an entry, excluding its key and value.
const ENTRY_BYTES: usize = 256;
/// A key or value is cached only if its size is at most the shard's limit divided by this number.
const ENTRY_SHARE: usize = 8;

/// A put or a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The commit timestamp.
    pub commit_ts: u64,
    /// The encoded write record.
    pub record: Bytes,
    /// The value in `Cf::Default` that the record refers to, if it has been loaded.
    pub large_value: Option<Bytes>,
}

/// The result of looking up one key in the cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The change that the reader sees, or `None` if the key has no put or deletion.
    Hit(Option<Change>),
    /// The key is not cached. Read its newest change from the view, and pass it to
    /// [`CacheView::keep`](crate::CacheView::keep).
    Miss,
    /// Read from the view without caching the result. The read timestamp or the view is too old, or the key is too
    /// large.
    Bypass,
}

#[derive(Debug)]
pub(super) struct NewestVersions {
    seed: u64,
    shards: [Mutex<Shard>; SHARDS],
}

#[derive(Debug, Default)]
struct Shard {
    entries: HashMap<u64, Entry, BuildHasherDefault<IdentityHasher>>,
    /// The hashes of all entries, in the order in which they are considered for eviction.
    order: VecDeque<u64>,
    bytes: usize,
    bytes_max: usize,
    slots: Vec<Slot>,
    /// Entries of other generations are invalid. They remain in the map until they are replaced or evicted.
    generation: u64,
    /// The number of the write that started this generation.
    generation_since: u64,
    hits: u64,
    misses: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// The number of the last write to a key in this slot, not counting `Lock` and `Rollback` records.
    changed_by: u64,
    /// The highest timestamp of a `Lock` or `Rollback` record written to this slot. These records do not prevent
    /// caching, because a key may get one with every read.
    marked_ts: u64,
}

#[derive(Debug)]
struct Entry {
    /// The key, followed by the record of its newest change. With one allocation, a hit costs one memory fetch, not
    /// three.
    key_and_record: Box<[u8]>,
    key_bytes: usize,
    /// The commit timestamp of the newest change; `None` if the key has no put or deletion.
    commit_ts: Option<u64>,
    large_value: Option<Bytes>,
    /// `None` if the entry has been invalidated.
    generation: Option<u64>,
    /// The number of the write since which the cached change has been the newest.
    since: u64,
    /// An upper bound on the timestamps of all records of the key.
    newest_ts: u64,
    /// True if the entry was read since it was last considered for eviction.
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
            shard.evict();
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
        shard.evict();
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

    /// Updates the key's slot and entry for a record that write `number` puts or deletes.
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

    /// Updates the key's slot and drops its cached large value, for a write to `Cf::Default`.
    pub(super) fn announce_large_value(&self, versioned: &[u8], number: u64) {
        let Some(Written { key, .. }) = Written::new(versioned, None) else { return };
        let (hash, mut shard) = self.shard(key);
        shard.slot(hash).changed_by = number;
        shard.update(hash, key, |entry| entry.large_value = None);
    }

    /// Invalidates the entry of the key that `versioned` belongs to.
    pub(super) fn forget(&self, versioned: &[u8]) {
        let Some(Written { key, .. }) = Written::new(versioned, None) else { return };
        let (hash, mut shard) = self.shard(key);
        shard.update(hash, key, |entry| entry.generation = None);
    }

    /// Invalidates all entries, and prevents views older than write `number` from adding entries.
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
        // The hash map uses the lowest and highest bits, so the shard is chosen by the middle bits.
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

    /// Returns a write number after which the key has not changed, or `None` if a view at `applied` may lack that
    /// write.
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
        self.evict();
    }

    fn evict(&mut self) {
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
    /// The entry's key and record.
    fn parts(&self) -> (&[u8], &[u8]) {
        self.key_and_record.split_at(self.key_bytes)
    }

    /// Returns the cached change. The outer `None` means that the change is too new for the read timestamp or the view.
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

/// An identity hasher for keys that are already hashes.
#[derive(Debug, Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        // Never called, because the map's keys are `u64`.
        bytes.iter().for_each(|byte| self.0 = self.0 << 8 | u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: usize = SHARDS << 16;

    fn put(commit_ts: u64) -> Option<Change> {
        Some(Change { commit_ts, record: Bytes::from_static(b"\x11"), large_value: None })
    }

    fn announce(versions: &NewestVersions, ts: u64, record: &[u8], number: u64) {
        versions.announce(&Written { versioned: b"", key: b"key", ts, record: Some(record) }, number);
    }

    #[test]
    fn a_write_is_not_shown_to_older_views_or_readers() {
        let versions = NewestVersions::new(CAPACITY, 0);
        versions.keep(b"key", 5, put(5), 1);
        announce(&versions, 9, b"\x11", 2);
        assert_eq!(versions.look_up(b"key", 9, 1), Lookup::Bypass);
        assert_eq!(versions.look_up(b"key", 8, 2), Lookup::Bypass);
        assert_eq!(versions.look_up(b"key", 9, 2), Lookup::Hit(put(9)));
    }

    #[test]
    fn a_slow_reader_does_not_cache_an_overwritten_version() {
        let versions = NewestVersions::new(CAPACITY, 0);
        assert_eq!(versions.look_up(b"key", 7, 1), Lookup::Miss);
        announce(&versions, 9, b"\x11", 2);
        versions.keep(b"key", 5, put(5), 1);
        assert_eq!(versions.look_up(b"key", 9, 2), Lookup::Miss);
    }

    #[test]
    fn a_lock_record_allows_caching_but_still_conflicts() {
        let versions = NewestVersions::new(CAPACITY, 0);
        announce(&versions, 9, b"\x13", 2);
        versions.keep(b"key", 5, put(5), 1);
        assert_eq!(versions.look_up(b"key", 7, 1), Lookup::Hit(put(5)));
        assert_eq!([9, 10].map(|from| versions.has_nothing_from(b"key", from, 2)), [false, true]);
    }

    #[test]
    fn eviction_respects_the_limit_and_keeps_recently_read_entries() {
        let (versions, value) = (NewestVersions::new(CAPACITY, 0), Bytes::from(vec![0; 1_000]));
        for number in 0..10_000u32 {
            versions.keep(&number.to_be_bytes(), 5, put(5), 0);
            versions.keep_large_value(&number.to_be_bytes(), 5, &value, 0);
            assert!(matches!(versions.look_up(&[0; 4], 7, 0), Lookup::Hit(_)));
        }
        let shards = || versions.shards.iter().map(Mutex::lock);
        let count: usize = shards().map(|shard| shard.entries.len()).sum();
        assert!(shards().all(|shard| shard.bytes <= CAPACITY / SHARDS && shard.order.len() == shard.entries.len()));
        assert!((500..1_000).contains(&count), "{count} entries");
        versions.resize(0);
        assert!(shards().all(|shard| shard.bytes == 0));
        assert_eq!(versions.look_up(&[0; 4], 7, 0), Lookup::Bypass);
    }
}
