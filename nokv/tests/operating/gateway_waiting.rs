//! Commands that wait for an element: workers that take tasks from a queue, by several gateways, whose connections end
//! while they wait, and a gateway that stops meanwhile.

use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::gateway::{Connection, Gateway};
use crate::harness::{Node, request, until};

/// Waits until so many connections of a gateway wait.
fn waiting(gateway: &Gateway, count: usize) {
    let (mut connection, line) = (gateway.connect(), format!("blocked_clients:{count}\r\n"));
    until(&line, || connection.ask("INFO clients").contains(&line));
}

fn sent(gateway: &Gateway, line: &str) -> Connection {
    let mut connection = gateway.connect();
    connection.send(line);
    connection
}

#[test]
fn who_waits_gets_what_comes_in_the_order_of_waiting() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let (here, there) = (Gateway::start(&node), Gateway::start(&node));
    let mut first = sent(&here, "BLPOP none tasks 0\r\nPING");
    waiting(&here, 1);
    let mut second = sent(&here, "BLMOVE tasks doing LEFT RIGHT 0");
    waiting(&here, 2);
    let mut third = sent(&here, "BZPOPMIN ranks 60");
    waiting(&here, 3);
    let mut others = here.connect();
    others.expect(&[("SET tasks text", "+OK"), ("DEL tasks", ":1"), ("RPUSH tasks a b c", ":3")]);
    assert_eq!([first.reply(), first.reply(), second.reply()], ["[tasks a]", "+PONG", "b"]);
    others.expect(&[("LRANGE doing 0 -1", "[b]"), ("ZADD ranks 2 y 1 x", ":2")]);
    assert_eq!(third.reply(), "[ranks x 1]");

    // Somebody else's text is waited out; an element that has nowhere to go is an error.
    let mut lost = sent(&here, "BRPOPLPUSH text ranks 60");
    waiting(&here, 1);
    others.expect(&[("SET text 1", "+OK"), ("DEL text", ":1"), ("RPUSH text z", ":1")]);
    assert_eq!(lost.reply(), WRONG_TYPE);

    // What comes by another gateway, and what is there already.
    let mut far = sent(&there, "BRPOP later 0");
    waiting(&there, 1);
    others.expect(&[("LPUSH later z", ":1"), ("BLPOP none tasks 0", "[tasks c]"), ("BLPOP ranks 1", WRONG_TYPE)]);
    assert_eq!(far.reply(), "[later z]");
    others.expect(&[("BLMPOP 0 2 none doing LEFT COUNT 5", "[doing [b]]"), ("BRPOPLPUSH ranks doing 1", WRONG_TYPE)]);
    waiting(&here, 0);
}

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

#[test]
fn nobody_waits_for_ever_or_takes_what_they_cannot_get() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let mut connection = gateway.connect();
    let began = Instant::now();
    connection.expect(&[("BLPOP a b 0.3", "*-1"), ("BLMOVE a b LEFT LEFT 0.1", "*-1")]);
    assert!(began.elapsed() >= Duration::from_millis(400), "{:?}", began.elapsed());
    connection.expect(&[
        ("BLPOP a x", "-ERR timeout is not a float or out of range"),
        ("BLPOP a -1", "-ERR timeout is negative"),
        ("BLMPOP x 1 a LEFT", "-ERR timeout is not a float or out of range"),
        ("BLPOP a 1e300", "-ERR timeout is out of range"),
    ]);
    // Between MULTI and EXEC, nobody could write what they wait for.
    connection.expect(&[("MULTI", "+OK"), ("BLPOP a 0", "+QUEUED"), ("SET b 1", "+QUEUED"), ("EXEC", "[*-1 +OK]")]);
    assert!(connection.ask("EVAL \"return redis.call('blpop', 'a', 0)\" 0").contains("not allowed from script"));

    // Who has gone away takes nothing.
    let gone = sent(&gateway, "BLPOP a 0");
    waiting(&gateway, 1);
    drop(gone);
    waiting(&gateway, 0);
    connection.expect(&[("RPUSH a 1", ":1"), ("LLEN a", ":1"), ("DEL a", ":1")]);

    let mut last = sent(&gateway, "BLPOP a 0");
    waiting(&gateway, 1);
    let log = gateway.stop();
    assert_eq!(last.reply(), "", "it ends with the gateway");
    assert!(log.contains("listener stopped") && !log.contains("timed out waiting for connections"), "{log}");
}

#[test]
fn a_worker_that_leaves_while_the_cluster_hangs_takes_no_element() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let (mut producer, mut worker) = (gateway.connect(), gateway.connect());
    producer.expect(&[("RPUSH jobs a b", ":2")]);
    worker.expect(&[("LLEN jobs", ":2")]);
    node.signal("STOP");
    worker.send("BLPOP jobs 0");
    // A command that is served at once takes its element even if the client has closed its end.
    std::thread::sleep(Duration::from_millis(500));
    drop(worker);
    node.signal("CONT");
    until("the end of the connection", || producer.ask("INFO clients").contains("connected_clients:1\r\n"));
    producer.expect(&[("LRANGE jobs 0 -1", "[a b]")]);
}

#[test]
fn a_wait_ends_when_its_account_is_deleted() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--http", "127.0.0.1:0"]);
    let (gateway, web) = (Gateway::start(&node), node.serves("http"));
    let [mut worker, mut observer] = [(); 2].map(|()| gateway.connect());
    worker.expect(&[("AUTH shop any", "+OK"), ("RPUSH jobs a", ":1"), ("LPOP jobs", "a")]);
    worker.send("BLPOP jobs 0");
    observer.expect(&[("AUTH shop any", "+OK")]);
    until("the wait", || observer.ask("INFO clients").contains("blocked_clients:1"));
    assert_eq!(request(&web, "DELETE", "/accounts/shop", &[], "").status, 204);
    assert!(worker.reply().starts_with("-NOAUTH"));
}
