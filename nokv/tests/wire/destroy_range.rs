//! `UnsafeDestroyRange` as TiKV's clients mean it: bounds are user keys, every store is asked, and nothing of the
//! answer is read but `error`.

use nokv_client::{Client, ScanRange};
use nokv_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;

use super::cluster::Cluster;
use super::gc::client;
use super::rig::{Rig, key, text};

fn range(from: &str, to: &str) -> UnsafeDestroyRangeRequest {
    UnsafeDestroyRangeRequest { start_key: key(from), end_key: key(to), ..Default::default() }
}

/// An encoded key has a marker behind every eight bytes, so bounds that are not encoded go wrong with longer ones.
#[tokio::test]
async fn the_bounds_are_user_keys_of_any_length() {
    let mut rig = Rig::start().await;
    let users: Vec<String> = (0..20).map(|number| format!("user:{number:04}")).collect();
    let short = ["n", "o", "o\0", "p", "payments", "payments!"];
    let pairs: Vec<_> = users.iter().map(|user| (user.as_str(), "v")).chain(short.map(|name| (name, "v"))).collect();
    rig.write(2, 10, 20, &pairs).await;
    rig.write(1, 10, 20, &[("a", "v"), ("long enough for two groups", "v")]).await;
    let mut tikv = TikvClient::connect(format!("http://{}", rig.address)).await.unwrap();
    for (from, to, left) in [
        ("user:0005", "user:0010", 15 + 6),
        ("o", "payments!", 15 + 2),
        ("user:0015", "", 10 + 2),
        ("", "user:0001", 9),
    ] {
        let answer = tikv.unsafe_destroy_range(range(from, to)).await.unwrap().into_inner();
        assert_eq!(answer, Default::default());
        let found: Vec<String> = rig.scan(2, "m", 100, 30).await.iter().map(|pair| text(&pair.key)).collect();
        assert_eq!(found.len(), left, "after {from:?} to {to:?}: {found:?}");
        assert!(!found.iter().any(|name| name.as_str() >= from && (to.is_empty() || name.as_str() < to)), "{found:?}");
    }
    assert_eq!(rig.scan(1, "", 100, 30).await, [], "the last range began before the first region");
    drop(tikv);
    rig.stop().await;
}

async fn names(client: &Client) -> Vec<String> {
    let pairs = client.scan(ScanRange::all(), 100).await.unwrap();
    pairs.iter().map(|(key, _)| text(key)).collect()
}

/// Whoever leads a region may change between the calls to two stores: then each follows when it is asked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_goes_also_where_the_store_that_is_asked_only_follows() {
    let cluster = Cluster::start().await;
    let client = client(&cluster);
    for name in ["a", "b", "y", "z"] {
        client.put(name, "v").await.unwrap();
    }
    client.drain().await;
    let leaders = [1, 2].map(|region| cluster.leader_of(region).unwrap());
    let follower = super::cluster::STORES.into_iter().find(|store| !leaders.contains(store)).unwrap();
    let mut tikv = TikvClient::connect(format!("http://{}", cluster.node(follower).address())).await.unwrap();
    let answer = tikv.unsafe_destroy_range(range("b", "z")).await.unwrap().into_inner();
    assert_eq!(answer, Default::default());
    assert_eq!(names(&client).await, ["a", "z"]);
    drop((tikv, client));
    cluster.stop().await;
}
