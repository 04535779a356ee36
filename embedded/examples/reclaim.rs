//! Fills a store with values that do not compress, and deletes them: `scripts/scenarios/reclaim.sh` measures the disk.
//!
//! ```text
//! reclaim DIR keys|range COUNT BYTES
//! ```
//! It prints `filled`, and deletes after a line on standard input: key by key, or the whole range by dropping its
//! space. It prints `deleted`, stays idle until another line, and checks that the one key outside the space is left.

use nokv_embedded::Db;

type Fallible<T> = Result<T, Box<dyn std::error::Error>>;

/// Size of the values of one transaction.
const COMMIT_BYTES: usize = 1 << 20;

fn main() -> Fallible<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir, how, count, bytes] = &arguments[..] else {
        return Err("usage: reclaim DIR keys|range COUNT BYTES".into());
    };
    let (count, bytes): (u64, usize) = (count.parse()?, bytes.parse()?);
    let value_of = |number: u64| {
        let mut value = vec![0; bytes];
        fastrand::Rng::with_seed(number).fill(&mut value);
        value
    };
    let db = Db::open(dir)?;
    let load = db.space("load")?;
    let numbers: Vec<u64> = (0..count).collect();
    let commits = || numbers.chunks(COMMIT_BYTES.div_ceil(bytes.max(1)));
    db.put("stays", value_of(count))?;
    for part in commits() {
        db.update(|txn| part.iter().try_for_each(|key| txn.space(&load).put(key.to_be_bytes(), value_of(*key))))?;
    }
    report("filled")?;
    match how.as_str() {
        "range" => _ = db.drop_space("load")?,
        "keys" => {
            for part in commits() {
                db.update(|txn| part.iter().try_for_each(|key| txn.space(&load).delete(key.to_be_bytes())))?;
            }
        }
        other => return Err(format!("unknown delete mode {other}: keys or range").into()),
    }
    report("deleted")?;
    if db.space("load")?.iter().next().is_some() || db.get("stays")? != Some(value_of(count).into()) {
        return Err("the remaining keys are not the expected ones".into());
    }
    Ok(db.close()?)
}

/// Prints a line, and waits for one.
fn report(step: &str) -> Fallible<()> {
    println!("{step}");
    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}
