//! A client opens more connections than a server may open files, and keeps them.
//! The server goes on, older connections keep working, and others still get in.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::{ANY_PORT, Gateway, Node, PATIENCE, Process, get, nokv, reserved_address, until};

const FILES: usize = 256;
const HTTP_2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const HTTP_1: &[u8] = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";
const PUT: &[u8] = b"PUT /kv/k HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n";
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

fn with_few_files(command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("ulimit -n {FILES} && exec \"$0\" \"$@\"")]);
    shell.arg(command.get_program()).args(command.get_args()).env("NOKV_ADDR", "");
    shell
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect_timeout(&address.parse().unwrap(), PATIENCE).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// Connections that have each sent `words`, unless they were refused.
fn leak(address: &str, words: &[u8]) -> Vec<TcpStream> {
    (0..FILES).map(|_| connect(address)).inspect(|mut stream| drop(stream.write_all(words))).collect()
}

fn ping(mut stream: &TcpStream) {
    let mut reply = [0; 7];
    stream.write_all(PING).and_then(|()| stream.read_exact(&mut reply)).unwrap();
    assert_eq!(&reply, b"+PONG\r\n");
}

#[test]
fn a_node_serves_clients_probes_and_peers_during_a_leak_on_any_port() {
    let folder = TempDir::new().unwrap();
    let command = Node::command(&folder.path().join("1"), &["--redis", ANY_PORT, "--http", ANY_PORT]);
    let node = Node::spawn(&mut with_few_files(&command));
    let (redis, http) = (node.serves("redis"), node.serves("http"));
    let pooled = connect(&redis);
    for (address, words) in [(&node.address, &[][..]), (&node.status, HTTP_1), (&redis, PING), (&http, HTTP_1)] {
        let _leaked = leak(address, words);
        node.does(&["put", "key", "value", "--timeout", "60"]);
        until("live", || get(&node.status, "/livez").0 == 200);
        let files = std::fs::read_dir(format!("/proc/{}/fd", node.id())).unwrap().count();
        assert!(files < FILES * 3 / 4, "{files}");
    }
    let _leaked = leak(&node.address, HTTP_2);
    let second = Node::start(&folder.path().join("2"), &["--join", &node.address]);
    until("a new node gets its replicas", || get(&second.status, "/readyz").0 == 200);
    ping(&pooled);
    let (_, metrics) = get(&node.status, "/metrics");
    assert!(metrics.contains("\nnokv_connection_slots 64\n") && !metrics.contains("\"evicted\"} 0\n"), "{metrics}");
    node.logs("too many connections");
}

/// Opens connections until one is refused. Each has sent `words` and received `reply`.
fn fill(address: &str, words: &[u8], reply: &[u8]) -> Vec<TcpStream> {
    let open = Vec::from_iter((0..FILES).map_while(|_| {
        let (mut stream, mut received) = (connect(address), vec![0; reply.len()]);
        stream.write_all(words).and_then(|()| stream.read_exact(&mut received)).ok()?;
        (received == reply).then_some(stream)
    }));
    assert!((1..FILES).contains(&open.len()), "{} connections were admitted", open.len());
    open
}

#[test]
fn requests_in_progress_are_answered_and_leave_room_on_other_ports() {
    const POP: &[u8] = b"*3\r\n$5\r\nBLPOP\r\n$1\r\nq\r\n$1\r\n0\r\n";
    const PUSH: &[u8] = b"*3\r\n$5\r\nRPUSH\r\n$1\r\nq\r\n$1\r\nv\r\n";
    let receives = |mut stream: &TcpStream, expected: &str| {
        let mut received = vec![0; expected.len()];
        stream.read_exact(&mut received).unwrap();
        assert_eq!(String::from_utf8_lossy(&received), expected);
    };
    let folder = TempDir::new().unwrap();
    let command = Node::command(folder.path(), &["--redis", ANY_PORT, "--http", ANY_PORT]);
    let node = Node::spawn(&mut with_few_files(&command));
    node.does(&["put", "key", "value", "--timeout", "60"]);
    let mut pooled = connect(&node.serves("redis"));
    let popping = fill(&node.serves("redis"), &[PING, POP].concat(), b"+PONG\r\n");
    for mut putting in fill(&node.serves("http"), PUT, b"HTTP/1.1 100 Continue\r\n\r\n") {
        putting.write_all(b"v").unwrap();
        receives(&putting, "HTTP/1.1 ");
    }
    node.does(&["put", "key", "value", "--timeout", "60"]);
    until("live", || get(&node.status, "/livez").0 == 200);
    pooled.write_all(&PUSH.repeat(popping.len())).unwrap();
    popping.iter().for_each(|stream| receives(stream, "*2\r\n$1\r\nq\r\n$1\r\nv\r\n"));
}

#[test]
fn a_gateway_answers_probes_while_endless_requests_fill_its_port() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &[]);
    let gateway = Gateway::spawn(&mut with_few_files(&Gateway::command(&node.address, &[])));
    let _putting = fill(&gateway.address, PUT, b"HTTP/1.1 100 Continue\r\n\r\n");
    let _silent = Vec::from_iter((0..40).map(|_| connect(&gateway.address)));
    for (path, status) in [("/livez", 200), ("/readyz", 200), ("/kv/k", 503)] {
        until(path, || get(&gateway.address, path).0 == status);
    }
}

#[test]
fn a_gateway_and_timestamp_servers_serve_during_a_leak() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(&folder.path().join("1"), &[]);
    let gateway = Gateway::spawn(&mut with_few_files(&Gateway::command(&node.address, &["--redis", ANY_PORT])));
    let leaked = leak(&gateway.redis, PING);
    ping(&connect(&gateway.redis));
    assert_eq!(gateway.ask("PUT", "/kv/key", &[], "value").status, 204);
    drop(leaked);
    for source in [["--addr", &node.address], ["--workdir", folder.path().join("tso").to_str().unwrap()]] {
        let address = reserved_address();
        let tso = Process::spawn(&mut with_few_files(nokv(&["tso", "--listen", &address]).args(source)));
        tso.prints("ready: ");
        let _leaked = leak(&address, HTTP_1);
        assert_eq!(get(&address, "/tso").0, 200);
    }
}

#[test]
fn silent_connections_are_closed_unless_they_may_be_pooled() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--redis", ANY_PORT]);
    let (pooled, mut used) = (connect(&node.serves("redis")), connect(&node.status));
    used.write_all(HTTP_1).unwrap();
    for mut silent in [connect(&node.address), connect(&node.status)] {
        assert_eq!(silent.read(&mut [0]).unwrap(), 0);
    }
    ping(&pooled);
    used.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(used).unwrap().contains("nokv_connections_dropped_total{reason=\"silent\"} 2\n"));
}
