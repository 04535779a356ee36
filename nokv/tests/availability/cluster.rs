//! A cluster of processes on loopback whose nodes can be killed, stalled and cut off. Each node is advertised at a
//! proxy of its own, so its address survives a restart. All are killed when the cluster is dropped.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use super::proxy::Proxy;
use crate::harness::{Node, get, run, until};

pub struct Member {
    running: Option<Node>,
    flags: Vec<String>,
    pub proxy: Proxy,
}

pub struct Cluster {
    nodes: Vec<Member>,
    folder: TempDir,
}

impl Cluster {
    /// A cluster without nodes. Its nodes load the library by which the scenario scripts delay syncs.
    pub fn new() -> Cluster {
        let cluster = Cluster { nodes: Vec::new(), folder: TempDir::new().unwrap() };
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/lib/hurt.c");
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", source, "-ldl", "-o"]).arg(cluster.path("hurt.so"));
        assert!(compile.status().unwrap().success());
        cluster
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts one more node, which joins the first. Stores are numbered from 1.
    pub fn add(&mut self, flags: &[&str]) {
        let mut flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
        flags.extend(self.nodes.first().map(|first| format!("--join={}", first.proxy.address)));
        self.nodes.push(Member { running: None, flags, proxy: Proxy::new() });
        self.start(self.nodes.len());
    }

    pub fn node(&self, store: usize) -> &Member {
        &self.nodes[store - 1]
    }

    /// Starts a node that is not running.
    pub fn start(&mut self, store: usize) {
        let [workdir, hurt] = ["store", "hurt"].map(|name| self.path(&format!("{name}-{store}")));
        std::fs::write(&hurt, [0; 24]).unwrap();
        let mut command = Node::command(&workdir, &["--store-id", &store.to_string()]);
        command.args(["--advertise-addr", &self.node(store).proxy.address]).args(&self.node(store).flags);
        command.env("LD_PRELOAD", self.path("hurt.so")).env("NOKV_HURT", hurt);
        let node = &mut self.nodes[store - 1];
        node.proxy.forward_to(&node.running.insert(Node::spawn(&mut command)).address);
    }

    pub fn running(&self, store: usize) -> &Node {
        self.node(store).running.as_ref().unwrap()
    }

    pub fn kill(&mut self, store: usize) {
        self.nodes[store - 1].running = None;
    }

    pub fn signal(&self, store: usize, name: &str) {
        self.running(store).signal(name);
    }

    /// Shuts a node down gracefully, and waits for its end.
    pub fn terminate(&mut self, store: usize) {
        self.running(store).stop();
        self.kill(store);
    }

    /// Restarts a node with one more flag.
    pub fn restart_with(&mut self, store: usize, flag: &str) {
        self.terminate(store);
        self.nodes[store - 1].flags.push(flag.to_owned());
        self.start(store);
    }

    /// Waits until a node ends by itself; returns its exit code.
    pub fn until_exited(&mut self, store: usize) -> i32 {
        self.nodes[store - 1].running.take().unwrap().wait().0.unwrap()
    }

    /// From now on each sync of the node takes an hour.
    pub fn hang_syncs(&self, store: usize) {
        self.delay_syncs(store, 3_600_000);
    }

    pub fn delay_syncs(&self, store: usize, ms: i64) {
        let mut file = std::fs::File::options().write(true).open(self.path(&format!("hurt-{store}"))).unwrap();
        file.write_all(&ms.to_le_bytes()).unwrap();
    }

    /// Runs a command with the addresses of all nodes, which are inserted after the first `command` words.
    pub fn run(&self, command: usize, words: &[&str]) -> (i32, String, String) {
        let addresses: Vec<&str> = self.nodes.iter().map(|node| node.proxy.address.as_str()).collect();
        run(&[&words[..command], &["--addr", &addresses.join(",")], &words[command..]].concat())
    }

    /// Waits until `nokv cluster status --json` satisfies `holds`, and returns it.
    pub fn until_status(&self, what: &str, mut holds: impl FnMut(&Value) -> bool) -> Value {
        until(what, || {
            let (code, out, said) = self.run(2, &["cluster", "status", "--json"]);
            let status: Value = serde_json::from_str(&out).map_err(|_| said)?;
            assert_eq!(code, i32::from(status["problems"].get(0).is_some()), "{status}");
            if holds(&status) { Ok(status) } else { Err(status.to_string()) }
        })
    }

    pub fn until_healthy(&self) -> Value {
        self.until_status("nothing is wrong", |it| it["problems"].get(0).is_none() && it["operators"].get(0).is_none())
    }

    pub fn until_written(&self) {
        until("a write", || match self.run(1, &["put", "key", "value"]) {
            (0, ..) => Ok(()),
            (_, _, said) => Err(said),
        });
    }

    /// A page of a node's status port: the HTTP status and the JSON.
    pub fn page(&self, store: usize, path: &str) -> (u16, Value) {
        let (status, body) = get(&self.running(store).status, path);
        (status, serde_json::from_str(&body).unwrap())
    }
}
