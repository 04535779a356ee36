//! The cache of newest versions under threads: what a snapshot reads by key is what it reads by range, which asks the
//! engine; and nobody reads less than was committed before.

use std::sync::atomic::{AtomicU64, Ordering};

use nokv_embedded::{Db, Durability};
use nokv_engine::{Engine, MemoryEngine, RocksEngine, RocksOptions};

const KEYS: u64 = 8;
const COMMITS: u64 = 4_000;

fn number(value: &[u8]) -> u64 {
    u64::from_be_bytes(value.try_into().unwrap())
}

/// Reads until `committed`, the number of the last commit of each key, shows that the writers are done.
fn read<E: Engine>(db: &Db<E>, committed: &[AtomicU64]) -> u64 {
    let mut reads = 0;
    while committed.iter().any(|last| last.load(Ordering::SeqCst) < COMMITS) {
        for (key, last) in (0..KEYS).zip(committed) {
            let key = key.to_be_bytes();
            let before = last.load(Ordering::SeqCst);
            let now = db.get(key).unwrap().map_or(0, |value| number(&value));
            assert!(now >= before, "{now} was read after {before} was committed");
            let snapshot = db.snapshot();
            let found = snapshot.get(key).unwrap();
            let there = snapshot.range(key..).next().map(|pair| pair.unwrap()).filter(|(found, _)| *found == key[..]);
            assert_eq!(found, there.map(|(_, value)| value), "at {}", snapshot.timestamp());
            assert!(found.is_none_or(|value| number(&value) >= now));
            reads += 1;
        }
    }
    reads
}

#[test]
fn the_cache_never_shows_what_a_moment_does_not_hold() {
    check(MemoryEngine::new());
}

/// There, views are also taken while a write is under way.
#[test]
fn nor_does_it_on_rocksdb() {
    let folder = tempfile::tempdir().unwrap();
    check(RocksEngine::open_embedded(folder.path(), &RocksOptions::default()).unwrap());
}

fn check(engine: impl Engine) {
    let db = Db::builder("").durability(Durability::Buffered).newest_versions_bytes(64 << 10).over(engine).unwrap();
    let committed: Vec<AtomicU64> = (0..KEYS).map(|_| AtomicU64::new(0)).collect();
    let reads: u64 = std::thread::scope(|scope| {
        for writer in 0..2 {
            let (db, committed) = (&db, &committed);
            scope.spawn(move || {
                for commit in 1..=COMMITS {
                    for key in (writer..KEYS).step_by(2) {
                        db.update(|txn| txn.put(key.to_be_bytes(), commit.to_be_bytes().to_vec())).unwrap();
                        committed[key as usize].store(commit, Ordering::SeqCst);
                    }
                }
            });
        }
        let readers: Vec<_> = (0..3).map(|_| scope.spawn(|| read(&db, &committed))).collect();
        readers.into_iter().map(|reader| reader.join().unwrap()).sum()
    });
    let cached = db.stats().unwrap().cached_reads;
    assert!(reads > 1_000 && cached > 1_000, "only {cached} reads of {reads} were answered by the cache");
}
