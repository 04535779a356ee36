//! A cluster of processes on loopback whose nodes can be killed, stalled and cut off. Each node is advertised at a
//! proxy of its own, so its address survives a restart. All are killed when the cluster is dropped.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::process;
use crate::proxy::Proxy;

/// Far beyond anything that should happen.
const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Node {
    child: Option<Child>,
    flags: Vec<String>,
    status: String,
    pub proxy: Proxy,
}

pub struct Cluster {
    nodes: Vec<Node>,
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
        self.nodes.push(Node { child: None, flags, status: String::new(), proxy: Proxy::new() });
        self.start(self.nodes.len());
    }

    pub fn node(&self, store: usize) -> &Node {
        &self.nodes[store - 1]
    }

    /// Starts a node that is not running.
    pub fn start(&mut self, store: usize) {
        let [workdir, hurt] = ["store", "hurt"].map(|name| self.path(&format!("{name}-{store}")));
        std::fs::write(&hurt, [0; 24]).unwrap();
        let mut command = process::nokv(&["serve", "--addr", "127.0.0.1:0", "--status-addr", "127.0.0.1:0"]);
        command.args(["--min-free-percent", "0", "--store-id", &store.to_string()]).arg("--workdir").arg(workdir);
        command.args(["--advertise-addr", &self.node(store).proxy.address]).args(&self.node(store).flags);
        command.env("LD_PRELOAD", self.path("hurt.so")).env("NOKV_HURT", hurt);
        let node = &mut self.nodes[store - 1];
        let child = node.child.insert(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
        let ready = process::ready_line(child);
        // A full pipe would block the node.
        if let Some(mut log) = child.stderr.take() {
            std::thread::spawn(move || std::io::copy(&mut log, &mut std::io::stderr()));
        }
        node.proxy.forward_to(&process::grpc_address(&ready));
        node.status = ready.split("status on http").nth(1).unwrap().split('/').nth(2).unwrap().to_owned();
    }

    pub fn kill(&mut self, store: usize) {
        let node = &mut self.nodes[store - 1];
        if let Some(mut child) = node.child.take() {
            process::end(&mut child);
        }
        node.proxy.forget_target();
    }

    /// Shuts a node down gracefully, and waits for its end.
    pub fn terminate(&mut self, store: usize) {
        let child = self.nodes[store - 1].child.as_mut().unwrap();
        assert!(Command::new("kill").args(["-TERM", &child.id().to_string()]).status().unwrap().success());
        assert!(child.wait().unwrap().success());
        self.kill(store);
    }

    /// Waits until a node ends by itself; returns its exit code.
    pub fn until_exited(&mut self, store: usize) -> i32 {
        let child = self.nodes[store - 1].child.as_mut().unwrap();
        let status = until("the node exits", || child.try_wait().unwrap().ok_or_else(|| "it runs".to_owned()));
        self.kill(store);
        status.code().unwrap()
    }

    /// From now on each sync of the node takes an hour.
    pub fn hang_syncs(&self, store: usize) {
        let mut file = std::fs::File::options().write(true).open(self.path(&format!("hurt-{store}"))).unwrap();
        file.write_all(&3_600_000_i64.to_le_bytes()).unwrap();
    }

    /// Runs a command with the addresses of all nodes, which are inserted after the first `command` words.
    pub fn run(&self, command: usize, words: &[&str]) -> (i32, String, String) {
        let addresses: Vec<&str> = self.nodes.iter().map(|node| node.proxy.address.as_str()).collect();
        process::run(&[&words[..command], &["--addr", &addresses.join(",")], &words[command..]].concat())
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
        let mut stream = TcpStream::connect(&self.node(store).status).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\nHost: test\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (1..=self.nodes.len()).for_each(|store| self.kill(store));
    }
}

/// Repeats `look` until it succeeds.
pub fn until<T>(what: &str, mut look: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match look() {
            Ok(found) => {
                println!("{what}: after {} ms", began.elapsed().as_millis());
                return found;
            }
            Err(seen) if began.elapsed() >= TIMEOUT => panic!("{what}: {seen}"),
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}
