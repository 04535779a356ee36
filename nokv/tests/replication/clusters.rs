//! A cluster of one node, and a replicator as a process.
//! Both are killed when they are dropped.

use nokv_client::{Client, Pair, ScanRange, Timestamp};
use nokv_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Node, Process, nokv, run, until_async};

pub struct Cluster {
    pub node: Node,
    pub client: Client,
    pub data: TempDir,
}

impl Cluster {
    pub fn start(flags: &[&str]) -> Self {
        let data = TempDir::new().unwrap();
        let node = Node::start(&data.path().join("node"), flags);
        Self { client: node.client(), node, data }
    }

    /// Copies the directory of the running node, as a snapshot of its disk does.
    pub fn copy_disk(&self, from: &str, to: &str) {
        self.node.signal("STOP");
        let copied = std::process::Command::new("cp").args(["-r", from, to]).current_dir(&self.data).status();
        self.node.signal("CONT");
        assert!(copied.unwrap().success());
    }

    /// Kills the node, and starts one at its address on the directory `name`.
    pub fn restart_from(&mut self, name: &str) {
        if !self.node.has_ended() {
            self.node.kill();
        }
        self.node = Node::start(&self.data.path().join(name), &["--addr", &self.node.address]);
        self.client = self.node.client();
    }

    /// Restarts the node with the store in the directory `name`, and with the placement in `node`.
    pub fn restart_store_from(&mut self, name: &str) {
        self.node.stop();
        let [node, copy] = ["node", name].map(|name| self.data.path().join(name));
        std::fs::remove_dir_all(copy.join("placement")).unwrap();
        for name in ["placement", "SYNCED.placement"] {
            std::fs::rename(node.join(name), copy.join(name)).unwrap();
        }
        self.restart_from(name);
    }

    /// The words of a command for this cluster.
    pub fn command(&self, command: &str) -> String {
        format!("{command} --addr {} --timeout 60", self.node.address)
    }

    /// The words of `nokv replication COMMAND` for this cluster and `peer`.
    pub fn with(&self, peer: &Cluster, command: &str) -> String {
        self.command(&format!("replication {command} --peer-addr {}", peer.node.address))
    }

    pub fn status(&self) -> Value {
        json(&self.command("replication status"))
    }

    /// Splits the last region.
    pub fn split(&self, keys: &str) {
        let regions = json(&self.command("regions"));
        does(&self.command(&format!("region split {} {keys}", regions.as_array().unwrap().last().unwrap()["id"])));
    }

    pub async fn destroy(&self, start: &'static str, end: &'static str) {
        let mut tikv = TikvClient::connect(format!("http://{}", self.node.address)).await.unwrap();
        let request = UnsafeDestroyRangeRequest { start_key: start.into(), end_key: end.into(), context: None };
        assert_eq!(tikv.unsafe_destroy_range(request).await.unwrap().into_inner(), Default::default());
    }

    pub async fn pairs_at(&self, at: Timestamp) -> Vec<Pair> {
        self.client.scan_at(ScanRange::all(), usize::MAX, at).await.unwrap()
    }

    pub async fn keys(&self) -> Vec<String> {
        let pairs = self.client.scan(ScanRange::all(), usize::MAX).await.unwrap();
        pairs.iter().map(|(key, _)| String::from_utf8_lossy(key).into_owned()).collect()
    }

    /// Waits until this standby has passed the present of `primary`, and compares all data at its timestamp.
    pub async fn catches_up_with(&self, primary: &Cluster) {
        let now = primary.client.timestamp().await.unwrap();
        until_async("the standby catches up", async || {
            let status = self.status();
            if status["resolved_ts"].as_u64() >= Some(now.0) { Ok(()) } else { Err(status) }
        })
        .await;
        let at = self.client.timestamp().await.unwrap();
        assert!(at >= now && self.pairs_at(at).await == primary.pairs_at(at).await, "the clusters differ at {at}");
    }
}

fn ask(command: &str) -> (i32, String, String) {
    run(&command.split(' ').collect::<Vec<_>>())
}

#[track_caller]
pub fn does(command: &str) -> String {
    let (code, out, err) = ask(command);
    assert_eq!(code, 0, "{command}: {out}{err}");
    out
}

#[track_caller]
pub fn json(command: &str) -> Value {
    serde_json::from_str(&does(&format!("{command} --json"))).unwrap()
}

#[track_caller]
pub fn refuses(command: &str, expected: &str) {
    let (code, out, err) = ask(command);
    assert!(matches!(code, 1 | 2) && err.contains(expected), "{command}: exit code {code}: {out}{err}");
}

pub fn spawn(command: &str) -> Process {
    Process::spawn(nokv(&[]).args(command.split(' ')))
}

/// Waits until a replicator ends by itself.
#[track_caller]
pub fn ends(replicator: &Process) {
    replicator.prints("ended:");
    assert_eq!(replicator.wait().0, Some(0));
}
