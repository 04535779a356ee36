//! `nokv tso` as a process.
//! Its requests here are plain HTTP.

use std::ops::Deref;
use std::path::Path;

use serde_json::Value;

use super::{Process, nokv, reserved_address, try_request};

/// A timestamp server that has printed its ready line.
pub struct Tso {
    process: Process,
    pub address: String,
}

impl Tso {
    pub fn start(workdir: &Path, flags: &[&str]) -> Self {
        Self::serving(&[&["--workdir", workdir.to_str().unwrap()], flags].concat())
    }

    /// One whose timestamps come from where the flags say.
    pub fn serving(flags: &[&str]) -> Self {
        Self::spawn(&reserved_address(), flags)
    }

    pub fn spawn(listen: &str, flags: &[&str]) -> Self {
        let process = Process::spawn(nokv(&["tso", "--listen", listen]).args(flags));
        let ready = process.prints("ready: tso listening on http");
        Self { process, address: ready.trim_end().rsplit('/').next().unwrap().to_owned() }
    }

    /// One GET: the status and the body.
    pub fn get(&self, path: &str) -> (u16, Value) {
        self.try_get("GET", path).expect("the server answers")
    }

    /// One request; `None` if the connection breaks, as it does when the server is killed.
    pub fn try_get(&self, method: &str, path: &str) -> Option<(u16, Value)> {
        let answer = try_request(&self.address, method, path, &["Host: test"], b"").ok()?;
        Some((answer.status, serde_json::from_slice(&answer.body).ok()?))
    }

    /// The first timestamp of a batch.
    pub fn timestamps(&self, batch: u32) -> u64 {
        let (status, body) = self.get(&format!("/tso?batch={batch}"));
        assert_eq!((status, body["count"].as_u64()), (200, Some(batch.into())), "{body}");
        body["timestamp"].as_u64().unwrap()
    }
}

impl Deref for Tso {
    type Target = Process;
    fn deref(&self) -> &Process {
        &self.process
    }
}
