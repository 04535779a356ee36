//! Who may see which page, on each port of a node, and through a timestamp server. The pages are asked for by the names
//! that the node has for them, so that one without a row here fails.

use serde_json::Value;

use super::Cluster;
use crate::harness::{Tso, until};
use crate::secure::refusals::ask;

const DASHBOARD: [&str; 10] =
    ["cluster", "samples", "store", "regions", "key-map", "slow", "jobs", "events", "settings", "backups"];

/// The status of a request by a user, and the answer.
pub fn page(cluster: &Cluster, address: &str, user: &str, request: &str) -> (u16, String) {
    let files = cluster.certificates.of_user(user);
    let (method, path) = request.split_once(' ').unwrap();
    let head = format!("{method} {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{{}}");
    let answer = ask(address, "127.0.0.1", b"http/1.1", (&files, Some(&files)), head.as_bytes()).unwrap();
    (answer["HTTP/1.1 ".len()..][..3].parse().unwrap(), answer)
}

/// Permissions are on: `ann` is root, `mon` may monitor, `bob` is a user without roles, `eve` has a certificate alone.
fn cluster() -> Cluster {
    let mut cluster = Cluster::start();
    for name in ["mon", "eve"] {
        cluster.certificates.cert(&["create-client", name]);
    }
    cluster.restart(&[]);
    for command in [
        "user create ann --role root",
        "role create looks",
        "role grant looks monitor",
        "user create mon --role looks",
        "user create bob",
    ] {
        cluster.does("ann", command);
    }
    cluster.enable();
    cluster
}

#[test]
fn each_page_is_for_those_who_may_see_it() {
    let cluster = cluster();
    let node = cluster.node.as_ref().unwrap();
    let status = node.status.clone();
    let (code, served) = page(&cluster, &status, "ann", "GET /nothing");
    assert_eq!(code, 404, "{served}");
    let served = served.split("available pages: ").nth(1).unwrap().split('\\').next().unwrap();
    for path in served.split(", ") {
        let is_open = match path {
            "/health" | "/livez" | "/readyz" | "/ui/" => true,
            "/status" | "/metrics" | "/config" | "/digest" | "/debug/vars" => false,
            other => panic!("{other} has no row: say who may see it"),
        };
        for (user, may) in [("ann", true), ("mon", true), ("bob", is_open), ("eve", is_open)] {
            let (code, answer) = page(&cluster, &status, user, &format!("GET {path}"));
            assert_eq!(code != 403, may, "{user} {path}: {answer}");
        }
    }
    for route in DASHBOARD {
        for (user, expected) in [("mon", 200), ("bob", 403), ("eve", 403)] {
            let (code, answer) = page(&cluster, &status, user, &format!("GET /ui/api/{route}"));
            assert_eq!(code, expected, "{user} {route}: {answer}");
        }
    }
    for (user, sees_backups) in [("ann", true), ("mon", false)] {
        let (_, answer) = page(&cluster, &status, user, "GET /ui/api/backups");
        assert_eq!(answer.contains("list_error"), sees_backups, "{user}: {answer}");
    }
    // Pages of placement, whose list is held against their rows where they are served.
    for (request, who_may) in [
        ("GET /tso", "ann mon bob eve"),
        ("GET /pd/api/v1/regions", "ann mon bob eve"),
        ("GET /pd/api/v2/keyspaces", "ann mon bob eve"),
        ("POST /pd/api/v2/keyspaces", "ann"),
        ("PATCH /pd/api/v2/keyspaces/DEFAULT/config", "ann"),
    ] {
        for user in ["ann", "mon", "bob", "eve"] {
            let (code, answer) = page(&cluster, &node.address, user, request);
            assert_eq!(code != 403, who_may.contains(user), "{user} {request}: {answer}");
        }
    }
    let (code, answer) = page(&cluster, &node.address, "bob", "GET /elsewhere");
    assert_eq!(code, 404, "{answer}");
}

#[test]
fn only_the_probes_need_no_credentials() {
    let mut cluster = cluster();
    let token = format!("Authorization: Bearer {}\r\n", cluster.does("ann", "token create ann").trim_end());
    for mode in ["require", "optional"] {
        cluster.restart(&["--tls-client-auth", mode]);
        cluster.follow();
        let (node, ca) = (cluster.node.as_ref().unwrap(), cluster.certificates.of_user("ann"));
        let get = |path: &str, token: &str| {
            let head = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n{token}\r\n");
            ask(&node.status, "127.0.0.1", b"http/1.1", (&ca, None), head.as_bytes()).unwrap()
        };
        let is_denied = |path: &str, token: &str| get(path, token).starts_with("HTTP/1.1 401 ");
        let (_, served) = page(&cluster, &node.status, "ann", "GET /nothing");
        let served = served.split("available pages: ").nth(1).unwrap().split('\\').next().unwrap().split(", ");
        let api = DASHBOARD.map(|route| format!("/ui/api/{route}"));
        for path in served.chain(api.iter().map(String::as_str)).chain(["/", "/ui/app.js", "/nothing", "/readyz/"]) {
            if ["/health", "/livez", "/readyz"].contains(&path) {
                until(path, || get(path, "").ends_with(r#"\r\n{\"status\":\"ok\"}"#));
                continue;
            }
            let is_asset = ["/", "/ui/", "/ui/app.js"].contains(&path);
            assert_eq!(is_denied(path, ""), mode == "require" || !is_asset, "{mode} {path}");
            assert_eq!(is_denied(path, &token), mode == "require", "{mode} {path}");
        }
        let (code, out, _) = node.run(&["health", "--timeout", "60"]);
        assert!(code == 1 && out.contains("requires TLS") && out.contains("/livez"), "{out}");
    }
}

#[test]
fn a_timestamp_server_of_a_cluster_with_permissions_serves_whom_the_cluster_knows() {
    let mut cluster = cluster();
    let token = cluster.does("ann", "token create bob");
    cluster.restart(&["--tls-client-auth", "optional"]);
    cluster.follow();
    let directory = cluster.certificates.directory();
    let nodes = &cluster.node.as_ref().unwrap().address;
    let tso = Tso::serving(&["--addr", nodes, "--certs-dir", &directory, "--tls-client-auth", "optional"]);
    for user in ["ann", "bob"] {
        let (code, answer) = page(&cluster, &tso.address, user, "GET /tso?batch=2");
        let body = answer.split("\\r\\n\\r\\n").nth(1).unwrap().replace("\\\"", "\"");
        let body: Value = serde_json::from_str(&body).unwrap_or_else(|_| panic!("{answer}"));
        assert!(code == 200 && body["count"] == 2 && body["timestamp"].as_u64() > Some(0), "{answer}");
        assert_eq!(page(&cluster, &tso.address, user, "GET /healthz").0, 200);
        // Nobody gets further by the certificate of the server in between.
        assert_eq!(page(&cluster, &tso.address, user, "GET /pd/api/v1/stores").0, 403);
    }
    // Without a certificate, a token has to say who asks.
    let ca = cluster.certificates.of_user("ann");
    let by_token = |token: &str| {
        let head = format!("GET /tso HTTP/1.1\r\nHost: test\r\nConnection: close\r\n{token}\r\n");
        ask(&tso.address, "127.0.0.1", b"http/1.1", (&ca, None), head.as_bytes()).unwrap()
    };
    let answer = by_token(&format!("Authorization: Bearer {}\r\n", token.trim_end()));
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    for nobody in ["", "Authorization: Bearer nokv_0\r\n"] {
        let answer = by_token(nobody);
        assert!(answer.starts_with("HTTP/1.1 401 ") && answer.contains("has to know who asks"), "{answer}");
    }
    // Programs use it by the client's flag.
    let (code, out, err) = cluster.ask("bob", &format!("get a1 --tso https://{}", tso.address));
    assert!(code == 1 && format!("{out}{err}").contains("may not read"), "{out}{err}");
}
