//! Collections over gateways: the same over all of them, with nothing lost or returned twice, and gone from the disk
//! once nobody sees them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::gateway::Gateway;
use crate::harness::Node;

#[test]
fn collections_are_the_same_over_all_gateways() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let (here, there) = (Gateway::start(&node), Gateway::start(&node));
    let (mut one, mut other) = (here.connect(), there.connect());
    one.expect(&[("HSET user name Ann age 5", ":2"), ("SADD tags a b c", ":3"), ("RPUSH jobs 1 2 3", ":3")]);
    other.expect(&[
        ("HGET user name", "Ann"),
        ("HGETALL user", "[age 5 name Ann]"),
        ("SISMEMBER tags b", ":1"),
        ("LPOP jobs", "1"),
        ("ZADD scores 3 c 1 a 2 b", ":3"),
    ]);
    one.expect(&[
        ("LRANGE jobs 0 -1", "[2 3]"),
        ("ZREVRANGE scores 0 1 WITHSCORES", "[c 3 b 2]"),
        ("SCAN 0", "[0 [jobs scores tags user]]"),
        ("SCAN 0 TYPE hash", "[0 [user]]"),
        ("DBSIZE", ":4"),
        ("HSET user age", "-ERR wrong number of arguments for 'hset' command"),
    ]);
    // Sent ahead, so that all of it is one transaction, which sees its own changes.
    one.send("HSET user age 6\r\nHINCRBY user age 1\r\nDEL user\r\nHGETALL user\r\nHSET user new 1\r\nHGETALL user");
    let replies: Vec<_> = (0..6).map(|_| one.reply()).collect();
    assert_eq!(replies, [":0", ":7", ":1", "[]", ":1", "[new 1]"]);
    other.expect(&[("HGETALL user", "[new 1]")]);
    // A change of one field is a change of the key.
    one.expect(&[("WATCH user", "+OK"), ("MULTI", "+OK"), ("HGETALL user", "+QUEUED"), ("SADD tags d", "+QUEUED")]);
    other.expect(&[("HSET user new 2", ":0")]);
    one.expect(&[("EXEC", "*-1"), ("SCARD tags", ":3")]);
    one.expect(&[("FLUSHDB", "+OK"), ("HGETALL user", "[]"), ("DBSIZE", ":0")]);
}

/// Elements that come and go from many sides: the number in the head is that of the elements, and no job is done twice.
#[test]
fn nothing_is_lost_or_returned_twice_whoever_writes() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateways = [Gateway::start(&node), Gateway::start(&node)];
    let taken: Vec<String> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..8)
            .map(|client| {
                let mut connection = gateways[client % 2].connect();
                scope.spawn(move || {
                    let mut taken = Vec::new();
                    for round in 0..20 {
                        connection.expect(&[(&format!("SADD all {client}:{round}"), ":1")]);
                        assert!(connection.ask(&format!("RPUSH queue {client}:{round}")).starts_with(':'));
                        assert!(connection.ask("HINCRBY counts n 1").starts_with(':'));
                        taken.push(connection.ask("LPOP queue"));
                    }
                    taken
                })
            })
            .collect();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    let all: BTreeSet<_> = taken.iter().collect();
    assert_eq!((taken.len(), all.len()), (160, 160), "each was taken once");
    let mut connection = gateways[0].connect();
    connection.expect(&[("HGET counts n", "160"), ("SCARD all", ":160"), ("LLEN queue", ":0"), ("EXISTS queue", ":0")]);
    let members = connection.ask("SMEMBERS all");
    assert_eq!(members.split(' ').count(), 160);
}

/// Deleting a collection removes its entry; its elements follow when no command can be reading them any more.
#[test]
fn elements_of_deleted_collections_are_removed() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let first = Gateway::start(&node);
    let members: String = (0..400).map(|number| format!(" {number}")).collect();
    let mut connection = first.connect();
    connection.expect(&[
        (&format!("SADD gone{members}"), ":400"),
        ("SADD stays a b", ":2"),
        ("HSET changed a 1", ":1"),
    ]);
    connection.expect(&[("DEL gone changed", ":2"), ("HSET changed b 2", ":1")]);
    let rows = || node.run(&["scan", "hex:ff4e4b02", "hex:ff4e4b03", "--limit", "1000"]).1.lines().count();
    assert_eq!(rows(), 2 + 3 + 401, "two entries, their elements, and those of nobody");
    first.stop();
    let second = Gateway::start(&node);
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut connection = second.connect();
    while rows() != 2 + 3 || !connection.ask("INFO keyspace").contains("db0:keys=2,expires=0") {
        assert!(Instant::now() < deadline, "they are still there");
        std::thread::sleep(Duration::from_millis(200));
    }
    connection.expect(&[("SMEMBERS stays", "[a b]"), ("HGETALL changed", "[b 2]")]);
}

#[test]
fn an_index_of_a_list_that_is_never_empty_has_an_element() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let (mut writer, mut reader) = (gateway.connect(), gateway.connect());
    writer.expect(&[("RPUSH ring x x x x x", ":5")]);
    std::thread::scope(|scope| {
        let rotating = scope.spawn(|| (0..200).for_each(|_| writer.expect(&[("RPOPLPUSH ring ring", "x")])));
        while !rotating.is_finished() {
            reader.expect(&[("LINDEX ring -1", "x")]);
        }
    });
}
