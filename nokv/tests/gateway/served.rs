//! A node with gateways before it.
//! All are killed when they are dropped.

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Answer, Gateway, Node};

/// A cluster of one node and its gateways.
pub struct Served {
    pub gateways: Vec<Gateway>,
    pub node: Node,
    _dir: TempDir,
}

impl Served {
    pub fn start(gateways: usize) -> Served {
        Self::with_variables(gateways, &[])
    }

    /// With a shorter deadline for writes to buckets, which a new index has to wait out twice.
    pub fn for_new_indexes(gateways: usize) -> Served {
        Self::with_variables(gateways, &[("NOKV_TEST_BUCKET_WRITE_MS", "5000")])
    }

    fn with_variables(gateways: usize, variables: &[(&str, &str)]) -> Served {
        let dir = TempDir::new().unwrap();
        let node = Node::spawn(Node::command(dir.path(), &["--status-addr", "off"]).envs(variables.iter().copied()));
        let gateway = |_| Gateway::spawn(Gateway::command(&node.address, &[]).envs(variables.iter().copied()));
        let gateways = (0..gateways).map(gateway).collect();
        Served { gateways, node, _dir: dir }
    }

    /// One request through the first gateway.
    pub fn ask(&self, method: &str, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Answer {
        self.gateways[0].ask(method, path, headers, body)
    }

    /// A POST of JSON.
    pub fn json(&self, path: &str, body: &Value) -> Answer {
        self.ask("POST", path, &["Content-Type: application/json"], body.to_string())
    }
}
