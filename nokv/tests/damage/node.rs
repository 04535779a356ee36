//! A node as a process whose start may fail, and commands that end when it does.
//! It listens on loopback, and is killed when it is dropped.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::{NamedTempFile, TempDir};

use crate::files::Files;

/// Far beyond anything that should happen.
const TIMEOUT: Duration = Duration::from_secs(120);

pub fn binary() -> String {
    std::env::var("NOKV_DAMAGE_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_nokv").to_owned())
}

/// Runs a command to its end: what it prints, or its error.
pub fn run(words: &[&str]) -> Result<String, String> {
    let output = Command::new(binary()).args(words).stdin(Stdio::null()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

pub fn db(directory: &Path, words: &[&str]) -> Result<String, String> {
    run(&[&["db", "--dir", directory.to_str().unwrap()], words].concat())
}

/// Waits until it is so.
pub fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < TIMEOUT, "still waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Certificates for a node on loopback, and for the user `ann`.
pub struct Certificates {
    _folder: TempDir,
    pub directory: String,
}

impl Certificates {
    pub fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let [directory, key] = ["certs", "ca.key"].map(|name| folder.path().join(name).to_str().unwrap().to_owned());
        for words in [&["create-ca"][..], &["create-node", "127.0.0.1"], &["create-client", "ann"]] {
            run(&[&["cert"], words, &["--certs-dir", &directory, "--ca-key", &key]].concat()).unwrap();
        }
        Self { _folder: folder, directory }
    }
}

pub struct Node {
    child: Child,
    log: NamedTempFile,
    /// The flags by which a command reaches it.
    reach: Vec<String>,
    pub address: String,
    http: String,
}

impl Node {
    /// Starts one, and waits until it is ready. If it ends instead: its error.
    pub fn start(workdir: &Path, certificates: Option<&Certificates>, flags: &[&str]) -> Result<Self, String> {
        Self::start_by(Command::new(binary()), workdir, certificates, flags)
    }

    /// The same with a command that runs the binary.
    pub fn start_by(
        mut command: Command,
        workdir: &Path,
        certificates: Option<&Certificates>,
        flags: &[&str],
    ) -> Result<Self, String> {
        let tls: Vec<&str> = certificates.iter().flat_map(|it| ["--certs-dir", it.directory.as_str()]).collect();
        let log = NamedTempFile::new().unwrap();
        command.args(["serve", "--addr", "127.0.0.1:0", "--http", "127.0.0.1:0", "--status-addr", "off"]);
        command.args(["--min-free-percent", "0", "--disk-reserve-mib", "0", "--workdir"]).arg(workdir);
        command.args(&tls).args(flags).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log.reopen().unwrap());
        let user = certificates.iter().flat_map(|_| ["--user", "ann"]);
        let reach = tls.iter().copied().chain(user).map(str::to_owned).collect();
        let mut node =
            Self { child: command.spawn().unwrap(), log, reach, address: String::new(), http: String::new() };
        for line in BufReader::new(node.child.stdout.take().unwrap()).lines().map(Result::unwrap) {
            if let Some(http) = line.strip_prefix("http listening on ") {
                http.clone_into(&mut node.http);
            }
            if let Some((_, address)) = line.split_once("gRPC on ").filter(|_| line.starts_with("ready:")) {
                address.split(',').next().unwrap().clone_into(&mut node.address);
                return Ok(node);
            }
        }
        Err(node.last_words())
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap()
    }

    /// Waits for its end, and returns its error.
    fn last_words(&mut self) -> String {
        let (status, log) = (self.child.wait().unwrap(), self.log());
        let error = log.lines().find(|line| line.starts_with("fatal:") || line.starts_with("error:"));
        error.filter(|_| status.code() == Some(1)).map_or_else(|| format!("{status}: {log}"), str::to_owned)
    }

    /// Runs a command as `ann`: what it prints, or its error, or that of the node if that ends meanwhile.
    pub fn ask(&mut self, words: &[&str]) -> Result<String, String> {
        let output = NamedTempFile::new().unwrap();
        let mut command = Command::new(binary());
        command.args(words).args(["--addr", &self.address, "--timeout", "60"]).args(&self.reach);
        let file = output.reopen().unwrap();
        let mut asking = command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
        let has_ended = |child: &mut Child| child.try_wait().unwrap().is_some();
        until("a command or the node ends", || has_ended(&mut asking) || has_ended(&mut self.child));
        let _ = asking.kill();
        let (status, said) = (asking.wait().unwrap(), fs::read_to_string(output.path()).unwrap());
        match status.success() {
            true => Ok(said),
            false if has_ended(&mut self.child) || self.log().contains("fatal:") => Err(self.last_words()),
            false => Err(said),
        }
    }

    /// Waits until the node has placement's latest table of users.
    pub fn follow(&mut self) {
        until("the node has the table", || {
            let status = self.ask(&["auth", "status", "--json"]).unwrap();
            let status: serde_json::Value = serde_json::from_str(&status).unwrap();
            status["nodes"][0]["revision"] == status["revision"]
        });
    }

    /// True if a caller without TLS and without a token is served a key, or learns that it does not exist.
    pub fn serves_anybody(&self) -> bool {
        let get = || -> std::io::Result<String> {
            let (mut stream, mut answer) = (TcpStream::connect(&self.http)?, String::new());
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(b"GET /kv/any HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
            stream.read_to_string(&mut answer).map(|_| answer)
        };
        get().is_ok_and(|answer| matches!(answer.get(9..12), Some("200" | "404")))
    }

    /// What `kill -9` would leave in its directory at this moment.
    pub fn files(&self, workdir: &Path) -> Files {
        self.signal("-STOP");
        let files = Files::at_rest(workdir);
        self.signal("-CONT");
        files
    }

    /// Shuts it down gracefully.
    pub fn stop(mut self) {
        self.signal("-TERM");
        assert!(self.child.wait().unwrap().success(), "{}", self.log());
    }

    fn signal(&self, name: &str) {
        assert!(Command::new("kill").args([name, &self.child.id().to_string()]).status().unwrap().success());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        assert!(std::thread::panicking() || !self.log().contains("panicked"), "{}", self.log());
    }
}
