//! Accounts and buckets over gRPC, the same as over HTTP; a range as a file.
//! And what tools ask a gateway for: its health, and what it serves.

use nokv_proto::gateway::accounts_client::AccountsClient;
use nokv_proto::gateway::kv_client::KvClient;
use nokv_proto::gateway::transactions_client::TransactionsClient;
use nokv_proto::gateway::{
    BeginRequest, CommitRequest, CreateAccountRequest, CreateBucketRequest, DeleteAccountRequest, DeleteBucketRequest,
    ExportRequest, GetKeyRequest, ListBucketsRequest, LoadRequest, Pair, PutKeyRequest, ScanKeysRequest, Session,
    Write,
};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tonic::Code;
use tonic::transport::Channel;

use super::served::Served;

async fn channel(address: &str) -> Channel {
    Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

fn put(key: &'static str, value: impl Into<bytes::Bytes>) -> PutKeyRequest {
    let (account, bucket) = ("shop".to_owned(), "carts".to_owned());
    PutKeyRequest { key: key.into(), value: value.into(), account, bucket, ..PutKeyRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_is_the_same_over_grpc_and_http() {
    let served = Served::start(1);
    let (node, gateway) = (channel(&served.node.address).await, channel(&served.gateways[0].address).await);
    let (mut accounts, mut kv) = (AccountsClient::new(node.clone()), KvClient::new(gateway.clone()));
    let (account, bucket) = ("shop".to_owned(), "carts".to_owned());
    assert_eq!(kv.put_key(put("a", "1")).await.unwrap_err().code(), Code::NotFound);
    let made = accounts.create_account(CreateAccountRequest { account: account.clone() }).await.unwrap().into_inner();
    assert!(!made.protected && made.token.is_empty() && made.detail.contains("without TLS"), "{made:?}");
    for _ in 0..2 {
        let asked = CreateBucketRequest { account: account.clone(), bucket: bucket.clone(), ..Default::default() };
        accounts.create_bucket(asked).await.unwrap();
    }

    let session = Session { id: vec![7; 16].into(), sequence: 1, answered: 0 };
    let first = PutKeyRequest {
        ttl_seconds: 600,
        media_type: "text/plain".to_owned(),
        session: Some(session),
        ..put("a", "1")
    };
    let version = kv.put_key(first.clone()).await.unwrap().into_inner().modified_at;
    assert_eq!(
        KvClient::new(node.clone()).put_key(first).await.unwrap().into_inner().modified_at,
        version,
        "it is repeated"
    );
    let got = served.ask("GET", "/accounts/shop/buckets/carts/kv/a", &[], "");
    assert_eq!((&got.body[..], got.header("content-type")), (&b"1"[..], "text/plain"));
    let get = GetKeyRequest { key: "a".into(), account: account.clone(), bucket: bucket.clone(), ..Default::default() };
    assert_eq!(kv.get_key(get.clone()).await.unwrap().into_inner().media_type, "text/plain");
    let half = GetKeyRequest { bucket: String::new(), ..get };
    assert_eq!(kv.get_key(half).await.unwrap_err().code(), Code::InvalidArgument);

    let pairs = ["b", "c"].map(|key| Pair { key: key.into(), value: "2".into() }).into();
    let load = LoadRequest { pairs, account: account.clone(), bucket: bucket.clone() };
    kv.load(tokio_stream::once(load)).await.unwrap();
    let mut transactions = TransactionsClient::new(gateway);
    let at = transactions.begin(BeginRequest::default()).await.unwrap().into_inner().at;
    let writes = vec![Write { key: "b".into(), value: None }];
    let commit = CommitRequest { at, writes, account: account.clone(), bucket: bucket.clone(), ..Default::default() };
    transactions.commit(commit).await.unwrap();
    let scan = ScanKeysRequest { account: account.clone(), bucket: bucket.clone(), ..Default::default() };
    let page = kv.scan_keys(scan).await.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!(page.pairs.iter().map(|pair| pair.key.clone()).collect::<Vec<_>>(), ["a", "c"]);
    assert_eq!(served.ask("GET", "/kv/c", &[], "").status, 404, "plain keys are others");

    let listed = accounts.list_buckets(ListBucketsRequest { account: account.clone() }).await.unwrap().into_inner();
    assert_eq!(listed.buckets, ["carts"]);
    let drop_account = DeleteAccountRequest { account: account.clone() };
    assert_eq!(accounts.delete_account(drop_account.clone()).await.unwrap_err().code(), Code::FailedPrecondition);
    let drop_bucket = DeleteBucketRequest { account, bucket };
    accounts.delete_bucket(drop_bucket.clone()).await.unwrap();
    assert_eq!(accounts.delete_bucket(drop_bucket).await.unwrap_err().code(), Code::NotFound);
    accounts.delete_account(drop_account.clone()).await.unwrap();
    assert_eq!(accounts.delete_account(drop_account).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_of_large_values_reach_clients_with_usual_limits() {
    let served = Served::start(1);
    let mut kv = KvClient::connect(format!("http://{}", served.gateways[0].address)).await.unwrap();
    let value = bytes::Bytes::from(vec![b'v'; 400 << 10]);
    for number in 0..15 {
        let key = format!("large/{number:02}").into();
        kv.put_key(PutKeyRequest { key, value: value.clone(), ..PutKeyRequest::default() }).await.unwrap();
    }
    let mut pages =
        kv.scan_keys(ScanKeysRequest { start: "large/".into(), ..Default::default() }).await.unwrap().into_inner();
    let mut keys = 0;
    while let Some(page) = pages.message().await.unwrap() {
        keys += page.pairs.len();
    }
    assert_eq!(keys, 15);
    let mut file = Vec::new();
    let mut pieces = kv.export(ExportRequest::default()).await.unwrap().into_inner();
    while let Some(piece) = pieces.message().await.unwrap() {
        file.extend(piece.data);
    }
    served.ask("DELETE", "/kv/large/07", &[], "");
    let loaded = served.ask("POST", "/load", &["Content-Type: application/octet-stream"], file);
    assert_eq!(loaded.json()["pairs"], 15);
    assert_eq!(served.ask("GET", "/kv/large/07", &[], "").body, value);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_says_how_it_is_and_what_it_serves() {
    let served = Served::start(1);
    let gateway = channel(&served.gateways[0].address).await;
    let mut health = tonic_health::pb::health_client::HealthClient::new(gateway.clone());
    let check = |service: &str| tonic_health::pb::HealthCheckRequest { service: service.to_owned() };
    for service in ["", "nokv.gateway.v1.Accounts"] {
        assert_eq!(health.check(check(service)).await.unwrap().into_inner().status, 1, "{service}");
    }
    assert_eq!(health.check(check("tikvpb.Tikv")).await.unwrap_err().code(), Code::NotFound);
    let first = health.watch(check("")).await.unwrap().into_inner().message().await.unwrap();
    assert_eq!(first.unwrap().status, 1);
    let mut tikv = TikvClient::new(gateway);
    assert_eq!(tikv.kv_get(nokv_proto::kvrpcpb::GetRequest::default()).await.unwrap_err().code(), Code::Unimplemented);
}
