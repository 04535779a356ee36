//! The built binary as a process: run to its end, or started, spoken to, signalled and killed.
//! Nothing here outlives its test: a started process is killed when it is dropped.

mod end;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

pub use self::end::end;

/// Far beyond anything that should happen; only keeps a defect from hanging the tests.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A command of the binary that this crate builds.
pub fn nokv(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nokv"));
    command.args(args).stdin(Stdio::null());
    command
}

/// Runs to the end; returns exit code, standard output and standard error.
pub fn run(args: &[&str]) -> (i32, String, String) {
    read(nokv(args).output().unwrap())
}

fn read(output: Output) -> (i32, String, String) {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().expect("ended by a signal"), text(output.stdout), text(output.stderr))
}

/// Waits until a node serves; returns its ready line. Its standard output is piped.
pub fn ready_line(node: &mut Child) -> String {
    ready_lines(node).pop().unwrap()
}

/// The same with all lines before it.
pub fn ready_lines(node: &mut Child) -> Vec<String> {
    let mut said = Vec::new();
    for line in BufReader::new(node.stdout.take().unwrap()).lines().map_while(Result::ok) {
        said.push(line);
        if said.last().unwrap().starts_with("ready:") {
            return said;
        }
    }
    let mut log = String::new();
    if let Some(stderr) = &mut node.stderr {
        stderr.read_to_string(&mut log).unwrap();
    }
    panic!("no ready line; log:\n{log}");
}

/// Where a node serves gRPC, by its ready line.
pub fn grpc_address(ready: &str) -> String {
    ready.split("gRPC on ").nth(1).unwrap().split(',').next().unwrap().to_owned()
}

/// A timestamp server.
pub struct Tso {
    child: Child,
    address: String,
}

impl Tso {
    /// Starts on a free port and waits for its ready line.
    pub fn start(dir: &Path, flags: &[&str]) -> Tso {
        Tso::serving(&[&["--workdir", dir.to_str().unwrap()], flags].concat())
    }

    /// One that keeps its timestamps where the flags say.
    pub fn serving(flags: &[&str]) -> Tso {
        let mut command = nokv(&["tso", "--listen", "127.0.0.1:0"]);
        let mut child = command.args(flags).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let Some(address) = line.trim_end().strip_prefix("ready: tso listening on http://") else {
            let mut log = String::new();
            child.stderr.as_mut().unwrap().read_to_string(&mut log).unwrap();
            panic!("no ready line but {line:?}; log:\n{log}");
        };
        Tso { address: address.to_string(), child }
    }

    /// Opens a connection and sends nothing on it.
    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    /// One GET: the status and the body.
    pub fn get(&self, path: &str) -> (u16, serde_json::Value) {
        self.try_get("GET", path).expect("the server answers")
    }

    /// One request; `None` if the connection breaks, as it does when the server is killed.
    pub fn try_get(&self, method: &str, path: &str) -> Option<(u16, serde_json::Value)> {
        let mut stream = TcpStream::connect(&self.address).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        write!(stream, "{method} {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let status = answer.strip_prefix("HTTP/1.1 ")?.get(..3)?.parse().ok()?;
        let (_, body) = answer.split_once("\r\n\r\n")?;
        Some((status, serde_json::from_str(body).ok()?))
    }

    /// The first timestamp of a batch.
    pub fn timestamps(&self, batch: u32) -> u64 {
        let (status, body) = self.get(&format!("/tso?batch={batch}"));
        assert_eq!((status, body["count"].as_u64()), (200, Some(batch.into())), "{body}");
        body["timestamp"].as_u64().unwrap()
    }

    /// Sends a signal by name, for instance TERM.
    pub fn signal(&self, name: &str) {
        let kill = format!("kill -{name} {}", self.child.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }

    /// Ends it as a power cut would, but for the disk's cache.
    pub fn kill(&mut self) {
        end(&mut self.child);
    }

    /// Waits for its end; returns how it ended and its log.
    pub fn wait(mut self) -> (ExitStatus, String) {
        let mut log = String::new();
        self.child.stderr.as_mut().unwrap().read_to_string(&mut log).unwrap();
        (self.child.wait().unwrap(), log)
    }
}

impl Drop for Tso {
    fn drop(&mut self) {
        end(&mut self.child);
    }
}
