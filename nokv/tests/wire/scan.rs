//! KvScan.
//! Many keys of one snapshot: an obstacle on one of them does not hide the others.

use nokv_proto::kvrpcpb::{BatchGetRequest, GcRequest, KvPair, ScanRequest};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tonic::Code;

use super::rig::{Rig, context, key, ms, text};

fn seen(pairs: &[KvPair]) -> Vec<String> {
    let one = |pair: &KvPair| match &pair.error {
        Some(error) => format!("{}: locked by {}", text(&pair.key), error.locked.as_ref().unwrap().lock_version),
        None => format!("{}={}", text(&pair.key), text(&pair.value)),
    };
    pairs.iter().map(one).collect()
}

#[tokio::test]
async fn a_limit_of_zero_gives_nothing_and_others_that_many() {
    let mut rig = Rig::start().await;
    rig.write(1, 10, 20, &[("a", "1"), ("b", "2"), ("c", "3")]).await;
    assert!(rig.scan(1, "", 0, 30).await.is_empty());
    assert_eq!(seen(&rig.scan(1, "", 2, 30).await), ["a=1", "b=2"]);
    assert_eq!(seen(&rig.scan(1, "b", 10, 30).await), ["b=2", "c=3"]);
    assert_eq!(seen(&rig.scan(1, "bb", 10, 30).await), ["c=3"]);
    assert!(rig.scan(1, "", 10, 19).await.is_empty(), "nothing is there yet at 19");
    rig.stop().await;
}

#[tokio::test]
async fn a_locked_key_is_returned_and_the_scan_goes_on() {
    let mut rig = Rig::start().await;
    rig.write(1, 10, 20, &[("a", "1"), ("b", "2"), ("d", "4")]).await;
    rig.lock(1, 30, &[("b", "x"), ("c", "x")]).await;
    assert_eq!(seen(&rig.scan(1, "", 10, 30).await), ["a=1", "b: locked by 30", "c: locked by 30", "d=4"]);
    assert_eq!(seen(&rig.scan(1, "", 10, 29).await), ["a=1", "b=2", "d=4"]);
    rig.stop().await;
}

#[tokio::test]
async fn it_stops_at_the_end_of_the_region() {
    let mut rig = Rig::start().await;
    rig.write(1, 10, 20, &[("k", "1"), ("l", "2")]).await;
    rig.write(2, 11, 21, &[("m", "3"), ("n", "4")]).await;
    rig.lock(2, 12, &[("z", "x")]).await;
    assert_eq!(seen(&rig.scan(1, "", 10, 30).await), ["k=1", "l=2"]);
    assert_eq!(seen(&rig.scan(2, "m", 10, 30).await), ["m=3", "n=4", "z: locked by 12"]);
    let beyond = ScanRequest { end_key: key("zz"), ..request("", 10) };
    assert_eq!(seen(&rig.client.kv_scan(beyond).await.unwrap().into_inner().pairs), ["k=1", "l=2"]);
    rig.stop().await;
}

#[tokio::test]
async fn ends_directions_and_keys_alone() {
    let mut rig = Rig::start().await;
    rig.write(1, 10, 20, &[("a", "1"), ("b", "2"), ("c", "3"), ("l", "4")]).await;
    rig.write(2, 11, 21, &[("n", "5")]).await;
    for (asked, expected) in [
        (ScanRequest { end_key: key("c"), ..request("a", 10) }, &["a=1", "b=2"][..]),
        (ScanRequest { end_key: key("b"), ..request("b", 10) }, &[]),
        (ScanRequest { reverse: true, ..request("c", 10) }, &["b=2", "a=1"]),
        (ScanRequest { reverse: true, ..request("m", 2) }, &["l=4", "c=3"]),
        (ScanRequest { reverse: true, context: Some(context(2)), ..request("", 1) }, &["n=5"]),
        (ScanRequest { reverse: true, end_key: key("b"), ..request("l", 10) }, &["c=3", "b=2"]),
        (ScanRequest { key_only: true, ..request("c", 1) }, &["c="]),
    ] {
        let response = rig.client.kv_scan(asked.clone()).await.unwrap().into_inner();
        assert_eq!(response.region_error, None, "{asked:?}");
        assert_eq!(seen(&response.pairs), expected, "{asked:?}");
    }
    rig.stop().await;
}

/// client-go asks the first region for what lies before no key at all.
#[tokio::test]
async fn downwards_from_the_last_key_there_is_begins_in_the_last_region() {
    let mut rig = Rig::start().await;
    rig.write(1, 10, 20, &[("a", "1")]).await;
    let refused = rig.client.kv_scan(ScanRequest { reverse: true, ..request("", 10) }).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().contains("region 1 is not the last"), "{refused:?}");
    rig.stop().await;
}

/// An error of the whole answer stands in its own field for some clients and in a pair for others: to client-rust,
/// which looks at pairs only, an answer without any would be an empty range.
#[tokio::test]
async fn what_is_wrong_with_all_of_it_is_returned_in_a_pair_too() {
    let mut rig = Rig::start().await;
    rig.write(1, ms(10), ms(20), &[("a", "1")]).await;
    let mut tikv = TikvClient::connect(format!("http://{}", rig.address)).await.unwrap();
    let gc = GcRequest { context: Some(context(1)), safe_point: ms(30), ..Default::default() };
    assert_eq!(tikv.kv_gc(gc).await.unwrap().into_inner(), Default::default());
    let scanned = tikv.kv_scan(request("", 10)).await.unwrap().into_inner();
    let got = BatchGetRequest { context: Some(context(1)), keys: vec![key("a")], version: 30, ..Default::default() };
    let got = tikv.kv_batch_get(got).await.unwrap().into_inner();
    for (error, pairs) in [(scanned.error, scanned.pairs), (got.error, got.pairs)] {
        assert!(error.as_ref().unwrap().abort.contains("safe point"), "{error:?}");
        assert_eq!(pairs, [KvPair { error, ..Default::default() }]);
    }
    drop(tikv);
    rig.stop().await;
}

fn request(start: &str, limit: u32) -> ScanRequest {
    ScanRequest { context: Some(context(1)), start_key: key(start), limit, version: 30, ..Default::default() }
}
