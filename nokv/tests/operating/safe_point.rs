//! A named snapshot is readable as long as it stands, whoever wants the safe point to rise, and on whatever way.
//! (That placement's own timer heeds them is shown in `whole_cluster_process.rs`.)

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_client::blocking::Client;
use nokv_client::{
    DirectoryError, Error, ErrorCode, GrpcRpc, Located, Options, PlacementDirectory, PlacementLink, PlacementOracle,
    Refusal, RegionDirectory, Timestamp,
};
use nokv_proto::kvrpcpb::{Context, GcRequest};
use nokv_proto::pdpb::{
    GetRegionRequest, UpdateGcSafePointRequest, UpdateGcSafePointResponse, UpdateServiceGcSafePointRequest,
};
use nokv_proto::schedulerpb::scheduler_client::SchedulerClient;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;
use tonic::Code;

use crate::harness::{Node, until_async};

/// A cluster of one node in which `apple` was 1 when the snapshot `before` was taken, and is 2 since. Its safe point
/// does not rise by itself.
struct Held {
    node: Node,
    /// The snapshot's timestamp.
    taken: u64,
    /// A timestamp since.
    now: u64,
    _folder: TempDir,
}

impl Held {
    fn start() -> Held {
        let folder = TempDir::new().unwrap();
        let node = Node::start(folder.path(), &["--status-addr", "off", "--gc-life", "0"]);
        node.json(&["put", "apple", "1"]);
        let taken = node.json(&["snapshot", "create", "before"])["timestamp"].as_u64().unwrap();
        let now = node.json(&["put", "apple", "2"])["commit_ts"].as_u64().unwrap();
        Held { node, taken, now, _folder: folder }
    }

    /// The snapshot is there, and so is its data.
    fn is_whole(&self) {
        let at = self.taken.to_string();
        let (code, out, said) = self.node.run(&["get", "apple", "--at", &at]);
        assert_eq!((code, out.as_str()), (0, "1\n"), "{said}");
        assert_eq!(self.node.json(&["snapshot", "list"])[0]["timestamp"], self.taken);
    }
}

#[test]
fn the_gc_command_stops_at_a_snapshot_and_says_so() {
    let held = Held::start();
    let done = held.node.json(&["gc", "--safe-point", &held.now.to_string()]);
    assert_eq!((done["safe_point"].as_u64(), done["asked_for"].as_u64()), (Some(held.taken), Some(held.now)));
    held.is_whole();
    let (code, out, _) = held.node.run(&["gc", "--before", "0s"]);
    assert_eq!(code, 0);
    assert!(out.contains(&format!("holds it at {}", held.taken)), "{out}");
    let (_, status, _) = held.node.run(&["cluster", "status"]);
    assert!(status.contains("by snapshot before"), "{status}");
    held.is_whole();
    // Once it is given up, nothing is in the way.
    held.node.json(&["snapshot", "drop", "before"]);
    assert_eq!(held.node.json(&["gc", "--safe-point", &held.now.to_string()])["safe_point"], held.now);
}

#[tokio::test]
async fn a_store_that_gets_a_safe_point_asks_first() {
    let held = Held::start();
    let region = held.node.pd().await.get_region(GetRegionRequest::default()).await.unwrap().into_inner();
    let (region, peer) = (region.region.unwrap(), region.leader);
    let context = Context { region_id: region.id, region_epoch: region.region_epoch, peer, ..Context::default() };
    let mut store = TikvClient::connect(format!("http://{}", held.node.address)).await.unwrap();
    let mut send = async |safe_point| {
        let request = GcRequest { context: Some(context.clone()), safe_point, ..Default::default() };
        store.kv_gc(request).await.map(|answer| answer.into_inner())
    };
    let refused = send(held.now).await.unwrap().error.unwrap().abort;
    assert!(refused.contains(&format!("blocked at {}", held.taken)), "{refused}");
    held.is_whole();
    assert_eq!(send(held.taken).await.unwrap(), Default::default());
    held.is_whole();
    assert_eq!(send(u64::MAX - 1).await.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn clients_of_pd_learn_how_far_it_may_rise() {
    let held = Held::start();
    let mut pd = held.node.pd().await;
    let wanted = |safe_point| UpdateGcSafePointRequest { safe_point, ..Default::default() };
    let stands = |answer: tonic::Response<UpdateGcSafePointResponse>| answer.into_inner().new_safe_point;
    assert_eq!(stands(pd.update_gc_safe_point(wanted(held.now)).await.unwrap()), held.taken);
    let mut scheduler = SchedulerClient::connect(format!("http://{}", held.node.address)).await.unwrap();
    assert_eq!(stands(scheduler.update_gc_safe_point(wanted(held.now)).await.unwrap()), held.taken);
    held.is_whole();
    // One that nobody has a timestamp from would refuse every read until then.
    let future = pd.update_gc_safe_point(wanted(u64::MAX / 2)).await.unwrap_err();
    assert_eq!(future.code(), Code::InvalidArgument);
    assert!(future.message().contains("future"), "{future:?}");
}

#[tokio::test]
async fn a_service_with_its_own_gc_hears_of_snapshots() {
    let held = Held::start();
    let request = UpdateServiceGcSafePointRequest {
        service_id: "gc_worker".into(),
        ttl: i64::MAX,
        safe_point: held.now,
        ..Default::default()
    };
    let least = held.node.pd().await.update_service_gc_safe_point(request).await.unwrap().into_inner();
    assert_eq!((&least.service_id[..], least.min_safe_point), (&b"snapshot before"[..], held.taken));
}

#[test]
fn programs_keep_a_moment_under_a_name() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let client = Client::connect_to_cluster([node.address.clone()], Options::default()).unwrap();
    client.put("apple", "1").unwrap();
    let library = client.client().clone();
    let kept = client.block_on(library.create_snapshot("before")).unwrap();
    client.put("apple", "2").unwrap();
    assert_eq!(node.json(&["snapshot", "list"])[0]["timestamp"], kept.version().0);
    let again = client.block_on(library.create_snapshot("before")).unwrap_err();
    assert!(again.to_string().contains("snapshot \"before\" already exists"), "{again}");

    let collect = || {
        let now = client.block_on(library.timestamp()).unwrap();
        client.block_on(library.collect_garbage(Timestamp(now.0 - 1))).unwrap().safe_point
    };
    assert_eq!(collect(), kept.version(), "the snapshot holds it back");
    assert_eq!(client.named_snapshot("before").unwrap().get("apple").unwrap().unwrap(), "1");

    client.block_on(library.drop_snapshot("before")).unwrap();
    assert_eq!(client.block_on(library.list_snapshots()).unwrap(), []);
    for missing in [client.named_snapshot("before").unwrap_err(), {
        client.block_on(library.drop_snapshot("before")).unwrap_err()
    }] {
        assert!(matches!(missing, Error::Refused { .. }) && missing.code() == ErrorCode::NotFound, "{missing}");
    }
    let safe_point = collect();
    let too_old = Some(Refusal::SnapshotTooOld { version: kept.version(), safe_point });
    assert_eq!(client.block_on(kept.get("apple")).unwrap_err().refusal(), too_old);
    assert_eq!(client.block_on(kept.scan(.., 10)).unwrap_err().refusal(), too_old);
    assert_eq!(client.block_on(kept.scan_reverse(.., 10)).unwrap_err().refusal(), too_old);
}

#[test]
fn programs_hold_old_versions_for_as_long_as_they_read_them() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let client = Client::connect_to_cluster([node.address.clone()], Options::default()).unwrap();
    let library = client.client().clone();
    let old = client.put("apple", "1").unwrap();
    client.put("apple", "2").unwrap();
    let collect = || {
        let now = client.block_on(library.timestamp()).unwrap();
        client.block_on(library.collect_garbage(Timestamp(now.0 - 1))).unwrap().safe_point
    };
    let hold = |ttl| client.block_on(library.hold_versions("reader", old, Duration::from_secs(ttl)));
    hold(600).unwrap();
    assert_eq!(collect(), old);
    assert_eq!(client.block_on(library.get_at("apple", old)).unwrap().unwrap(), "1");
    hold(0).unwrap();
    let safe_point = collect();
    assert!(safe_point > old);
    let too_late = hold(600).unwrap_err();
    assert!(
        matches!(too_late.refusal(), Some(Refusal::SnapshotTooOld { version, .. }) if version == old),
        "{too_late}"
    );
}

#[test]
fn the_last_keys_come_first_from_real_stores_too() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let client = Client::connect_to_cluster([node.address.clone()], Options::default()).unwrap();
    let keys = ["a", "b", "c", "d", "e"];
    for key in keys {
        client.put(key, key).unwrap();
    }
    let (code, _, said) = node.run(&["region", "split", "1", "c"]);
    assert_eq!(code, 0, "{said}");
    let mut rows = client.block_on(client.client().scan_reverse("b".., 10)).unwrap();
    rows.reverse();
    assert_eq!(rows, client.scan("b".., 10).unwrap());
    assert_eq!(rows.len(), 4);
    let mut transaction = client.begin().unwrap();
    transaction.insert("f", "f").unwrap();
    assert_eq!(transaction.scan_reverse(.., 2).unwrap(), [("f".into(), "f".into()), ("e".into(), "e".into())]);
}

/// Counts the regions that are looked up one by one.
struct Counted(PlacementDirectory, AtomicUsize);

impl RegionDirectory for Counted {
    fn region<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Located>, DirectoryError>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.region(key)
    }

    fn address(&self, store_id: u64) -> BoxFuture<'_, Result<Option<String>, DirectoryError>> {
        self.0.address(store_id)
    }

    fn raise_safe_point(&self, target: Timestamp) -> BoxFuture<'_, Result<Option<Timestamp>, DirectoryError>> {
        self.0.raise_safe_point(target)
    }

    fn placement(&self) -> Option<PlacementLink> {
        self.0.placement()
    }
}

#[tokio::test]
async fn a_safe_point_looks_up_regions_together() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--gc-life", "0"]);
    node.does(&["put", "apple", "1"]);
    node.does(&["region", "split", "1", "b", "c", "d", "--timeout", "60"]);
    // Placement may not know the split yet.
    until_async("no region is looked up alone", async || {
        let (link, rpc) = (PlacementLink::new([node.address.clone()]), Arc::new(GrpcRpc::default()));
        let directory = Arc::new(Counted(PlacementDirectory::new(link.clone(), rpc.clone()), AtomicUsize::new(0)));
        let client =
            nokv_client::Client::new(rpc, Arc::new(PlacementOracle::new(link)), directory.clone(), Options::default());
        assert_eq!(client.collect_garbage(client.timestamp().await.unwrap()).await.unwrap().regions, 4);
        directory.1.load(Ordering::Relaxed) == 0
    })
    .await;
}
