//! Threads that count on one key. Two that read the same number cannot both commit: `update` runs the later one again,
//! so that none is lost.
//!
//! ```sh
//! cargo run -p nokv-embedded --example counter
//! ```

use nokv_embedded::{Db, Durability, Result};

const THREADS: u64 = 8;
const EACH: u64 = 1_000;

fn count(db: &Db) -> Result<u64> {
    db.update(|txn| {
        let next = txn.get("count")?.map_or(0, |value| number(&value)) + 1;
        txn.put("count", next.to_string())?;
        Ok(next)
    })
}

fn number(text: &[u8]) -> u64 {
    String::from_utf8_lossy(text).parse().unwrap_or(0)
}

fn main() -> Result<()> {
    let path = std::env::temp_dir().join("nokv-counter");
    let db = Db::builder(path).durability(Durability::Buffered).open()?;
    let before = db.get("count")?.map_or(0, |value| number(&value));
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..THREADS).map(|_| scope.spawn(|| (0..EACH).try_for_each(|_| count(&db).map(drop)))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
    })?;
    let after = db.get("count")?.map_or(0, |value| number(&value));
    println!("{THREADS} threads counted from {before} to {after}; {} transactions were retried", db.stats()?.conflicts);
    assert_eq!(after - before, THREADS * EACH);
    db.close()
}
