//! What permissions come to for requests: each user touches its own keys and no others, by whichever call, and gets
//! past transactions over others' keys without seeing them.

use std::time::Duration;

use nokv_client::{Client, GrpcRpc, Options, Rpc as _};
use nokv_proto::kvrpcpb::{Context, Mutation, Op, PrewriteRequest, RawCasRequest};
use nokv_proto::nokvpb::RegionAtRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_transport::buffered;
use nokv_transport::tls::Tls;
use serde_json::Value;
use tonic::transport::Endpoint;

use super::Cluster;
use crate::harness::{run, until};

/// Permissions are on: `ann` is an administrator, and `bob` may read and write what begins with `a`.
fn guarded(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start();
    cluster.restart(flags);
    cluster.add_users();
    cluster.does("ann", "put b1 secret");
    cluster.enable();
    cluster
}

#[test]
fn a_user_touches_its_own_keys_and_no_others() {
    let log = tempfile::tempdir().unwrap();
    let file = log.path().join("audit.log");
    let cluster = guarded(&["--audit-log", file.to_str().unwrap()]);
    cluster.does("bob", "put a1 1");
    cluster.does("bob", "put a2 2 --raw");
    assert_eq!(cluster.does("bob", "scan --prefix a"), "a1\t1\n");
    assert_eq!(cluster.does("bob", "get a2 --raw"), "2\n");
    for denied in
        ["get b1", "put b1 2", "delete b1", "scan", "scan a c", "get b1 --raw", "put b1 2 --raw", "delete b1 --raw"]
    {
        let refused = cluster.refuses("bob", denied);
        assert!(refused.contains("user \"bob\" may not") && !refused.contains("secret"), "{denied}: {refused}");
    }
    for denied in ["region split 1 m", "regions", "store list", "cluster status", "role create mine"] {
        assert!(cluster.refuses("bob", denied).contains("bob"), "{denied}");
    }
    assert_eq!(cluster.does("ann", "get b1"), "secret\n");

    // What is granted or taken away counts at once.
    cluster.does("ann", "role grant app read --prefix b");
    cluster.follow();
    assert_eq!(cluster.does("bob", "get b1"), "secret\n");
    assert!(cluster.refuses("bob", "put b1 2").contains("may not write"));

    cluster.does("ann", "role grant app audit");
    cluster.follow();
    cluster.does("bob", "scan --prefix a");
    let address = &cluster.node.as_ref().unwrap().address;
    assert_eq!(run(&["get", "a1", "--timeout", "1", "--addr", address]).0, 1, "no certificate is shown");

    let lines = std::fs::read_to_string(&file).unwrap();
    let records: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let has = |user: &str, call: &str, outcome: &str| {
        let is_it =
            |it: &&Value| it["user"] == user && it["call"] == call && it["outcome"].as_str().unwrap().contains(outcome);
        assert!(records.iter().any(|it| is_it(&it)), "{user} {call} {outcome}: {lines}");
    };
    has("bob", "Get", "may not read \"b1\"");
    has("bob", "nokvpb.Admin/Regions", "has not the right to monitor");
    has("ann", "nokvpb.Placement/ChangeAccess", "allowed");
    has("", "TLS handshake", "does not speak TLS");
    let change = "role app allows audit; readwrite a .. b; read b .. c";
    assert!(records.iter().any(|it| it["user"] == "ann" && it["change"] == change), "{lines}");
    assert!(records.iter().any(|it| it["call"] == "Scan" && it["keys"][0] == "a .. b"), "{lines}");
    assert!(records.iter().all(|it| it["address"].as_str().unwrap().starts_with("127.0.0.1:")), "{lines}");
}

#[tokio::test]
async fn tikvs_clients_hear_a_refusal_in_the_answer() {
    let cluster = guarded(&[]);
    let address = cluster.node.as_ref().unwrap().address.clone();
    let tls = Tls::load(cluster.certificates.of_user("bob")).unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let channel = buffered::connect_by(&endpoint, Duration::from_secs(5), Some(&tls)).await.unwrap();
    let request = RawCasRequest { key: "b1".into(), ..RawCasRequest::default() };
    // As a status it would be a store that is down to them, for 40 seconds.
    let answer = TikvClient::new(channel).raw_compare_and_swap(request).await.unwrap().into_inner();
    assert!(answer.error.contains("user \"bob\" may not read raw \"b1\""), "{answer:?}");
}

/// Locks `b1` and `a1` for a transaction whose client is never heard of again.
async fn leave_locks(cluster: &Cluster) {
    let address = cluster.node.as_ref().unwrap().address.clone();
    let tls = Tls::load(cluster.certificates.of_user("ann")).unwrap();
    let client =
        Client::connect_to_cluster([address.clone()], Options { tls: Some(tls.clone()), ..Options::default() });
    let rpc = GrpcRpc::default().with_tls(Some(tls));
    let found = rpc.region_at(&address, RegionAtRequest { key: "a1".into() }).await.unwrap();
    let region = found.region.unwrap();
    let context =
        Context { region_id: region.id, region_epoch: region.region_epoch, peer: found.leader, ..Context::default() };
    let mutation = |key: &'static str| Mutation {
        op: Op::Put.into(),
        key: key.into(),
        value: "lost".into(),
        ..Mutation::default()
    };
    let request = PrewriteRequest {
        context: Some(context),
        mutations: vec![mutation("b1"), mutation("a1")],
        primary_lock: "b1".into(),
        start_version: client.timestamp().await.unwrap().0,
        lock_ttl: 500,
        ..PrewriteRequest::default()
    };
    let answer = rpc.txn_prewrite(&address, request).await.unwrap();
    assert!(answer.errors.is_empty() && answer.region_error.is_none(), "{answer:?}");
}

#[test]
fn a_user_gets_past_a_transaction_over_keys_that_it_may_not_write() {
    let cluster = guarded(&[]);
    cluster.does("bob", "put a1 1");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for command in ["get a1", "scan --prefix a", "put a1 1"] {
        runtime.block_on(leave_locks(&cluster));
        let (code, out, err) = cluster.ask("bob", command);
        assert!(code == 0 && !format!("{out}{err}").contains("b1"), "{command}: {out}{err}");
    }
    assert_eq!(cluster.does("bob", "get a1"), "1\n");
    assert_eq!(cluster.does("ann", "get b1"), "secret\n");
}

#[test]
fn who_takes_more_than_its_limit_waits() {
    let cluster = guarded(&[]);
    cluster.does("ann", "user limit bob --requests 20");
    cluster.follow();
    let address = cluster.node.as_ref().unwrap().address.clone();
    let tls = Tls::load(cluster.certificates.of_user("bob")).unwrap();
    let client = Client::connect_to_cluster([address], Options { tls: Some(tls), ..Options::default() });
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let began = std::time::Instant::now();
    runtime.block_on(async {
        for _ in 0..60 {
            client.get("a1").await.unwrap();
        }
    });
    assert!(began.elapsed().as_secs_f64() > 1.5, "60 requests, of which 21 are free, take two seconds");
}

#[test]
fn what_is_taken_away_ends_on_connections_that_are_open() {
    let cluster = guarded(&[]);
    cluster.does("bob", "put a1 1");
    let address = cluster.node.as_ref().unwrap().address.clone();
    let tls = Tls::load(cluster.certificates.of_user("bob")).unwrap();
    let client = Client::connect_to_cluster([address], Options { tls: Some(tls), ..Options::default() });
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let get = || runtime.block_on(client.get("a1"));
    assert_eq!(get().unwrap().as_deref(), Some(&b"1"[..]));
    cluster.does("ann", "role revoke app readwrite --prefix a");
    let refused = until("a refusal", || get().err().ok_or("it is served")).to_string();
    assert!(refused.contains("may not read"), "{refused}");
}
