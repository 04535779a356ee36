//! A bank: workers move money between accounts while an auditor adds everything up, again and again. The sum never
//! changes.
//!
//! ```sh
//! cargo run -p nokv-embedded --example bank
//! ```
//!
//! `nokv-client` has the same example on a cluster.

use std::time::{Duration, Instant};

use nokv_embedded::{Db, Durability, Result, Transaction};

const WORKERS: u64 = 4;
const ACCOUNTS: u64 = 100;

fn main() -> Result<()> {
    let path = std::env::temp_dir().join("nokv-transfer");
    let db = Db::builder(path).durability(Durability::Buffered).open()?;
    open_accounts(&db, ACCOUNTS)?;

    let end = Instant::now() + Duration::from_secs(3);
    let (tallies, audits) = std::thread::scope(|scope| {
        let start = |worker| {
            scope.spawn({
                let db = &db;
                move || work(db, worker, ACCOUNTS, end)
            })
        };
        let workers: Vec<_> = (0..WORKERS).map(start).collect();
        let mut audits = 0;
        while Instant::now() < end {
            audit(&db, ACCOUNTS)?;
            audits += 1;
        }
        let tallies = workers.into_iter().map(|worker| worker.join().expect("it does not panic"));
        tallies.collect::<Result<Vec<_>>>().map(|tallies| (tallies, audits))
    })?;
    report(tallies, audits);
    db.close()
}

fn begin(db: &Db) -> Result<Transaction> {
    Ok(db.begin())
}

// From here on this is the text of the other example, but for `async` and `.await`: a test compares them.

const BALANCE: i64 = 1_000;

/// Outcomes of one worker's transfers.
#[derive(Default)]
struct Tally {
    committed: u64,
    retried: u64,
    undetermined: u64,
}

fn account(number: u64) -> String {
    let letter = char::from(b'a' + u8::try_from(number % 26).unwrap_or(0));
    format!("{letter}/bank/{number:06}")
}

fn open_accounts(db: &Db, accounts: u64) -> Result<()> {
    let mut transaction = begin(db)?;
    for number in 0..accounts {
        transaction.put(account(number), BALANCE.to_string())?;
    }
    transaction.commit().map(drop)
}

fn work(db: &Db, worker: u64, accounts: u64, end: Instant) -> Result<Tally> {
    let mut tally = Tally::default();
    let mut step = worker;
    while Instant::now() < end {
        // A walk that visits all pairs; no need for randomness.
        step = step.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (from, to) = ((step >> 33) % accounts, (step >> 13) % accounts);
        if from == to {
            continue;
        }
        match transfer(db, &account(from), &account(to), 1 + i64::try_from(step % 10).unwrap_or(0)) {
            Ok(()) => tally.committed += 1,
            // It moved the money or it did not; in no case is it moved again.
            Err(error) if error.is_undetermined() => tally.undetermined += 1,
            Err(error) if error.is_retryable() => tally.retried += 1,
            Err(error) => return Err(error),
        }
    }
    Ok(tally)
}

fn transfer(db: &Db, from: &str, to: &str, amount: i64) -> Result<()> {
    let mut transaction = begin(db)?;
    let balances = transaction.batch_get([from, to])?;
    let balance = |key: &str| balances.get(key.as_bytes()).map_or(0, |balance| parse(balance));
    transaction.put(from, (balance(from) - amount).to_string())?;
    transaction.put(to, (balance(to) + amount).to_string())?;
    transaction.commit().map(drop)
}

/// Adds up all accounts as of one moment.
fn audit(db: &Db, accounts: u64) -> Result<()> {
    let balances = match begin(db)?.batch_get((0..accounts).map(account)) {
        Err(error) if error.is_retryable() => return Ok(()),
        balances => balances?,
    };
    let sum: i64 = balances.values().map(|balance| parse(balance)).sum();
    assert_eq!(sum, BALANCE * i64::try_from(accounts).unwrap_or(i64::MAX), "the total balance has changed");
    Ok(())
}

fn report(tallies: Vec<Tally>, audits: u64) {
    let sum = |count: fn(&Tally) -> u64| tallies.iter().map(count).sum::<u64>();
    let (committed, retried) = (sum(|tally| tally.committed), sum(|tally| tally.retried));
    let undetermined = sum(|tally| tally.undetermined);
    println!("{committed} transfers committed, {retried} retried, {undetermined} undetermined");
    println!("the total was correct in all {audits} audits");
}

fn parse(balance: &[u8]) -> i64 {
    // What is no number makes the sum wrong.
    String::from_utf8_lossy(balance).parse().unwrap_or(0)
}
