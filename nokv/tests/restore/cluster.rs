//! A cluster behind TLS with a backup location and gateways, and its interfaces as a user reaches them.
//! Its data is deleted when it is dropped.

use std::path::Path;

use nokv_client::{Client, Options, Tls};
use nokv_proto::kvrpcpb::Context;
use nokv_proto::pdpb::GetRegionRequest;
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_transport::tls::{CertFiles, Protocol, dial};
use nokv_transport::{Channel, buffered};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;

use crate::harness::{Certificates, Node, PATIENCE, run, until};

pub struct Cluster<'a> {
    pub certificates: &'a Certificates,
    pub nodes: Vec<Node>,
    pub data: TempDir,
}

impl<'a> Cluster<'a> {
    pub fn start(certificates: &'a Certificates, backups: &Path, count: usize) -> Self {
        Self::start_with(certificates, backups, count, &[])
    }

    pub fn start_with(certificates: &'a Certificates, backups: &Path, count: usize, more_flags: &[&str]) -> Self {
        let mut cluster = Self { certificates, nodes: Vec::new(), data: TempDir::new().unwrap() };
        let (directory, location) = (certificates.directory(), format!("file://{}", backups.display()));
        for number in 0..count {
            let [workdir, audit] = ["store", "audit"].map(|it| cluster.data.path().join(format!("{it}{number}")));
            let mut flags = vec!["--certs-dir", &directory, "--backup-location", &location];
            flags.extend(["--http", "127.0.0.1:0", "--redis", "127.0.0.1:0", "--audit-log", audit.to_str().unwrap()]);
            flags.extend(cluster.nodes.first().iter().flat_map(|first| ["--join", &first.address]));
            flags.extend(more_flags);
            let node = Node::start(&workdir, &flags);
            cluster.nodes.push(node);
        }
        cluster.await_permissions();
        cluster
    }

    /// Runs a command as a user.
    pub fn ask(&self, user: &str, command: &str) -> (i32, String, String) {
        let (directory, mut words) = (self.certificates.directory(), command.split(' ').collect::<Vec<_>>());
        words.extend(["--addr", &self.nodes[0].address, "--certs-dir", &directory, "--user", user]);
        words.extend(["--timeout", "120"].into_iter().filter(|_| !command.contains("--timeout")));
        run(&words)
    }

    #[track_caller]
    pub fn does(&self, command: &str) -> String {
        let (code, out, err) = self.ask("ann", command);
        assert_eq!(code, 0, "{command}: {out}{err}");
        out
    }

    #[track_caller]
    pub fn refuses(&self, command: &str, reason: &str) {
        let (code, out, err) = self.ask("ann", command);
        assert!(code == 1 && err.contains(reason), "{command}: exit code {code}: {out}{err}");
    }

    /// For a command that fails after its first change.
    #[track_caller]
    pub fn stops(&self, command: &str, reason: &str) {
        let (code, out, err) = self.ask("ann", command);
        assert!(code == 3 && err.contains(reason), "{command}: exit code {code}: {out}{err}");
    }

    #[track_caller]
    pub fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.does(&format!("{command} --json"))).unwrap()
    }

    /// Waits until every node has the current users and roles.
    pub fn await_permissions(&self) {
        until("every node has the table", || {
            let status = self.json("auth status");
            let current = status["nodes"].as_array().unwrap().iter().filter(|it| it["revision"] == status["revision"]);
            if current.count() == self.nodes.len() { Ok(()) } else { Err(status) }
        });
    }

    pub fn tls(&self) -> Tls {
        Tls::load(self.certificates.of_user("ann")).unwrap()
    }

    pub fn client(&self) -> Client {
        let options = Options { tls: Some(self.tls()), deadline: PATIENCE, ..Options::default() };
        Client::connect_to_cluster([self.nodes[0].address.clone()], options)
    }

    /// The store and the region of a cluster that has one of each.
    pub async fn only_region(&self) -> (TikvClient<Channel>, Context) {
        // It waits until the region has a leader.
        self.client().get("any").await.unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", self.nodes[0].address)).unwrap();
        let channel = buffered::connect_lazy(&endpoint, PATIENCE, Some(&self.tls()));
        let found = PdClient::new(channel.clone()).get_region(GetRegionRequest::default()).await.unwrap();
        let region = found.into_inner().region.unwrap();
        let (region_epoch, peer) = (region.region_epoch, region.peers.first().copied());
        (TikvClient::new(channel), Context { region_id: region.id, region_epoch, peer, ..Context::default() })
    }

    /// The status and body of the last node's response.
    pub async fn http(&self, token: &str, request: &str, body: &str) -> String {
        let head = format!("{request} HTTP/1.1\r\nHost: test\r\nAuthorization: Bearer {token}\r\nConnection: close");
        let text = format!("{head}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let response = self.talk("http", &text).await;
        format!("{} {}", &response[9..12], response.split_once("\r\n\r\n").unwrap().1)
    }

    /// The last node's replies to commands that are separated by commas.
    pub async fn redis(&self, token: &str, commands: &str) -> String {
        self.talk("redis", &format!("AUTH {token}\r\n{}\r\nQUIT\r\n", commands.replace(", ", "\r\n"))).await
    }

    async fn talk(&self, protocol: &str, text: &str) -> String {
        let ca = self.certificates.path().join("ca.crt");
        let tls = Tls::load(CertFiles { ca, cert: "".into(), key: "".into(), crl: None }).unwrap();
        let address = self.nodes.last().unwrap().serves(protocol);
        let mut stream = dial(Some(&tls), &address, Protocol::Http1, || TcpStream::connect(&address)).await.unwrap();
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        // The connection may be reset after the last byte.
        let _ = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut answer)).await.unwrap();
        String::from_utf8(answer).unwrap()
    }
}
