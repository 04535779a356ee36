//! Spaces of a directory that a program wrote without a server are the cluster's once a node has taken it over, with
//! the same entries, and these end when they would have.

use std::time::Duration;

use nokv_client::blocking::Client;
use nokv_client::{Isolation, Options, Sharding};
use nokv_embedded::Db;
use tempfile::TempDir;

use crate::harness::{Node, run};

const HOUR: Duration = Duration::from_secs(3_600);

/// Keys and values of entries.
fn texts<E: std::fmt::Debug>(pairs: impl Iterator<Item = Result<(bytes::Bytes, bytes::Bytes), E>>) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    pairs.map(|pair| pair.unwrap()).map(|(key, value)| format!("{}={}", text(&key), text(&value))).collect()
}

#[test]
fn a_directory_shows_the_same_spaces_as_the_cluster_that_it_becomes() {
    let dir = TempDir::new().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let (sessions, carts) = (db.space("sessions").unwrap(), db.space("carts").unwrap());
    db.put("plain", "1").unwrap();
    carts.put("alice", "2 apples").unwrap();
    sessions.put_with_ttl("bob", "token", HOUR).unwrap();
    sessions.put_with_ttl("carol", "token", HOUR / 2).unwrap();
    sessions.put_with_ttl("gone", "token", Duration::from_millis(1)).unwrap();
    db.space("dropped").unwrap().put("alice", "1").unwrap();
    db.drop_space("dropped").unwrap();
    std::thread::sleep(Duration::from_millis(5));
    let before = (db.spaces().unwrap(), texts(sessions.iter()), texts(carts.iter()));
    assert_eq!(before.1, ["bob=token", "carol=token"]);
    drop((sessions, carts));
    db.close().unwrap();

    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let client = Client::connect_to_cluster([node.address.clone()], Options::default()).unwrap();
    let (sessions, carts) = (client.space("sessions").unwrap(), client.space("carts").unwrap());
    assert_eq!((client.spaces().unwrap(), texts(sessions.iter()), texts(carts.iter())), before);
    assert_eq!(sessions.get("gone").unwrap(), None);
    let left = sessions.get_with_ttl("bob").unwrap().unwrap().1.unwrap();
    assert!(left < HOUR && left > HOUR / 2, "{left:?}");
    assert_eq!(node.run(&["get", "plain"]).1.trim_end(), "1");

    // As plain keys the records of spaces are neither shown nor changed, unless somebody asks for them.
    assert_eq!(node.run(&["scan"]).1, "plain\t1\n");
    assert!(node.run(&["scan", "--prefix", "hex:ff4e4b"]).1.lines().count() > 3);
    for change in ["delete hex:ff4e4b01", "put hex:ff4e4b01 1", "txn delete hex:ff4e4b01"] {
        let (command, rest) = change.split_once(' ').unwrap();
        let words: Vec<&str> = [command, "--addr", &node.address].into_iter().chain(rest.split(' ')).collect();
        let (code, _, said) = run(&words);
        assert!(code == 2 && said.contains("belong to spaces"), "{code} {said}");
    }

    // A new space shares nothing with those from before, nor with the one that was dropped.
    let new = client.space("dropped").unwrap();
    assert_eq!(texts(new.iter()), [""; 0]);
    new.put("alice", "2").unwrap();
    assert!(client.sweep_spaces().unwrap() <= 2, "what the store had not swept itself");
    assert_eq!(texts(new.iter()), ["alice=2"]);
    assert_eq!(texts(client.space("carts").unwrap().iter()), before.2);
    client.drain();
}

#[test]
fn a_sharded_space_of_a_directory_is_served_by_the_cluster_that_it_becomes() {
    let (dir, sharding) = (TempDir::new().unwrap(), Sharding::function("length", |key| key.len() as u64));
    let db = Db::open(dir.path()).unwrap();
    for key in ["ccc", "a", "bb"] {
        db.sharded_space("own", sharding.clone()).unwrap().put(key, "1").unwrap();
        db.sharded_space("hashed", Sharding::hash()).unwrap().put(key, "2").unwrap();
    }
    db.close().unwrap();
    let (code, out, said) = run(&["db", "check", "--dir", dir.path().to_str().unwrap()]);
    assert!(code == 0 && out.starts_with("6 keys verified"), "{out} {said}");

    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let client = Client::connect_to_cluster([node.address.clone()], Options::default()).unwrap();
    let (own, hashed) = (client.sharded_space("own", sharding).unwrap(), client.space("hashed").unwrap());
    own.put("b", "3").unwrap();
    assert_eq!(texts(own.iter()), ["a=1", "b=3", "bb=1", "ccc=1"]);
    assert_eq!(texts(hashed.iter()), ["a=2", "bb=2", "ccc=2"]);
    assert_eq!((own.get("bb").unwrap().unwrap(), hashed.get("bb").unwrap().unwrap()), ("1".into(), "2".into()));
    let location = own.locate("bb").unwrap();
    assert_eq!((location.shard, &location.replicas[0].address), (Some(2), &node.address));
    client.drain();
}

/// The first space of each cluster has the same id.
#[test]
fn the_space_of_one_cluster_leads_to_no_entries_of_another() {
    let dirs = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    let nodes = dirs.each_ref().map(|dir| Node::start(dir.path(), &["--status-addr", "off"]));
    let connect = |node: &Node| Client::connect_to_cluster([node.address.clone()], Options::default()).unwrap();
    let [east, west] = nodes.each_ref().map(connect);
    let orders = east.space("orders").unwrap();
    orders.put("ann", "2 apples").unwrap();
    west.space("salaries").unwrap().put("ann", "9000").unwrap();
    let outcomes = [
        west.snapshot().unwrap().space(&orders).get("ann").map(drop),
        west.begin().unwrap().space(&orders).get("ann").map(drop),
        west.with_isolation(Isolation::Serializable).begin().unwrap().space(&orders).get("ann").map(drop),
        west.update(|transaction| transaction.space(&orders).put("ann", "1 pear")),
    ];
    for outcome in outcomes {
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains("opened in another cluster"), "{error}");
    }
    let second = connect(&nodes[0]);
    assert_eq!(second.snapshot().unwrap().space(&orders).get("ann").unwrap().unwrap(), "2 apples");
}
