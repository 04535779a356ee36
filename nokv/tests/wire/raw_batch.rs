//! Many plain keys at once, as TiKV's raw clients ask for them; and what they get where they are refused.
//! Those clients decide by it what a refusal may look like.

use bytes::Bytes;
use nokv_proto::kvrpcpb::*;
use nokv_proto::tikvpb::batch_commands_request::request::Cmd;
use nokv_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use nokv_server::executor::ExecutorOptions;
use nokv_server::response_memory::ResponseMemory;
use tonic::Code;

use super::batch::{Batches, tikv};
use super::rig::{Rig, bytes_of, context, key, text};

fn pairs(pairs: &[(&str, &str)]) -> Vec<KvPair> {
    pairs.iter().map(|(name, value)| KvPair { key: key(name), value: key(value), ..Default::default() }).collect()
}

fn put(written: &[(&str, &str)]) -> RawBatchPutRequest {
    RawBatchPutRequest { context: Some(context(1)), pairs: pairs(written), ..Default::default() }
}

fn get(names: &[&str]) -> RawBatchGetRequest {
    RawBatchGetRequest { context: Some(context(1)), keys: bytes_of(names), ..Default::default() }
}

fn scan(start: &str, end: &str) -> RawScanRequest {
    let (start_key, end_key) = (key(start), key(end));
    RawScanRequest { context: Some(context(1)), start_key, end_key, limit: 10, ..Default::default() }
}

#[tokio::test]
async fn many_keys_are_written_read_and_deleted_at_once() {
    let rig = Rig::start().await;
    let mut client = tikv(&rig).await;
    // Of two writes of one key the later one counts; no time to live is none for all pairs.
    let written = RawBatchPutRequest { ttls: vec![0], ..put(&[("a", "0"), ("b", "2"), ("c", ""), ("a", "1")]) };
    assert_eq!(client.raw_batch_put(written).await.unwrap().into_inner(), Default::default());
    let found = client.raw_batch_get(get(&["c", "h", "a", "a"])).await.unwrap().into_inner();
    assert_eq!(found.pairs, pairs(&[("c", ""), ("a", "1"), ("a", "1")]));
    let gone = RawBatchDeleteRequest { context: Some(context(1)), keys: bytes_of(&["c", "h"]), ..Default::default() };
    assert_eq!(client.raw_batch_delete(gone).await.unwrap().into_inner(), Default::default());
    assert_eq!(client.raw_batch_get(get(&["c"])).await.unwrap().into_inner().pairs, []);

    // One key of another region, and nothing is written.
    let elsewhere = client.raw_batch_put(put(&[("d", "4"), ("z", "5")])).await.unwrap().into_inner();
    assert!(elsewhere.region_error.unwrap().key_not_in_region.is_some());
    assert_eq!(client.raw_batch_get(get(&["d"])).await.unwrap().into_inner().pairs, []);
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn scans_go_downwards_and_over_several_ranges() {
    let rig = Rig::start().await;
    let mut client = tikv(&rig).await;
    client.raw_batch_put(put(&[("a", "1"), ("b", "2"), ("c", "3"), ("d", "4")])).await.unwrap();
    // From below the start key to the end key, itself included.
    for (start, end, limit, expected) in
        [("d", "b", 10, &["c", "b"][..]), ("d", "", 2, &["c", "b"]), ("l", "d", 10, &["d"]), ("b", "b", 10, &[])]
    {
        let asked = RawScanRequest { reverse: true, limit, ..scan(start, end) };
        let scanned = client.raw_scan(asked).await.unwrap().into_inner();
        assert_eq!(scanned.region_error, None);
        assert_eq!(scanned.kvs.iter().map(|pair| text(&pair.key)).collect::<Vec<_>>(), expected, "{start} to {end}");
    }
    // What lies behind this region is not this region's to answer.
    let beyond = client.raw_scan(RawScanRequest { reverse: true, ..scan("z", "a") }).await.unwrap().into_inner();
    assert!(beyond.region_error.unwrap().key_not_in_region.is_some());
    let last = client.raw_scan(RawScanRequest { reverse: true, ..scan("", "a") }).await.unwrap_err();
    assert!(last.message().contains("region 1 is not the last"), "{last:?}");

    let range = |start: &str, end: &str| KeyRange { start_key: key(start), end_key: key(end) };
    let ranges = vec![range("a", "c"), range("c", "c\0"), range("b", "")];
    let asked =
        RawBatchScanRequest { context: Some(context(1)), ranges, each_limit: 2, key_only: true, ..Default::default() };
    let scanned = client.raw_batch_scan(asked).await.unwrap().into_inner();
    assert_eq!(scanned.kvs, pairs(&[("a", ""), ("b", ""), ("c", ""), ("b", ""), ("c", "")]));
    drop(client);
    rig.stop().await;
}

/// client-go's raw client looks at none of these answers' pairs for an error: an answer without a region error would be
/// "no such keys", or a scan that leaves the rest of the region out.
#[tokio::test]
async fn a_read_that_is_refused_in_a_batch_is_a_region_error_that_ends_it() {
    let bounds = ExecutorOptions { answer_bytes_max: 15 << 20, ..Default::default() };
    let rig = Rig::start_with(bounds, ResponseMemory::default()).await;
    let mut batches = Batches::open(&rig).await;
    let large: Vec<String> = (0..16).map(|number| format!("k{number:02}")).collect();
    for name in &large {
        let value = Bytes::from(vec![7; 1 << 20]);
        let put = RawPutRequest { context: Some(context(1)), key: key(name), value, ..Default::default() };
        assert_eq!(batches.ask(Cmd::RawPut(put)).await, Reply::RawPut(RawPutResponse::default()));
    }
    let names: Vec<&str> = large.iter().map(String::as_str).collect();
    let other_cf = "write".to_owned();
    batches.send(vec![
        (1, Cmd::RawScan(RawScanRequest { limit: 100, ..scan("", "") })),
        (2, Cmd::RawBatchGet(get(&names))),
        (3, Cmd::RawBatchGet(RawBatchGetRequest { cf: other_cf, ..get(&["a"]) })),
        (4, Cmd::CheckSecondaryLocks(CheckSecondaryLocksRequest { keys: vec![Bytes::new()], ..Default::default() })),
    ]);
    let mut answered = 0;
    while answered < 4 {
        for answer in batches.frame().await {
            let (error, is_empty) = match answer.reply.unwrap() {
                Reply::RawScan(RawScanResponse { region_error, kvs }) => (region_error, kvs.is_empty()),
                Reply::RawBatchGet(RawBatchGetResponse { region_error, pairs }) => (region_error, pairs.is_empty()),
                Reply::CheckSecondaryLocks(answer) => (answer.region_error, answer.error.is_none()),
                other => panic!("{other:?}"),
            };
            let error = error.unwrap();
            assert!(is_empty && error.raft_entry_too_large.is_some(), "{}: {error:?}", answer.id);
            assert_eq!(error.message, answer.refusal.unwrap().message);
            answered += 1;
        }
    }
    drop(batches);
    rig.stop().await;
}

#[tokio::test]
async fn times_to_live_are_refused_in_words() {
    let rig = Rig::start().await;
    let mut client = tikv(&rig).await;
    let refused =
        client.raw_batch_put(RawBatchPutRequest { ttls: vec![0, 5], ..put(&[("a", "1")]) }).await.unwrap_err();
    assert!(refused.code() == Code::InvalidArgument && refused.message().contains("ttl"), "{refused:?}");
    assert_eq!(client.raw_batch_get(get(&["a"])).await.unwrap().into_inner().pairs, []);
    let ends = RawCasRequest { ttl: 5, ..swap("a", None, "1") };
    let swapped = client.raw_compare_and_swap(ends).await.unwrap().into_inner();
    assert!(swapped.error.contains("ttl") && !swapped.succeed, "{swapped:?}");
    // Of this one client-go reads no error but the region's.
    let unknown = RawChecksumRequest { context: Some(context(1)), algorithm: 7, ..Default::default() };
    let sum = client.raw_checksum(unknown).await.unwrap().into_inner();
    assert!(sum.region_error.unwrap().message.contains("Crc64_Xor"));
    drop(client);
    rig.stop().await;
}

/// Sets `name` where it has the value `expected`, or does not exist.
fn swap(name: &str, expected: Option<&str>, value: &str) -> RawCasRequest {
    RawCasRequest {
        context: Some(context(1)),
        key: key(name),
        value: key(value),
        previous_not_exist: expected.is_none(),
        previous_value: key(expected.unwrap_or_default()),
        ..Default::default()
    }
}

#[tokio::test]
async fn of_those_who_swap_at_once_each_sees_what_the_one_before_left() {
    let rig = Rig::start().await;
    let mut client = tikv(&rig).await;
    let missing = client.raw_compare_and_swap(swap("k", Some("0"), "1")).await.unwrap().into_inner();
    assert_eq!((missing.succeed, missing.previous_not_exist), (false, true));
    assert!(client.raw_compare_and_swap(swap("k", None, "0")).await.unwrap().into_inner().succeed);
    let counting = (0..8).map(|_| {
        let mut client = client.clone();
        tokio::spawn(async move {
            let (mut seen, mut added) = ("0".to_owned(), 0);
            while added < 20 {
                let next = (seen.parse::<u32>().unwrap() + 1).to_string();
                let answer = client.raw_compare_and_swap(swap("k", Some(&seen), &next)).await.unwrap().into_inner();
                added += u32::from(answer.succeed);
                seen = if answer.succeed { next } else { text(&answer.previous_value) };
            }
        })
    });
    for each in counting.collect::<Vec<_>>() {
        each.await.unwrap();
    }
    assert_eq!(client.raw_batch_get(get(&["k"])).await.unwrap().into_inner().pairs[0].value, "160");
    let put = RawPutRequest { for_cas: true, ..raw_put("k", "7") };
    assert_eq!(client.raw_put(put).await.unwrap().into_inner(), Default::default());
    let removed = RawCasRequest { delete: true, ..swap("k", Some("7"), "") };
    assert!(client.raw_compare_and_swap(removed).await.unwrap().into_inner().succeed);
    let request = || RawGetKeyTtlRequest { context: Some(context(1)), key: key("k"), ..Default::default() };
    assert!(client.raw_get_key_ttl(request()).await.unwrap().into_inner().not_found);
    drop(client);
    rig.stop().await;
}

/// TiKV's client for Java begins with it: it asks for it, sets it if it is absent, writes it and deletes it.
#[tokio::test]
async fn the_empty_key_is_one_like_any_other() {
    let rig = Rig::start().await;
    let mut client = tikv(&rig).await;
    assert!(client.raw_compare_and_swap(swap("", None, "1")).await.unwrap().into_inner().succeed);
    assert_eq!(client.raw_put(raw_put("", "2")).await.unwrap().into_inner(), Default::default());
    assert_eq!(client.raw_batch_put(put(&[("", "3"), ("a", "4")])).await.unwrap().into_inner(), Default::default());
    assert_eq!(
        client.raw_batch_get(get(&["", "a"])).await.unwrap().into_inner().pairs,
        pairs(&[("", "3"), ("a", "4")])
    );
    for (asked, expected) in
        [(scan("", "b"), ["", "a"]), (RawScanRequest { reverse: true, ..scan("b", "") }, ["a", ""])]
    {
        let scanned = client.raw_scan(asked).await.unwrap().into_inner();
        assert_eq!(scanned.kvs.iter().map(|pair| text(&pair.key)).collect::<Vec<_>>(), expected);
    }
    let gone = RawDeleteRequest { context: Some(context(1)), ..Default::default() };
    assert_eq!(client.raw_delete(gone).await.unwrap().into_inner(), Default::default());
    assert_eq!(client.raw_batch_get(get(&["", "a"])).await.unwrap().into_inner().pairs, pairs(&[("a", "4")]));
    drop(client);
    rig.stop().await;
}

fn raw_put(name: &str, value: &str) -> RawPutRequest {
    RawPutRequest { context: Some(context(1)), key: key(name), value: key(value), ..Default::default() }
}

#[tokio::test]
async fn our_client_writes_batches_across_regions_and_swaps() {
    let rig = Rig::start().await;
    let client = super::batch_client::client(&rig);
    client.raw_batch_put([("a", "1"), ("b", ""), ("y", "3"), ("z", "4")]).await.unwrap();
    client.raw_batch_delete(["a", "z"]).await.unwrap();
    let found = client.raw_batch_get(["a", "b", "y", "z"]).await.unwrap();
    assert_eq!(Vec::from_iter(found), [(key("b"), key("")), (key("y"), key("3"))]);
    assert_eq!(client.raw_compare_and_swap("a", None, "5").await, Ok((None, true)));
    assert_eq!(client.raw_compare_and_swap("b", None, "6").await, Ok((Some(key("")), false)));
    assert_eq!(client.raw_compare_and_swap("y", Some(b"3"), "7").await, Ok((Some(key("3")), true)));
    assert_eq!(client.raw_get("y").await, Ok(Some(key("7"))));
    drop(client);
    rig.stop().await;
}
