//! No route ignores a parameter, a condition or an encoding. The routes are those of the OpenAPI description, so a
//! new route is tested as soon as it is described.

use std::collections::BTreeSet;

use serde_json::Value;

use super::served::Served;
use crate::harness::Answer;

const BUCKET: &str = "/accounts/shop/buckets/carts";

struct Operation {
    method: String,
    path: String,
    /// The names of its query parameters and of its headers.
    parameters: BTreeSet<String>,
    headers: BTreeSet<String>,
    has_body: bool,
}

impl Operation {
    fn all(served: &Served) -> Vec<Self> {
        let document = served.ask("GET", "/openapi.json", &[], "").json();
        let mut all = Vec::new();
        for (path, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap().iter().filter(|(key, _)| *key != "parameters") {
                let names = |place: &str| {
                    let listed = operation["parameters"].as_array().into_iter().flatten();
                    let resolved =
                        listed.map(|it| it["$ref"].as_str().map_or(it, |to| document.pointer(&to[1..]).unwrap()));
                    let name = |it: &Value| it["name"].as_str().unwrap().to_owned();
                    resolved.filter(|it| it["in"] == place).map(name).collect()
                };
                all.push(Self {
                    method: method.to_uppercase(),
                    path: path.replace("{account}", "shop").replace("{bucket}", "carts").replace("{key}", "a"),
                    parameters: names("query"),
                    headers: names("header"),
                    has_body: operation.get("requestBody").is_some(),
                });
            }
        }
        all
    }

    fn route(&self) -> &str {
        self.path.strip_prefix(BUCKET).unwrap_or(&self.path)
    }

    fn writes(&self) -> bool {
        self.method != "GET" && !["/get", "/timestamp"].contains(&self.route())
    }

    fn ignored_its_query_in_0_4(&self) -> bool {
        !["/kv", "/kv/a", "/export", "/changes"].contains(&self.route())
    }

    fn ignores_unknown_parameters(&self) -> bool {
        self.ignored_its_query_in_0_4() && (!self.writes() || self.route() == "/load")
    }

    /// Sends a request that is valid except for `query` and `headers`.
    fn ask(&self, served: &Served, query: &str, headers: &[&str]) -> Answer {
        let body = match self.route() {
            _ if !self.has_body => "",
            "/txn" => r#"{"then":[{"put":{"key":"a","value":"new"}}]}"#,
            "/load" => r#"{"key":"a","value":"new"}"#,
            _ => "{}",
        };
        let headers = [headers, &["Content-Type: application/json"]].concat();
        served.ask(&self.method, &format!("{}{query}", self.path), &headers, body)
    }

    #[track_caller]
    fn rejects(&self, served: &Served, (query, headers): (&str, &[&str]), name: &str) {
        let answer = self.ask(served, query, headers);
        let is_rejected = [400, 415].contains(&answer.status) && answer.text().contains(name);
        assert!(is_rejected, "{} {}{query} {headers:?}: {} {}", self.method, self.path, answer.status, answer.text());
    }
}

fn with_keys() -> Served {
    let served = Served::start(1);
    for path in [BUCKET, &format!("{BUCKET}/kv/a"), "/kv/a"] {
        assert!(served.ask("PUT", path, &[], if path == BUCKET { "" } else { "old" }).status < 300);
    }
    served
}

#[test]
fn every_route_rejects_what_it_does_not_declare_and_changes_nothing() {
    let served = with_keys();
    let operations = Operation::all(&served);
    let declared: BTreeSet<_> = operations.iter().flat_map(|it| &it.parameters).collect();
    for operation in &operations {
        for name in declared.iter().filter(|name| !operation.parameters.contains(**name)) {
            // Of plain keys, the error names the feature and not the parameter.
            let said = if operation.path == "/kv" || operation.path == "/load" { "" } else { name.as_str() };
            operation.rejects(&served, (&format!("?{name}=1"), &[]), said);
        }
        if !operation.ignores_unknown_parameters() {
            operation.rejects(&served, ("?nonsense=1", &[]), "nonsense");
        }
        let is_value = operation.route() == "/kv/a";
        for (name, value, applies) in [
            ("If-Match", "\"1\"", true),
            ("If-None-Match", "*", operation.writes()),
            ("If-Unmodified-Since", "Sat, 01 Jan 2000 00:00:00 GMT", operation.writes()),
            ("Idempotency-Key", "1", operation.writes()),
            ("Content-Range", "bytes 0-1/9", operation.has_body),
            ("Content-Encoding", "gzip", operation.has_body && !is_value),
        ] {
            if applies && !operation.headers.contains(name) {
                operation.rejects(&served, ("", &[&format!("{name}: {value}")]), name);
            }
        }
    }
    for path in ["/kv/a", &format!("{BUCKET}/kv/a")] {
        assert_eq!(served.ask("GET", path, &[], "").body, b"old", "{path}");
    }
}

#[test]
fn every_route_accepts_what_cannot_change_its_meaning() {
    let served = with_keys();
    let mut operations = Operation::all(&served);
    // The change feed does not end.
    operations.retain(|it| it.route() != "/changes");
    // Keys are deleted after they are read, then the bucket, then the account.
    operations.sort_by_key(|it| (it.method == "DELETE", std::cmp::Reverse(it.path.len())));
    crate::harness::until("the gateway is ready", || served.ask("GET", "/readyz", &[], "").status == 200);
    for operation in &operations {
        let query = if operation.ignored_its_query_in_0_4() { "?_=1" } else { "" };
        let mut headers = vec!["X-Request-Id: 7"];
        if !operation.writes() {
            headers.extend(["If-None-Match: \"1\"", "If-Match: *", "Idempotency-Key: 1", "Range: bytes=0-"]);
        }
        if operation.method == "PUT" && operation.route() != "/kv/a" {
            headers.push("Idempotency-Key: 1");
        }
        let answer = operation.ask(&served, query, &headers);
        let shown = format!("{} {}", operation.method, operation.path);
        assert!(answer.status < 300 && answer.header("warning").is_empty(), "{shown}: {}", answer.text());
        if operation.ignores_unknown_parameters() {
            let answer = operation.ask(&served, "?trace=%", &[]);
            assert!(answer.status < 300 && answer.header("warning").contains("trace"), "{shown}: {}", answer.head);
        }
    }
}
