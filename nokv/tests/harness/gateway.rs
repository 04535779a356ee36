//! `nokv gateway` as a process.
//! It serves HTTP unless the test makes its own command.

use std::ops::Deref;
use std::process::Command;

use super::{Answer, Process, nokv, request, reserved_address};

/// A gateway that has printed its ready lines.
pub struct Gateway {
    process: Process,
    /// Where it serves HTTP and gRPC; empty if it does not.
    pub address: String,
    /// Where it serves the Redis protocol; empty if it does not.
    pub redis: String,
}

/// The address of a protocol in the output of a server.
pub(super) fn listener(output: &str, protocol: &str) -> Option<String> {
    output.split_once(&format!("{protocol} listening on "))?.1.lines().next().map(str::to_owned)
}

impl Gateway {
    pub fn start(cluster: &str) -> Self {
        Self::with(cluster, &[])
    }

    pub fn with(cluster: &str, flags: &[&str]) -> Self {
        Self::spawn(&mut Self::command(cluster, flags))
    }

    pub fn command(cluster: &str, flags: &[&str]) -> Command {
        nokv(&[&["gateway", "--cluster", cluster, "--http", &reserved_address()], flags].concat())
    }

    pub fn spawn(command: &mut Command) -> Self {
        let process = Process::spawn(command);
        let protocols = command.get_args().filter(|arg| *arg == "--http" || *arg == "--redis");
        let said: String = protocols.map(|_| process.prints("ready: ")).collect();
        let [address, redis] = ["http", "redis"].map(|protocol| listener(&said, protocol).unwrap_or_default());
        Self { process, address, redis }
    }

    pub fn ask(&self, method: &str, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Answer {
        request(&self.address, method, path, headers, body)
    }
}

impl Deref for Gateway {
    type Target = Process;
    fn deref(&self) -> &Process {
        &self.process
    }
}
