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
        let certificates = Certificates::new();
        certificates.cert(&["create-client", "bob"]);
        let site = Self { cluster: Cluster::start(&["--certs-dir", &certificates.directory()]), certificates };
        for command in ["user create ann --role root", "role create copy", "role grant copy readwrite --all"] {
            site.change(command);
        }
        site.change("user create bob --role copy");
        site.change("auth enable");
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

    refuses(&link("start"), "needs the right `admin`");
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
