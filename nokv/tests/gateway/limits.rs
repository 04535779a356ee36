//! Who asks for more than its share hears when to come again, in the words of its protocol; others are served.
//! Nothing of what is refused is done.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use nokv_proto::gateway::GetKeyRequest;
use nokv_proto::gateway::kv_client::KvClient;
use tonic::Code;

use super::served::Served;
use crate::harness::{Gateway, until};

#[test]
fn an_account_gets_its_requests_a_second_and_others_theirs() {
    let served = Served::start(0);
    let gateway = Gateway::with(&served.node.address, &["--redis", "127.0.0.1:0", "--account-requests", "1"]);
    let get = |path: &str| gateway.ask("GET", path, &[], "");
    let refused = (0..200).map(|_| get("/accounts/shop/buckets")).find(|answer| answer.status != 200).unwrap();
    assert_eq!((refused.status, refused.header("retry-after")), (429, "1"), "{refused:?}");
    assert_eq!((get("/accounts/bank/buckets").status, get("/kv/a").status), (200, 404));
    until("the account is served again", || get("/accounts/shop/buckets").status == 200);

    // One account has one limit for all protocols. The value uses up that of an hour.
    let gateway = Gateway::with(&served.node.address, &["--redis", "127.0.0.1:0", "--account-bytes", "10"]);
    let mut redis = BufReader::new(TcpStream::connect(&gateway.redis).unwrap());
    let mut ask = |command: &str| {
        redis.get_mut().write_all(format!("{command}\r\n").as_bytes()).unwrap();
        let mut line = String::new();
        redis.read_line(&mut line).unwrap();
        line
    };
    assert_eq!(ask("AUTH bills any"), "+OK\r\n");
    assert_eq!(ask(&format!("SET a {}", "x".repeat(40_000))), "+OK\r\n");
    let refused = ask("INCR n");
    assert!(refused.starts_with("-THROTTLED retry in ") && refused.ends_with(" ms\r\n"), "{refused}");
    assert_eq!(gateway.ask("GET", "/accounts/bills/buckets", &[], "").status, 429);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_gets_its_bytes_a_second() {
    let served = Served::start(0);
    let gateway = Gateway::with(&served.node.address, &["--address-bytes", "10"]);
    assert_eq!(gateway.ask("PUT", "/kv/a", &[], vec![b'v'; 40_000]).status, 204, "what was begun is served");
    let refused = gateway.ask("PUT", "/kv/a", &[], "later");
    let wait: u64 = refused.header("retry-after").parse().unwrap();
    assert!(refused.status == 429 && (3_000..4_100).contains(&wait), "{refused:?}");
    let mut kv = KvClient::connect(format!("http://{}", gateway.address)).await.unwrap();
    let refused = kv.get_key(GetKeyRequest { key: "a".into(), ..GetKeyRequest::default() }).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
}
