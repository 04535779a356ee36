//! One byte is changed in one replica, behind a valid checksum: it is detected, reported and replaced.
//! The change is made in the database of a stopped node.

use nokv_engine::{Cf, Cursor as _, Engine as _, KeyRange, ReadView as _, RocksEngine, RocksOptions, WriteBatch};
use serde_json::Value;

use super::cluster::Cluster;
use crate::harness::until;

/// Three replicas that have one large value, and the id of its region.
fn cluster(flags: &[&str]) -> (Cluster, String) {
    let mut cluster = Cluster::new();
    (0..3).for_each(|_| cluster.add(flags));
    cluster.until_healthy();
    until("a write", || succeed(cluster.run(1, &["put", "key", &"v".repeat(3_000)])));
    let region = until_checked(&cluster, "consistent")["region_id"].to_string();
    (cluster, region)
}

fn succeed((code, out, said): (i32, String, String)) -> Result<String, String> {
    if code == 0 { Ok(out) } else { Err(out + &said) }
}

/// Repeats the check until all three replicas respond, and returns the result of the region with the value.
fn until_checked(cluster: &Cluster, expected: &str) -> Value {
    let (code, region) = until("a complete check", || {
        let (code, out, said) = cluster.run(2, &["region", "check", "--all", "--json"]);
        let report: Value = serde_json::from_str(&out).map_err(|_| said)?;
        let regions = report["regions"].as_array().ok_or(&out)?;
        let is_complete = |it: &Value| (0..3).all(|replica| it["replicas"][replica]["digest"].is_string());
        let region = regions.iter().max_by_key(|it| it["replicas"][0]["bytes"].as_u64());
        region.filter(|_| regions.iter().all(is_complete)).map(|region| (code, region.clone())).ok_or(out)
    });
    assert_eq!((code, region["result"].as_str()), (i32::from(expected != "consistent"), Some(expected)), "{region}");
    region
}

/// Sets the first byte of the value on one store, or deletes the value there.
fn damage(cluster: &mut Cluster, store: usize, byte: Option<u8>) {
    cluster.terminate(store);
    let engine = RocksEngine::open(cluster.path(&format!("store-{store}")), &RocksOptions::default()).unwrap();
    let (view, mut batch) = (engine.view(), WriteBatch::new());
    let mut cursor = view.cursor(Cf::Default, KeyRange::ALL).unwrap();
    cursor.seek_to_first().unwrap();
    let (key, value) = cursor.item().unwrap();
    match byte {
        Some(byte) => batch.put(Cf::Default, key, &[&[byte], &value[1..]].concat()),
        None => batch.delete(Cf::Default, key),
    }
    engine.write(&batch, true).unwrap();
    drop(cursor);
    drop((view, engine));
    cluster.start(store);
}

fn until_problem(cluster: &Cluster, text: &str) {
    cluster.until_status(text, |status| status["problems"].to_string().contains(text));
}

fn peer_on(checked: &Value, store: u64) -> Value {
    checked["replicas"].as_array().unwrap().iter().find(|it| it["store_id"] == store).unwrap().clone()
}

#[test]
fn a_changed_byte_is_detected_reported_and_replaced() {
    let (mut cluster, region) = cluster(&["--check-interval", "0"]);
    damage(&mut cluster, 2, Some(b'w'));
    until("store 2 leads", || succeed(cluster.run(2, &["region", "transfer-leader", &region, "2"])));
    let checked = until_checked(&cluster, "mismatch");
    assert_eq!([1, 2, 3].map(|store| peer_on(&checked, store)["minority"] == true), [false, true, false]);
    until_problem(&cluster, &format!("region {region} failed the consistency check on store 2;"));
    until("the leadership has moved", || {
        let value = succeed(cluster.run(1, &["get", "key"]))?;
        if value.starts_with('v') { Ok(()) } else { Err(value) }
    });
    let (_, text, _) = cluster.run(2, &["region", "check", &region]);
    println!("{text}");
    let refusal = succeed(cluster.run(2, &["region", "transfer-leader", &region, "2"])).unwrap_err();
    assert!(refusal.contains("failed the consistency check"), "{refusal}");

    println!("{}", until("replacing", || succeed(cluster.run(2, &["region", "replace-peer", &region, "2"]))));
    cluster.until_healthy();
    assert_ne!(peer_on(&until_checked(&cluster, "consistent"), 2)["peer_id"], peer_on(&checked, 2)["peer_id"]);
}

#[test]
fn without_a_majority_nothing_is_replaced() {
    let (mut cluster, region) = cluster(&["--check-interval", "0", "--check-auto-replace"]);
    damage(&mut cluster, 2, Some(b'w'));
    damage(&mut cluster, 3, None);
    let checked = until_checked(&cluster, "no_majority");
    assert_eq!([1, 2, 3].map(|store| peer_on(&checked, store)["missing_values"] == 1), [false, false, true]);
    until_problem(&cluster, &format!("region {region} failed the consistency check on stores 1, 2, 3;"));
    let peers = |checked: &Value| [1, 2, 3].map(|store| peer_on(checked, store)["peer_id"].clone());
    assert_eq!(peers(&until_checked(&cluster, "no_majority")), peers(&checked));
}

#[test]
fn a_periodic_check_replaces_the_replica_if_that_is_enabled() {
    let (mut cluster, region) = cluster(&["--check-interval", "1", "--check-auto-replace", "--hibernate-after", "0"]);
    let old = peer_on(&until_checked(&cluster, "consistent"), 3)["peer_id"].clone();
    damage(&mut cluster, 3, Some(b'w'));
    until("a new peer", || {
        let out = succeed(cluster.run(2, &["region", "show", &region, "--json"]))?;
        let shown: Value = serde_json::from_str(&out).unwrap();
        let peers = shown["peers"].as_array().unwrap();
        if peers.len() == 3 && peers.iter().all(|peer| peer["peer_id"] != old) { Ok(()) } else { Err(out) }
    });
    until_checked(&cluster, "consistent");
}

#[test]
fn a_value_that_all_replicas_lack_fails_reads_until_it_is_repaired() {
    let (mut cluster, region) = cluster(&["--check-interval", "0"]);
    (1..=3).for_each(|store| damage(&mut cluster, store, None));
    cluster.until_healthy();
    for read in [&["get", "key"][..], &["scan", "--prefix", "k"]] {
        let error = succeed(cluster.run(1, read)).unwrap_err();
        assert!(error.contains("a value that is missing; run `nokv region check --all`"), "{error}");
    }
    until_problem(&cluster, &format!("run `nokv region check {region}`"));
    until_checked(&cluster, "missing_values");
    assert!(cluster.run(2, &["region", "check", &region]).1.contains("write or delete the keys"));
    until_problem(&cluster, "on stores 1, 2, 3;");

    until("a deletion", || succeed(cluster.run(1, &["delete", "key"])));
    succeed(cluster.run(1, &["scan", "--prefix", "k"])).unwrap();
    until("the record is collected", || {
        succeed(cluster.run(1, &["gc", "--before", "1s"]))?;
        succeed(cluster.run(2, &["cluster", "status"]))
    });
    until_checked(&cluster, "consistent");
}

#[test]
fn a_leader_that_alone_lacks_a_value_gives_way_to_the_others() {
    let (mut cluster, region) = cluster(&["--check-interval", "0"]);
    damage(&mut cluster, 2, None);
    until("store 2 fails a read", || {
        succeed(cluster.run(2, &["region", "transfer-leader", &region, "2"]))?;
        let (_, _, said) = cluster.run(1, &["get", "key"]);
        if said.contains("a value that is missing") { Ok(()) } else { Err(said) }
    });
    until_problem(&cluster, &format!("region {region} failed the consistency check on store 2;"));
    until("another store leads", || succeed(cluster.run(1, &["get", "key"])));
    until("replacing", || succeed(cluster.run(2, &["region", "replace-peer", &region, "2"])));
    cluster.until_healthy();
}
