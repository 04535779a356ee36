//! Raw keys: as they are in the byte space of the regions, apart from transactional data.
//! They have no transaction that could show what became of a write, so a lost answer is undetermined.

use std::collections::BTreeSet;
use std::time::Duration;

use nokv_client::failpoints::REPEAT_RAW_WRITES;
use nokv_client::{Client, Error, RpcError, ScanRange};
use nokv_engine::failpoint;
use nokv_proto::errorpb;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::faults::{Effect, Fault};
use crate::scans::shown;

#[tokio::test(start_paused = true)]
async fn raw_keys_are_written_read_deleted_and_separate() {
    let cluster = Cluster::new();
    let client = cluster.client();
    client.put("apple", "transactional").await.unwrap();
    client.raw_put("apple", "raw").await.unwrap();
    client.raw_put("kiwi", "").await.unwrap();
    assert_eq!(client.raw_get("apple").await.unwrap().unwrap(), "raw");
    assert_eq!(client.raw_get("kiwi").await.unwrap().unwrap(), "", "an empty value is a value");
    client.raw_delete("apple").await.unwrap();
    assert_eq!(client.raw_get("apple").await.unwrap(), None);
    assert_eq!(client.get("apple").await.unwrap().unwrap(), "transactional");
}

#[tokio::test(start_paused = true)]
async fn a_raw_key_lies_between_the_bounds_as_it_is() {
    let cluster = Cluster::new();
    let client = cluster.client();
    // The bound of the regions 1 and 2 is the encoding of "h": "h", seven zeroes and a marker. The raw key "h" is less.
    client.raw_put("h", "1").await.unwrap();
    client.raw_put(b"h\0\0\0\0\0\0\0\xf8", "2").await.unwrap();
    let trace = cluster.take_trace();
    assert!(trace[0].starts_with("RawPut region 1 ") && trace[1].starts_with("RawPut region 2 "), "{trace:?}");
}

#[tokio::test(start_paused = true)]
async fn a_raw_scan_crosses_regions() {
    let cluster = Cluster::new();
    let client = cluster.client_with(nokv_client::Options { scan_page_rows: 2, ..Default::default() });
    let keys = ["a", "b", "c", "k", "q", "r"];
    for key in keys {
        client.raw_put(key, key).await.unwrap();
    }
    let scan = async |range, limit| -> Vec<String> {
        let rows = client.raw_scan(range, limit).await.unwrap();
        rows.iter().map(|(key, _)| String::from_utf8(key.to_vec()).unwrap()).collect()
    };
    assert_eq!(scan(ScanRange::all(), 100).await, keys);
    assert_eq!(scan(ScanRange::all(), 3).await, ["a", "b", "c"]);
    assert_eq!(scan(ScanRange::new("b", "q"), 100).await, ["b", "c", "k"]);
}

#[tokio::test(start_paused = true)]
async fn a_raw_write_that_may_have_happened_is_undetermined() {
    let cluster = Cluster::new();
    let client = cluster.client();
    cluster.fail(Fault::once("RawPut", Effect::LoseReply));
    let error = client.raw_put("apple", "2").await.unwrap_err();
    assert!(matches!(error, Error::Undetermined { operation: "raw put", start_ts: None, .. }), "{error}");
    assert_eq!(client.raw_get("apple").await.unwrap().unwrap(), "2");
    cluster.fail(Fault::once("RawDelete", Effect::LoseReply));
    assert!(client.raw_delete("apple").await.unwrap_err().is_undetermined());
    cluster.state.lock().down.extend([1, 2, 3]);
    let error = client.raw_put("apple", "3").await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "it never left: {error}");
}

#[tokio::test(start_paused = true)]
async fn a_raw_write_is_sent_again_only_after_a_refusal() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let none = errorpb::Error::default;
    for (error, is_refusal) in [
        (errorpb::Error { not_leader: Some(Default::default()), ..none() }, true),
        (errorpb::Error { region_not_found: Some(Default::default()), ..none() }, true),
        (errorpb::Error { server_is_busy: Some(Default::default()), ..none() }, true),
        (errorpb::Error { stale_command: Some(Default::default()), ..none() }, false),
        (errorpb::Error { undetermined_result: Some(Default::default()), ..none() }, false),
    ] {
        cluster.fail(Fault::once("RawPut", Effect::RegionError(Box::new(error.clone()))));
        let outcome = client.raw_put("apple", "1").await.map_err(|error| error.is_undetermined());
        assert_eq!(outcome, if is_refusal { Ok(()) } else { Err(true) }, "{error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn raw_batches_follow_a_split_and_the_last_value_of_a_key_wins() {
    let cluster = Cluster::new();
    let client = cluster.client();
    cluster.fail(Fault::before("RawBatchPut", |state| state.split("c", 4)));
    client.raw_batch_put([("z", "1"), ("a", "0"), ("d", ""), ("k", "3"), ("a", "2")]).await.unwrap();
    client.raw_batch_delete(["k", "missing"]).await.unwrap();
    let found = client.raw_batch_get(["a", "d", "k", "z", "a"]).await.unwrap();
    assert_eq!(shown(&Vec::from_iter(found)), ["a=2", "d=", "z=1"]);
    assert!(matches!(client.raw_batch_put([("b", "1"), ("", "1")]).await, Err(Error::InvalidInput(_))));
    assert_eq!(client.raw_get("b").await, Ok(None));

    cluster.fail(Fault::once("RawBatchGet", Effect::Fail(RpcError::TooLarge("the response".to_owned()))));
    assert_eq!(shown(&Vec::from_iter(client.raw_batch_get(["a", "b"]).await.unwrap())), ["a=2"]);
}

#[tokio::test(start_paused = true)]
async fn a_raw_batch_that_may_be_written_in_part_is_undetermined() {
    let cluster = Cluster::new();
    let client = cluster.client();
    cluster.fail(Fault::always("RawBatchPut", Effect::Fail(RpcError::Refused("no".to_owned()))).in_region(3));
    assert!(matches!(client.raw_batch_put([("z", "1")]).await, Err(Error::Refused { .. })));
    assert!(client.raw_batch_put([("a", "1"), ("z", "1")]).await.unwrap_err().is_undetermined());
    assert_eq!(client.raw_get("a").await.unwrap().unwrap(), "1");
    cluster.fail(Fault::once("RawBatchDelete", Effect::LoseReply));
    assert!(client.raw_batch_delete(["a"]).await.unwrap_err().is_undetermined());
}

#[tokio::test(start_paused = true)]
async fn a_compare_and_swap_whose_response_is_lost_is_not_repeated() {
    let cluster = Cluster::new();
    let client = cluster.client();
    cluster.fail(Fault::once("RawCompareAndSwap", Effect::LoseReply));
    assert!(client.raw_compare_and_swap("a", None, "1").await.unwrap_err().is_undetermined());
    assert_eq!(client.raw_compare_and_swap("a", None, "2").await, Ok((Some("1".into()), false)));
}

/// Writes distinct values to one key, while some requests and responses are lost or late.
async fn write_through_faults(cluster: &Cluster, client: Client, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    for number in 0..10 {
        let pause = Duration::from_millis(random.random_range(2..40));
        let effects = [Effect::LoseRequest, Effect::LoseReply, Effect::Late(pause * 3)];
        if let Some(effect) = effects.into_iter().nth(random.random_range(0..6)) {
            cluster.fail(Fault::once("RawPut", effect));
        }
        if let Err(error) = client.raw_put("apple", format!("{seed}.{number}")).await {
            assert!(error.is_undetermined(), "{error}");
        }
        sleep(pause).await;
    }
}

/// The number of seeds in which a reader of two writers' key sees a value return after it was overwritten.
async fn values_that_return() -> usize {
    let mut failed = 0;
    for seed in 0..20 {
        let cluster = Cluster::new();
        let [one, other] = [0, 1].map(|it| write_through_faults(&cluster, cluster.client(), seed * 2 + it));
        let (reader, mut seen) = (cluster.client(), Vec::new());
        let read = async {
            loop {
                seen.push(reader.raw_get("apple").await.unwrap());
                sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! { biased; _ = async { tokio::join!(one, other) } => {}, _ = read => {} }
        seen.dedup();
        assert!(seen.len() > 5, "seed {seed}: {seen:?}");
        failed += usize::from(BTreeSet::from_iter(&seen).len() < seen.len());
    }
    failed
}

#[tokio::test(start_paused = true)]
async fn a_raw_write_takes_effect_at_most_once() {
    assert_eq!(values_that_return().await, 0);
    failpoint::set(Some(REPEAT_RAW_WRITES));
    let planted = values_that_return().await;
    failpoint::set(None);
    assert!(planted > 0);
}
