//! Scripts over gateways: each is one transaction, whoever else writes, and a script that was loaded is known to all
//! gateways.

use std::collections::BTreeSet;

use tempfile::TempDir;

use super::gateway::Gateway;
use crate::harness::Node;

#[test]
fn scripts_are_one_transaction_and_known_to_all_gateways() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let (here, there) = (Gateway::start(&node), Gateway::start(&node));
    let (mut one, mut other) = (here.connect(), there.connect());
    let count = "redis.call('HINCRBY', 'all', 'n', 1) local n = tonumber(redis.call('GET', KEYS[1]) or 0) \
                 redis.call('SET', KEYS[1], n + 1) return n";
    let digest = one.ask(&format!("SCRIPT LOAD \"{count}\""));
    assert_eq!(digest.len(), 40, "{digest}");
    let line = format!("EVALSHA {digest} 1 hits");
    one.expect(&[(&line, ":0")]);
    other.expect(&[(&line, ":1"), (&format!("SCRIPT EXISTS {digest} x"), "[:1 :0]")]);
    std::thread::scope(|scope| {
        for client in 0..8 {
            let mut connection = if client % 2 == 0 { here.connect() } else { there.connect() };
            let line = &line;
            scope.spawn(move || {
                for _ in 0..15 {
                    let reply = connection.ask(line);
                    assert!(reply.starts_with(':'), "{reply}");
                }
            });
        }
    });
    one.expect(&[("GET hits", "122"), ("HGET all n", "122")]);

    // As in Redis, what was written before an error stays; but not what a script wrote that had to be stopped.
    let failed = one.ask("EVAL \"redis.call('SET', 'kept', 1) return redis.call('INCR', 'all')\" 0");
    assert!(failed.starts_with("-WRONGTYPE"), "{failed}");
    let stopped = one.ask("EVAL \"redis.call('SET', 'lost', 1) redis.call('DEL', 'all') while true do end\" 0");
    assert!(stopped.contains("nothing was written"), "{stopped}");
    other.expect(&[("MGET kept lost", "[1 $-1]"), ("HGET all n", "122")]);
    let refused = other.ask("EVAL_RO \"return redis.call('SET', 'a', 1)\" 0");
    assert!(refused.starts_with("-ERR Write commands are not allowed from read-only scripts."), "{refused}");
    other.expect(&[
        ("EVAL \"return {redis.call('SELECT', 5), redis.call('DBSIZE'), redis.call('PING')}\" 0", "[+OK :0 +PONG]"),
        ("MULTI", "+OK"),
        ("SET a 1", "+QUEUED"),
        ("EVAL \"return redis.call('INCR', 'a')\" 0", "+QUEUED"),
        ("EXEC", "[+OK :2]"),
        ("SCRIPT FLUSH", "+OK"),
        (&line, "-NOSCRIPT No matching script. Please use EVAL."),
    ]);
}

#[test]
fn a_stopped_script_discards_its_whole_transaction() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let mut connection = gateway.connect();
    // The first block runs in a database that was never written.
    for other in ["GET alice", "DECRBY alice 10"] {
        connection.expect(&[
            ("MULTI", "+OK"),
            (other, "+QUEUED"),
            ("EVAL \"redis.call('INCRBY', 'bob', 10) return #('x'):rep(1e6):rep(100)\" 0", "+QUEUED"),
        ]);
        let refused = connection.ask("EXEC");
        assert!(refused.starts_with("-EXECABORT") && refused.ends_with("nothing was written"), "{refused}");
        connection.expect(&[("MSETNX alice 100 bob 0", if other == "GET alice" { ":1" } else { ":0" })]);
    }
    connection.expect(&[
        ("MGET alice bob", "[100 0]"),
        // As in Redis, a script's own error discards nothing.
        ("MULTI", "+OK"),
        ("DECRBY alice 10", "+QUEUED"),
        ("EVAL \"return redis.error_reply('ERR no')\" 0", "+QUEUED"),
        ("EXEC", "[:90 -ERR no]"),
    ]);
}

#[test]
fn each_script_has_a_time_of_its_own() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateways = [Gateway::start(&node), Gateway::start(&node)];
    let script = "EVAL \"local now = redis.call('TIME') assert(redis.call('TIME')[2] == now[2]) return now\" 0";
    let mut connections = gateways.each_ref().map(Gateway::connect);
    // The scripts of a pipeline share a transaction, as do those of concurrent clients.
    connections.iter_mut().for_each(|connection| connection.send(&[script; 50].join("\r\n")));
    let times: BTreeSet<String> = (0..100).map(|number| connections[number % 2].reply()).collect();
    assert_eq!(times.len(), 100, "{times:?}");
}
