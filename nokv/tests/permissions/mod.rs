//! Roles, users and tokens, as an administrator handles them from the command line, with the words of the manual.
//! What they come to for requests is tested with the services.

mod accounts;
mod audited_denials;
mod backups;
mod by_name;
mod changes;
mod error_codes;
mod every_call;
mod filled_request;
mod foreign_locks;
mod gateway_ports;
mod gateway_routes;
mod holds;
mod jobs;
mod keys;
mod pages;
mod redaction;
mod refused;
mod revoked;
mod round_trip;
mod settings;
mod slow_requests;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use nokv_client::{Client, Options, Tls};
use nokv_transport::{Channel, buffered};
use serde_json::Value;
use tempfile::TempDir;
use tonic::transport::Endpoint;

use crate::harness::{ACCESS_POLL, Certificates, Gateway, Node, run, until};

/// One node behind TLS, and users who have certificates.
struct Cluster {
    certificates: Certificates,
    data: TempDir,
    /// Absent between two runs.
    node: Option<Node>,
    has_default_poll: bool,
}

impl Cluster {
    fn start() -> Self {
        Self::new(false)
    }

    /// Its node asks for users and roles as rarely as in production, so a command that fails to wait for it is noticed.
    fn with_default_poll() -> Self {
        Self::new(true)
    }

    fn new(has_default_poll: bool) -> Self {
        let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
        certificates.cert(&["create-client", "bob"]);
        let mut cluster = Self { certificates, data, node: None, has_default_poll };
        cluster.restart(&[]);
        cluster
    }

    fn restart(&mut self, flags: &[&str]) {
        self.node = None;
        let certificates = ["--certs-dir", &self.certificates.directory()];
        let mut command = Node::command(self.data.path(), &[&certificates, flags].concat());
        if self.has_default_poll {
            command.env_remove(ACCESS_POLL);
        }
        self.node = Some(Node::spawn(&mut command));
    }

    /// Runs a command as a user.
    fn ask(&self, user: &str, command: &str) -> (i32, String, String) {
        let words: Vec<&str> = command.split(' ').collect();
        let directory = self.certificates.directory();
        let address = &self.node.as_ref().unwrap().address;
        run(&[&words[..], &["--addr", address, "--certs-dir", &directory, "--user", user]].concat())
    }

    #[track_caller]
    fn does(&self, user: &str, command: &str) -> String {
        let (code, out, err) = self.ask(user, command);
        assert_eq!(code, 0, "{command}: {out}{err}");
        out
    }

    /// What a command says on standard error that ends with exit code 1.
    #[track_caller]
    fn refuses(&self, user: &str, command: &str) -> String {
        let (code, out, err) = self.ask(user, command);
        assert_eq!(code, 1, "{command}: {out}{err}");
        format!("{out}{err}")
    }

    /// A connection of a user to the node's gRPC port.
    async fn channel(&self, user: &str) -> Channel {
        let tls = Tls::load(self.certificates.of_user(user)).unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", self.node.as_ref().unwrap().address)).unwrap();
        buffered::connect_by(&endpoint, Duration::from_secs(60), Some(&tls)).await.unwrap()
    }

    /// A client of a user.
    fn client(&self, user: &str) -> Client {
        let tls = Tls::load(self.certificates.of_user(user)).unwrap();
        let options = Options { tls: Some(tls), deadline: Duration::from_secs(60), ..Options::default() };
        Client::connect_to_cluster([self.node.as_ref().unwrap().address.clone()], options)
    }

    /// Makes `ann` an administrator, and lets `bob` read and write what begins with `a`.
    fn add_users(&self) {
        for command in [
            "user create ann --role root",
            "role create app",
            "role grant app readwrite --prefix a",
            "user create bob --role app",
        ] {
            self.does("ann", command);
        }
    }

    /// Has permissions count, on the node, too.
    fn enable(&self) {
        self.follow();
        self.does("ann", "auth enable");
        self.follow();
    }

    /// Waits until the node has the last table.
    fn follow(&self) {
        until("the node has the table", || {
            let status: Value = serde_json::from_str(&self.does("ann", "auth status --json")).unwrap();
            if status["nodes"][0]["revision"] == status["revision"] { Ok(()) } else { Err(status) }
        });
    }
}

#[test]
fn a_role_is_granted_and_checked_in_the_same_words() {
    let cluster = Cluster::start();
    cluster.does("ann", "role create app");
    cluster.does("ann", "role grant app readwrite --prefix app/");
    cluster.does("ann", "role grant app read --start a --end c --space raw");
    let shown = cluster.does("ann", "role grant app monitor");
    assert_eq!(
        shown,
        "ROLE  PERMISSION  SPACE  KEYS\n\
         app   monitor     -      -\n\
         app   readwrite   -      prefix app/\n\
         app   read        raw    a .. c\n"
    );
    cluster.does("ann", "user create bob --role app");
    let allowed = cluster.does("ann", "auth check bob write app/1");
    assert_eq!(allowed, "allowed by role app: readwrite, prefix app/\n");
    cluster.does("ann", "auth check bob read app/1 app/2");
    cluster.does("ann", "auth check bob read b --raw");
    for denied in ["auth check bob read b", "auth check bob read app/ b", "auth check bob write b --raw"] {
        assert!(cluster.refuses("ann", denied).starts_with("denied"), "{denied}");
    }
    // What is granted is taken away in the same words, and in no others.
    assert!(cluster.refuses("ann", "role revoke app read --prefix app/").contains("permission of role app not found"));
    cluster.does("ann", "role revoke app readwrite --prefix app/");
    assert!(cluster.refuses("ann", "auth check bob write app/1").starts_with("denied"));
    assert!(cluster.refuses("ann", "role drop app").contains("user bob has the role app"));
    cluster.does("ann", "user drop bob");
    cluster.does("ann", "role drop app");
}

#[test]
fn mistakes_are_refused_with_what_to_do() {
    let cluster = Cluster::start();
    cluster.does("ann", "role create app");
    // An unset variable of a shell must not grant everything.
    for command in ["role grant app read", "role grant app read --prefix -", "role grant app read --start -"] {
        let (code, _, err) = cluster.ask("ann", command);
        assert!(code == 2 && err.contains("--all"), "{command}: {err}");
    }
    assert_eq!(cluster.ask("ann", "role grant app admin --all").0, 2);
    for (command, why) in [
        ("role create app", "role \"app\" already exists"),
        ("role create root", "role root is built in"),
        ("role grant ap read --all", "role \"ap\" not found"),
        ("role grant app read --start b --end a", "put the smaller key first"),
        ("user create bob --role ap", "which does not exist"),
        ("user grant bob app", "user \"bob\" not found"),
        ("token create bob", "user \"bob\" not found"),
        ("token revoke t", "token \"t\" not found"),
        ("auth check bob read a", "user \"bob\" not found"),
    ] {
        let refused = cluster.refuses("ann", command);
        assert!(refused.contains(why), "{command}: {refused}");
    }
}

#[test]
fn only_an_administrator_turns_permissions_on_and_changes_them_then() {
    let mut cluster = Cluster::start();
    cluster.does("ann", "user create bob");
    cluster.follow();
    assert!(cluster.refuses("ann", "auth enable").contains("user ann is not an administrator"));
    cluster.does("ann", "user create ann --role root");
    cluster.does("ann", "auth enable");
    cluster.follow();
    assert!(cluster.refuses("bob", "user grant bob root").contains("user \"bob\" lacks the admin right"));
    assert!(cluster.refuses("ann", "user revoke ann root").contains("would no longer be one"));

    let token = cluster.does("ann", "token create ann --ttl 1h --name ci");
    assert!(token.starts_with("nokv_") && token.trim_end().len() == 69, "{token}");
    let listed = cluster.does("ann", "token list");
    assert!(listed.contains("ci") && !listed.contains(token.trim_end()), "{listed}");
    cluster.follow();

    // The node starts again with what it knew, and the cluster has forgotten nothing.
    cluster.restart(&[]);
    assert!(cluster.data.path().join("access").exists());
    assert!(
        cluster
            .does("ann", "auth status")
            .starts_with("access control is on; revision 4; roles: 0, users: 2, tokens: 1\n")
    );
    cluster.does("ann", "auth disable");
}

#[test]
fn a_token_says_who_asks_and_stands_in_for_a_certificate() {
    let mut cluster = Cluster::start();
    cluster.does("ann", "user create ann --role root");
    cluster.does("ann", "user create bob");
    cluster.follow();
    cluster.does("ann", "auth enable");
    let file = cluster.data.path().join("token");
    // As an editor under Windows saves it.
    let save = |token: &str| std::fs::write(&file, format!("\u{feff}{}\r\n", token.trim_end())).unwrap();
    let limit = |requests: u32| format!("user limit bob --requests {requests} --token-file {}", file.display());
    cluster.follow();
    assert!(cluster.refuses("bob", "user limit bob --requests 5").contains("user \"bob\" lacks the admin right"));
    save(&cluster.does("ann", "token create ann --name ci"));
    cluster.follow();
    cluster.does("bob", &limit(5));
    save("nokv_0");
    assert!(cluster.refuses("ann", &limit(6)).contains("check your identity"), "the token decides");

    // Who has the CA's certificate alone.
    save(&cluster.does("ann", "token create ann --name bare"));
    cluster.follow();
    let bare = TempDir::new().unwrap();
    std::fs::copy(Path::new(&cluster.certificates.directory()).join("ca.crt"), bare.path().join("ca.crt")).unwrap();
    let ask = |cluster: &Cluster, command: &str| {
        let words: Vec<&str> = command.split(' ').collect();
        let address = &cluster.node.as_ref().unwrap().address;
        let identity = ["--certs-dir", bare.path().to_str().unwrap(), "--token-file", file.to_str().unwrap()];
        run(&[&words[..], &["--addr", address, "--timeout", "5"], &identity].concat())
    };
    assert_eq!(ask(&cluster, "put a 1").0, 1, "a certificate is required");
    cluster.restart(&["--tls-client-auth", "optional"]);
    for (command, out) in [("put a 1", ""), ("get a", "1\n"), ("regions --json", "")] {
        let (code, got, err) = ask(&cluster, command);
        assert!(code == 0 && (out.is_empty() || got == out), "{command}: {got}{err}");
    }
    save("nokv_0");
    let (code, _, err) = ask(&cluster, "get a");
    assert!(code == 1 && err.starts_with("error: authentication failed: present a"), "{err}");
}

/// One PUT over HTTP in the name of a token's user, or in the gateway's own: the status, and what is said.
fn put_over_http(address: &str, token: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    let shown = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let head =
        format!("PUT /kv/a HTTP/1.1\r\nHost: localhost\r\n{shown}Connection: close\r\nContent-Length: 1\r\n\r\n1");
    stream.write_all(head.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    (answer[9..12].parse().unwrap(), answer)
}

#[test]
fn a_gateway_without_rights_asks_in_the_name_of_its_callers() {
    let mut cluster = Cluster::start();
    cluster.does("ann", "user create ann --role root");
    cluster.does("ann", "user create bob");
    cluster.follow();
    cluster.does("ann", "auth enable");
    let token = cluster.does("ann", "token create ann --name ci");
    let bobs = cluster.does("ann", "token create bob --name shop");
    cluster.follow();
    cluster.restart(&["--tls-client-auth", "optional"]);
    // It has the CA's certificate and a token that stands for nobody.
    let bare = TempDir::new().unwrap();
    std::fs::copy(Path::new(&cluster.certificates.directory()).join("ca.crt"), bare.path().join("ca.crt")).unwrap();
    let nobody = bare.path().join("token");
    std::fs::write(&nobody, "nokv_0").unwrap();
    let address = &cluster.node.as_ref().unwrap().address;
    let identity = ["--certs-dir", bare.path().to_str().unwrap(), "--token-file", nobody.to_str().unwrap()];
    let gateway = Gateway::spawn(Gateway::command(address, &identity).args(["--timeout", "5"]));
    let answers = [token.trim_end(), "", "nokv_0", bobs.trim_end()].map(|token| put_over_http(&gateway.address, token));
    let statuses = answers.each_ref().map(|(status, _)| *status);
    assert!(statuses[0] == 204 && statuses[1] >= 400 && statuses[2] >= 400 && statuses[3] == 403, "{answers:?}");
}

#[test]
fn what_was_exported_is_taken_over_at_once() {
    let cluster = Cluster::start();
    cluster.does("ann", "user create ann --role root");
    let file = cluster.data.path().join("many.json");
    // As an editor under Windows saves it; ann is not in it, and stays.
    let role = |n: u32| format!(r#"{{ "name": "r{n}", "grants": [{{ "operation": "read", "prefix": "u{n}/" }}] }}"#);
    let user = |n: u32| format!(r#"{{ "name": "u{n}", "roles": ["r{n}"] }}"#);
    let all = |one: &dyn Fn(u32) -> String| (0..500).map(one).collect::<Vec<_>>().join(",\r\n");
    let text = format!("\u{feff}{{ \"roles\": [{}],\r\n\r\n\"users\": [{}] }}\r\n", all(&role), all(&user));
    std::fs::write(&file, text).unwrap();
    let import = format!("auth import {}", file.display());
    assert_eq!(cluster.does("ann", &import), "imported roles: 500, users: 500, tokens: 0\n");
    cluster.does("ann", "auth check u499 read u499/1");
    assert!(cluster.does("ann", "auth status").contains("roles: 500, users: 501, tokens: 0"));
    let exported = cluster.does("ann", "auth export");
    std::fs::write(&file, exported).unwrap();
    cluster.does("ann", &import);
    // All or nothing.
    std::fs::write(&file, r#"{ "users": [{ "name": "new" }, { "name": "eve", "roles": ["nix"] }] }"#).unwrap();
    assert!(cluster.refuses("ann", &import).contains("eve has the role nix, which does not exist"));
    assert!(!cluster.does("ann", "user list").contains("new"));
}
