//! Two clusters with certificate authorities and users of their own.
//! The replicator has a certificate on one side and a token on the other, and just the rights that the manual names.

use super::clusters::{Cluster, does, json, refuses, spawn};
use crate::harness::{Certificates, until};

struct Secured {
    cluster: Cluster,
    certificates: Certificates,
}

impl Secured {
    /// `ann` is the administrator. `bob` has the role `copy`, which may read and write all keys.
    fn start() -> Self {
        let site = Self::without_access_control();
        site.change("auth enable");
        site
    }

    fn without_access_control() -> Self {
        let certificates = Certificates::new();
        certificates.cert(&["create-client", "bob"]);
        let site = Self { cluster: Cluster::start(&["--certs-dir", &certificates.directory()]), certificates };
        for command in ["user create ann --role root", "role create copy", "role grant copy readwrite --all"] {
            site.change(command);
        }
        site.change("user create bob --role copy");
        site
    }

    fn command(&self, user: &str, command: &str) -> String {
        self.cluster.command(&format!("{command} --certs-dir {} --user {user}", self.certificates.directory()))
    }

    /// Changes users or roles, and waits until the node knows.
    fn change(&self, command: &str) -> String {
        let out = does(&self.command("ann", command));
        until("the node has the table", || {
            let status = json(&self.command("ann", "auth status"));
            if status["nodes"][0]["revision"] == status["revision"] { Ok(()) } else { Err(status) }
        });
        out
    }
}

#[test]
fn each_side_has_its_own_certificates_and_rights() {
    let (east, west) = (Secured::start(), Secured::start());
    let token = west.certificates.path().with_file_name("token");
    std::fs::write(&token, west.change("token create bob")).unwrap();
    let (address, directory) = (&west.cluster.node.address, west.certificates.directory());
    let peer = format!("--peer-addr {address} --peer-certs-dir {directory} --peer-user bob");
    let link = |command: &str| east.command("bob", &format!("replication {command} {peer}"));
    does(&east.command("ann", "put k v"));

    refuses(&link("start"), "needs the permissions `admin`");
    east.change("role grant copy admin");
    refuses(&link("start"), &format!("cluster {address}: "));
    west.change("role grant copy admin");
    let replicator = spawn(&link(&format!("start --peer-token-file {}", token.display())));
    replicator.prints("streaming:");
    assert_eq!(does(&west.command("ann", "get k")), "v\n");
    does(&link("switchover"));
    does(&west.command("ann", "put k w"));
    refuses(&east.command("ann", "put k x"), "standby");
}

#[test]
fn a_grant_by_name_survives_a_failover_and_the_standbys_own_does_not() {
    let (east, west) = (Secured::start(), Secured::start());
    for command in ["space create first", "space create second", "put --space second k v", "role create reader"] {
        east.change(command);
    }
    for command in ["role grant reader read --space second", "user grant bob reader", "user revoke bob copy"] {
        east.change(command);
    }
    for command in ["space create own", "role create local", "role grant local read --space own"] {
        west.change(command);
    }
    let (address, directory) = (&west.cluster.node.address, west.certificates.directory());
    let id = &west.cluster.node.until_healthy(&["--certs-dir", &directory, "--user", "ann"])["cluster_id"];
    let peer = format!("--peer-addr {address} --peer-certs-dir {directory} --peer-user ann --confirm-cluster {id}");
    spawn(&east.command("ann", &format!("replication start --overwrite {peer}"))).prints("streaming:");
    drop(east);
    west.change("replication promote --accept-loss");
    assert_eq!(does(&west.command("bob", "get --space second k")), "v\n");
    refuses(&west.command("bob", "get --space first k"), "permission denied");
    assert!(!west.change("role list").contains("local"));
}

#[test]
fn an_id_that_has_a_grant_is_not_given_out() {
    let site = Secured::start();
    site.change("role create lost");
    for prefix in ["ff4e4b0100000001", "78000001"] {
        site.change(&format!("role grant lost read --prefix hex:{prefix}"));
    }
    does(&site.command("bob", "space create new"));
    does(&site.command("bob", "put --space new k secret"));
    assert!(!does(&site.command("bob", "scan --prefix hex:ff4e4b0100000001 --json")).contains("ff4e4b01"));
    assert_eq!(json(&site.command("ann", "keyspace create new"))["id"], 2);
}

#[test]
fn users_revocations_and_keyspaces_reach_the_standby_and_a_rejoin_drops_lost_ones() {
    let (east, west, plain) = (Secured::start(), Secured::without_access_control(), Cluster::start(&[]));
    let start = format!("replication start --no-run --peer-addr {}", plain.node.address);
    refuses(&east.command("ann", &start), "has access control");
    assert_eq!(plain.status()["role"], "none");
    drop(plain);

    let (address, directory) = (&west.cluster.node.address, west.certificates.directory());
    let peer = format!("--peer-addr {address} --peer-certs-dir {directory} --peer-user ann");
    let link = |command: &str| east.command("ann", &format!("replication {command} {peer}"));
    let token = east.certificates.path().with_file_name("token");
    std::fs::write(&token, east.change("token create bob --name app")).unwrap();
    let read = west.command("bob", &format!("get k --token-file {}", token.display()));
    does(&east.command("ann", "put k v"));
    let replicator = spawn(&link("start"));
    replicator.prints("streaming:");
    refuses(&west.command("bob", "user list"), "permission denied");
    assert_eq!(does(&read), "v\n");

    let created = does(&east.command("ann", "keyspace create payroll"));
    does(&east.command("ann", "put k w"));
    until("the standby has the write", || Some(does(&read)).filter(|value| value == "w\n").ok_or("not yet"));
    assert!(does(&west.command("ann", "keyspace list")).contains("payroll"));
    assert_eq!(does(&west.command("ann", "keyspace create payroll")), created);
    east.change("token revoke app");
    does(&link("switchover"));
    refuses(&read, "token");

    drop(replicator);
    let state = |site: &Secured| ["auth export", "keyspace list"].map(|command| does(&site.command("ann", command)));
    let shared = state(&west);
    west.change("user create lost --role copy");
    west.change("keyspace create lost");
    does(&east.command("ann", "replication promote --accept-loss"));
    does(&link("rejoin --accept-loss --no-save"));
    spawn(&link("run")).prints("streaming:");
    assert_eq!([state(&east), state(&west)], [shared.clone(), shared]);
}

#[test]
fn a_start_that_the_primary_denies_leaves_the_other_cluster_alone() {
    let (east, west) = (Secured::start(), Cluster::start(&[]));
    does(&east.command("ann", "put k theirs"));
    does(&west.command("put k own"));
    east.change("role revoke copy readwrite --all");
    for right in ["monitor", "admin"] {
        east.change(&format!("role grant copy {right}"));
        let start = format!("replication start --overwrite --no-run --peer-addr {}", west.node.address);
        refuses(&east.command("bob", &start), "permission denied");
        assert_eq!((does(&west.command("get k")), &west.status()["role"]), ("own\n".to_owned(), &"none".into()));
    }
}

#[tokio::test]
async fn raw_keys_of_an_overwritten_cluster_do_not_pass_to_another_keyspace() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    does(&east.command("put k v"));
    does(&east.command("keyspace create payroll"));
    does(&west.command("keyspace create sandbox"));
    west.client.raw_put("r\0\0\x01k", "v").await.unwrap();
    refuses(&east.with(&west, "start --overwrite --no-run"), "keyspace \"sandbox\"");
    west.client.raw_delete("r\0\0\x01k").await.unwrap();
    does(&east.with(&west, "start --overwrite --no-run"));
}
