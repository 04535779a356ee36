//! The work of a log backup and of its restore is divided among the stores, in bytes.
//! The log goes on when one of them dies with changes that it has not uploaded.

use std::collections::BTreeSet;

use tempfile::TempDir;

use crate::harness::{Node, get, until};

fn metric(node: &Node, name: &str) -> u64 {
    get(&node.status, "/metrics").1.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().parse().unwrap()
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Splits at a2, a3, b1, b2 and b3, and has the three stores lead the regions in turn.
fn spread(node: &Node) {
    until("the leaders are spread", || {
        let regions = node.try_json(&["regions"])?.as_array().unwrap().clone();
        let stores = BTreeSet::from_iter(
            regions[0]["peers"].as_array().unwrap().iter().map(|it| it["store_id"].as_u64().unwrap()),
        );
        if stores.len() == 3 && regions.len() == 1 {
            node.try_json(&words(&format!("region split {} a2 a3 b1 b2 b3", regions[0]["id"])))?;
        }
        let mut is_spread = stores.len() == 3 && regions.len() == 6;
        for (region, &store) in regions.iter().zip(stores.iter().cycle()) {
            if region["leader_store_id"] != store {
                is_spread = false;
                node.try_json(&words(&format!("region transfer-leader {} {store}", region["id"])))?;
            }
        }
        if is_spread { Ok(()) } else { Err(format!("{regions:?}")) }
    });
}

/// Writes to a region of each store, and returns the commit timestamp.
fn write(node: &Node, name: &str) -> u64 {
    let line = format!("txn --timeout 120 --json put a1{name} 1 -- put a2{name} 2 -- put a3{name} 3");
    serde_json::from_str::<serde_json::Value>(&node.does(&words(&line))).unwrap()["commit_ts"].as_u64().unwrap()
}

fn await_checkpoint(node: &Node, timestamp: u64) {
    until("the checkpoint passes the writes", || {
        let status = node.try_json(&words("backup log status"))?;
        if status["checkpoint"].as_u64() >= Some(timestamp) { Ok(()) } else { Err(status.to_string()) }
    });
}

#[test]
fn each_store_uploads_its_share_of_the_log_and_a_restore_downloads_it_once() {
    let dir = TempDir::new().unwrap();
    let (location, mut nodes) = (format!("file://{}", dir.path().join("backups").display()), Vec::<Node>::new());
    for number in 0..3 {
        let mut flags = vec!["--backup-location", &location, "--region-min-mib", "0"];
        flags.extend(nodes.first().iter().flat_map(|first| ["--join", &first.address]));
        let node = Node::start(&dir.path().join(number.to_string()), &flags);
        nodes.push(node);
    }
    spread(&nodes[0]);
    nodes[0].does(&words("backup log start --flush-interval 1s"));
    nodes[0].does(&words("backup create"));
    let uploaded = until("every store uploads", || {
        spread(&nodes[0]);
        await_checkpoint(&nodes[0], write(&nodes[0], "x"));
        let uploaded = Vec::from_iter(nodes.iter().map(|it| metric(it, "nokv_log_backup_uploaded_bytes_total")));
        if uploaded.contains(&0) { Err(format!("{uploaded:?}")) } else { Ok(uploaded) }
    });
    nodes[0].does(&words("restore --prefix a --as b --to latest"));
    let downloaded = Vec::from_iter(nodes.iter().map(|it| metric(it, "nokv_restore_downloaded_bytes_total")));
    println!("bytes of the log for each store: {uploaded:?} uploaded, {downloaded:?} downloaded");
    // A file is read again for a region whose leader has changed.
    assert!(downloaded.iter().sum::<u64>() <= 2 * uploaded.iter().sum::<u64>());
    let scan = |node: &Node, prefix: &str| node.does(&["scan", "--prefix", prefix]).replace(prefix, "a");
    assert_eq!(scan(&nodes[0], "b"), scan(&nodes[0], "a"));

    nodes[0].until_healthy(&[]);
    let written = write(&nodes[0], "y");
    nodes.pop();
    await_checkpoint(&nodes[0], written);
    nodes[0].does(&words("restore --prefix a --as c --to latest"));
    assert_eq!(scan(&nodes[0], "c"), scan(&nodes[0], "a"));
}
