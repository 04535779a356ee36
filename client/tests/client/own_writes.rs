//! Scans of one long transaction against a map, at each isolation level: runs of puts and deletions that span pages and
//! regions, a second writer, and splits. A serializable commit must fail exactly if a result would differ by then.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_client::{Client, Error, Isolation, Options, Pair, ScanRange};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::cluster::Cluster;

const KEYS: usize = 120;

type Contents = BTreeMap<Bytes, Bytes>;
type Writes = BTreeMap<Bytes, Option<Bytes>>;

/// Spread over the three regions.
fn key(number: usize) -> Bytes {
    format!("{}{number:03}", ["a", "k", "r", "z"][number * 3 / KEYS]).into()
}

/// A scan, with the writes before it.
struct Scanned {
    range: ScanRange,
    limit: usize,
    reverse: bool,
    writes: Writes,
}

impl Scanned {
    fn on(&self, committed: &Contents) -> Vec<Pair> {
        let mut seen: Writes = committed.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        seen.extend(self.writes.clone());
        seen.retain(|key, _| *key >= self.range.start && (self.range.end.is_empty() || *key < self.range.end));
        let rows = seen.into_iter().filter_map(|(key, value)| Some((key, value?)));
        if self.reverse { rows.rev().take(self.limit).collect() } else { rows.take(self.limit).collect() }
    }
}

async fn fill(client: &Client, random: &mut StdRng) -> Contents {
    let contents: Contents = (0..KEYS).filter(|_| random.random_bool(0.8)).map(|it| (key(it), "old".into())).collect();
    let mutations = contents.iter().map(|(key, value)| nokv_client::Mutation::put(key, value.clone()));
    client.write_together(mutations.collect()).await.unwrap();
    contents
}

/// Returns whether the transaction committed.
async fn run(seed: u64, isolation: Isolation) -> bool {
    let (cluster, random) = (Cluster::new(), &mut StdRng::seed_from_u64(seed));
    let client = cluster.client_with(Options { scan_page_rows: 7, ..Options::default() }).with_isolation(isolation);
    let snapshot = fill(&client, random).await;
    let (mut newest, mut writes, mut scans) = (snapshot.clone(), Writes::new(), Vec::new());
    let mut txn = client.begin().await.unwrap();
    txn.put(key(KEYS), "own").unwrap();
    writes.insert(key(KEYS), Some("own".into()));
    let other = key(random.random_range(0..KEYS));
    for step in 0..30 {
        let first = random.random_range(0..KEYS);
        if step == 15 {
            client.put(&other, "other").await.unwrap();
            newest.insert(other.clone(), "other".into());
            cluster.split(&format!("{}x", key(first).escape_ascii()), 4);
        }
        let mut change = Writes::new();
        if random.random_bool(0.2) {
            let value = random.random_bool(0.3).then(|| Bytes::from(step.to_string()));
            change.extend((first..KEYS.min(first + random.random_range(1..40))).map(|it| (key(it), value.clone())));
        } else {
            let range =
                if random.random_bool(0.7) { ScanRange::all() } else { ScanRange::new(key(first / 2), key(first)) };
            let limit = if random.random_bool(0.05) { usize::MAX } else { random.random_range(0..4) };
            let scan = Scanned { range: range.clone(), limit, reverse: random.random(), writes: writes.clone() };
            let rows = if scan.reverse { txn.scan_reverse(range, limit).await } else { txn.scan(range, limit).await };
            let (rows, base) = (rows.unwrap(), if isolation == Isolation::ReadCommitted { &newest } else { &snapshot });
            assert_eq!(rows, scan.on(base), "seed {seed}, step {step}, {isolation}");
            change.extend(rows.first().filter(|_| random.random_bool(0.7)).map(|(job, _)| (job.clone(), None)));
            scans.push(scan);
        }
        // Write conflicts would hide a validation that misses something.
        for (key, value) in change.into_iter().filter(|(key, _)| *key != other) {
            match value.clone() {
                Some(value) => txn.put(&key, value).unwrap(),
                None => txn.delete(&key).unwrap(),
            }
            writes.insert(key, value);
        }
    }
    let is_stale = isolation == Isolation::Serializable && scans.iter().any(|it| it.on(&snapshot) != it.on(&newest));
    match txn.commit().await {
        Ok(_) => assert!(!is_stale, "seed {seed}: a stale scan was committed"),
        Err(Error::Aborted { .. }) => assert!(is_stale, "seed {seed}: aborted without need"),
        Err(error) => panic!("{error}"),
    }
    !is_stale
}

#[tokio::test(start_paused = true)]
async fn scans_show_own_writes_over_the_snapshot_and_are_validated() {
    let mut committed = 0;
    for seed in 0..40 {
        assert!(run(seed, Isolation::ReadCommitted).await && run(seed, Isolation::Snapshot).await);
        committed += usize::from(run(seed, Isolation::Serializable).await);
    }
    assert!((5..35).contains(&committed), "{committed} of 40 serializable transactions committed");
}
