//! A node as a process that this test started, on ports that the system gave. It is killed when it is dropped, so that
//! nothing here outlives its test.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use nokv_proto::pdpb::pd_client::PdClient;
use serde_json::Value;
use tonic::transport::Channel;

use crate::process;

/// Far beyond anything that should happen.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A node that runs as a child process and is killed when it is dropped.
pub struct Node {
    child: Child,
    /// Where it listens, whatever it advertises.
    pub address: String,
    /// Where its status pages are; empty if they are off.
    pub status: String,
}

/// The command that starts one; it listens on loopback.
pub fn serve(workdir: &Path, flags: &[&str]) -> std::process::Command {
    let workdir = workdir.to_str().unwrap();
    process::nokv(&[&["serve", "--workdir", workdir], flags].concat())
}

impl Node {
    pub fn start(workdir: &Path, flags: &[&str]) -> Node {
        let mut command = serve(workdir, &[&["--addr", "127.0.0.1:0"], flags].concat());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let ready = process::ready_line(&mut child);
        let address = process::grpc_address(&ready);
        let status = ready.split("status on http://").nth(1).and_then(|url| url.split('/').next()).unwrap_or_default();
        Node { child, address, status: status.to_owned() }
    }

    /// Runs a command on its cluster: exit code, standard output and standard error.
    pub fn run(&self, words: &[&str]) -> (i32, String, String) {
        let (command, rest) = words.split_first().unwrap();
        process::run(&[&[*command], rest, &["--addr", &self.address]].concat())
    }

    /// What a command prints as JSON; those about the cluster wait until placement has a leader.
    pub fn json(&self, words: &[&str]) -> Value {
        let (code, out, said) = self.run(&[words, &["--json"]].concat());
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{words:?}: {code} {error} {said}"))
    }

    /// One GET at the port of everything else: the status and the body.
    pub fn get(&self, path: &str) -> (u16, String) {
        get(&self.address, path)
    }

    /// One request with a body at the port of everything else: the status and the answer's body.
    pub fn send(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        send(&self.address, method, path, body)
    }

    /// Stops it in order, and waits for its end.
    pub fn stop(mut self) {
        let kill = std::process::Command::new("kill").args(["-TERM", &self.id().to_string()]).status().unwrap();
        assert!(kill.success() && self.child.wait().unwrap().success());
    }

    /// Its process.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub async fn pd(&self) -> PdClient<Channel> {
        PdClient::connect(format!("http://{}", self.address)).await.unwrap()
    }
}

/// One GET over HTTP/1.1: the status and the body.
pub fn get(address: &str, path: &str) -> (u16, String) {
    send(address, "GET", path, "")
}

/// One request over HTTP/1.1 as curl sends it, whose body need not be called JSON.
fn send(address: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let kind = if body.is_empty() { "" } else { "Content-Type: application/x-www-form-urlencoded\r\n" };
    let length = body.len();
    write!(stream, "{method} {path} HTTP/1.0\r\nHost: localhost\r\n{kind}Content-Length: {length}\r\n\r\n{body}")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), body.to_owned())
}

impl Drop for Node {
    fn drop(&mut self) {
        crate::process::end(&mut self.child);
    }
}

/// Looks again until it is so.
pub fn until(what: &str, mut look: impl FnMut() -> Result<(), Value>) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match look() {
            Ok(()) => return,
            Err(seen) if Instant::now() >= deadline => panic!("{what}: {seen}"),
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}
