//! Raw keys of API V2, as TiKV's clients send them: they are found by their encoding wherever a region ends, and they
//! may end by themselves.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use nokv_proto::kvrpcpb::*;
use nokv_proto::metapb::Region;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_server::executor::crc64;
use tonic::transport::Channel;

use super::batch::tikv;
use super::rig::{Rig, context, key, text};

/// The context for a region as it is.
fn within(region: &Region) -> Option<Context> {
    Some(Context {
        region_id: region.id,
        region_epoch: region.region_epoch,
        peer: region.peers.first().copied(),
        api_version: ApiVersion::V2.into(),
        ..Context::default()
    })
}

/// The user's key `name` in the default keyspace.
fn raw_key(name: &str) -> Bytes {
    key(&format!("r\0\0\0{name}"))
}

fn second() -> Region {
    let Context { region_id, region_epoch, peer, .. } = context(2);
    Region { id: region_id, region_epoch, peers: peer.into_iter().collect(), ..Region::default() }
}

fn pairs(names: impl Iterator<Item = u32>) -> Vec<KvPair> {
    let pair = |number| KvPair { key: raw_key(&format!("k{number}")), value: key("value"), ..Default::default() };
    names.map(pair).collect()
}

async fn put(client: &mut TikvClient<Channel>, region: &Region, pairs: Vec<KvPair>, ttls: Vec<u64>) {
    let request = RawBatchPutRequest { context: within(region), pairs, ttls, ..Default::default() };
    assert_eq!(client.raw_batch_put(request).await.unwrap().into_inner(), Default::default());
}

async fn scan(client: &mut TikvClient<Channel>, region: &Region, start: &str, end: &str, reverse: bool) -> Vec<String> {
    let (start_key, end_key) = (raw_key(start), raw_key(end));
    let request =
        RawScanRequest { context: within(region), start_key, end_key, limit: 99, reverse, ..Default::default() };
    let answer = client.raw_scan(request).await.unwrap().into_inner();
    assert_eq!(answer.region_error, None);
    answer.kvs.iter().map(|pair| text(pair.key.strip_prefix(b"r\0\0\0").unwrap())).collect()
}

/// Of the keys from `start` to the end of the keyspace, or of the region.
async fn checksum(client: &mut TikvClient<Channel>, region: &Region, start: &str) -> RawChecksumResponse {
    let ranges = vec![KeyRange { start_key: raw_key(start), end_key: key("r\0\0\x01") }];
    let request = RawChecksumRequest { context: within(region), ranges, ..Default::default() };
    let answer = client.raw_checksum(request).await.unwrap().into_inner();
    assert_eq!(answer.region_error, None);
    answer
}

#[tokio::test]
async fn a_region_may_end_between_them() {
    let rig = Rig::start().await;
    let mut client = tikv(&rig).await;
    put(&mut client, &second(), pairs(0..10), Vec::new()).await;
    let whole = checksum(&mut client, &second(), "").await;
    let expected = pairs(0..10).iter().fold(0, |sum, pair| sum ^ crc64([&pair.key, &pair.value]));
    assert_eq!((whole.checksum, whole.total_kvs, whole.total_bytes), (expected, 10, 110));

    let split = SplitRegionRequest {
        context: within(&second()),
        is_raw_kv: true,
        split_keys: vec![raw_key("k4")],
        ..Default::default()
    };
    let parts = client.split_region(split).await.unwrap().into_inner().regions;
    let (left, right) = (&parts[0], &parts[1]);
    assert_eq!(
        (scan(&mut client, left, "", "l", false).await.len(), scan(&mut client, right, "k4", "l", false).await),
        (4, ["k4", "k5", "k6", "k7", "k8", "k9"].map(str::to_owned).to_vec())
    );
    assert_eq!(scan(&mut client, left, "k4", "k2", true).await, ["k3", "k2"]);
    for (number, region) in [(3, left), (4, right)] {
        let asked = raw_key(&format!("k{number}"));
        let get = |region| RawGetRequest { context: within(region), key: asked.clone(), ..Default::default() };
        assert_eq!(client.raw_get(get(region)).await.unwrap().into_inner().value, "value");
        let other = if number == 3 { right } else { left };
        let elsewhere = client.raw_get(get(other)).await.unwrap().into_inner().region_error.unwrap();
        assert_eq!(elsewhere.key_not_in_region.unwrap().key, asked);
    }
    let parts = [checksum(&mut client, left, "").await, checksum(&mut client, right, "k4").await];
    assert_eq!(parts[0].checksum ^ parts[1].checksum, whole.checksum, "regions' checksums can be combined");

    let delete = RawDeleteRangeRequest {
        context: within(right),
        start_key: raw_key("k4"),
        end_key: raw_key("k9"),
        ..Default::default()
    };
    assert_eq!(client.raw_delete_range(delete).await.unwrap().into_inner(), Default::default());
    assert_eq!(scan(&mut client, right, "k4", "l", false).await, ["k9"]);
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn keys_end_when_their_time_is_over() {
    let clock = Arc::new(AtomicU64::new(1_790_000_000_000));
    let shown = clock.clone();
    let rig = Rig::start_by(Arc::new(move || shown.load(Ordering::SeqCst))).await;
    let mut client = tikv(&rig).await;
    put(&mut client, &second(), pairs(0..3), vec![10, 0, 20]).await;
    put(&mut client, &second(), pairs(3..5), vec![10]).await;
    let ttl = |number| RawGetKeyTtlRequest {
        context: within(&second()),
        key: raw_key(&format!("k{number}")),
        ..Default::default()
    };
    let mut ttls = Vec::new();
    for number in 0..6 {
        let answer = client.raw_get_key_ttl(ttl(number)).await.unwrap().into_inner();
        ttls.push((!answer.not_found).then_some(answer.ttl));
    }
    assert_eq!(ttls, [Some(10), Some(0), Some(20), Some(10), Some(10), None]);
    clock.fetch_add(10_000, Ordering::SeqCst);
    assert_eq!(scan(&mut client, &second(), "", "l", false).await, ["k1", "k2"]);
    assert!(client.raw_get_key_ttl(ttl(0)).await.unwrap().into_inner().not_found);
    let unclear =
        RawBatchPutRequest { context: within(&second()), pairs: pairs(0..3), ttls: vec![1, 2], ..Default::default() };
    assert!(client.raw_batch_put(unclear).await.unwrap_err().message().contains("2 ttls for 3 pairs"));
    drop(client);
    rig.stop().await;
}

/// API V1 has a key space of its own.
#[tokio::test]
async fn keys_of_the_two_versions_do_not_meet() {
    let rig = Rig::start().await;
    let mut client = tikv(&rig).await;
    put(&mut client, &second(), pairs(0..2), Vec::new()).await;
    let plain = |context| RawScanRequest { context, start_key: key("r"), limit: 9, ..Default::default() };
    assert_eq!(client.raw_scan(plain(Some(context(2)))).await.unwrap().into_inner().kvs, []);
    assert_eq!(client.raw_scan(plain(within(&second()))).await.unwrap().into_inner().kvs, pairs(0..2));
    drop(client);
    rig.stop().await;
}
