//! Accounts of the gateway are users of the cluster: each reaches its own buckets, and the cluster's nodes refuse it
//! all others, whatever it asks the gateway for.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use nokv_client::PlacementLink;
use nokv_proto::gateway::accounts_client::AccountsClient;
use nokv_proto::gateway::kv_client::KvClient;
use nokv_proto::gateway::{CreateAccountRequest, PutKeyRequest};
use nokv_transport::Channel;
use nokv_transport::tls::Tls;
use serde_json::json;
use tonic::Code;

use super::Cluster;
use crate::harness::{Answer, Gateway, PATIENCE};

/// Permissions are on, and the gateway is an administrator's.
fn guarded() -> (Cluster, Gateway) {
    guard(Cluster::start())
}

fn guard(cluster: Cluster) -> (Cluster, Gateway) {
    cluster.does("ann", "user create ann --role root");
    cluster.follow();
    cluster.does("ann", "auth enable");
    cluster.follow();
    let gateway = gateway_of(&cluster, "ann");
    (cluster, gateway)
}

fn gateway_of(cluster: &Cluster, user: &str) -> Gateway {
    let identity = ["--redis", "127.0.0.1:0", "--certs-dir", &cluster.certificates.directory(), "--user", user];
    Gateway::with(&cluster.node.as_ref().unwrap().address, &identity)
}

/// Makes an account, and returns the header that shows its token.
fn account(gateway: &Gateway, name: &str) -> String {
    let made = gateway.ask("PUT", &format!("/accounts/{name}"), &[], "");
    assert_eq!((made.status, &made.json()["protected"]), (201, &json!(true)), "{made:?}");
    format!("Authorization: Bearer {}", made.json()["token"].as_str().unwrap())
}

#[test]
fn an_account_reaches_its_own_buckets_and_no_others() {
    let (cluster, gateway) = guarded();
    let [shop, bank] = ["shop", "bank"].map(|name| account(&gateway, name));
    let ask = |token: &String, method: &str, path: &str| {
        gateway.ask(method, path, &[token], if path.contains("/kv/") { "1" } else { "" })
    };
    let statuses = |answers: Vec<Answer>| answers.iter().map(|answer| answer.status).collect::<Vec<_>>();

    let own = ["/accounts/bank/buckets/carts", "/accounts/bank/buckets/carts/kv/a"];
    assert_eq!(statuses(own.map(|path| ask(&bank, "PUT", path)).into()), [201, 204]);
    let once = gateway.ask("PUT", own[1], &[&bank, "Idempotency-Key: 7"], "2");
    assert_eq!((once.status, ask(&bank, "GET", own[1]).body), (204, b"2".to_vec()), "{once:?}");
    assert_eq!(ask(&bank, "GET", "/accounts/bank/buckets").json(), json!({"buckets": ["carts"]}));
    assert_eq!(ask(&bank, "GET", "/accounts/bank/buckets/none").status, 404, "that is no secret of anybody's");

    for (method, path) in [
        ("GET", own[1]),
        ("PUT", own[1]),
        ("GET", own[0]),
        ("DELETE", own[0]),
        ("PUT", "/accounts/bank/buckets/new"),
        ("GET", "/accounts/bank/buckets"),
        ("GET", "/kv/plain"),
        ("PUT", "/kv/plain"),
        ("PUT", "/accounts/third"),
        ("PUT", "/accounts/bank"),
        ("DELETE", "/accounts/bank"),
        ("DELETE", "/accounts/shop"),
    ] {
        let refused = ask(&shop, method, path);
        assert_eq!(
            (refused.status, &refused.json()["type"]),
            (403, &json!("forbidden")),
            "{method} {path}: {refused:?}"
        );
    }
    assert_eq!(ask(&bank, "GET", own[1]).body, b"2");

    // It is removed with its user, once it is empty.
    assert_eq!(gateway.ask("PUT", "/accounts/bank", &[], "").json()["token"], json!(null), "a token is shown once");
    cluster.does("ann", "user create bob");
    cluster.does("ann", "role create app");
    cluster.does("ann", "user grant bob app");
    let from_before = gateway.ask("PUT", "/accounts/bob", &[], "").json();
    assert!(from_before["detail"].as_str().unwrap().contains("already existed"), "{from_before}");
    assert_eq!(gateway.ask("DELETE", "/accounts/bank", &[], "").json()["type"], "in_use");
    assert_eq!(ask(&bank, "DELETE", own[0]).status, 204);
    // Who may write every key, but not remove users, changes nothing.
    cluster.does("ann", "role grant app readwrite --all");
    let bob = format!("Authorization: Bearer {}", cluster.does("ann", "token create bob").trim());
    cluster.follow();
    assert_eq!(ask(&bob, "DELETE", "/accounts/bank").status, 403);
    assert_eq!(gateway.ask("PUT", "/accounts/bank", &[], "").status, 200);
    assert_eq!(gateway.ask("DELETE", "/accounts/bank", &[], "").status, 204);
    assert!(!cluster.does("ann", "user list").contains("bank") && !cluster.does("ann", "role list").contains("bank"));
    cluster.follow();
    assert!([401, 403].contains(&ask(&bank, "GET", own[1]).status));
    assert_eq!(gateway.ask("DELETE", "/accounts/bank", &[], "").status, 404);
}

#[test]
fn an_account_from_before_permissions_keeps_its_buckets() {
    let cluster = Cluster::start();
    let gateway = gateway_of(&cluster, "ann");
    let key = "/accounts/shop/buckets/carts/kv/alice";
    assert_eq!(gateway.ask("PUT", "/accounts/shop/buckets/carts", &[], "").status, 201);
    assert_eq!(gateway.ask("PUT", key, &[], "2 apples").status, 204);
    let made = gateway.ask("PUT", "/accounts/shop", &[], "").json();
    assert!(made["protected"] == false && made["detail"].as_str().unwrap().contains("nokv auth enable"), "{made}");
    cluster.does("ann", "user create ann --role root");
    cluster.follow();
    cluster.does("ann", "auth enable");
    cluster.follow();
    let token = format!("Authorization: Bearer {}", made["token"].as_str().unwrap());
    assert_eq!(gateway.ask("GET", key, &[&token], "").body, b"2 apples");
    assert_eq!(gateway.ask("GET", "/accounts/other/buckets", &[&token], "").status, 403);
}

/// A channel to the cluster's node, as a user with a certificate has it, or one with a token.
async fn channel(cluster: &Cluster, user: &str, token: Option<&str>) -> Channel {
    let tls = Tls::load(cluster.certificates.of_user(user)).unwrap();
    let tls = tls.with_token(token.map(|token| token.parse().unwrap()));
    let address = cluster.node.as_ref().unwrap().address.clone();
    PlacementLink::new([address]).with_tls(Some(tls)).leader().await.unwrap().channel()
}

#[test]
fn a_node_asks_in_the_name_of_whoever_calls_it() {
    let cluster = Cluster::start();
    cluster.add_users();
    cluster.enable();
    let token = cluster.does("ann", "token create bob");
    cluster.follow();
    let put = |key: &'static str| PutKeyRequest { key: key.into(), value: "1".into(), ..PutKeyRequest::default() };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let bobs = [channel(&cluster, "bob", None).await, channel(&cluster, "ann", Some(token.trim_end())).await];
        for channel in bobs {
            let mut kv = KvClient::new(channel.clone());
            kv.put_key(put("a1")).await.unwrap();
            let refused = kv.put_key(put("b1")).await.unwrap_err();
            assert!(refused.code() == Code::PermissionDenied && refused.message().contains("bob"), "{refused}");
            let mut accounts = AccountsClient::new(channel);
            let refused =
                accounts.create_account(CreateAccountRequest { account: "bob".to_owned() }).await.unwrap_err();
            assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
        }
        let anns = channel(&cluster, "ann", None).await;
        KvClient::new(anns.clone()).put_key(put("b1")).await.unwrap();
        let made = AccountsClient::new(anns).create_account(CreateAccountRequest { account: "shop".to_owned() }).await;
        assert!(made.unwrap().into_inner().protected);
    });
    assert_eq!(cluster.does("ann", "get b1"), "1\n");
}

#[test]
fn who_has_not_logged_in_hears_that_they_have_to() {
    let (cluster, gateway) = guarded();
    let shop = account(&gateway, "shop").split_off("Authorization: Bearer ".len());
    let gateway = gateway_of(&cluster, "bob");
    let replies = redis(&gateway, &["GET a", "SET a 1", "WATCH a", "DBSIZE", &format!("AUTH {shop}"), "SET a 1"]);
    let unknown = "-NOAUTH Authentication required.";
    assert_eq!(replies, [unknown, unknown, unknown, unknown, "+OK", "+OK"], "bob may do nothing");
}

#[test]
fn a_users_tokens_have_one_share() {
    let (cluster, gateway) = guard(Cluster::with_default_poll());
    let first = account(&gateway, "shop").split_off("Authorization: Bearer ".len());
    let second = cluster.does("ann", "token create shop");
    let bank = account(&gateway, "bank").split_off("Authorization: Bearer ".len());
    cluster.follow();
    let directory = cluster.certificates.directory();
    let flags = ["--redis", "127.0.0.1:0", "--certs-dir", &directory, "--user", "ann", "--account-bytes", "1000"];
    let gateway = Gateway::with(&cluster.node.as_ref().unwrap().address, &flags);
    let long = format!("SET a {}", "x".repeat(60_000));
    assert_eq!(redis(&gateway, &[&format!("AUTH {first}"), &long]), ["+OK", "+OK"]);
    let replies = redis(&gateway, &[&format!("AUTH {}", second.trim_end()), "GET b"]);
    assert!(replies[0] == "+OK" && replies[1].starts_with("-THROTTLED"), "{replies:?}");
    assert_eq!(redis(&gateway, &[&format!("AUTH {bank}"), "GET b"]), ["+OK", "$-1"]);
}

/// The replies to commands on one connection; of a string, its text.
fn redis(gateway: &Gateway, commands: &[&str]) -> Vec<String> {
    let mut stream = BufReader::new(TcpStream::connect(&gateway.redis).unwrap());
    stream.get_ref().set_read_timeout(Some(PATIENCE)).unwrap();
    let line = |stream: &mut BufReader<TcpStream>| {
        let mut line = String::new();
        stream.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    };
    let mut ask = |command: &&str| {
        stream.get_mut().write_all(format!("{command}\r\n").as_bytes()).unwrap();
        let reply = line(&mut stream);
        if reply.starts_with('$') && reply != "$-1" { line(&mut stream) } else { reply }
    };
    commands.iter().map(&mut ask).collect()
}

#[test]
fn a_token_selects_the_databases_of_its_account() {
    let (cluster, gateway) = guard(Cluster::with_default_poll());
    let [shop, bank] = ["shop", "bank"].map(|name| account(&gateway, name).split_off("Authorization: Bearer ".len()));
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.";
    let as_shop = format!("AUTH {shop}");
    let replies = redis(&gateway, &[&as_shop, "SET a shops", "GET a", "SELECT 5", "SET a fifth", "GET a"]);
    assert_eq!(replies, ["+OK", "+OK", "shops", "+OK", "+OK", "fifth"]);
    let named = [&format!("AUTH shop {shop}")[..], "GET a", &format!("AUTH default {bank}"), "GET a"];
    assert_eq!(redis(&gateway, &named), ["+OK", "shops", "+OK", "$-1"]);
    let foreign = [&format!("AUTH shop {bank}")[..], "AUTH nokv_0", "AUTH shop anything", "AUTH default anything"];
    assert_eq!(redis(&gateway, &foreign), [wrong; 4]);
    let token = cluster.does("ann", "token create ann");
    cluster.follow();
    assert_eq!(redis(&gateway, &[&format!("AUTH shop {}", token.trim_end()), "GET a"]), ["+OK", "shops"]);

    // What has keys is not removed; and an account that is gone is nobody's.
    assert_eq!(gateway.ask("DELETE", "/accounts/shop", &[], "").json()["type"], "in_use");
    assert_eq!(redis(&gateway, &[&as_shop, "FLUSHALL"]), ["+OK", "+OK"]);
    assert_eq!(gateway.ask("DELETE", "/accounts/shop", &[], "").status, 204);
    cluster.follow();
    assert_eq!(redis(&gateway, &[&as_shop]), [wrong]);
}

#[test]
fn the_tokens_of_a_deleted_account_do_not_reach_the_next_one_of_its_name() {
    let (cluster, gateway) = guarded();
    let old = account(&gateway, "shop");
    for command in ["role create app", "user grant shop app", "user create ci --role account:shop"] {
        cluster.does("ann", command);
    }
    let ci = format!("Authorization: Bearer {}", cluster.does("ann", "token create ci").trim());
    assert_eq!(gateway.ask("DELETE", "/accounts/shop", &[], "").status, 204);
    assert_eq!(gateway.ask("PUT", "/accounts/shop", &[], "").status, 201);
    let new = format!("Authorization: Bearer {}", cluster.does("ann", "token create shop").trim());
    cluster.follow();
    let list = |token: &str| gateway.ask("GET", "/accounts/shop/buckets", &[token], "").status;
    assert_eq!([list(&new), list(&ci)], [200, 403]);
    assert!([401, 403].contains(&list(&old)));
}

#[test]
fn a_user_without_an_account_keeps_its_databases_when_it_creates_a_bucket() {
    let (cluster, gateway) = guarded();
    for command in ["role create app", "role grant app readwrite --all", "user create app --role app"] {
        cluster.does("ann", command);
    }
    let token = cluster.does("ann", "token create app").trim().to_owned();
    cluster.follow();
    let (auth, header) = (format!("AUTH {token}"), format!("Authorization: Bearer {token}"));
    let put = |path| gateway.ask("PUT", path, &[&header], "").status;
    assert_eq!(redis(&gateway, &[&auth, "SET a 1"]), ["+OK", "+OK"]);
    assert_eq!([put("/accounts/app/buckets/files"), put("/accounts/default/buckets/files")], [201, 400]);
    assert_eq!(redis(&gateway, &[&auth, "GET a"]), ["+OK", "1"]);

    assert_eq!(put("/accounts/other"), 403);
    assert_eq!(gateway.ask("DELETE", "/accounts/other", &[], "").status, 404, "a refused creation leaves nothing");
}
