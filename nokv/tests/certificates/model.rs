//! Model test: random sequences of `nokv cert` commands over several directories, with the copying that the manual asks
//! for. After each step every directory loads, and in real handshakes it accepts exactly the certificates that are not
//! revoked and whose CA is trusted. At the end a node starts.
//!
//! `NOKV_CERT_SEEDS=A..B` runs other seeds; `NOKV_CERT_BINARY=PATH` runs the commands of another build.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use nokv_transport::tls::{CertFiles, Protocol, Tls, TlsOptions, dial};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{BINARY, Node, Process};

const STEPS: usize = 16;
const DIRECTORIES_MAX: usize = 4;
const USERS: [&str; 3] = ["alice", "bob", "shop"];

type Outcome<T = ()> = Result<T, String>;

/// A trusted CA.
#[derive(Clone)]
struct Ca {
    name: String,
    /// `None` once its key was overwritten.
    key: Option<String>,
}

/// A certificate that was issued. Its owner keeps a copy, trusts every CA there ever was, and has no `ca.crl`.
struct Issued {
    /// The user, or the host of a node or gateway.
    name: String,
    serial: String,
    ca: String,
    files: CertFiles,
    is_revoked: bool,
}

struct World {
    root: TempDir,
    random: StdRng,
    /// Each has the certificate of a node.
    directories: Vec<String>,
    /// The oldest first.
    cas: Vec<Ca>,
    issued: Vec<Issued>,
    history: Vec<String>,
}

impl World {
    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let binary = env::var_os("NOKV_CERT_BINARY").unwrap_or_else(|| BINARY.into());
        let mut command = Command::new(binary);
        command.args(line.split(' ')).current_dir(self.root.path()).stdin(Stdio::null());
        command
    }

    fn cert(&mut self, directory: &str, words: &str) -> Outcome<Value> {
        let line = format!("cert {words} --certs-dir {directory}");
        let output = self.command(&line).arg("--json").output().unwrap();
        self.history.push(format!("nokv {line}"));
        if !output.status.success() {
            let said = [output.stdout, output.stderr].concat();
            return Err(format!("the command fails: {}", String::from_utf8_lossy(&said).trim()));
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap())
    }

    fn copy_to_all(&mut self, from: &str, file: &str) {
        self.history.push(format!("copy {from}/{file} to all"));
        for to in self.directories.iter().filter(|to| *to != from) {
            fs::copy(self.path(from).join(file), self.path(to).join(file)).unwrap();
        }
    }

    fn any_directory(&mut self) -> String {
        self.directories.choose(&mut self.random).unwrap().clone()
    }

    fn any_key(&mut self) -> String {
        let keys: Vec<_> = self.cas.iter().filter_map(|ca| ca.key.clone()).collect();
        keys.choose(&mut self.random).unwrap().clone()
    }

    /// Runs `create-KIND NAME`, and gives the owner a copy.
    fn issue(&mut self, directory: &str, kind: &str, name: &str, key: &str) -> Outcome {
        let made = self.cert(directory, &format!("create-{kind} {name} --ca-key {key} --overwrite"))?;
        let [cert, key] = [0, 1].map(|at| {
            let copy = self.path(&format!("owner-{}.{at}", self.issued.len()));
            fs::copy(self.path(made["files"][at].as_str().unwrap()), &copy).unwrap();
            copy
        });
        let text = |field: &str| made[field].as_str().unwrap().to_owned();
        let files = CertFiles { ca: self.path("every-ca.crt"), cert, key, crl: None };
        let name = name.to_owned();
        self.issued.push(Issued { name, serial: text("serial"), ca: text("issuer"), files, is_revoked: false });
        Ok(())
    }

    fn create_ca(&mut self, directory: &str) -> Outcome {
        let replaces = !self.cas.is_empty() && self.random.random_ratio(1, 4);
        let key = if replaces { self.any_key() } else { format!("keys/{}.key", self.history.len()) };
        let made = self.cert(directory, &format!("create-ca --ca-key {key} --overwrite"))?;
        self.cas.iter_mut().filter(|ca| ca.key.as_ref() == Some(&key)).for_each(|ca| ca.key = None);
        self.cas.push(Ca { name: made["issuer"].as_str().unwrap().to_owned(), key: Some(key) });
        let every = [self.path("every-ca.crt"), self.path(directory).join("ca.crt")];
        fs::write(&every[0], every.each_ref().map(|file| fs::read(file).unwrap_or_default()).concat()).unwrap();
        self.copy_to_all(directory, "ca.crt");
        Ok(())
    }

    fn add_node(&mut self) -> Outcome {
        let (from, new) = (self.any_directory(), format!("node{}", self.directories.len()));
        fs::create_dir(self.path(&new)).unwrap();
        fs::copy(self.path(&from).join("ca.crt"), self.path(&new).join("ca.crt")).unwrap();
        self.history.push(format!("copy {from}/ca.crt to {new}"));
        self.directories.push(new.clone());
        let key = self.any_key();
        self.issue(&new, "node", &format!("{new}.test"), &key)
    }

    fn revoke(&mut self, directory: &str) -> Outcome {
        let key_of = |it: &Issued| self.cas.iter().find(|ca| ca.name == it.ca)?.key.clone();
        let revocable: Vec<_> = self.issued.iter().filter_map(|it| Some((it, key_of(it)?))).collect();
        let Some((it, key)) = revocable.choose(&mut self.random).cloned() else { return Ok(()) };
        let file = it.files.cert.file_name().unwrap().to_str().unwrap();
        let named = [&it.name, &it.serial, file].choose(&mut self.random).unwrap().to_string();
        let (ca, serial) = (it.ca.clone(), it.serial.clone());
        self.cert(directory, &format!("revoke {named} --ca-key {key}"))?;
        let is_meant = |it: &&mut Issued| it.ca == ca && (it.serial == serial || it.name == named);
        self.issued.iter_mut().filter(is_meant).for_each(|it| it.is_revoked = true);
        self.copy_to_all(directory, "ca.crl");
        Ok(())
    }

    /// Renews the certificates of all nodes, deletes the others, and drops the oldest CA.
    fn drop_ca(&mut self, directory: &str) -> Outcome {
        let key = self.cas.last().unwrap().key.clone().unwrap();
        for each in self.directories.clone() {
            self.issue(&each, "node", &format!("{each}.test"), &key)?;
            let is_other = |file: &Path| file.file_stem().is_some_and(|stem| stem != "ca" && stem != "node");
            let files = fs::read_dir(self.path(&each)).unwrap().map(|file| file.unwrap().path());
            files.filter(|file| is_other(file)).for_each(|file| fs::remove_file(file).unwrap());
        }
        self.cert(directory, "drop-ca")?;
        self.cas.remove(0);
        self.copy_to_all(directory, "ca.crt");
        Ok(())
    }

    fn step(&mut self) -> Outcome {
        let (directory, key) = (self.any_directory(), self.any_key());
        match self.random.random_range(0..12) {
            0..=1 if self.directories.len() < DIRECTORIES_MAX => self.add_node(),
            2..=3 if self.cas.len() < 3 => self.create_ca(&directory),
            4..=5 if self.cas.len() > 1 => self.drop_ca(&directory),
            6..=9 => self.revoke(&directory),
            10 => self.issue(&directory, "gateway", "gateway.test", &key),
            _ => {
                let user = USERS.choose(&mut self.random).unwrap();
                self.issue(&directory, "client", user, &key)
            }
        }
    }

    async fn check(&self, listener: &TcpListener) -> Outcome {
        let load = |files| Tls::with(files, TlsOptions::default());
        let owners: Vec<Tls> = self.issued.iter().map(|it| load(it.files.clone()).unwrap()).collect();
        for directory in &self.directories {
            let node = load(CertFiles::of_node(&self.path(directory)));
            let node = node.map_err(|error| format!("{directory} does not load: {error}"))?;
            for (it, owner) in self.issued.iter().zip(&owners) {
                let is_valid = !it.is_revoked && self.cas.iter().any(|ca| ca.name == it.ca);
                let mut accepted = vec![("client", handshake(owner, &node, listener).await)];
                if owner.own_name().is_server {
                    accepted.push(("server", handshake(&node, owner, listener).await));
                }
                if let Some((role, result)) = accepted.iter().find(|(_, result)| result.is_ok() != is_valid) {
                    let (name, serial, is_revoked) = (&it.name, &it.serial, it.is_revoked);
                    return Err(format!(
                        "{directory} with {role} {name} ({serial}, revoked: {is_revoked}): {result:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn start_node(&mut self) -> Outcome {
        let flags = "--workdir data --addr 127.0.0.1:0 --status-addr off --min-free-percent 0";
        let line = format!("serve {flags} --certs-dir {}", self.directories.last().unwrap());
        let node = Node::try_ready(Process::spawn(&mut self.command(&line)));
        node.map(drop).map_err(|ended| format!("no node starts: {}", ended.log()))
    }

    async fn run(&mut self) -> Outcome {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.create_ca("node0")?;
        let key = self.any_key();
        self.issue("node0", "node", "node0.test", &key)?;
        for _ in 0..STEPS {
            self.step()?;
            self.check(&listener).await?;
        }
        self.start_node()
    }
}

/// Whether both ends accept each other; the error is that of the first end that does not.
async fn handshake(client: &Tls, server: &Tls, listener: &TcpListener) -> Outcome {
    let address = listener.local_addr().unwrap().to_string();
    let connect = || async { TcpStream::connect(&address).await.and_then(without_delay) };
    let accept = async { server.accept(without_delay(listener.accept().await?.0)?, "test").await };
    let (dialled, accepted) = tokio::join!(dial(Some(client), &address, Protocol::Http2, connect), accept);
    dialled.and(accepted).map(drop).map_err(|error| error.to_string())
}

fn without_delay(stream: TcpStream) -> std::io::Result<TcpStream> {
    stream.set_nodelay(true).map(|()| stream)
}

fn seeds() -> Range<u64> {
    let Ok(seeds) = env::var("NOKV_CERT_SEEDS") else { return 0..4 };
    let (first, end) = seeds.split_once("..").expect("NOKV_CERT_SEEDS is FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}

#[tokio::test]
async fn after_any_commands_nodes_load_the_result_and_refuse_what_is_revoked() {
    let mut failures = Vec::new();
    for seed in seeds() {
        let mut world = World {
            root: TempDir::new().unwrap(),
            random: StdRng::seed_from_u64(seed),
            directories: vec!["node0".to_owned()],
            cas: Vec::new(),
            issued: Vec::new(),
            history: Vec::new(),
        };
        if let Err(failure) = world.run().await {
            failures.push(format!("NOKV_CERT_SEEDS={seed}..{}: {failure}\n  {}", seed + 1, world.history.join("\n  ")));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
