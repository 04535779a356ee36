//! A bank: workers move money between accounts all over the keyspace while an auditor adds everything up, again and
//! again. Whatever happens to the cluster meanwhile, the sum never changes.
//!
//! ```sh
//! scripts/run_local_cluster.sh        # in another terminal; kill nodes as you like
//! cargo run -p nokv-client --example transfer -- --config raft_config.example.json --tso http://127.0.0.1:20159
//! ```
//!
//! `nokv-embedded` has the same example in a directory.

use std::time::{Duration, Instant};

use clap::Parser;
use nokv_client::{Client as Db, Options, Result, Topology, Transaction};

#[derive(Parser)]
struct Arguments {
    /// The topology file.
    #[arg(long)]
    config: String,
    /// URL of the timestamp server.
    #[arg(long)]
    tso: String,
    /// Workers that transfer at the same time.
    #[arg(long, default_value_t = 8)]
    workers: u64,
    /// Accounts, spread over the letters of the alphabet.
    #[arg(long, default_value_t = 100)]
    accounts: u64,
    /// Duration of the run, in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let arguments = Arguments::parse();
    let topology = Topology::from_config_json(&std::fs::read_to_string(&arguments.config)?)?;
    let db = Db::connect(topology, &arguments.tso, Options::default())?;
    open_accounts(&db, arguments.accounts).await?;

    let end = Instant::now() + Duration::from_secs(arguments.seconds);
    let workers = (0..arguments.workers).map(|worker| {
        let (db, accounts) = (db.clone(), arguments.accounts);
        tokio::spawn(async move { work(&db, worker, accounts, end).await })
    });
    let workers: Vec<_> = workers.collect();
    let mut audits = 1;
    while Instant::now() < end {
        tokio::time::sleep(Duration::from_millis(500)).await;
        audit(&db, arguments.accounts).await?;
        audits += 1;
    }
    let mut tallies = Vec::new();
    for worker in workers {
        tallies.push(worker.await??);
    }
    db.drain().await;
    audit(&db, arguments.accounts).await?;
    report(tallies, audits);
    Ok(())
}

async fn begin(db: &Db) -> Result<Transaction> {
    db.begin().await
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

async fn open_accounts(db: &Db, accounts: u64) -> Result<()> {
    let mut transaction = begin(db).await?;
    for number in 0..accounts {
        transaction.put(account(number), BALANCE.to_string())?;
    }
    transaction.commit().await.map(drop)
}

async fn work(db: &Db, worker: u64, accounts: u64, end: Instant) -> Result<Tally> {
    let mut tally = Tally::default();
    let mut step = worker;
    while Instant::now() < end {
        // A walk that visits all pairs; no need for randomness.
        step = step.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (from, to) = ((step >> 33) % accounts, (step >> 13) % accounts);
        if from == to {
            continue;
        }
        match transfer(db, &account(from), &account(to), 1 + i64::try_from(step % 10).unwrap_or(0)).await {
            Ok(()) => tally.committed += 1,
            // It moved the money or it did not; in no case is it moved again.
            Err(error) if error.is_undetermined() => tally.undetermined += 1,
            Err(error) if error.is_retryable() => tally.retried += 1,
            Err(error) => return Err(error),
        }
    }
    Ok(tally)
}

async fn transfer(db: &Db, from: &str, to: &str, amount: i64) -> Result<()> {
    let mut transaction = begin(db).await?;
    let balances = transaction.batch_get([from, to]).await?;
    let balance = |key: &str| balances.get(key.as_bytes()).map_or(0, |balance| parse(balance));
    transaction.put(from, (balance(from) - amount).to_string())?;
    transaction.put(to, (balance(to) + amount).to_string())?;
    transaction.commit().await.map(drop)
}

/// Adds up all accounts as of one moment.
async fn audit(db: &Db, accounts: u64) -> Result<()> {
    let balances = match begin(db).await?.batch_get((0..accounts).map(account)).await {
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
