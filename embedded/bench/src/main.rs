//! Compares the embedded store with others, on one machine and in one run: only the ratios of a run count.
//! Run it when nothing else works there.
//!
//! ```sh
//! cargo run --release --manifest-path embedded/bench/Cargo.toml -- [KEYS] [ROUNDS] [DIRECTORY] [STORE…]
//! ```
//!
//! Stores take turns, all unless some are named, each on a fresh directory; of the rounds the median is shown. Keys
//! have 16 bytes, values 100.

mod stores;
mod workloads;

use std::path::PathBuf;

use stores::{Store, fjall::Fjall, lmdb::Lmdb, nokv::Nokv, redb::Redb, rocks::Rocks, sqlite::Sqlite};
use workloads::{WORKLOADS, run};

type Open = fn(&std::path::Path) -> Box<dyn Store>;

const STORES: [(&str, Open); 6] = [
    ("rocksdb", |path| Box::new(Rocks::open(path))),
    ("nokv", |path| Box::new(Nokv::open(path))),
    ("fjall", |path| Box::new(Fjall::open(path))),
    ("redb", |path| Box::new(Redb::open(path))),
    ("sqlite", |path| Box::new(Sqlite::open(path))),
    ("heed", |path| Box::new(Lmdb::open(path))),
];

fn main() {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default: usize| arguments.next().map_or(default, |text| text.parse().expect("a number"));
    let (keys, rounds) = (number(200_000), number(3).max(1));
    let directory = arguments.next().map_or_else(std::env::temp_dir, PathBuf::from);
    let named: Vec<String> = arguments.collect();
    let stores: Vec<_> =
        STORES.iter().filter(|(name, _)| named.is_empty() || named.iter().any(|one| one == name)).collect();
    // By workload and store, the rates of all rounds.
    let mut rates = vec![vec![Vec::new(); stores.len()]; WORKLOADS.len()];
    for round in 1..=rounds {
        for (at, (name, open)) in stores.iter().enumerate() {
            eprintln!("round {round} of {rounds}: {name}");
            let folder = tempfile::tempdir_in(&directory).expect("a directory to write to");
            let store = open(folder.path());
            for (rates, rate) in rates.iter_mut().zip(run(store.as_ref(), keys)) {
                rates[at].push(rate);
            }
        }
    }
    println!("| a second | {} |", stores.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(" | "));
    println!("| --- |{}", " --- |".repeat(stores.len()));
    for (workload, rates) in WORKLOADS.iter().zip(&mut rates) {
        let medians: Vec<f64> = rates.iter_mut().map(|rates| median(rates)).collect();
        let cells: Vec<String> = medians.iter().map(|rate| format!("{rate:.0} ({:.2})", rate / medians[0])).collect();
        println!("| {workload} | {} |", cells.join(" | "));
    }
}

fn median(rates: &mut [f64]) -> f64 {
    rates.sort_by(f64::total_cmp);
    rates[rates.len() / 2]
}
