//! Grants on spaces and buckets by name: the grantee can use them, and reaches nothing else.
//! A grant ends with its space, whatever becomes of the name and the id.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_client::failpoints::TRUST_ID_COUNTER;
use nokv_client::{ErrorCode, Isolation, ScanRange};
use nokv_engine::failpoint;
use nokv_spaces::{AccountId, Directory};
use rand::prelude::*;
use serde_json::{Value, json};

use super::Cluster;
use crate::harness::{Gateway, until};

fn guarded(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start();
    if !flags.is_empty() {
        cluster.restart(flags);
    }
    cluster.add_users();
    cluster.enable();
    cluster
}

impl Cluster {
    /// Runs commands, which are separated by commas, as the administrator.
    #[track_caller]
    fn prepare(&self, commands: &str) {
        commands.split(", ").for_each(|command| drop(self.does("ann", command)));
        self.follow();
    }
}

#[tokio::test]
async fn a_space_is_granted_used_shown_and_revoked_by_name() {
    let cluster = guarded(&[]);
    cluster.prepare("space create s --shard-by hash --shards 2, space create raw, put --space raw k secret");
    assert!(cluster.refuses("bob", "get --space s k").contains("--space NAME"));
    assert!(cluster.refuses("ann", "role grant app read --space none").contains("space none not found"));
    for wrong in ["read --space raw", "read --space s --prefix a", "read --bucket s", "monitor --space-name s"] {
        assert_eq!(cluster.ask("ann", &format!("role grant app {wrong}")).0, 2, "{wrong}");
    }
    // An administrator needs no permission on keys for it.
    cluster.prepare("role grant app admin");
    cluster.does("bob", "role grant app readwrite --space s");
    cluster.prepare("role revoke app admin, role grant app readwrite --space s");
    let listed = cluster.does("ann", "role list");
    assert!(listed.matches("  space s\n").count() == 1 && !listed.contains("hex:"), "{listed}");
    assert_eq!(cluster.does("ann", "auth check bob write --space s"), "allowed by role app: space s\n");
    assert!(cluster.refuses("ann", "auth check bob read --space raw").starts_with("denied"));

    cluster.does("bob", "put --space s k apple --ttl 3600");
    for read in ["get --space s k", "scan --space s", "changes --space s --from 1m --no-follow"] {
        assert!(cluster.does("bob", read).contains("apple"), "{read}");
    }
    // Bob may not list snapshots, so he cannot know that none has this name.
    assert!(cluster.refuses("bob", "get --space s k --at 1m30s").contains("for an age, write 90s"));
    let client = cluster.client("bob").with_isolation(Isolation::Serializable);
    let space = client.space("s").await.unwrap();
    space.put_with_ttl("brief", "1", Duration::from_millis(1)).await.unwrap();
    until("it has expired", || !cluster.does("bob", "scan --space s").contains("brief"));
    let mut transaction = client.begin().await.unwrap();
    let value = transaction.space(&space).get("k").await.unwrap().unwrap();
    transaction.space(&space).put("copy", value).unwrap();
    transaction.commit().await.unwrap();
    for denied in ["get --space raw k", "space list", "space create new", "space drop s --yes"] {
        assert!(cluster.refuses("bob", denied).contains("permission denied"), "{denied}");
    }

    cluster.prepare("space drop s --yes, space create s, role grant app read --space-name raw");
    assert!(cluster.refuses("bob", "put --space s k v").contains("permission denied"));
    until("it is marked", || cluster.does("ann", "role list").contains("space s (dropped)"));
    cluster.prepare("role revoke app readwrite --space s");
    let named = json!([{ "operation": "read", "space": "raw", "dropped": false }]);
    until("one is left", || {
        serde_json::from_str::<Value>(&cluster.does("ann", "role list --json")).unwrap()[0]["named"] == named
    });
    assert_eq!(cluster.does("bob", "get --space raw k"), "secret\n");
}

#[test]
fn a_bucket_is_used_with_its_shards_and_indexes_and_its_neighbour_is_not() {
    let cluster = guarded(&[]);
    let identity = ["--certs-dir", &cluster.certificates.directory(), "--user", "ann"];
    let gateway = Gateway::with(&cluster.node.as_ref().unwrap().address, &identity);
    let (json, path) = ("Content-Type: application/json", |rest: &str| format!("/accounts/shop/buckets{rest}"));
    let options = r#"{"shard_by":"hash","shards":2,"indexes":[{"name":"n","path":"/n","unique":true}]}"#;
    for bucket in ["/carts", "/carts-2"] {
        assert_eq!(gateway.ask("PUT", &path(bucket), &[json], options).status, 201);
    }
    cluster.prepare("role grant app readwrite --bucket shop/carts");
    assert!(cluster.does("ann", "role list").contains("  bucket shop/carts\n"));
    let token = format!("Authorization: Bearer {}", cluster.does("ann", "token create bob").trim_end());
    for (method, rest, body, status, part) in [
        ("PUT", "/carts/kv/alice?ttl=3600", r#"{"n":1}"#, 204, ""),
        ("PUT", "/carts/kv/other", r#"{"n":1}"#, 409, "taken"),
        ("GET", "/carts/kv?index=n&equals=1", "", 200, "alice"),
        ("GET", "/carts/kv?reverse=true", "", 200, "alice"),
        ("GET", "/carts/export", "", 200, ""),
        ("GET", "/carts", "", 200, "hash"),
        ("DELETE", "/carts/kv/alice", "", 204, ""),
        ("GET", "/carts-2/kv/alice", "", 403, "--bucket ACCOUNT/BUCKET"),
        ("GET", "", "", 403, ""),
        ("PUT", "/carts", r#"{"indexes":[]}"#, 403, ""),
        ("DELETE", "/carts", "", 403, ""),
    ] {
        let answer = gateway.ask(method, &path(rest), &[&token, json], body);
        let text = String::from_utf8_lossy(&answer.body);
        assert!(answer.status == status && text.contains(part), "{method} {rest}: {} {text}", answer.status);
    }
    // The stored responses are those of the whole account.
    let repeated = gateway.ask("PUT", &path("/carts/kv/a"), &[&token, "Idempotency-Key: 1"], "1");
    assert!(repeated.status == 403 && repeated.text().contains("whole account"), "{}", repeated.text());
}

#[tokio::test]
async fn a_grant_does_not_meet_the_ids_of_another_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let [old, new] = [(); 2].map(|()| guarded(&["--backup-location", &format!("file://{}", folder.path().display())]));
    // Both counters begin alike.
    for cluster in [&old, &new] {
        cluster.client("ann").put(Directory::last_id_key(AccountId::NONE), vec![0; 4]).await.unwrap();
    }
    old.prepare("space create payroll, put --space payroll k v");
    old.prepare("role grant app read --space payroll, backup create");
    new.prepare("space create public, role create own, role grant own read --space public");
    let file = new.data.path().join("roles.json");
    std::fs::write(&file, new.does("ann", "auth export")).unwrap();
    let import = format!("auth import {} --yes", file.display());
    assert!(old.refuses("ann", &import).contains("on space public would apply to space payroll"));
    new.prepare(&import);

    new.client("ann").delete_range(ScanRange::new(b"\xffNK", b"\xffNL")).await.unwrap();
    assert!(new.refuses("ann", "restore --yes").contains("has a grant on space public"));
    new.prepare("role revoke own read --space public, restore --yes, restore --space payroll --as copy");
    assert_eq!(new.does("bob", "get --space payroll k"), "v\n");
    assert!(new.refuses("bob", "get --space copy k").contains("permission denied"));
}

/// The first step after which the nodes allow `bob` something else than the model does.
async fn divergence(seed: u64) -> Option<String> {
    const PERMISSIONS: [&str; 2] = ["read", "write"];
    let (cluster, mut random) = (guarded(&[]), StdRng::seed_from_u64(seed));
    let [ann, bob] = ["ann", "bob"].map(|user| cluster.client(user).with_reserved_keys());
    let mut model: BTreeMap<&str, [bool; 2]> = BTreeMap::new();
    for step in 0..60 {
        let name = ["s", "s0", "t"][random.random_range(0..3)];
        let space = ann.space(name).await.unwrap().layout().space;
        let granted = model.entry(name).or_default();
        match random.random_range(0..6_usize) {
            choice @ ..4 => {
                granted[choice % 2] ^= true;
                let verb = if granted[choice % 2] { "grant" } else { "revoke" };
                cluster.prepare(&format!("role {verb} app {} --space {name}", PERMISSIONS[choice % 2]));
            }
            4 => assert!(ann.drop_space(name).await.unwrap() && model.remove(name).is_some()),
            // As after a failover: the roles have arrived, but this space and the later ones have not.
            _ => {
                for name in Vec::from_iter(model.keys().copied()) {
                    if ann.space(name).await.unwrap().layout().space >= space {
                        ann.delete(Directory::SPACES.key(name)).await.unwrap();
                        model.remove(name);
                    }
                }
                let counter = (space.id.0 - 1).to_be_bytes().to_vec();
                ann.put(Directory::last_id_key(AccountId::NONE), counter).await.unwrap();
            }
        }
        for (name, granted) in &model {
            let key = ann.space(name).await.unwrap().layout().space.key(b"k");
            let errors = [
                bob.get(&key).await.err(),
                bob.delete(&key).await.err(),
                bob.delete(Directory::SPACES.key(name)).await.err(),
            ];
            assert!(errors.iter().flatten().all(|it| it.code() == ErrorCode::PermissionDenied), "{errors:?}");
            let allowed = errors.map(|error| error.is_none());
            if allowed != [granted[0], granted[1], false] || (granted.contains(&true) && bob.space(name).await.is_err())
            {
                return Some(format!("step {step}: {name} allows {allowed:?}, granted {granted:?}"));
            }
        }
    }
    None
}

#[tokio::test]
async fn grants_agree_with_a_model_unless_a_lost_id_is_reused() {
    assert_eq!(divergence(1).await, None);
    failpoint::set(Some(TRUST_ID_COUNTER));
    let found = divergence(1).await;
    failpoint::set(None);
    assert!(found.is_some());
}

#[test]
fn a_monitor_sees_leaders_and_names_unless_keys_are_redacted() {
    let mut cluster = guarded(&[]);
    cluster.prepare("role grant app monitor, space create orders --shard-by hash --shards 2");
    let shows = |cluster: &Cluster, user, part: &str| {
        until("the bound is shown", || {
            let (code, out, err) = cluster.ask(user, "regions");
            (code == 0 && out.contains(part)).then_some(()).ok_or(out + &err)
        });
    };
    shows(&cluster, "bob", "(start of space orders)");
    cluster.restart(&["--redact-keys", "on"]);
    shows(&cluster, "ann", "(end of space orders)");
    assert!(!cluster.does("bob", "regions").contains("orders"));
}
