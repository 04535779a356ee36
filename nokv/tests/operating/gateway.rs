//! A gateway as a process of its own beside a node: it serves the Redis protocol, keeps nothing itself, ends in order,
//! and lets in only this machine unless it is opened to others.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::harness::{self, ANY_PORT, Node, PATIENCE, nokv, run};

/// A gateway that serves the Redis protocol alone.
pub(crate) struct Gateway(pub(super) harness::Gateway);

impl Gateway {
    pub(crate) fn start(node: &Node) -> Self {
        Self::with(node, &[])
    }

    pub(crate) fn with(node: &Node, flags: &[&str]) -> Self {
        Self(harness::Gateway::spawn(nokv(&["gateway", "--cluster", &node.address, "--redis", ANY_PORT]).args(flags)))
    }

    pub(crate) fn connect(&self) -> Connection {
        let stream = TcpStream::connect(&self.0.redis).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Connection(BufReader::new(stream))
    }

    /// The most memory that the process has had, in MiB.
    #[cfg(target_os = "linux")]
    pub(crate) fn peak_mib(&self) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<usize>().unwrap() >> 10
    }

    /// Shuts it down gracefully; returns its log.
    pub(crate) fn stop(self) -> String {
        self.0.stop()
    }
}

pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    /// Sends a plain line and returns the reply: strings as they are, other kinds with their mark, arrays in brackets.
    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.send(line);
        self.reply()
    }

    pub(crate) fn send(&mut self, lines: &str) {
        self.0.get_mut().write_all(format!("{lines}\r\n").as_bytes()).unwrap();
    }

    pub(crate) fn reply(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        let line = line.trim_end().to_owned();
        let count = |line: &str| line.get(1..)?.parse::<usize>().ok();
        match (line.chars().next(), count(&line)) {
            (Some('$' | '='), Some(length)) => {
                let mut text = vec![0; length + 2];
                self.0.read_exact(&mut text).unwrap();
                String::from_utf8(text[..length].to_vec()).unwrap()
            }
            (Some('*' | '~'), Some(length)) => format!("[{}]", self.replies(length)),
            (Some('%'), Some(pairs)) => format!("{{{}}}", self.replies(pairs * 2)),
            _ => line,
        }
    }

    fn replies(&mut self, count: usize) -> String {
        (0..count).map(|_| self.reply()).collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    pub(crate) fn expect(&mut self, script: &[(&str, &str)]) {
        for (line, reply) in script {
            assert_eq!(self.ask(line), *reply, "{line}");
        }
    }
}

#[test]
fn a_full_disk_refuses_only_the_commands_that_add_data() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let pairs: Vec<_> = (0..20).map(|number| format!("k{number} 1")).collect();
    assert_eq!(Gateway::start(&node).connect().ask(&format!("MSET a 1 {}", pairs.join(" "))), "+OK");
    node.stop();
    let node = Node::start(dir.path(), &["--status-addr", "off", "--disk-reserve-mib", "4000000000"]);
    let gateway = Gateway::start(&node);
    let mut connection = gateway.connect();
    harness::until("the disk is full", || connection.ask("SET b 1").contains("nearly full"));
    connection.send("GET a\r\nSET b 1\r\nDEL a");
    assert_eq!(connection.reply(), "1");
    assert!(connection.reply().contains("nearly full"));
    assert_eq!(connection.reply(), ":1");

    // Single commands of several connections share a transaction.
    let mut writers = [(); 4].map(|()| gateway.connect());
    for number in 0..20 {
        writers.iter_mut().for_each(|writer| writer.send("SET b 1"));
        assert_eq!(connection.ask(&format!("DEL k{number}")), ":1");
        assert!(writers.iter_mut().all(|writer| writer.reply().contains("nearly full")));
    }
}

#[test]
fn info_counts_the_keys_of_an_account() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::with(&node, &["--expiry-interval", "1s"]);
    let mut shop = gateway.connect();
    shop.expect(&[("AUTH shop anything", "+OK"), ("MSET a 1 b 2", "+OK")]);
    harness::until("the keys are counted", || shop.ask("INFO keyspace").contains("db0:keys=2,"));
    assert!(!gateway.connect().ask("INFO keyspace").contains("db0"));
}

#[test]
fn a_script_cannot_forge_a_log_record() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    gateway.connect().expect(&[(r#"EVAL "redis.log(3, 'one' .. string.char(10, 27) .. 'two')" 0"#, "$-1")]);
    let log = gateway.stop();
    assert!(log.contains(r"one\n\u{1b}two"), "{log}");
}

#[test]
fn without_permissions_an_account_is_a_name_that_has_its_own_databases() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let (mut shop, mut others) = (gateway.connect(), gateway.connect());
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.";
    others.expect(&[("SET a others", "+OK"), ("AUTH default anything", "+OK"), ("GET a", "others")]);
    assert!(others.ask("AUTH anything").starts_with("-ERR AUTH <password> called without any password"));
    shop.expect(&[
        ("AUTH shop anything", "+OK"),
        ("GET a", "$-1"),
        ("SET a shops", "+OK"),
        ("AUTH No/Name anything", wrong),
        ("GET a", "shops"),
        ("MULTI", "+OK"),
        ("AUTH shop anything", "-ERR Command not allowed inside a transaction"),
        ("DISCARD", "+OK"),
    ]);
    assert!(shop.ask("CLIENT INFO").contains(" user=shop "));
    assert_eq!(others.ask("CLIENT LIST").lines().count(), 1, "others' connections are not shown");
    others.expect(&[("GET a", "others")]);
    assert!(others.ask("HELLO 3 AUTH shop anything").contains("proto"));
    others.expect(&[("GET a", "shops"), ("RESET", "+RESET"), ("GET a", "others"), ("FLUSHALL", "+OK")]);
    shop.expect(&[("GET a", "shops")]);
}

/// Replies that the comparison with redis-server once found to differ, and that need a connection.
#[test]
fn connection_commands_and_scripts_reply_as_in_redis() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let aborted = "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
    gateway.connect().expect(&[
        ("EXEC now", aborted),
        ("CLIENT LIST ID 0 -1", ""),
        ("CLIENT LIST ''", "-ERR syntax error"),
        ("CONFIG GET TIMEOUT", "[TIMEOUT 0]"),
        ("CONFIG GET TIMEOU?", "[timeout 0]"),
        ("FUNCTION FLUSH now", "-ERR FUNCTION FLUSH only supports SYNC|ASYNC option"),
        ("EVALSHA short x", "-NOSCRIPT No matching script. Please use EVAL."),
        ("EVAL \"return redis.pcall('ping', 1, 2)\" 0", "-ERR wrong number of arguments for 'ping' command"),
        ("RPUSH l a", ":1"),
        ("EVAL \"return redis.call('blmpop', 0, 1, 'l', 'left')\" 0", "[l [a]]"),
        ("EVAL \"return redis.call('bzmpop', 0, 1, 'z', 'min')\" 0", "$-1"),
        // A transaction that is aborted leaves the connection as it was.
        ("WATCH k", "+OK"),
        ("SET k 1", "+OK"),
        ("MULTI", "+OK"),
        ("SELECT 1", "+QUEUED"),
        ("CLIENT SETNAME other", "+QUEUED"),
        ("EXEC", "*-1"),
        ("GET k", "1"),
        ("CLIENT GETNAME", "$-1"),
    ]);
}

#[test]
fn what_one_gateway_has_written_another_reads() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let first = Gateway::start(&node);
    let mut connection = first.connect();
    connection.expect(&[("PING", "+PONG"), ("SET greeting 'hello world'", "+OK"), ("GET nothing", "$-1")]);
    // All of it is run as one, and replied to in order.
    connection
        .send("INCR n\r\nGET n\r\nNONSENSE\r\nINCR greeting\r\nSELECT 1\r\nGET n\r\nSELECT 0\r\nINCR n\r\nMGET n n");
    let replies: Vec<_> = (0..9).map(|_| connection.reply()).collect();
    let unknown = "-ERR unknown command 'NONSENSE', with args beginning with:";
    let no_number = "-ERR value is not an integer or out of range";
    assert_eq!(replies, [":1", "1", unknown, no_number, "+OK", "$-1", "+OK", ":2", "[2 2]"]);
    connection.send("SET last 1\r\nQUIT\r\nSET last 2");
    assert_eq!([connection.reply(), connection.reply(), connection.reply()], ["+OK", "+OK", ""]);
    assert_eq!(first.connect().ask("GET last"), "1");
    first.stop();
    let second = Gateway::start(&node);
    assert_eq!(second.connect().ask("GET greeting"), "hello world");
    assert_eq!(node.run(&["get", "greeting"]).0, 1, "plain keys are others");
    // A page in a browser can send this.
    let mut browser = second.connect();
    browser.send("POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET greeting bad");
    let mut said = String::new();
    // It is cut off, with or without an error.
    let _ = browser.0.read_to_string(&mut said);
    assert_eq!((said.as_str(), second.connect().ask("GET greeting").as_str()), ("", "hello world"));
}

#[test]
fn transactions_take_effect_as_one_unless_a_watched_key_changes() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let (here, there) = (Gateway::start(&node), Gateway::start(&node));
    let (mut one, mut other) = (here.connect(), there.connect());
    let queued = |line| (line, "+QUEUED");
    one.expect(&[("SET a 1", "+OK"), ("WATCH a b", "+OK"), ("MULTI", "+OK"), queued("INCR a"), queued("GET a")]);
    one.expect(&[queued("INCR word"), queued("SET word x"), queued("INCR word"), queued("KEYS *")]);
    let no_number = "-ERR value is not an integer or out of range";
    assert_eq!(one.ask("EXEC"), format!("[:2 2 :1 +OK {no_number} [a word]]"));

    // The same value again is a change as well.
    one.expect(&[("WATCH a", "+OK"), ("MULTI", "+OK"), queued("SET a mine")]);
    other.expect(&[("SET a 2", "+OK")]);
    one.expect(&[("EXEC", "*-1"), ("GET a", "2"), ("MULTI", "+OK"), queued("SET a mine"), ("EXEC", "[+OK]")]);
    one.expect(&[("WATCH a", "+OK"), ("UNWATCH", "+OK"), ("MULTI", "+OK"), queued("DEL word")]);
    other.expect(&[("SET a 3", "+OK")]);
    one.expect(&[("EXEC", "[:1]"), ("EXEC", "-ERR EXEC without MULTI")]);

    // One wrong command, and none is run.
    one.expect(&[("MULTI", "+OK"), ("GET", "-ERR wrong number of arguments for 'get' command"), queued("SET a 4")]);
    one.expect(&[("EXEC", "-EXECABORT Transaction discarded because of previous errors."), ("GET a", "3")]);
    one.expect(&[("MULTI", "+OK"), queued("SET b 1"), queued("FLUSHDB"), queued("DBSIZE"), queued("SET c 1")]);
    one.expect(&[("EXEC", "[+OK +OK :0 +OK]"), ("KEYS *", "[c]"), ("DISCARD", "-ERR DISCARD without MULTI")]);
    let greeting = "{server redis version 7.0.15 proto :3 id :1 mode standalone role master modules []}";
    one.expect(&[("HELLO 3", greeting), ("GET a", "_"), ("RESET", "+RESET"), ("GET a", "$-1")]);
}

#[test]
fn a_counter_loses_nothing_whoever_counts() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateways = [Gateway::start(&node), Gateway::start(&node)];
    std::thread::scope(|scope| {
        for client in 0..16 {
            let mut connection = gateways[client % 2].connect();
            scope.spawn(move || {
                for _ in 0..20 {
                    let reply = connection.ask("INCR hits");
                    assert!(reply.starts_with(':'), "{reply}");
                    connection.expect(&[("MULTI", "+OK"), ("INCR hits", "+QUEUED"), ("INCR others", "+QUEUED")]);
                    assert!(connection.ask("EXEC").starts_with("[:"));
                }
            });
        }
    });
    assert_eq!(gateways[0].connect().ask("MGET hits others"), "[640 320]");
}

#[test]
fn databases_are_gone_through_whole_and_emptied() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let mut connection = gateway.connect();
    let keys: BTreeSet<_> = (0..1_500).map(|number| format!("key:{number}")).collect();
    let pairs: Vec<_> = keys.iter().map(|key| format!("{key} 1")).collect();
    connection.expect(&[(&format!("MSET {} other 1", pairs.join(" ")), "+OK"), ("SET short 1 PX 1", "+OK")]);
    std::thread::sleep(Duration::from_millis(10));
    assert_eq!(connection.ask("DBSIZE"), ":1501");

    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    loop {
        let page = connection.ask(&format!("SCAN {cursor} MATCH key:* COUNT 100"));
        let (next, keys) = page[1..page.len() - 1].split_once(' ').unwrap();
        found.extend(keys[1..keys.len() - 1].split(' ').filter(|key| !key.is_empty()).map(str::to_owned));
        if next == "0" {
            break;
        }
        next.clone_into(&mut cursor);
    }
    let elsewhere = Gateway::start(&node).connect().ask(&format!("SCAN {cursor}"));
    assert_eq!(elsewhere, "-ERR invalid cursor");
    assert_eq!((found.len(), found.into_iter().collect()), (keys.len(), keys));
    assert!(connection.ask("RANDOMKEY").contains(['k', 'o']));
    connection.expect(&[("SELECT 3", "+OK"), ("SET a 1", "+OK"), ("SELECT 0", "+OK"), ("FLUSHDB", "+OK")]);
    connection.expect(&[("DBSIZE", ":0"), ("RANDOMKEY", "$-1"), ("SELECT 3", "+OK"), ("DBSIZE", ":1")]);
    connection.expect(&[("FLUSHALL", "+OK"), ("DBSIZE", ":0"), ("FLUSHALL LATER", "-ERR syntax error")]);
}

#[test]
fn an_asynchronous_flush_is_over_at_its_reply_and_spares_later_writes() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    let mut connection = gateway.connect();
    let pairs: Vec<_> = (0..4_000).map(|number| format!("a{number} 1")).collect();
    for flush in ["FLUSHDB ASYNC", "FLUSHALL ASYNC"] {
        connection.expect(&[(&format!("MSET {}", pairs.join(" ")), "+OK"), (flush, "+OK"), ("GET a999", "$-1")]);
        connection.expect(&[("SET z 1", "+OK"), ("DBSIZE", ":1"), ("GET z", "1")]);
    }
}

/// What has expired takes no space for ever: whichever gateway runs removes it.
#[test]
fn expired_entries_are_removed_by_the_next_gateway() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let first = Gateway::start(&node);
    // The first one looks when it begins, and then not for a minute.
    let lasts = Duration::from_millis(1_500);
    first.connect().expect(&[("SET short 1 PX 1500", "+OK"), ("SET long 1 EX 1000", "+OK"), ("SET stays 1", "+OK")]);
    first.stop();
    std::thread::sleep(lasts);
    let entries = || node.run(&["scan", "hex:ff4e4b02", "hex:ff4e4b03"]).1.lines().count();
    let _second = Gateway::start(&node);
    let deadline = Instant::now() + Duration::from_secs(30);
    while entries() != 2 {
        assert!(Instant::now() < deadline, "it is still there");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn others_reach_it_only_if_it_is_opened() {
    let (code, _, said) = run(&["gateway", "--cluster", "127.0.0.1:1", "--redis", "0.0.0.0:0"]);
    assert!(code == 2 && said.contains("--open"), "{code} {said}");
}

#[test]
fn a_client_that_is_still_writing_gets_the_last_replies() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::start(&node);
    // More than the sockets' buffers hold. A busy machine may need more than one attempt to send it in time.
    let commands = format!("QUIT\r\n{}", "PING\r\n".repeat(3 << 20));
    let mut connection = harness::until("the gateway reads all input", || {
        let mut connection = gateway.connect();
        connection.0.get_mut().write_all(commands.as_bytes()).map(|()| connection)
    });
    assert_eq!(connection.replies(2), "+OK ");
}

#[test]
fn a_connection_ends_if_the_cluster_cannot_check_its_login() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let gateway = Gateway::with(&node, &["--timeout", "1"]);
    let mut connection = gateway.connect();
    node.kill();
    assert!(connection.ask("AUTH shop any\r\nPING").starts_with("-TRYAGAIN"));
    assert_eq!(connection.reply(), "");
}

#[test]
fn a_connection_ends_when_its_deleted_account_is_created_again() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--http", "127.0.0.1:0"]);
    let (gateway, web) = (Gateway::start(&node), node.serves("http"));
    let mut connection = gateway.connect();
    connection.expect(&[("AUTH shop any", "+OK")]);
    assert_eq!(harness::request(&web, "DELETE", "/accounts/shop", &[], "").status, 204);
    harness::until("the deletion is noticed", || connection.ask("GET a").starts_with("-NOAUTH"));
    connection.expect(&[("PING", "+PONG")]);
    harness::until("the name is free", || harness::request(&web, "PUT", "/accounts/shop", &[], "").status == 201);
    assert!(connection.ask("GET a").starts_with("-NOAUTH"));
    assert_eq!(connection.reply(), "");
}
