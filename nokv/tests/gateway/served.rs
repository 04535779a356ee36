//! A node with gateways before it, and requests over HTTP/1.1 as any program sends them: bytes, not text.
//! Gateways are killed when they are dropped.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::node::Node;
use crate::process;

/// A gateway that runs as a child process and is killed when it is dropped.
pub struct Gateway {
    child: Child,
    pub address: String,
    /// Where it speaks Redis's protocol, if it does.
    pub redis: String,
}

/// A cluster of one node and its gateways.
pub struct Served {
    pub gateways: Vec<Gateway>,
    pub node: Node,
    _dir: TempDir,
}

/// An answer.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub head: String,
    pub body: Vec<u8>,
}

impl Served {
    pub fn start(gateways: usize) -> Served {
        let dir = TempDir::new().unwrap();
        let node = Node::start(dir.path(), &["--status-addr", "off"]);
        let gateways = (0..gateways).map(|_| Gateway::start(&node.address)).collect();
        Served { gateways, node, _dir: dir }
    }

    /// One request through the first gateway.
    pub fn ask(&self, method: &str, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Answer {
        self.gateways[0].ask(method, path, headers, body)
    }

    /// A POST of JSON.
    pub fn json(&self, path: &str, body: &Value) -> Answer {
        self.ask("POST", path, &["Content-Type: application/json"], body.to_string())
    }
}

impl Gateway {
    pub fn start(cluster: &str) -> Gateway {
        Self::with(cluster, &[])
    }

    pub fn with(cluster: &str, flags: &[&str]) -> Gateway {
        Self::spawn(Self::command(cluster, flags))
    }

    pub fn command(cluster: &str, flags: &[&str]) -> Command {
        process::nokv(&[&["gateway", "--cluster", cluster, "--http", "127.0.0.1:0"], flags].concat())
    }

    pub fn spawn(mut command: Command) -> Gateway {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut redis = String::new();
        for line in BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok) {
            match line.strip_prefix("ready: ").and_then(|line| line.split_once(" listening on ")) {
                Some(("http", address)) => return Gateway { address: address.to_owned(), redis, child },
                Some((_, address)) => redis = address.to_owned(),
                None => {}
            }
        }
        panic!("no ready line");
    }

    /// Shuts it down gracefully, and waits for it to exit.
    pub fn stop(mut self) {
        let kill = Command::new("kill").args(["-TERM", &self.child.id().to_string()]).status().unwrap();
        assert!(kill.success() && self.child.wait().unwrap().success());
    }

    pub fn ask(&self, method: &str, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Answer {
        Self::ask_at(&self.address, method, path, headers, body)
    }

    /// The same at an address where one may be.
    pub fn ask_at(address: &str, method: &str, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Answer {
        let body = body.as_ref();
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let host = if headers.iter().any(|header| header.starts_with("Host:")) { "" } else { "Host: localhost\r\n" };
        let mut request = format!("{method} {path} HTTP/1.1\r\n{host}Connection: close\r\n");
        headers.iter().for_each(|header| request += &format!("{header}\r\n"));
        request += &format!("Content-Length: {}\r\n\r\n", body.len());
        stream.write_all(request.as_bytes()).unwrap();
        // Who refuses a body may not read it to its end.
        let _ = stream.write_all(body);
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).unwrap();
        let end = answer.windows(4).position(|four| four == b"\r\n\r\n").expect("a whole head");
        let head = String::from_utf8(answer[..end].to_vec()).unwrap();
        Answer { status: head[9..12].parse().unwrap(), body: answer.split_off(end + 4), head }
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        crate::process::end(&mut self.child);
    }
}

impl Answer {
    /// A header's value; empty if there is none.
    pub fn header(&self, name: &str) -> &str {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(known, _)| known.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
    }

    /// The body of an answer that came in pieces.
    pub fn chunks(&self) -> Vec<u8> {
        assert_eq!(self.header("transfer-encoding"), "chunked", "{}", self.head);
        let (mut rest, mut whole) = (&self.body[..], Vec::new());
        loop {
            let end = rest.windows(2).position(|two| two == b"\r\n").expect("the length of a piece");
            let length = usize::from_str_radix(std::str::from_utf8(&rest[..end]).unwrap(), 16).unwrap();
            if length == 0 {
                return whole;
            }
            whole.extend(&rest[end + 2..end + 2 + length]);
            rest = &rest[end + 4 + length..];
        }
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}
