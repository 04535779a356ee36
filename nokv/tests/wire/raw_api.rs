//! Raw keys of API V2 in older clusters: clients look for a region by the encoded key, and the store keeps the key as
//! it is. Where the two lead to different regions the caller gets an error; never that a key does not exist.

use nokv_proto::kvrpcpb::*;
use tonic::Code;

use super::batch::tikv;
use super::rig::{Rig, context, key};

fn of_v2(region: u64) -> Option<Context> {
    Some(Context { api_version: ApiVersion::V2.into(), ..context(region) })
}

/// The bound between the rig's regions is the encoding of `m`: a byte `m`, seven zeros, and a marker.
#[tokio::test]
async fn keys_that_two_regions_could_claim_are_refused() {
    let rig = Rig::start_older().await;
    let mut client = tikv(&rig).await;
    let put = |region, name: &str| RawPutRequest {
        context: of_v2(region),
        key: key(name),
        value: key("v"),
        ..Default::default()
    };
    let elsewhere = client.raw_put(put(1, "r\0\0\0key")).await.unwrap().into_inner();
    assert!(elsewhere.region_error.unwrap().key_not_in_region.is_some());
    for (region, name) in [(1, "lemon"), (2, "r\0\0\0key"), (2, "mango")] {
        assert_eq!(client.raw_put(put(region, name)).await.unwrap().into_inner(), Default::default(), "{name}");
        let get = RawGetRequest { context: of_v2(region), key: key(name), ..Default::default() };
        assert_eq!(client.raw_get(get).await.unwrap().into_inner().value, key("v"));
    }
    // As it is, `m` lies before the bound; its encoding is the bound.
    for region in [1, 2] {
        let get = RawGetRequest { context: of_v2(region), key: key("m"), ..Default::default() };
        let refused = client.raw_get(get).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains("use API V1"), "{refused:?}");
    }
    let scan = |region, from: &str, to: &str| RawScanRequest {
        context: of_v2(region),
        start_key: key(from),
        end_key: key(to),
        limit: 10,
        ..Default::default()
    };
    assert_eq!(client.raw_scan(scan(2, "r\0\0\0", "r\0\0\x01")).await.unwrap().into_inner().kvs.len(), 1);
    // The rest of the range is another region's, and which keys that has is not certain.
    assert_eq!(client.raw_scan(scan(1, "a", "z")).await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(client.raw_scan(scan(1, "a", "lemons")).await.unwrap().into_inner().kvs.len(), 1);
    let refused = client.raw_put(RawPutRequest { ttl: 5, ..put(1, "lemon") }).await.unwrap_err();
    assert!(refused.message().contains("older"), "{refused:?}");
    drop(client);
    rig.stop().await;
}
