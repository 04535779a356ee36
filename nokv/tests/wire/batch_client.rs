//! Our client over streams against the real service: the whole of it, also past refusals and a stream's end.
//! Answers must come to whoever asked, whatever else is on the stream.

use std::sync::Arc;
use std::time::Duration;

use nokv_client::{
    Client, Error, InvalidInput, Located, Options, Rpc, RpcError, ScanRange, StaticDirectory, StreamRpc, Topology,
};
use nokv_engine::{Cf, Engine as _};
use nokv_percolator::Key;
use nokv_proto::kvrpcpb::{RawGetRequest, RawPutRequest};
use nokv_proto::tinykvpb::{CheckTxnStatusRequest, PrewriteRequest};
use nokv_server::executor::ExecutorOptions;
use nokv_server::response_memory::ResponseMemory;

use super::rig::{Counter, Rig, STORE, context, key, ms, put, region};

pub fn client(rig: &Rig) -> Client {
    // Nothing here depends on how fast it is, so nothing may fail for being slow.
    let long = Duration::from_secs(120);
    let options = Options { deadline: long, request_timeout: long, ..Options::default() };
    client_with(rig, options, Arc::new(Counter::from_ms(1_000)))
}

/// A client; those of one store share an oracle.
pub fn client_with(rig: &Rig, options: Options, oracle: Arc<Counter>) -> Client {
    let regions = [region(1, "", "m"), region(2, "m", "")].map(|region| Located { leader: None, region });
    let topology = Topology::new([(STORE, rig.address.to_string())], regions).unwrap();
    let directory = Arc::new(StaticDirectory::new(topology));
    Client::new(Arc::new(StreamRpc::default()), oracle, directory, options)
}

#[tokio::test]
async fn client_and_store_agree_on_the_longest_key() {
    let rig = Rig::start().await;
    let client = client(&rig);
    let longest = "k".repeat(Key::USER_KEY_BYTES_MAX);
    client.put(&longest, "v").await.unwrap();
    client.raw_put(&longest, "raw").await.unwrap();
    assert_eq!(client.get(&longest).await.unwrap().as_deref(), Some(&b"v"[..]));
    assert_eq!(client.raw_get(&longest).await.unwrap().as_deref(), Some(&b"raw"[..]));
    let refused = client.put(longest + "k", "v").await.unwrap_err();
    assert!(matches!(refused, Error::InvalidInput(InvalidInput::KeyTooLong { .. })), "{refused:?}");
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn a_clients_whole_life() {
    let rig = Rig::start().await;
    let client = client(&rig);
    let mut transaction = client.begin().await.unwrap();
    for name in ["apple", "kiwi", "quince"] {
        transaction.put(name, name).unwrap();
    }
    transaction.lock_key("b").unwrap();
    transaction.commit().await.unwrap();
    client.drain().await;
    assert_eq!(client.background_failures(), 0);
    let names: Vec<_> = client.scan(ScanRange::all(), 10).await.unwrap().into_iter().map(|(key, _)| key).collect();
    assert_eq!(names, ["apple", "kiwi", "quince"]);
    client.delete("kiwi").await.unwrap();
    assert_eq!(client.batch_get(["apple", "kiwi"]).await.unwrap().len(), 1);

    // Left by a writer that is gone: whoever meets it asks its primary, and resolves.
    let lock = PrewriteRequest {
        context: Some(context(1)),
        mutations: vec![put("blue", "left")],
        primary_lock: key("blue"),
        start_version: ms(1),
        lock_ttl: 1,
    };
    rig.client.clone().kv_prewrite(lock).await.unwrap();
    assert_eq!(client.get("blue").await.unwrap(), None);

    let puts: Vec<_> = (0..200).map(|number| format!("{number:03}")).collect();
    futures_util::future::try_join_all(puts.iter().map(|name| client.raw_put(name, name.clone()))).await.unwrap();
    assert_eq!(client.raw_scan(ScanRange::all(), 1_000).await.unwrap().len(), 200);
    client.raw_delete("007").await.unwrap();
    assert_eq!(client.raw_get("007").await.unwrap(), None);
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn refusals_are_those_of_calls() {
    let rig = Rig::start().await;
    let (rpc, at) = (StreamRpc::default(), rig.address.to_string());
    let error = rpc.raw_get(&at, RawGetRequest::default()).await.unwrap_err();
    assert!(matches!(&error, RpcError::Refused(text) if text.contains("no context")), "{error:?}");
    let status = CheckTxnStatusRequest { context: Some(context(1)), ..Default::default() };
    let error = rpc.kv_check_txn_status(&at, status).await.unwrap_err();
    assert!(matches!(&error, RpcError::Refused(text) if text.contains("primary_key")), "{error:?}");
    drop(rpc);
    rig.stop().await;
}

/// A scan whose answer would be too large is asked for in smaller parts, as over calls.
#[tokio::test]
async fn a_scan_that_is_too_large_is_asked_for_in_parts() {
    let bounds = ExecutorOptions { answer_bytes_max: 15 << 20, ..Default::default() };
    let rig = Rig::start_with(bounds, ResponseMemory::default()).await;
    let client = client(&rig);
    let value = vec![7; 3 << 20];
    for name in ["a", "b", "c", "d", "e", "f"] {
        client.raw_put(name, value.clone()).await.unwrap();
    }
    let pairs = client.raw_scan(ScanRange::all(), 100).await.unwrap();
    assert!(pairs.len() == 6 && pairs.iter().all(|(_, found)| found == &value));
    drop(client);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_a_stopping_store_left_unread_has_no_effect() {
    for _ in 0..10 {
        let rig = Rig::start().await;
        let (rpc, at, engine) = (StreamRpc::default(), rig.address.to_string(), rig.engine());
        let has = |name: &str| engine.get(Cf::Raw, name.as_bytes()).unwrap().is_some();
        let is_busy = tokio::sync::Notify::new();
        let write_until_it_fails = async |writer: u32| {
            for number in 0..100_000 {
                let name = format!("a{writer}.{number}");
                let put = RawPutRequest { context: Some(context(1)), key: key(&name), ..Default::default() };
                if let Err(error) = rpc.raw_put(&at, put).await {
                    return (name, error);
                }
                assert!(has(&name));
                if number == writer {
                    is_busy.notify_one();
                }
            }
            panic!("the store does not stop");
        };
        let writers = futures_util::future::join_all((3..67).map(write_until_it_fails));
        let (failures, ()) = tokio::join!(writers, async {
            is_busy.notified().await;
            rig.stop().await;
        });
        for (name, error) in failures {
            assert!(error.may_have_run() || !has(&name), "{name}: {error}");
        }
    }
}

#[tokio::test]
async fn a_store_that_stops_is_found_again_where_it_comes_back() {
    let rig = Rig::start().await;
    let (rpc, at) = (StreamRpc::default(), rig.address.to_string());
    let get = || RawGetRequest { context: Some(context(1)), key: key("a"), ..Default::default() };
    assert!(rpc.raw_get(&at, get()).await.unwrap().not_found);
    rig.stop().await;
    let error = rpc.raw_get(&at, get()).await.unwrap_err();
    assert!(matches!(error, RpcError::Unreachable(_) | RpcError::Disconnected(_)), "{error:?}");
    let again = Rig::start().await;
    let at = again.address.to_string();
    assert!(rpc.raw_get(&at, get()).await.unwrap().not_found);
    drop(rpc);
    again.stop().await;
}
