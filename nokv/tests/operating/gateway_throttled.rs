//! Connections that are over their rate limit: a refusal must not leave them in a state that their client does not
//! know. A pool hands them to another caller, who would write into another database, or into an open transaction.
//!
//! No assertion depends on the speed of the machine. A test that needs a refusal exceeds the limit by hours. The one
//! test that needs a refusal and then service repeats the request until it is refused, and waits as long as it says.

use std::time::Duration;

use tempfile::TempDir;

use super::gateway::{Connection, Gateway};
use crate::harness::Node;

/// A node, a gateway that allows so many bytes a second, and a gateway without a limit.
fn start(dir: &TempDir, bytes: &str) -> (Node, Gateway, Gateway) {
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let (limited, free) = (Gateway::with(&node, &["--address-bytes", bytes]), Gateway::start(&node));
    (node, limited, free)
}

/// Uses up 100,000 bytes of the limit of this address.
fn use_up(gateway: &Gateway) {
    let text = "x".repeat(50_000);
    assert_eq!(gateway.connect().ask(&format!("ECHO {text}")), text);
}

/// Puts a limit of 500 bytes a second out of reach for more than an hour.
fn use_up_for_good(gateway: &Gateway) {
    (0..20).for_each(|_| use_up(gateway));
}

/// The time to wait, if the reply is a refusal.
fn wait_of(reply: &str) -> Option<Duration> {
    let ms = reply.strip_prefix("-THROTTLED retry in ")?.strip_suffix(" ms")?;
    Some(Duration::from_millis(ms.parse().unwrap()))
}

#[track_caller]
fn refused(connection: &mut Connection, line: &str) -> Duration {
    let reply = connection.ask(line);
    wait_of(&reply).unwrap_or_else(|| panic!("not throttled: {reply}"))
}

#[test]
fn a_throttled_exec_ends_the_transaction() {
    let dir = TempDir::new().unwrap();
    let (_node, gateway, free) = start(&dir, "500");
    let mut connection = gateway.connect();
    connection.expect(&[("SET a 1", "+OK"), ("WATCH a", "+OK"), ("MULTI", "+OK"), ("SET a 2", "+QUEUED")]);
    use_up_for_good(&gateway);
    let refused = connection.ask("EXEC");
    assert!(refused.starts_with("-EXECABORT Transaction discarded because of: THROTTLED retry in "), "{refused}");
    connection.expect(&[("DISCARD", "-ERR DISCARD without MULTI")]);
    assert_eq!(free.connect().ask("GET a"), "1");
}

#[test]
fn a_throttled_command_aborts_its_transaction_and_service_resumes() {
    let dir = TempDir::new().unwrap();
    let (_node, gateway, _) = start(&dir, "50000");
    let mut connection = gateway.connect();
    connection.expect(&[("SET a 1", "+OK"), ("MULTI", "+OK"), ("SET a 2", "+QUEUED")]);
    let wait = (0..100).find_map(|_| {
        use_up(&gateway);
        wait_of(&connection.ask("SET a 3"))
    });
    // The margin pays for the commands that follow. A slow machine only makes it larger.
    std::thread::sleep(wait.unwrap() + Duration::from_millis(100));
    connection.expect(&[("SET a 4", "+QUEUED")]);
    connection.expect(&[("EXEC", "-EXECABORT Transaction discarded because of previous errors."), ("GET a", "1")]);
    connection.expect(&[("MULTI", "+OK"), ("SET a 2", "+QUEUED")]);
    let refused = "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
    connection.expect(&[("EXEC now", refused), ("GET a", "1")]);
}

#[test]
fn a_value_larger_than_the_limit_is_served_and_a_refused_one_is_not_counted() {
    let dir = TempDir::new().unwrap();
    let (_node, gateway, _) = start(&dir, "10");
    let mut connection = gateway.connect();
    let set = format!("SET a {}", "x".repeat(60_000));
    connection.expect(&[(&set, "+OK")]);
    let (first, second) = (refused(&mut connection, &set), refused(&mut connection, &set));
    // The first refusal itself has some thirty bytes; the value would add 6,000 seconds.
    assert!(second < first + Duration::from_secs(10), "{first:?}, then {second:?}");
}

#[test]
fn commands_that_change_the_connection_are_served_over_the_limit() {
    let dir = TempDir::new().unwrap();
    let (_node, gateway, _) = start(&dir, "500");
    let mut connection = gateway.connect();
    connection.expect(&[("SET a home", "+OK"), ("MULTI", "+OK"), ("SET a 1", "+QUEUED")]);
    use_up_for_good(&gateway);
    connection.expect(&[("DISCARD", "+OK"), ("SELECT 3", "+OK"), ("WATCH a", "+OK"), ("UNWATCH", "+OK")]);
    connection.expect(&[("CLIENT SETNAME me", "+OK"), ("CLIENT GETNAME", "me"), ("PING", "+PONG")]);
    refused(&mut connection, "GET a");
    assert!(connection.ask("CLIENT INFO").contains(" db=3"));
    connection.expect(&[("AUTH shop any", "+OK"), ("RESET", "+RESET"), ("MULTI", "+OK")]);
    refused(&mut connection, "GET a");
    connection.expect(&[("DISCARD", "+OK")]);
    assert!(connection.ask("HELLO 3").contains("proto :3"));
    assert!(connection.ask("CLIENT INFO").contains(" db=0"));
    connection.expect(&[("QUIT", "+OK")]);
}
