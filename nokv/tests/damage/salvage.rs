//! Salvage of a node when several files are lost at once.
//! The suite salvages each directory that has one damaged file.

use std::fs;

use nokv_engine::{RocksEngine, RocksOptions};
use nokv_proto::version::Version;
use nokv_raftstore::ClusterVersion;

use super::files::Files;
use super::node::{Suspect, db};
use crate::harness::Certificates;

#[test]
fn writes_that_are_only_in_the_raft_log_are_salvaged_across_a_split() {
    let folder = tempfile::tempdir().unwrap();
    let [workdir, new] = ["data", "new"].map(|name| folder.path().join(name));
    let node = Suspect::start(&workdir, None, &[]).unwrap();
    for words in
        ["put apple red", "put pear green", "put plum blue", "region split 1 m", "put pear ripe", "delete plum"]
    {
        node.ask(&words.split(' ').collect::<Vec<_>>()).unwrap();
    }
    assert!(db(&workdir, &["salvage", new.to_str().unwrap()]).unwrap_err().contains("is in use"));
    drop(node);
    Files::read(&workdir).of_kind("*.log").for_each(|log| fs::write(workdir.join(log), []).unwrap());
    println!("{}", db(&workdir, &["salvage", new.to_str().unwrap()]).unwrap());
    // Even if it is served without placement, older nodes must not receive its records.
    let engine = RocksEngine::open(&new, &RocksOptions::default()).unwrap();
    assert_eq!(ClusterVersion::stored(&engine).unwrap(), Version::CURRENT);
    engine.close().unwrap();
    drop(engine);
    let node = Suspect::start(&new, None, &[]).unwrap();
    node.ask(&["put", "apple", "green"]).unwrap();
    assert_eq!(node.ask(&["scan"]).unwrap(), "apple\tgreen\npear\tripe\n");
}

#[test]
fn access_control_stays_enabled_when_every_copy_of_the_users_is_lost() {
    let (folder, certificates) = (tempfile::tempdir().unwrap(), Certificates::new());
    let [workdir, new] = ["data", "new"].map(|name| folder.path().join(name));
    let node = Suspect::start(&workdir, Some(&certificates), &[]).unwrap();
    for words in ["put key value", "user create ann --role root", "auth enable"] {
        node.ask(&words.split(' ').collect::<Vec<_>>()).unwrap();
        node.follow();
    }
    node.stop();
    fs::remove_dir_all(workdir.join("placement")).unwrap();
    ["access", "access.copy", "SYNCED.placement"].iter().for_each(|name| drop(fs::remove_file(workdir.join(name))));
    let report = db(&workdir, &["salvage", new.to_str().unwrap()]).unwrap();
    assert!(report.contains("all users, roles and tokens are lost"), "{report}");
    assert!(Suspect::start(&new, None, &[]).err().unwrap().contains("access control is enabled"));
    let node = Suspect::start(&new, Some(&certificates), &[]).unwrap();
    assert!(!node.serves_anybody() && node.ask(&["get", "key"]).is_err());
    ["crt", "key"]
        .iter()
        .for_each(|end| fs::remove_file(format!("{}/client.ann.{end}", certificates.directory())).unwrap());
    let as_node = ["get", "key", "--addr", &node.address, "--certs-dir", &certificates.directory()];
    assert_eq!(super::node::run(&as_node).unwrap(), "value\n");
}

#[test]
fn a_new_keyspace_does_not_receive_the_keys_of_one_whose_name_is_lost() {
    let folder = tempfile::tempdir().unwrap();
    let [workdir, new] = ["data", "new"].map(|name| folder.path().join(name));
    let node = Suspect::start(&workdir, None, &[]).unwrap();
    for words in ["keyspace create payroll", "put hex:7800000161 9000", "put xylophone 1"] {
        node.ask(&words.split(' ').collect::<Vec<_>>()).unwrap();
    }
    node.stop();
    fs::remove_dir_all(workdir.join("placement")).unwrap();
    let report = db(&workdir, &["salvage", new.to_str().unwrap()]).unwrap();
    assert!(report.contains("the names of keyspaces are lost"), "{report}");
    let keyspaces = Suspect::start(&new, None, &[]).unwrap().ask(&["keyspace", "list"]).unwrap();
    assert!(keyspaces.contains("salvaged-1") && keyspaces.matches("salvaged-").count() == 1, "{keyspaces}");
}

#[test]
fn the_unfinished_restore_of_a_prefix_costs_no_raw_keys() {
    let folder = tempfile::tempdir().unwrap();
    let [workdir, new, backups] = ["data", "new", "backups"].map(|name| folder.path().join(name));
    let location = format!("file://{}", backups.display());
    let node = Suspect::start(&workdir, None, &["--backup-location", location.as_str()]).unwrap();
    let ask = |words: &str| node.ask(&words.split(' ').collect::<Vec<_>>());
    ask("put old/1 first").unwrap();
    ask("backup create --hold-for 1h").unwrap();
    let full = fs::read_dir(backups.join("backups")).unwrap().next().unwrap().unwrap().path();
    for words in ["put old/2 second", "backup create --incremental", "put --raw orders/7 kept"] {
        ask(words).unwrap();
    }
    // The checks read only the newer file, so the restore begins, and stops at this one.
    fs::read_dir(full.join("data")).unwrap().for_each(|file| fs::write(file.unwrap().path(), "").unwrap());
    assert!(ask("restore --prefix old/ --as orders/").unwrap_err().contains("the restore is unfinished"));
    node.stop();
    let report = db(&workdir, &["salvage", new.to_str().unwrap()]).unwrap();
    assert!(report.contains("its restore had not finished") && !report.contains("raw keys"), "{report}");
    let node = Suspect::start(&new, None, &[]).unwrap();
    assert_eq!(node.ask(&["scan"]).unwrap(), "old/1\tfirst\nold/2\tsecond\n");
    assert_eq!(node.ask(&["get", "--raw", "orders/7"]).unwrap(), "kept\n");
}

#[test]
fn reads_from_before_a_restore_stay_refused() {
    let folder = tempfile::tempdir().unwrap();
    let [workdir, backups] = ["data", "backups"].map(|name| folder.path().join(name));
    let location = format!("file://{}", backups.display());
    let node = Suspect::start(&workdir, None, &["--backup-location", location.as_str()]).unwrap();
    let ask = |node: &Suspect, words: &str| node.ask(&words.split(' ').collect::<Vec<_>>());
    for words in ["put old/1 first", "region split 1 m", "backup create"] {
        ask(&node, words).unwrap();
    }
    let written: serde_json::Value = serde_json::from_str(&ask(&node, "put other 1 --json").unwrap()).unwrap();
    let before = written["commit_ts"].as_u64().unwrap();
    ask(&node, "restore --prefix old/ --as copy/").unwrap();
    ask(&node, "restore --prefix old/ --as twin/").unwrap();
    drop(node);
    // The second time, the restores are only in the Raft log.
    for name in ["new", "replayed"] {
        let new = folder.path().join(name);
        db(&workdir, &["salvage", new.to_str().unwrap()]).unwrap();
        let node = Suspect::start(&new, None, &[]).unwrap();
        for key in ["copy/1", "twin/1"] {
            assert_eq!(ask(&node, &format!("get {key}")).unwrap(), "first\n");
            let refusal = ask(&node, &format!("get {key} --at {before}")).unwrap_err();
            assert!(refusal.contains("before their restore"), "{name}: {refusal}");
        }
        assert_eq!(ask(&node, &format!("get old/1 --at {before}")).unwrap(), "first\n");
        Files::read(&workdir).of_kind("*.log").for_each(|log| fs::write(workdir.join(log), []).unwrap());
    }
}
