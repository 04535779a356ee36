//! Each denial is in the audit log, whichever port and layer it comes from.
//! Those of keys and rights on the gRPC port are tested in `keys.rs`.

use std::time::{Duration, Instant};

use nokv_proto::etcdserverpb::RangeRequest;
use nokv_proto::etcdserverpb::kv_client::KvClient;
use nokv_proto::pdpb::AllocIdRequest;
use nokv_proto::pdpb::pd_client::PdClient;
use serde_json::Value;

use super::pages::page;
use super::{Cluster, put_over_http};
use crate::harness::Certificates;
use crate::secure::refusals::ask;

#[tokio::test]
async fn denials_on_every_port_are_logged() {
    let (mut cluster, log) = (Cluster::start(), tempfile::tempdir().unwrap());
    let file = log.path().join("audit.log");
    let ports = ["--http", "127.0.0.1:0", "--redis", "127.0.0.1:0", "--tls-client-auth", "optional"];
    cluster.restart(&[&ports[..], &["--audit-log", file.to_str().unwrap()]].concat());
    cluster.add_users();
    cluster.enable();
    let node = cluster.node.as_ref().unwrap();
    let (status, http, redis) = (node.status.clone(), node.serves("http"), node.serves("redis"));
    let ca = cluster.certificates.of_user("ann");
    // A port may close the connection without TLS's closing message, which is an error to this client.
    let anonymous =
        |address: &str, text: &str| drop(ask(address, "127.0.0.1", b"http/1.1", (&ca, None), text.as_bytes()));
    let get = |path: &str| format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");

    assert_eq!(page(&cluster, &status, "bob", "GET /status").0, 403);
    anonymous(&status, &get("/metrics"));
    anonymous(&node.address, &get("/tso"));
    anonymous(&http, &get("/kv/secret"));
    assert_eq!(put_over_http(&http, "").0, 403);
    anonymous(&redis, "GET secret\r\nAUTH secret\r\nHELLO 3\r\nQUIT\r\n");
    let other_ca = Certificates::new();
    let stranger = other_ca.of_user("ann");
    ask(&http, "127.0.0.1", b"http/1.1", (&ca, Some(&stranger)), get("/").as_bytes()).unwrap_err();
    let bob = cluster.channel("bob").await;
    PdClient::new(bob.clone()).alloc_id(AllocIdRequest::default()).await.unwrap_err();
    KvClient::new(bob).range(RangeRequest { key: "/global/config/a".into(), ..Default::default() }).await.unwrap_err();

    let expected = [
        ("bob", "GET /status", "has not the right to monitor"),
        ("", "GET /metrics", "has to know who asks"),
        ("", "tso", "has to know who asks"),
        ("", "HTTP get", "authentication is required"),
        ("", "HTTP put", "use https://"),
        ("", "Redis get", "NOAUTH"),
        ("", "Redis auth", "WRONGPASS"),
        ("", "Redis hello", "NOAUTH"),
        ("", "TLS handshake", "UnknownIssuer"),
        ("bob", "pdpb.PD/AllocID", "requires a node certificate"),
        ("bob", "etcdserverpb.KV/Range", "has not the right to monitor"),
    ];
    let began = Instant::now();
    loop {
        let lines = std::fs::read_to_string(&file).unwrap();
        let records: Vec<Value> = lines.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let is_logged = |(user, call, outcome): &&(&str, &str, &str)| {
            let has = |record: &Value, field: &str, text: &str| record[field].as_str().unwrap().contains(text);
            let of_call = records.iter().filter(|it| it["user"] == *user && it["call"] == *call);
            of_call.filter(|it| has(it, "outcome", outcome) && has(it, "address", "127.0.0.1:")).count() == 1
        };
        let missing: Vec<_> = expected.iter().filter(|line| !is_logged(line)).collect();
        if missing.is_empty() {
            assert!(!lines.contains("secret"), "{lines}");
            return;
        }
        assert!(began.elapsed() < Duration::from_secs(60), "not logged once: {missing:?}\n{lines}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
