//! A node that is killed when it is dropped.
//! What it logs is kept.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::process::{grpc_address, nokv, ready_line, ready_lines};

pub struct Node {
    child: Child,
    /// Where it serves gRPC.
    pub address: String,
    pub ready: String,
    /// What it has said before that.
    pub said: Vec<String>,
}

impl Node {
    pub fn start(workdir: &Path, flags: &[&str]) -> Self {
        Self::serving(workdir, flags, Stdio::piped())
    }

    /// One that writes its log behind what is in a file.
    pub fn logging_to(log: &Path, workdir: &Path, flags: &[&str]) -> Self {
        Self::serving(workdir, flags, File::options().create(true).append(true).open(log).unwrap().into())
    }

    fn serving(workdir: &Path, flags: &[&str], log: Stdio) -> Self {
        let fixed =
            ["serve", "--workdir", workdir.to_str().unwrap(), "--addr", "127.0.0.1:0", "--min-free-percent", "0"];
        let mut child = nokv(&[&fixed, flags].concat()).stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let mut said = ready_lines(&mut child);
        let ready = said.pop().unwrap();
        Self { child, address: grpc_address(&ready), ready, said }
    }

    /// A timestamp server.
    pub fn tso(workdir: &Path, flags: &[&str]) -> Self {
        Self::timestamps(&[&["--workdir", workdir.to_str().unwrap()], flags].concat())
    }

    /// One whose timestamps come from where the flags say.
    pub fn timestamps(flags: &[&str]) -> Self {
        let mut child = Self::spawn(&[&["tso", "--listen", "127.0.0.1:0"], flags].concat());
        let ready = ready_line(&mut child);
        Self { child, address: ready.rsplit('/').next().unwrap().to_owned(), ready, said: Vec::new() }
    }

    fn spawn(args: &[&str]) -> Child {
        nokv(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    /// Where it serves another protocol: `http` or `redis`.
    pub fn serves(&self, protocol: &str) -> String {
        let of = |line: &String| Some(line.strip_prefix(protocol)?.strip_prefix(" listening on ")?.to_owned());
        self.said.iter().find_map(of).unwrap()
    }

    /// Where its status pages are.
    pub fn status_address(&self) -> String {
        let page = self.ready.split("status on ").nth(1).unwrap();
        page.split('/').nth(2).unwrap().to_owned()
    }

    /// Has it look at its certificates now.
    pub fn hang_up(&self) {
        self.signal("-HUP");
    }

    fn signal(&self, name: &str) {
        assert!(Command::new("kill").args([name, &self.child.id().to_string()]).status().unwrap().success());
    }

    /// Has it end in order.
    pub fn stop(mut self) {
        self.signal("-TERM");
        self.child.wait().unwrap();
    }

    /// Has it end in order; returns what it has logged.
    pub fn log(mut self) -> String {
        self.signal("-TERM");
        let mut log = String::new();
        self.child.stderr.take().unwrap().read_to_string(&mut log).unwrap();
        log
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        crate::process::end(&mut self.child);
    }
}
