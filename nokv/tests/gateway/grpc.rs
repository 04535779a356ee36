//! The services of `nokv.gateway.v1`, on a gateway's port and on a node's own: keys, streams of a range, writes that
//! are repeated, and transactions that begin here and end there.

use nokv_proto::gateway::condition::Test;
use nokv_proto::gateway::kv_client::KvClient;
use nokv_proto::gateway::transactions_client::TransactionsClient;
use nokv_proto::gateway::{
    BeginRequest, CloseRequest, CommitRequest, Condition, DeleteKeyRequest, GetKeyRequest, LoadRequest, Pair,
    PutKeyRequest, ScanKeysRequest, Session, Write,
};
use tonic::Code;

use super::served::Served;

fn put(value: &'static str, condition: Option<Test>, session: Option<Session>) -> PutKeyRequest {
    let condition = condition.map(|test| Condition { test: Some(test) });
    PutKeyRequest { key: "a".into(), value: value.into(), condition, session, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_and_gateways_serve_the_same_keys() {
    let served = Served::start(1);
    let mut node = KvClient::connect(format!("http://{}", served.node.address)).await.unwrap();
    let mut gateway = KvClient::connect(format!("http://{}", served.gateways[0].address)).await.unwrap();
    let get = GetKeyRequest { key: "a".into(), ..Default::default() };
    assert!(!node.get_key(get.clone()).await.unwrap().into_inner().found);
    let first = gateway.put_key(put("1", None, None)).await.unwrap().into_inner().modified_at;
    let found = node.get_key(get.clone()).await.unwrap().into_inner();
    assert_eq!((found.value, found.modified_at), ("1".into(), first));
    let second = node.put_key(put("2", Some(Test::ModifiedAt(first)), None)).await.unwrap().into_inner().modified_at;
    let late = gateway.put_key(put("3", Some(Test::ModifiedAt(first)), None)).await.unwrap_err();
    assert_eq!(
        (late.code(), late.metadata().get("modified-at").unwrap().to_str().unwrap()),
        (Code::FailedPrecondition, &*second.to_string())
    );
    let old = gateway.get_key(GetKeyRequest { at: first, ..get.clone() }).await.unwrap().into_inner();
    assert_eq!(old.value, "1");
    // HTTP's tag is the same version.
    assert_eq!(served.ask("GET", "/kv/a", &[], "").header("etag"), format!("\"{second}\""));

    for number in 0..21 {
        served.ask("PUT", &format!("/kv/many/{number:04}"), &[], "v");
    }
    let range = ScanKeysRequest { start: "many/".into(), end: "many0".into(), ..Default::default() };
    let mut pages = node.scan_keys(ScanKeysRequest { limit: 15, ..range.clone() }).await.unwrap().into_inner();
    let mut keys = 0;
    while let Some(page) = pages.message().await.unwrap() {
        keys += page.pairs.len();
    }
    assert_eq!(keys, 15);
    let all = gateway.scan_keys(range).await.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!((all.pairs.len(), all.pairs[20].key.clone()), (21, "many/0020".into()));

    gateway.delete_key(DeleteKeyRequest { key: "a".into(), ..Default::default() }).await.unwrap();
    assert!(!node.get_key(get).await.unwrap().into_inner().found);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_number_of_pairs_is_loaded_and_an_error_says_how_far() {
    let served = Served::start(1);
    let mut node = KvClient::connect(format!("http://{}", served.node.address)).await.unwrap();
    let pair = |number: u32| Pair { key: format!("{number:06}").into(), value: "v".into() };
    let pairs =
        |numbers: std::ops::Range<u32>| LoadRequest { pairs: numbers.map(pair).collect(), ..Default::default() };
    let requests: Vec<_> = (0..20).map(|part| pairs(part * 250..part * 250 + 250)).collect();
    assert_eq!(node.load(tokio_stream::iter(requests)).await.unwrap().into_inner().pairs, 5_000);
    let reserved =
        LoadRequest { pairs: vec![Pair { key: b"\xffNK".to_vec().into(), value: "".into() }], ..Default::default() };
    let refused = node.load(tokio_stream::iter([pairs(0..7), reserved, pairs(0..7)])).await.unwrap_err();
    let complete_up_to = refused.metadata().get("complete-up-to").unwrap();
    assert_eq!((refused.code(), complete_up_to.to_str().unwrap()), (Code::InvalidArgument, "7"));
    let mut pages = node.scan_keys(ScanKeysRequest::default()).await.unwrap().into_inner();
    let mut keys = 0;
    while let Some(page) = pages.message().await.unwrap() {
        keys += page.pairs.len();
    }
    assert_eq!(keys, 5_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_numbered_write_is_executed_once() {
    let served = Served::start(1);
    let mut node = KvClient::connect(format!("http://{}", served.node.address)).await.unwrap();
    let mut gateway = KvClient::connect(format!("http://{}", served.gateways[0].address)).await.unwrap();
    let session = |sequence| Some(Session { id: vec![7; 16].into(), sequence, answered: sequence - 1 });
    let first = node.put_key(put("1", None, session(1))).await.unwrap().into_inner();
    let second = node.put_key(put("2", None, session(2))).await.unwrap().into_inner();
    assert!(second.modified_at > first.modified_at);
    assert_eq!(gateway.put_key(put("2", None, session(2))).await.unwrap().into_inner(), second);
    let other = gateway.put_key(put("3", None, session(2))).await.unwrap_err();
    assert_eq!(other.code(), Code::AlreadyExists);
    let short = Some(Session { id: "7".into(), sequence: 1, answered: 0 });
    assert_eq!(gateway.put_key(put("3", None, short)).await.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_begins_on_a_gateway_and_ends_on_a_node() {
    let served = Served::start(1);
    let mut node = TransactionsClient::connect(format!("http://{}", served.node.address)).await.unwrap();
    let mut gateway = TransactionsClient::connect(format!("http://{}", served.gateways[0].address)).await.unwrap();
    let at = gateway.begin(BeginRequest { hold_seconds: 600 }).await.unwrap().into_inner().at;
    let collect = || served.node.json(&["gc", "--safe-point", &(at + 1).to_string()])["safe_point"].as_u64().unwrap();
    assert_eq!(collect(), at, "old versions are held");
    node.close(CloseRequest { at }).await.unwrap();
    assert_eq!(collect(), at + 1);
    let at = gateway.begin(BeginRequest::default()).await.unwrap().into_inner().at;
    let write = |key: &'static str, value| Write { key: key.into(), value };
    let writes = vec![write("b", Some("1".into())), write("c", None)];
    let commit = CommitRequest { at, reads: vec!["a".into()], writes, ..Default::default() };
    let committed = node.commit(commit.clone()).await.unwrap().into_inner();
    assert_eq!(served.ask("GET", "/kv/b", &[], "").header("etag"), format!("\"{}\"", committed.modified_at));
    assert_eq!(node.commit(commit).await.unwrap_err().code(), Code::Aborted, "b has changed since, by itself");
}
