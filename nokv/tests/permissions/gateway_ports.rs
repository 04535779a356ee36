//! The gateway's own ports: they speak TLS, and each caller is the user that a certificate or a token names, over HTTP
//! and over the Redis protocol, before a gateway of its own and within a node.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::time::Duration;

use nokv_transport::tls::{CertFiles, Protocol, Tls, dial};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Cluster;
use crate::harness::{Gateway, PATIENCE, request, until};

const REDIS_ENDS: &str = "QUIT\r\n";

/// What comes back for `text` until the other end closes the connection.
fn talk(tls: Option<&Tls>, address: &str, text: &str) -> String {
    let talk = async {
        let mut stream = dial(tls, address, Protocol::Http1, || TcpStream::connect(address)).await.unwrap();
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        // Who is turned away may find the connection reset behind the words.
        let _ = timeout(Duration::from_secs(60), stream.read_to_end(&mut answer)).await.unwrap();
        String::from_utf8(answer).unwrap()
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(talk)
}

fn http(tls: Option<&Tls>, address: &str, request: &str, token: &str) -> String {
    let token = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let head = format!("{request} HTTP/1.1\r\nHost: gw.example.com\r\n{token}Connection: close\r\n");
    talk(tls, address, &format!("{head}Content-Length: 1\r\n\r\n1"))
}

fn status(answer: &str) -> u16 {
    answer.get(9..12).and_then(|status| status.parse().ok()).unwrap_or_else(|| panic!("{answer:?}"))
}

/// Who trusts the cluster's CA, and has no certificate.
fn nobody(directory: &Path) -> Tls {
    let none = CertFiles { ca: directory.join("ca.crt"), cert: "".into(), key: "".into(), crl: None };
    Tls::load(none).unwrap()
}

/// Permissions are on: ann may do everything, bob what begins with `a`, and shop is an account.
fn cluster_with_users(flags: &[&str]) -> (Cluster, String) {
    let mut cluster = Cluster::start();
    cluster.certificates.cert(&["create-gateway", "127.0.0.1"]);
    cluster.certificates.cert(&["create-client", "shop"]);
    if !flags.is_empty() {
        cluster.restart(flags);
    }
    cluster.add_users();
    cluster.does("ann", "role create gateways");
    cluster.does("ann", "user create gateway --role gateways");
    let token = cluster.does("ann", "token create ann").trim_end().to_owned();
    cluster.enable();
    (cluster, token)
}

#[test]
fn a_gateway_with_a_certificate_knows_its_callers() {
    let (cluster, anns_token) = cluster_with_users(&[]);
    cluster.does("ann", "role grant gateways readwrite --start hex:ff4e4b --end hex:ff4e4c");
    let certificates = &cluster.certificates;
    let flags = ["--redis", "127.0.0.1:0", "--certs-dir", &certificates.directory()];
    let gateway = Gateway::with(&cluster.node.as_ref().unwrap().address, &flags);
    let (web, redis) = (&gateway.address, &gateway.redis);
    let nobody = nobody(&certificates.path());
    let [ann, bob, shop] = ["ann", "bob", "shop"].map(|user| Tls::load(certificates.of_user(user)).unwrap());

    // Without TLS nobody gets a word in, and each protocol says so.
    assert!(http(None, web, "GET /kv/a", &anns_token).contains("requires TLS"));
    assert!(talk(None, redis, "*1\r\n$4\r\nPING\r\n").contains("TLS: connect with rediss://"));

    // Over it, everybody has to be known.
    assert_eq!(status(&http(Some(&nobody), web, "GET /kv/a", "")), 401);
    assert_eq!(status(&http(Some(&nobody), web, "GET /healthz", "")), 200);
    assert_eq!(status(&http(Some(&nobody), web, "GET /livez", "")), 200);
    until("it is ready", || status(&http(Some(&nobody), web, "GET /readyz", "")) == 200);
    assert_eq!(status(&http(Some(&nobody), web, "PUT /kv/b", &anns_token)), 204);
    let mistyped = format!("{}{}", &anns_token[..anns_token.len() - 1], u8::from(anns_token.ends_with('0')));
    assert!([401, 403].contains(&status(&http(Some(&nobody), web, "GET /kv/b", &mistyped))));
    let ping = format!("PING\r\nHELLO 3\r\nAUTH wrong\r\nAUTH {anns_token}\r\nPING\r\n{REDIS_ENDS}");
    let answers = talk(Some(&nobody), redis, &ping);
    let begins: Vec<&str> = answers.lines().map(|line| line.split(' ').next().unwrap()).collect();
    assert_eq!(begins, ["-NOAUTH", "-NOAUTH", "-WRONGPASS", "+OK", "+PONG", "+OK"], "{answers}");
    for (head, what) in [("*11\r\n", "multibulk"), ("*2\r\n$3\r\nGET\r\n$16385\r\n", "bulk")] {
        let answer = talk(Some(&nobody), redis, head);
        assert_eq!(answer, format!("-ERR Protocol error: unauthenticated {what} length\r\n"));
    }
    let large = "x".repeat(20_000);
    let echo = format!("AUTH {anns_token}\r\n*2\r\n$4\r\nECHO\r\n$20000\r\n{large}\r\n{REDIS_ENDS}");
    assert!(talk(Some(&nobody), redis, &echo).contains(&large));

    // A certificate is enough, once the gateway may ask for its users; never for who could change users.
    let refused = http(Some(&bob), web, "PUT /kv/a", "");
    assert!(
        [401, 403].contains(&status(&refused)) && refused.contains("nokv role grant ROLE impersonate"),
        "{refused}"
    );
    assert!(cluster.does("ann", "role grant gateways impersonate").contains("impersonate"));
    cluster.follow();
    assert_eq!(status(&http(Some(&bob), web, "PUT /kv/a", "")), 204);
    assert_eq!(status(&http(Some(&bob), web, "GET /kv/b", "")), 403);
    let once = "PUT /kv/a HTTP/1.1\r\nHost: a\r\nIdempotency-Key: 7\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    let refused = talk(Some(&bob), web, once);
    assert!(status(&refused) == 403 && refused.contains("use a bucket"), "{refused}");
    assert!(http(Some(&ann), web, "GET /kv/b", "").contains("never for administrators"));
    assert_eq!(status(&http(Some(&ann), web, "GET /kv/b", &anns_token)), 200);

    assert_eq!(status(&http(Some(&nobody), web, "PUT /accounts/shop", &anns_token)), 201);
    cluster.follow();
    let answers = talk(Some(&bob), redis, &format!("GET a\r\n{REDIS_ENDS}"));
    assert!(answers.starts_with("-NOPERM") && answers.contains("user \"bob\" may not read"), "{answers}");
    assert!(!answers.contains("xffNK"), "{answers}");
    let answers = talk(Some(&ann), redis, &format!("GET a\r\n{REDIS_ENDS}"));
    assert!(answers.starts_with("-NOPERM") && answers.contains("never for administrators"), "{answers}");
    let answers = talk(Some(&shop), redis, &format!("SET a 1\r\nINCR a\r\nCLIENT INFO\r\n{REDIS_ENDS}"));
    assert!(answers.starts_with("+OK\r\n:2\r\n") && answers.contains(" user=shop "), "{answers}");
}

#[test]
fn anonymous_feeds_and_waits_end_when_access_control_is_enabled() {
    let mut cluster = Cluster::start();
    cluster.restart(&["--http", "127.0.0.1:0", "--redis", "127.0.0.1:0"]);
    cluster.add_users();
    let node = cluster.node.as_ref().unwrap();
    let (web, redis) = (node.serves("http"), node.serves("redis"));
    let bucket = "/accounts/shop/buckets/orders";
    assert_eq!(request(&web, "PUT", bucket, &[], "").status, 201);
    let send = |address: &str, text: &str| {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(text.as_bytes()).unwrap();
        BufReader::new(stream).lines().map(Result::unwrap)
    };
    let mut feed = send(&web, &format!("GET {bucket}/changes HTTP/1.1\r\nHost: {web}\r\n\r\n"));
    assert_eq!(status(&feed.next().unwrap()), 200);
    let mut waiter = send(&redis, "BLPOP jobs 0\r\n");
    until("the wait", || talk(None, &redis, &format!("INFO clients\r\n{REDIS_ENDS}")).contains("blocked_clients:1"));

    cluster.enable();
    cluster.does("ann", "put k private --bucket shop/orders");
    let line = feed.find(|line| line.contains("private") || line.contains("\"status\"")).unwrap();
    assert!(line.contains("401"), "{line}");
    assert!(waiter.next().unwrap().starts_with("-NOAUTH"));
}

#[test]
fn a_nodes_own_gateway_knows_its_callers_as_soon_as_permissions_are_on() {
    let flags = ["--http", "127.0.0.1:0", "--redis", "127.0.0.1:0"];
    let (cluster, anns_token) = cluster_with_users(&flags);
    let node = cluster.node.as_ref().unwrap();
    let (web, redis) = (node.serves("http"), node.serves("redis"));
    let [ann, bob] = ["ann", "bob"].map(|user| Tls::load(cluster.certificates.of_user(user)).unwrap());
    let nobody = nobody(&cluster.certificates.path());

    assert_eq!(status(&http(None, &web, "GET /kv/a", &anns_token)), 403, "others could read the token");
    assert!(talk(None, &redis, &format!("SET a 1\r\n{REDIS_ENDS}")).starts_with("-NOAUTH"));
    assert_eq!(status(&http(Some(&nobody), &web, "GET /kv/a", "")), 401);
    assert_eq!(status(&http(Some(&ann), &web, "PUT /kv/b", "")), 204);
    assert_eq!(status(&http(Some(&bob), &web, "GET /kv/b", "")), 403);
    assert_eq!(status(&http(Some(&bob), &web, "PUT /kv/a", "")), 204);
    assert!(talk(Some(&ann), &redis, &format!("SET a 1\r\n{REDIS_ENDS}")).starts_with("+OK\r\n"));

    // Whoever reaches it is trusted where everybody may do everything, as before there were certificates.
    cluster.does("ann", "auth disable");
    cluster.follow();
    let plain = || talk(None, &web, "GET /kv/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    assert_eq!(status(&plain()), 200);
    assert!(talk(None, &redis, &format!("GET a\r\n{REDIS_ENDS}")).starts_with("$1\r\n1\r\n"));
}

#[test]
fn the_grantee_of_a_bucket_does_not_see_the_connections_of_its_account() {
    let flags = ["--http", "127.0.0.1:0", "--redis", "127.0.0.1:0"];
    let (cluster, _) = cluster_with_users(&flags);
    let node = cluster.node.as_ref().unwrap();
    let (web, redis) = (node.serves("http"), node.serves("redis"));
    let [ann, bob] = ["ann", "bob"].map(|user| Tls::load(cluster.certificates.of_user(user)).unwrap());
    let create = "PUT /accounts/shop/buckets/public HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    assert_eq!(status(&talk(Some(&ann), &web, create)), 201);
    cluster.does("ann", "role grant app read --bucket shop/public");
    let tokens = ["ann", "bob"].map(|user| cluster.does("ann", &format!("token create {user}")));
    cluster.follow();
    let list = |token: &str| {
        talk(Some(&bob), &redis, &format!("AUTH shop {}\r\nCLIENT LIST\r\n{REDIS_ENDS}", token.trim_end()))
    };
    let [allowed, denied] = tokens.map(|token| list(&token));
    assert!(allowed.contains(" user=shop "), "{allowed}");
    assert!(!denied.contains(" user=shop ") && denied.contains("-NOPERM"), "{denied}");
}

#[test]
fn a_token_counts_where_permissions_do_not() {
    let cluster = Cluster::start();
    cluster.certificates.cert(&["create-gateway", "127.0.0.1"]);
    cluster.does("ann", "user create bob");
    let token = cluster.does("ann", "token create bob").trim_end().to_owned();
    let directory = cluster.certificates.directory();
    let address = &cluster.node.as_ref().unwrap().address;
    let nobody = nobody(&cluster.certificates.path());
    let gateway = Gateway::with(address, &["--redis", "127.0.0.1:0", "--certs-dir", &directory]);
    assert_eq!(status(&http(Some(&nobody), &gateway.address, "PUT /kv/a", &token)), 204);
    let unknown = format!("nokv_{}", "0".repeat(64));
    assert_eq!(status(&http(Some(&nobody), &gateway.address, "GET /kv/a", &unknown)), 401);
    let answers =
        talk(Some(&nobody), &gateway.redis, &format!("AUTH {unknown}\r\nAUTH shop x\r\nGET a\r\n{REDIS_ENDS}"));
    assert!(answers.starts_with("-WRONGPASS") && answers.contains("-NOAUTH"), "{answers}");

    // Both tokens of a user are one account.
    let other = cluster.does("ann", "token create bob --name other").trim_end().to_owned();
    let gateway = Gateway::with(address, &["--certs-dir", &directory, "--account-bytes", "1"]);
    let get = |token: &str| status(&http(Some(&nobody), &gateway.address, "GET /kv/a", token));
    assert_eq!((get(&token), get(&other)), (200, 429));

    // While a gateway's callers move to TLS, it serves both.
    let gateway = Gateway::with(address, &["--tls", "accept", "--certs-dir", &directory]);
    assert_eq!(gateway.ask("GET", "/kv/a", &[], "").body, b"1");
    assert_eq!(status(&talk(Some(&nobody), &gateway.address, "GET /kv/a HTTP/1.0\r\n\r\n")), 200);
}

#[test]
fn a_transaction_under_contention_needs_no_write_permission_on_what_it_reads() {
    let (cluster, _) = cluster_with_users(&["--http", "127.0.0.1:0"]);
    cluster.does("ann", "role grant app read --prefix b");
    cluster.follow();
    let web = cluster.node.as_ref().unwrap().serves("http");
    let bob = Tls::load(cluster.certificates.of_user("bob")).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let put = |key| format!(r#"[{{"put":{{"key":"{key}","value":"1"}}}}]"#);
    // The second request also has a forbidden write in the branch that is not taken.
    for otherwise in ["[]".to_owned(), put("b")] {
        let body = format!(r#"{{"if":[{{"key":"b","exists":false}}],"then":{},"else":{otherwise}}}"#, put("a"));
        let head = "POST /txn HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nConnection: close";
        let holder = runtime.block_on(async {
            let mut holder = cluster.client("ann").begin_pessimistic().await.unwrap();
            holder.lock_keys(["a"]).await.unwrap();
            holder.put("a", "0").unwrap();
            holder
        });
        // The request loses a slow attempt to this commit, and then takes locks.
        let committed = runtime.spawn(async move {
            tokio::time::sleep(Duration::from_millis(500)).await;
            holder.commit().await
        });
        let answer = talk(Some(&bob), &web, &format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()));
        assert_eq!(status(&answer), 200, "{answer}");
        runtime.block_on(committed).unwrap().unwrap();
    }
}

#[test]
fn a_connection_ends_if_its_certificate_cannot_log_in_during_an_outage() {
    let (cluster, _) = cluster_with_users(&[]);
    let (node, directory) = (cluster.node.as_ref().unwrap(), cluster.certificates.directory());
    let flags = ["--redis", "127.0.0.1:0", "--certs-dir", &directory, "--timeout", "1"];
    let gateway = Gateway::with(&node.address, &flags);
    let bob = Tls::load(cluster.certificates.of_user("bob")).unwrap();
    node.kill();
    let replies = talk(Some(&bob), &gateway.redis, &format!("SELECT 3\r\nPING\r\n{REDIS_ENDS}"));
    assert!(replies.starts_with("-TRYAGAIN") && replies.lines().count() == 1, "{replies}");
}

#[test]
fn a_cursor_is_valid_under_another_login_of_its_user() {
    let (cluster, token) = cluster_with_users(&["--redis", "127.0.0.1:0"]);
    let redis = cluster.node.as_ref().unwrap().serves("redis");
    let ann = Tls::load(cluster.certificates.of_user("ann")).unwrap();
    let first = talk(Some(&ann), &redis, &format!("MSET a 1 b 2 c 3\r\nSCAN 0 COUNT 1\r\n{REDIS_ENDS}"));
    let cursor = first.lines().nth(3).filter(|cursor| *cursor != "0").unwrap_or_else(|| panic!("{first}"));
    let next = talk(Some(&ann), &redis, &format!("AUTH {token}\r\nSCAN {cursor}\r\n{REDIS_ENDS}"));
    assert!(next.starts_with("+OK\r\n*2\r\n"), "{next}");
}

#[test]
fn a_connection_that_logged_in_without_its_role_ends_when_the_role_returns() {
    let (cluster, _) = cluster_with_users(&["--http", "127.0.0.1:0", "--redis", "127.0.0.1:0"]);
    let node = cluster.node.as_ref().unwrap();
    let (web, redis) = (node.serves("http"), node.serves("redis"));
    let [ann, shop] = ["ann", "shop"].map(|user| Tls::load(cluster.certificates.of_user(user)).unwrap());
    let create = "PUT /accounts/shop HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    assert_eq!(status(&talk(Some(&ann), &web, create)), 201);
    let is_served = || talk(Some(&shop), &redis, &format!("SET a 1\r\n{REDIS_ENDS}")).starts_with("+OK\r\n");
    until("the account", is_served);
    cluster.does("ann", "user revoke shop account:shop");
    cluster.follow();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut stream =
        runtime.block_on(dial(Some(&shop), &redis, Protocol::Http1, || TcpStream::connect(&redis))).unwrap();
    // The reply, which is empty once the connection has ended.
    let mut get = || {
        let mut reply = [0; 1_024];
        let _ = runtime.block_on(stream.write_all(b"GET a\r\n"));
        let length = runtime.block_on(stream.read(&mut reply)).unwrap_or(0);
        String::from_utf8_lossy(&reply[..length]).into_owned()
    };
    assert!(get().starts_with("-NOPERM"));
    cluster.does("ann", "user grant shop account:shop");
    until("the end of the connection", || get().is_empty());
    until("a new connection", is_served);
}

#[test]
fn a_connection_ends_if_the_gateway_may_not_impersonate_its_certificate() {
    let (cluster, _) = cluster_with_users(&[]);
    let flags = ["--redis", "127.0.0.1:0", "--certs-dir", &cluster.certificates.directory()];
    let gateway = Gateway::with(&cluster.node.as_ref().unwrap().address, &flags);
    let bob = Tls::load(cluster.certificates.of_user("bob")).unwrap();
    let replies = talk(Some(&bob), &gateway.redis, &format!("SELECT 3\r\nPING\r\n{REDIS_ENDS}"));
    assert!(replies.starts_with("-NOPERM") && replies.lines().count() == 1, "{replies}");
}
