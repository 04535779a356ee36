//! Skipping reads against full scans of the same view, in seeded histories: old timestamps, removals, ingestion,
//! compaction, restarts, old views, writes during a read, and ranges that end among the versions of a key.

use std::collections::BTreeMap;

use fastrand::Rng;
use nokv_engine::{
    Cf, Cursor as _, Engine, KeyRange, MemoryEngine, ReadCacheOptions, ReadView, RocksEngine, RocksOptions,
    SkippingCursor, Wanted, WriteBatch, summarize,
};

const KEYS: u64 = 60;
const PUT: u8 = 0x11;
const DELETE: u8 = 0x12;

pub fn key(number: u64) -> Vec<u8> {
    [format!("{number:07}").as_bytes(), b"\0\xfe"].concat()
}

pub fn versioned(number: u64, ts: u64) -> Vec<u8> {
    [key(number), (!ts).to_be_bytes().to_vec()].concat()
}

pub fn write(engine: &impl Engine, fill: impl FnOnce(&mut WriteBatch)) {
    let mut batch = WriteBatch::new();
    fill(&mut batch);
    engine.write(&batch, false).unwrap();
}

pub fn put(engine: &impl Engine, number: u64, ts: u64) {
    write(engine, |batch| batch.put(Cf::Write, &versioned(number, ts), &[PUT]));
}

/// Replaces the versions of a key by one.
pub fn ingest(engine: &impl Engine, number: u64, ts: u64) {
    let mut importer = engine.importer("one").unwrap();
    importer.add(Cf::Write, &versioned(number, ts), &[PUT]).unwrap();
    importer.finish().unwrap();
    engine.ingest("one", &[KeyRange::new(&key(number), &key(number + 1))]).unwrap();
}

/// By a full scan: every record, and whether its key is wanted.
fn scan(view: &impl ReadView, wanted: Wanted) -> BTreeMap<Vec<u8>, bool> {
    let (mut cursor, mut records) = (view.cursor(Cf::Write, KeyRange::ALL).unwrap(), Vec::new());
    cursor.seek_to_first().unwrap();
    while let Some((key, record)) = cursor.item() {
        records.push((key.to_vec(), !u64::from_be_bytes(*key.last_chunk().unwrap()), record[0]));
        cursor.next().unwrap();
    }
    let mut all = BTreeMap::new();
    for versions in records.chunk_by(|one, other| one.0[..9] == other.0[..9]) {
        let is_wanted = versions.iter().enumerate().any(|(index, (_, ts, kind))| match wanted {
            Wanted::After(after) => *ts > after,
            Wanted::Garbage(safe) => (*kind != PUT && *ts < safe) || (*ts <= safe && index + 1 < versions.len()),
            _ => true,
        });
        all.extend(versions.iter().map(|(key, ..)| (key.clone(), is_wanted)));
    }
    all
}

/// Reads `range` until `go_on` says no. Returns the number of skipped records, or what is wrong.
pub fn compare(
    view: &impl ReadView,
    range: KeyRange<'_>,
    wanted: Wanted,
    mut go_on: impl FnMut() -> bool,
) -> Result<usize, String> {
    let runs: Vec<_> = wanted.runs(view, range).collect();
    let (mut cursor, mut skipped) = (SkippingCursor::open(view, range, wanted).unwrap(), 0);
    for (key, is_wanted) in scan(view, wanted).into_iter().filter(|(key, _)| range.contains(key)) {
        let is_shown = cursor.item().is_some_and(|(shown, _)| shown == key);
        if is_wanted && !(is_shown && runs.iter().any(|run| run.range().contains(&key))) {
            return Err(format!("{wanted:?} misses {}", key.escape_ascii()));
        }
        if !is_shown {
            skipped += 1;
        } else if go_on() {
            cursor.advance().unwrap();
        } else {
            return Ok(skipped);
        }
    }
    cursor.item().map_or(Ok(skipped), |(key, _)| Err(format!("{} is not in the range", key.escape_ascii())))
}

fn change(engine: &impl Engine, rng: &mut Rng, now: u64) {
    let (number, ts) = (rng.u64(..KEYS), if rng.bool() { now } else { rng.u64(1..=now) });
    match rng.u8(..40) {
        0 => ingest(engine, number, ts),
        1 => engine.clear_range(KeyRange::new(&key(number), &key(number + 3))).unwrap(),
        2..=5 => write(engine, |batch| batch.put(Cf::Write, &versioned(number, ts), &[DELETE])),
        6..=20 => {
            let all = scan(&engine.view(), Wanted::All);
            let gone = all.range(key(number)..key(number + 2)).filter(|_| rng.bool());
            write(engine, |batch| gone.for_each(|(key, _)| batch.delete(Cf::Write, key)));
        }
        _ => put(engine, number, ts),
    }
}

fn run<E: Engine>(mut engine: E, seed: u64, restart: impl Fn(E, bool) -> E) -> Result<usize, String> {
    let (rng, mut skipped) = (&mut Rng::with_seed(seed), 0);
    for round in 0..3 {
        let mut old = engine.view();
        for now in round * 400 + 1..=(round + 1) * 400 {
            change(&engine, rng, now);
            let first = rng.u64(..KEYS);
            let [start, end] = [first, first + rng.u64(..6)].map(|number| match rng.u8(..12) {
                0 => Vec::new(),
                1..=4 => versioned(number, rng.u64(..=now)),
                _ => key(number),
            });
            let (new, range, ts) = (engine.view(), KeyRange::new(&start, &end), rng.u64(..=now));
            let view = if rng.u8(..4) == 0 { &old } else { &new };
            if rng.u8(..10) == 0 {
                summarize(view, range, 1).unwrap();
            }
            let wanted = [Wanted::All, Wanted::After(ts), Wanted::Garbage(ts)][rng.usize(..3)];
            let go_on = || {
                if rng.u8(..30) == 0 {
                    change(&engine, rng, now);
                }
                rng.u8(..15) > 0
            };
            skipped += compare(view, range, wanted, go_on).map_err(|why| format!("seed {seed}, step {now}: {why}"))?;
            if rng.u8(..100) == 0 {
                old = new;
            }
        }
        drop(old);
        engine = restart(engine, rng.bool());
    }
    Ok(skipped)
}

fn on_rocksdb(seed: u64) -> Result<usize, String> {
    let directory = tempfile::tempdir().unwrap();
    let open = || RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
    run(open(), seed, |engine, compacts| {
        if compacts {
            engine.compact(Cf::Write, KeyRange::ALL);
        }
        drop(engine);
        open()
    })
}

#[test]
fn skipping_misses_nothing_on_rocksdb() {
    assert!((0..3).map(|seed| on_rocksdb(seed).unwrap()).sum::<usize>() > 500);
}

#[test]
fn skipping_misses_nothing_with_little_memory() {
    let in_memory = |seed: u64| {
        let sizes = ReadCacheOptions { gaps_bytes: 500 << (seed % 6), gap_steps_min: 1 + seed % 5, newest_bytes: 0 };
        run(MemoryEngine::with_read_cache(sizes), seed, |engine, _| engine.crash(3)).unwrap()
    };
    let seeds = std::env::var("SUMMARY_SEEDS").map_or(12, |seeds| seeds.parse().unwrap());
    assert!((0..seeds).map(in_memory).sum::<usize>() > 2_000);
}

#[test]
fn skipping_misses_nothing_beside_a_writer_and_another_reader() {
    let directory = tempfile::tempdir().unwrap();
    let engine = &RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
    std::thread::scope(|threads| {
        for number in 0..3 {
            threads.spawn(move || {
                for ts in 1..500 {
                    put(engine, number, ts);
                    compare(&engine.view(), KeyRange::ALL, Wanted::After(ts - 1), || true).unwrap();
                    write(engine, |batch| batch.delete(Cf::Write, &versioned(number, ts)));
                }
            });
        }
    });
}

#[cfg(feature = "failpoints")]
#[test]
fn mistakes_are_found_on_rocksdb() {
    use nokv_engine::failpoint::{self, *};
    for mistake in [
        SUMMARIES_FROM_OLD_VIEWS,
        SUMMARIES_MISS_INGESTION,
        SUMMARIES_MISS_OLD_TIMESTAMPS,
        SUMMARIES_MISS_WRITES,
        SUMMARIES_SERVE_OLD_VIEWS,
        SUMMARIES_SPLIT_KEYS,
    ] {
        failpoint::set(Some(mistake));
        assert!((0..20).any(|seed| on_rocksdb(seed).is_err()), "not found: {mistake}");
    }
}
