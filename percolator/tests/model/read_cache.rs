//! Reads through the read cache against the records themselves, in seeded histories of every kind of write, with old
//! views, old readers, and writes between the steps of a scan. `nokv-embedded` runs the same on RocksDB.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use nokv_engine::{Cf, Cursor, Engine, KeyRange, ReadCacheOptions, ReadView, WriteBatch};
use nokv_percolator::{
    GcCommand, GcPosition, Get, Key, PessimisticLock, ReadPoint, Scan, Timestamp, WriteKind, WriteRecord,
};

const KEYS: u64 = 12;
const OPERATIONS: usize = 400;

/// Sizes at which gaps are kept at once, and in some histories evicted.
pub fn small_cache(seed: u64) -> ReadCacheOptions {
    let bytes = if seed.is_multiple_of(4) { 2 << 10 } else { 1 << 20 };
    ReadCacheOptions { newest_bytes: 4 * bytes, gaps_bytes: bytes, gap_steps_min: 1 + seed % 5 }
}

/// Runs one history on an empty engine.
pub fn check<E: Engine>(engine: &E, seed: u64) -> Result<(), String> {
    let random = fastrand::Rng::with_seed(seed);
    let mut world = World { engine, random, now: 10, safe_point: 0, collecting: None };
    let mut views = vec![(engine.view(), 0)];
    for number in 0..OPERATIONS {
        world.write();
        views.push((engine.view(), world.safe_point));
        if views.len() > 4 {
            views.remove(world.random.usize(..4));
        }
        let (view, safe_point) = &views[views.len() - 1 - world.random.usize(..views.len()) * world.random.usize(..2)];
        let version = match world.random.u8(..4) {
            0 => world.random.u64(*safe_point..=world.now),
            _ => world.now,
        };
        world.read(view, Timestamp(version)).map_err(|error| format!("seed {seed}, operation {number}: {error}"))?;
    }
    Ok(())
}

/// The same view without its cache.
#[derive(Debug)]
struct Plain<V>(V);

impl<V: ReadView> ReadView for Plain<V> {
    type Cursor<'a> = V::Cursor<'a>;

    fn get(&self, cf: Cf, key: &[u8]) -> nokv_engine::Result<Option<Bytes>> {
        self.0.get(cf, key)
    }

    fn cursor(&self, cf: Cf, range: KeyRange<'_>) -> nokv_engine::Result<Self::Cursor<'_>> {
        self.0.cursor(cf, range)
    }
}

struct World<'e, E> {
    engine: &'e E,
    random: fastrand::Rng,
    now: u64,
    safe_point: u64,
    collecting: Option<GcPosition>,
}

fn key(number: u64) -> Key {
    Key::encode(format!("a longer key {number:02}").as_bytes())
}

/// The values at `version`, by user key.
fn values(view: &impl ReadView, version: Timestamp) -> BTreeMap<Bytes, Bytes> {
    let (mut changes, mut cursor) = (BTreeMap::new(), view.cursor(Cf::Write, KeyRange::ALL).unwrap());
    cursor.seek_to_first().unwrap();
    while let Some((versioned, record)) = cursor.item() {
        let ((key, at), record) = (Key::split_ts(versioned).unwrap(), WriteRecord::decode(record).unwrap());
        let key = Key::from_encoded(key.to_vec());
        if at <= version && matches!(record.kind, WriteKind::Put | WriteKind::Delete) {
            let large = || view.get(Cf::Default, &key.append_ts(record.start_ts)).unwrap().unwrap();
            let value = || record.short_value.map_or_else(large, Bytes::copy_from_slice);
            changes.entry(key.decode().unwrap()).or_insert_with(|| (record.kind == WriteKind::Put).then(value));
        }
        cursor.next().unwrap();
    }
    changes.into_iter().filter_map(|(key, value)| Some((key.into(), value?))).collect()
}

fn same<T: PartialEq + std::fmt::Debug>(what: impl std::fmt::Debug, found: T, expected: T) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{what:?} found {found:?}, not {expected:?}")) }
}

impl<E: Engine> World<'_, E> {
    fn write(&mut self) {
        let mut batch = WriteBatch::new();
        let (first, last) = (self.random.u64(..KEYS), self.random.u64(..=KEYS));
        let (start, end) = (key(first), key(last.max(first + 1)));
        let range = KeyRange::new(start.as_encoded(), end.as_encoded());
        match self.random.u8(..100) {
            0 => self.engine.clear_range(range).unwrap(),
            1 => {
                let mut importer = self.engine.importer("model").unwrap();
                let record = WriteRecord::commit(WriteKind::Put, Timestamp(self.now), Some(b"ingested"));
                self.now += 1;
                importer.add(Cf::Write, &start.append_ts(Timestamp(self.now)), &record.encode()).unwrap();
                importer.finish().unwrap();
                self.engine.ingest("model", &[range]).unwrap();
            }
            2..12 => batch = self.collect(),
            12..20 => (0..12).for_each(|_| self.add_record(&mut batch, &start)),
            20..40 => {}
            _ => self.add_record(&mut batch, &start),
        }
        self.engine.write(&batch, false).unwrap();
    }

    /// Mostly a key's newest record, but also one between or in place of others.
    fn add_record(&mut self, batch: &mut WriteBatch, key: &Key) {
        use WriteKind::{Delete, Lock, Put, Rollback};
        self.now += 1;
        let is_late = batch.is_empty() && self.random.u8(..6) == 0;
        let at = Timestamp(if is_late { self.random.u64(self.safe_point + 1..=self.now) } else { self.now });
        let is_taken = self.engine.get(Cf::Write, &key.append_ts(at)).unwrap().is_some();
        let kinds = [Put, Put, Delete, Delete, Delete, Lock, Lock, Rollback];
        let kind = kinds[self.random.usize(..if is_taken { 5 } else { kinds.len() })];
        let value = self.now.to_string();
        let is_large = kind == Put && self.random.bool();
        if is_large {
            batch.put(Cf::Default, &key.append_ts(Timestamp(at.0 - 1)), value.as_bytes());
        }
        let short_value = (kind == Put && !is_large).then_some(value.as_bytes());
        batch.put(Cf::Write, &key.append_ts(at), &WriteRecord::commit(kind, Timestamp(at.0 - 1), short_value).encode());
    }

    fn collect(&mut self) -> WriteBatch {
        if self.collecting.is_none() {
            self.safe_point = self.random.u64(self.safe_point..self.now);
        }
        let (safe_point, position) = (Timestamp(self.safe_point), self.collecting.take().unwrap_or_default());
        let records_max = self.random.usize(1..100);
        let step = GcCommand { range: KeyRange::ALL, safe_point, position, records_max, batch_bytes_max: usize::MAX };
        let outcome = step.execute(&self.engine.view()).unwrap();
        self.collecting = outcome.reply.next;
        outcome.batch
    }

    fn read(&mut self, view: &E::View, version: Timestamp) -> Result<(), String> {
        let mut expected = values(view, version);
        let get = Get { key: key(self.random.u64(..KEYS)), read: ReadPoint::snapshot(version) };
        let found = get.execute(view).unwrap().unwrap().map(|found| found.value);
        same(&get, found.as_ref(), expected.get(&*get.key.decode().unwrap()))?;
        self.check_conflicts(version)?;

        let mut bound = || if self.random.bool() { key(self.random.u64(..KEYS)) } else { Key::default() };
        let (start, end) = (bound(), bound());
        let range = KeyRange::new(start.as_encoded(), end.as_encoded());
        if !range.end.is_empty() && start >= end {
            return Ok(());
        }
        expected.retain(|key, _| range.contains(Key::encode(key).as_encoded()));
        let (read, reverse) = (ReadPoint::snapshot(version), self.random.bool());
        let scan = Scan { range, read, limit: 0, bytes_max: 0, key_only: false, reverse };
        let mut expected: Vec<_> = expected.into_iter().collect();
        if reverse {
            expected.reverse();
        }
        let (found, is_whole) = self.scan(view, &scan);
        expected.truncate(if is_whole { usize::MAX } else { found.len() });
        same(&scan, found, expected)
    }

    /// The pairs of some steps, and true if they reached the end.
    fn scan(&mut self, view: &E::View, scan: &Scan<'_>) -> (Vec<(Bytes, Bytes)>, bool) {
        let (mut open, mut found) = (scan.begin(view).unwrap(), Vec::new());
        loop {
            let limit = self.random.usize(1..5);
            let is_whole = if self.random.bool() {
                let pairs = open.read_step(limit).unwrap().pairs;
                found.extend(pairs.iter().map(|pair| (pair.key.clone(), pair.result.clone().unwrap().value)));
                pairs.len() < limit
            } else {
                let visitor = |key: &[u8], value: &[u8]| {
                    found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    ControlFlow::Continue(())
                };
                open.visit_step(limit, visitor).unwrap().unwrap().is_last
            };
            match self.random.u8(..6) {
                _ if is_whole => return (found, true),
                0 => return (found, false),
                1 => self.write(),
                // Another scan changes the gaps that lie ahead.
                2 => drop(Scan { limit: usize::MAX, reverse: !scan.reverse, ..scan.clone() }.execute(view)),
                _ => {}
            }
        }
    }

    fn check_conflicts(&mut self, start_ts: Timestamp) -> Result<(), String> {
        let start_ts = start_ts.max(Timestamp(self.safe_point));
        let lock = PessimisticLock {
            keys: vec![(key(self.random.u64(..KEYS)), false)],
            primary: Bytes::new(),
            start_ts,
            ttl_ms: 0,
            for_update_ts: start_ts,
            min_commit_ts: Timestamp::ZERO,
            returns_values: true,
            only_if_exists: false,
        };
        let plain = Plain(self.engine.view());
        same(&lock, lock.execute(&plain.0).unwrap().reply, lock.execute(&plain).unwrap().reply)
    }
}
