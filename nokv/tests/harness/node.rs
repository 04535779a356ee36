//! `nokv serve` as a process, and commands for its cluster.
//! Its address stays reserved after its end: its peers go on dialling it, and must not reach another test's node.

use std::ops::Deref;
use std::path::Path;
use std::process::Command;

use nokv_client::{Client, Options};
use nokv_proto::pdpb::pd_client::PdClient;
use serde_json::Value;
use tonic::transport::Channel;

use super::gateway::listener;
use super::{ANY_PORT, PATIENCE, Process, get, nokv, request, reserved_address, run};

/// The variable that shortens the interval at which a node asks for users and roles.
pub const ACCESS_POLL: &str = "NOKV_TEST_ACCESS_POLL_MS";

/// A node that has printed its ready line.
pub struct Node {
    process: Process,
    /// Where it serves gRPC, whatever it advertises.
    pub address: String,
    /// Where its status pages are; empty if they are off.
    pub status: String,
    /// Its output up to the end of the ready line.
    pub said: String,
}

/// `nokv serve` with these flags alone.
pub fn serve(workdir: &Path, flags: &[&str]) -> Command {
    nokv(&[&["serve", "--workdir", workdir.to_str().unwrap()], flags].concat())
}

impl Node {
    pub fn start(workdir: &Path, flags: &[&str]) -> Self {
        Self::spawn(&mut Self::command(workdir, flags))
    }

    /// `nokv serve` on ports of its own, however full the disk is. `flags` override that.
    pub fn command(workdir: &Path, flags: &[&str]) -> Command {
        let defaults = ["--addr", &reserved_address(), "--status-addr", ANY_PORT, "--min-free-percent", "0"];
        let mut command = serve(workdir, &[&defaults, flags].concat());
        // Access control needs certificates; other nodes are spared the polls.
        if flags.contains(&"--certs-dir") {
            command.env(ACCESS_POLL, "200");
        }
        command
    }

    pub fn spawn(command: &mut Command) -> Self {
        Self::ready(Process::spawn(command))
    }

    /// Waits for the ready line.
    pub fn ready(process: Process) -> Self {
        Self::try_ready(process).unwrap_or_else(|ended| panic!("no ready line: {}", ended.kill()))
    }

    /// As [`Self::ready`]; returns the process if it ends instead.
    pub fn try_ready(process: Process) -> Result<Self, Process> {
        let Ok(said) = process.try_prints("ready: store") else { return Err(process) };
        let address = said.split_once("gRPC on ").unwrap().1.split([',', '\n']).next().unwrap().to_owned();
        let status = said.split_once("status on ").and_then(|(_, url)| url.split('/').nth(2));
        Ok(Self { process, address, status: status.unwrap_or_default().to_owned(), said })
    }

    /// Where it serves another protocol: `http` or `redis`.
    pub fn serves(&self, protocol: &str) -> String {
        listener(&self.said, protocol).unwrap()
    }

    /// Runs a command on its cluster: exit code, standard output and standard error.
    pub fn run(&self, words: &[&str]) -> (i32, String, String) {
        // An incomplete operation would take the flag for its operand.
        let (before, after) = words.split_at(if words[0] == "txn" { 1 } else { words.len() });
        run(&[before, &["--addr", &self.address], after].concat())
    }

    /// The output of a command that must succeed.
    #[track_caller]
    pub fn does(&self, words: &[&str]) -> String {
        let (code, out, err) = self.run(words);
        assert_eq!(code, 0, "{words:?}: {out} {err}");
        out
    }

    /// What a command prints as JSON, whatever its exit code.
    #[track_caller]
    pub fn json(&self, words: &[&str]) -> Value {
        self.try_json(words).unwrap()
    }

    /// As [`Self::json`]; returns the command's error if it prints no JSON.
    pub fn try_json(&self, words: &[&str]) -> Result<Value, String> {
        let (code, out, err) = self.run(&[words, &["--json"]].concat());
        serde_json::from_str(&out).map_err(|_| format!("{words:?}: exit code {code}: {out} {err}"))
    }

    /// One GET at its gRPC port: the status and the body.
    pub fn get(&self, path: &str) -> (u16, String) {
        get(&self.address, path)
    }

    /// One request at its gRPC port, with a body as curl sends it.
    pub fn send(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let kind = (!body.is_empty()).then_some("Content-Type: application/x-www-form-urlencoded");
        let answer = request(&self.address, method, path, kind.as_slice(), body);
        (answer.status, answer.text())
    }

    pub async fn pd(&self) -> PdClient<Channel> {
        PdClient::connect(format!("http://{}", self.address)).await.unwrap()
    }

    /// A new client of its cluster.
    pub fn client(&self) -> Client {
        Client::connect_to_cluster([self.address.clone()], Options { deadline: PATIENCE, ..Options::default() })
    }
}

impl Deref for Node {
    type Target = Process;
    fn deref(&self) -> &Process {
        &self.process
    }
}

impl Node {
    /// Waits until `cluster status` finds no problem, and returns it. A region serves before its heartbeat has told
    /// placement of its leader, so a successful write does not imply that.
    #[track_caller]
    pub fn until_healthy(&self, flags: &[&str]) -> Value {
        super::until("a healthy cluster", || match self.run(&[&["cluster", "status", "--json"], flags].concat()) {
            (0, out, _) => Ok(serde_json::from_str::<Value>(&out).unwrap()),
            (_, out, err) => Err(out + &err),
        })
    }

    /// Waits until the newest job of a kind meets a condition, and returns it.
    #[track_caller]
    pub fn until_job(&self, kind: &str, is_met: impl Fn(&Value) -> bool) -> Value {
        super::until(kind, || {
            let jobs = self.json(&["job", "list"]);
            let newest = jobs["jobs"].as_array().unwrap().iter().rfind(|job| job["kind"] == kind).cloned();
            newest.filter(&is_met).ok_or(jobs)
        })
    }
}
