//! Every route of the gateway over HTTP, for a caller whose token stands for a user without roles. The routes are those
//! that the gateway describes, so that one without a row here fails.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use super::Cluster;
use crate::harness::Gateway;

fn ask(address: &str, token: &str, request: &str, (kind, body): (&str, &str)) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    let head =
        format!("{request} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n");
    write!(stream, "{head}Content-Type: {kind}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    (answer[9..12].parse().unwrap(), answer)
}

/// What a request needs beside its path to be a good one; `None` for routes that nobody has thought of.
fn body_of(method: &str, path: &str) -> Option<(&'static str, &'static str)> {
    const JSON: &str = "application/json";
    let route = path.strip_prefix("/accounts/{account}/buckets/{bucket}").unwrap_or(path);
    Some(match (method, route) {
        ("post", "/get") => (JSON, r#"{"keys":["a"]}"#),
        ("post", "/txn") => (JSON, r#"{"then":[{"put":{"key":"a","value":"1"}}]}"#),
        ("post", "/load") => ("application/x-ndjson", "{\"key\":\"a\",\"value\":\"1\"}\n"),
        ("put", "/kv/{key}") => ("text/plain", "1"),
        ("get" | "delete", "/kv/{key}" | "") | ("put", "") => ("text/plain", ""),
        ("get", "/kv" | "/export" | "/changes" | "/accounts/{account}/buckets") => ("text/plain", ""),
        ("put" | "delete", "/accounts/{account}") => ("text/plain", ""),
        ("post", "/timestamp") | ("get", "/healthz" | "/livez" | "/readyz" | "/metrics" | "/openapi.json") => {
            ("text/plain", "")
        }
        _ => return None,
    })
}

#[test]
fn every_route_of_the_gateway_asks_what_its_caller_may() {
    let mut cluster = Cluster::start();
    cluster.restart(&["--tls-client-auth", "optional"]);
    for command in ["user create ann --role root", "user create bob", "put a secret"] {
        cluster.does("ann", command);
    }
    cluster.enable();
    let tokens = ["ann", "bob"].map(|user| cluster.does("ann", &format!("token create {user}")).trim_end().to_owned());
    let (node, directory) = (&cluster.node.as_ref().unwrap().address, cluster.certificates.directory());
    let gateway = Gateway::with(node, &["--certs-dir", &directory, "--user", "ann"]);
    let address = &gateway.address;
    let [anns, bobs] = &tokens;
    let described = ask(address, bobs, "GET /openapi.json", ("text/plain", "")).1;
    let described: Value = serde_json::from_str(described.split_once("\r\n\r\n").unwrap().1).unwrap();
    let mut wrong = Vec::new();
    let made = ask(address, anns, "PUT /accounts/shop/buckets/carts", ("text/plain", ""));
    for (path, methods) in described["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys().filter(|method| *method != "parameters") {
            let Some(body) = body_of(method, path) else {
                wrong.push(format!("{method} {path} has no row: say what a good request of it is"));
                continue;
            };
            let filled = path.replace("{account}", "shop").replace("{bucket}", "carts").replace("{key}", "a");
            let (status, answer) = ask(address, bobs, &format!("{} {filled}", method.to_uppercase()), body);
            let is_open =
                ["/timestamp", "/healthz", "/livez", "/readyz", "/metrics", "/openapi.json"].contains(&path.as_str());
            if answer.contains("secret") || (status == 200) != is_open || !(is_open || status == 403) {
                wrong.push(format!("{method} {path}: {answer}"));
            }
        }
    }
    let kept = ask(address, anns, "GET /kv/a", ("text/plain", "")).1;
    assert!(made.0 == 201 && kept.ends_with("secret"), "{made:?} {kept}");
    assert!(wrong.is_empty(), "{wrong:#?}");
}
