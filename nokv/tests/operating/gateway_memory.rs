//! Long pipelines and large replies over the Redis protocol.
//! They are served without a deadlock, and the gateway's memory does not grow with them.

use tempfile::TempDir;

use super::gateway::Gateway;
use crate::harness::Node;

/// `ECHO` in the form that libraries send, without the last line break.
fn echo(text: &str) -> String {
    format!("*2\r\n$4\r\nECHO\r\n${}\r\n{text}", text.len())
}

#[test]
fn a_pipeline_larger_than_the_socket_buffers_is_answered() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let (mut connection, text) = (gateway.connect(), "x".repeat(256 << 10));
    for _ in 0..256 {
        connection.send(&format!("INCR n\r\n{}", echo(&text)));
    }
    for number in 1..=256 {
        assert_eq!(connection.reply(), format!(":{number}"));
        assert!(connection.reply() == text);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn small_requests_and_idle_connections_take_little_memory() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let mut connection = gateway.connect();
    connection.expect(&[("SETRANGE large 1048575 x", ":1048576")]);
    let before = gateway.peak_mib();
    let check = |what: &str, mib_max: usize| {
        let mib = gateway.peak_mib().saturating_sub(before);
        assert!(mib < mib_max, "{what} took {mib} MiB");
    };
    assert!(connection.ask(&format!("MGET{}", " large".repeat(200))).len() > 200 << 20);
    check("MGET", 100);
    connection.send(&["GET large"; 200].join("\r\n"));
    (0..200).for_each(|_| assert_eq!(connection.reply().len(), 1 << 20));
    check("a pipeline", 100);
    let text = "x".repeat(4 << 20);
    let mut idle = Vec::new();
    for _ in 0..50 {
        let mut connection = gateway.connect();
        assert!(connection.ask(&echo(&text)) == text);
        idle.push(connection);
    }
    check("idle connections", 100);
    for write in ["'SETRANGE', 'k' .. i, 4e6, 'x'", "'HSET', 'k1', i, s"] {
        let script = format!("local s = ('x'):rep(4e6) for i = 1, 150 do redis.call({write}) end");
        let refused = connection.ask(&format!("EVAL \"{script}\" 0"));
        assert!(refused.contains("nothing was written: change fewer elements"), "{refused}");
        check(write, 350);
    }
    connection.expect(&[("EXISTS k1", ":0")]);
}

/// Lua ends the process if an allocation fails outside a protected call, so the limit is met at several offsets.
#[test]
fn a_script_that_fills_its_memory_with_small_values_is_stopped() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let mut connection = gateway.connect();
    let fill = "local t, s = {}, ('x'):rep(1e3):rep(1e3) collectgarbage() collectgarbage('stop') \
        for i = 1, 62 do t[i] = s .. i end local pad = ('y'):rep(ARGV[1])";
    let endless = "while true do t = {t} end";
    let decode = "pcall(cjson.decode, '[' .. ('[[]],'):rep(100):rep(1e3) .. '1]')";
    for (offset, last) in (0..4).zip([endless, decode].into_iter().cycle()) {
        let refused = connection.ask(&format!("EVAL \"redis.call('SET', 'k', 1) {fill} {last}\" 0 {}", offset * 17));
        assert!(refused.ends_with("nothing was written"), "{offset}: {refused}");
    }
    connection.expect(&[("EXISTS k", ":0")]);
}

#[test]
fn one_request_is_refused_above_its_budget_and_a_pipeline_is_served_in_parts() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let mut connection = gateway.connect();
    let keys: Vec<String> = (0..35).map(|number| format!("k{number}")).collect();
    for key in &keys {
        connection.expect(&[(&format!("SETRANGE {key} 3999999 x"), ":4000000")]);
    }
    let refused = "-ERR the request needs more than 128 MiB of memory: request less data at a time, \
        by splitting it into requests with fewer keys";
    let on_all = |command: &str| format!("{command} {}", keys.join(" "));
    assert!(connection.ask(&on_all("MGET")) == refused);
    let larger = Gateway::with(&node, &["--request-memory-mib", "400"]);
    assert!(larger.connect().ask(&on_all("MGET")).len() > 35 * 4_000_000);
    drop(larger);
    connection.expect(&[("DBSIZE", ":35")]);
    // Replies that the gateway builds count as well, and the transaction that they end writes nothing.
    connection.expect(&[("MULTI", "+OK"), ("INCR n", "+QUEUED")]);
    (0..15).for_each(|_| connection.expect(&[("EVAL \"return ('x'):rep(1e4):rep(1e3)\" 0", "+QUEUED")]));
    assert!(connection.ask("EXEC") == refused);
    let lengths: Vec<String> = keys.iter().map(|key| format!("INCR n\r\nSTRLEN {key}")).collect();
    connection.send(&lengths.join("\r\n"));
    for number in 1..=35 {
        assert_eq!([connection.reply(), connection.reply()], [format!(":{number}"), ":4000000".to_owned()]);
    }
    connection.expect(&[(&on_all("DEL"), ":35"), ("DBSIZE", ":1")]);
}

#[test]
fn flags_lower_the_limits_of_a_request() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let small = Gateway::with(&node, &["--request-memory-mib", "32"]);
    let mut connection = small.connect();
    (0..9).for_each(|key| connection.expect(&[(&format!("SETRANGE {key} 3999999 x"), ":4000000")]));
    assert!(connection.ask("MGET 0 1 2 3 4 5 6 7 8").starts_with("-ERR the request needs more than 32 MiB"));
    let hasty = Gateway::with(&node, &["--request-read-timeout", "1"]);
    let refused = hasty.connect().ask("EVAL \"for i = 1, 1e9 do redis.call('GET', 'k' .. i) end\" 0");
    assert!(refused.starts_with("-TRYAGAIN") && refused.contains("time limit"), "{refused}");
}
