//! A node whose start may fail, and commands that end when it does.
//! Both run the binary under test, which need not be the built one.

use std::ops::Deref;
use std::path::Path;
use std::process::Command;

use super::files::Files;
use crate::harness::{ACCESS_POLL, ANY_PORT, BINARY, Certificates, Node, Process, finish, try_request, until};

pub fn binary() -> String {
    std::env::var("NOKV_DAMAGE_BINARY").unwrap_or_else(|_| BINARY.to_owned())
}

/// Runs a command to its end: what it prints, or its error.
pub fn run(words: &[&str]) -> Result<String, String> {
    let (code, out, err) = finish(Command::new(binary()).args(words));
    if code == 0 { Ok(out) } else { Err(err) }
}

pub fn db(directory: &Path, words: &[&str]) -> Result<String, String> {
    run(&[&["db", "--dir", directory.to_str().unwrap()], words].concat())
}

/// Replaces placement's data and its watermark by `older` ones.
pub fn put_placement_back(older: &Files, workdir: &Path) {
    std::fs::remove_dir_all(workdir.join("placement")).unwrap();
    older.0.keys().filter(|name| name.contains("placement")).for_each(|name| older.write_one(workdir, name));
}

/// Waits for the end of a node, and returns its error.
fn last_words(node: &Process) -> String {
    let (code, log) = node.wait();
    let error = log.lines().find(|line| line.starts_with("fatal:") || line.starts_with("error:"));
    error.filter(|_| code == Some(1)).map_or_else(|| format!("exit code {code:?}: {log}"), str::to_owned)
}

/// A node on a directory that may be damaged.
pub struct Suspect {
    node: Node,
    /// The flags by which a command reaches it.
    reach: Vec<String>,
}

impl Suspect {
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
        let directory = certificates.map(Certificates::directory);
        let tls: Vec<&str> = directory.iter().flat_map(|it| ["--certs-dir", it]).collect();
        let usual = Node::command(workdir, &["--http", ANY_PORT, "--status-addr", "off", "--disk-reserve-mib", "0"]);
        command.args(usual.get_args()).args(&tls).args(flags).env(ACCESS_POLL, "200");
        let node = Node::try_ready(Process::spawn(&mut command)).map_err(|ended| last_words(&ended))?;
        let user = certificates.iter().flat_map(|_| ["--user", "ann"]);
        Ok(Self { node, reach: tls.into_iter().chain(user).map(str::to_owned).collect() })
    }

    /// Runs a command as `ann`: what it prints, or its error, or that of the node if that ends meanwhile.
    pub fn ask(&self, words: &[&str]) -> Result<String, String> {
        self.ask_until(words, || false)
    }

    /// The same, but the command is ended with an error once it `is_futile`.
    pub fn ask_until(&self, words: &[&str], is_futile: impl Fn() -> bool) -> Result<String, String> {
        let mut command = Command::new(binary());
        command.args(words).args(["--addr", &self.address, "--timeout", "60"]).args(&self.reach);
        let asking = Process::spawn(&mut command);
        until("a command or the node ends", || asking.has_ended() || self.has_ended() || is_futile());
        let (status, said) = (asking.kill(), asking.output() + &asking.log());
        match status.success() {
            true => Ok(said),
            false if self.has_ended() || self.log().contains("fatal:") => Err(last_words(self)),
            false => Err(said),
        }
    }

    /// True if the store has found that placement has gone back. It then serves nothing until the loss is accepted.
    pub fn was_held(&self) -> bool {
        self.log().contains("placement was started from older disks")
    }

    /// Waits until the node has placement's latest table of users.
    pub fn follow(&self) {
        until("the node has the table", || {
            let status = self.ask(&["auth", "status", "--json"]).unwrap();
            let status: serde_json::Value = serde_json::from_str(&status).unwrap();
            status["nodes"][0]["revision"] == status["revision"]
        });
    }

    /// True if a caller without TLS and without a token is served a key, or learns that it does not exist.
    pub fn serves_anybody(&self) -> bool {
        try_request(&self.serves("http"), "GET", "/kv/any", &[], b"").is_ok_and(|it| matches!(it.status, 200 | 404))
    }

    /// What `kill -9` would leave in its directory at this moment.
    pub fn files(&self, workdir: &Path) -> Files {
        self.signal("STOP");
        let files = Files::at_rest(workdir);
        self.signal("CONT");
        files
    }
}

impl Deref for Suspect {
    type Target = Node;
    fn deref(&self) -> &Node {
        &self.node
    }
}
