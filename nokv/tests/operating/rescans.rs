//! The growth suite for background work: with one change in 50,000 keys, an incremental backup, the catch-up of a feed
//! and garbage collection each read at most 5 % of the bytes that a full backup reads, also after a restart.
#![cfg(target_os = "linux")]

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;

use crate::harness::{Node, get, until};

const REGION_KEYS: usize = 50_000;

fn key(number: usize) -> String {
    format!("k{number:09}")
}

/// Bytes that the node has read from files, apart from compactions.
fn bytes_read(node: &Node) -> i64 {
    let read = |task: &Path, file: &str| fs::read_to_string(task.join(file)).unwrap_or_default();
    let bytes = |task: &Path| read(task, "io").split_whitespace().nth(1).map_or(0, |it| it.parse::<i64>().unwrap());
    let process = Path::new("/proc").join(node.id().to_string());
    let compacted = || -> i64 {
        let tasks = fs::read_dir(process.join("task")).unwrap().flatten().map(|task| task.path());
        tasks.filter(|task| read(task, "comm").starts_with("rocksdb:")).map(|task| bytes(&task)).sum()
    };
    until("no compaction reads", || {
        let (before, all) = (compacted(), bytes(&process));
        (compacted() == before).then_some(all - before).ok_or("one does")
    })
}

fn cost(node: &Node, words: &[&str]) -> (i64, String) {
    let (before, output) = (bytes_read(node), node.does(words));
    (bytes_read(node) - before, output)
}

fn metric(node: &Node, name: &str) -> usize {
    let (_, page) = get(&node.status, "/metrics");
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

/// Writes values that do not compress.
async fn write(node: &Node, numbers: Vec<usize>) {
    let (client, random) = (node.client(), RandomState::new());
    for numbers in numbers.chunks(2_000) {
        let mut transaction = client.begin().await.unwrap();
        for number in numbers {
            let value: String = (0..8).map(|word| format!("{:016x}", random.hash_one((number, word)))).collect();
            transaction.put(key(*number), value).unwrap();
        }
        transaction.commit().await.unwrap();
    }
    client.drain().await;
}

async fn collection_cost(node: &Node, garbage: usize) -> i64 {
    let removed = || metric(node, "nokv_gc_records_removed_total");
    let (client, goal, before) = (node.client(), removed() + garbage, bytes_read(node));
    client.collect_garbage(client.timestamp().await.unwrap()).await.unwrap();
    until("the garbage is collected", || removed() >= goal && metric(node, "nokv_gc_regions_due") == 0);
    bytes_read(node) - before
}

async fn check(regions: usize) {
    let [folder, backups] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let location = format!("file://{}", backups.path().display());
    let restart = |node: Option<Node>| {
        if let Some(node) = node {
            node.stop();
        }
        Node::start(folder.path(), &["--gc-life", "0", "--backup-location", &location])
    };
    let mut node = restart(None);
    let bounds: Vec<_> = (1..regions).map(|region| key(region * REGION_KEYS)).collect();
    let split = ["region", "split", "1", "--timeout", "60"].into_iter().chain(bounds.iter().map(String::as_str));
    node.does(&split.collect::<Vec<_>>());
    write(&node, (0..regions * REGION_KEYS).collect()).await;
    node = restart(Some(node));
    for (case, distance) in [("in all regions", REGION_KEYS), ("in one region, restarted", REGION_KEYS / regions)] {
        let (full, _) = cost(&node, &["backup", "create"]);
        let since = node.client().timestamp().await.unwrap().0.to_string();
        write(&node, (0..regions).map(|change| change * distance + 7).collect()).await;
        if distance < REGION_KEYS {
            node = restart(Some(node));
        }
        let (increment, _) = cost(&node, &["backup", "create", "--incremental"]);
        let (catch_up, changes) = cost(&node, &["changes", "--from", &since, "--no-follow"]);
        assert_eq!(changes.lines().count(), regions, "{changes}");
        let collection = collection_cost(&node, regions).await;
        println!("{case}: full {full}, increment {increment}, catch-up {catch_up}, collection {collection} bytes");
        assert!(increment.max(catch_up).max(collection) <= full / 20);
        // A feed fills the block cache, from which the collection may have read.
        assert!(metric(&node, "nokv_gc_records_seen_total") <= regions * REGION_KEYS / 20);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn background_work_reads_what_has_changed() {
    check(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute; scripts/check_long.sh rescans"]
async fn among_a_million_keys() {
    check(20).await;
}
