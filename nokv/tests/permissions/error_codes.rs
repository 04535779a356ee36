//! Error codes from a node to the client and the command line, and the messages of this release as release 0.2 reads
//! them.

use nokv_client::{ErrorCode, Options, Refusal, Timestamp, Tls, Token};
use nokv_placement::state::{KeyspaceRef, Refusal as PlacementRefusal};
use nokv_proto::errors;
use nokv_proto::kvrpcpb::GetRequest;
use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{ChangeSnapshotRequest, CreateKeyspaceRequest, RegionsRequest};
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{GetMembersRequest, GetRegionRequest, RequestHeader};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_raftstore::{RegionError, RegionId, StoreId};
use serde_json::Value;

use super::Cluster;
use crate::harness::{run, until};

/// The matching rules of release 0.2, from its client, command line and reporter. Never change them.
fn release_0_2_reads(text: &str) -> String {
    let too_old = || {
        let (before, behind) = text.split_once(" is below the safe point ")?;
        let (_, version) = before.rsplit_once("timestamp ")?;
        let digits = behind.find(|c: char| !c.is_ascii_digit()).unwrap_or(behind.len());
        Some(format!("too old {} {}", version.parse::<u64>().ok()?, behind[..digits].parse::<u64>().ok()?))
    };
    let kind = match text {
        _ if text.contains("has to know who asks") => "unidentified",
        _ if text.contains("; see `nokv auth check`") || text.contains(" has not the right to ") => "not permitted",
        _ if text.starts_with("there is no ") => "not_found",
        _ if text.ends_with(" already") => "exists",
        _ if text.contains("another directory's") => "other directory",
        _ if text.contains("try again") => "later",
        _ => return too_old().unwrap_or_else(|| "refused".to_owned()),
    };
    kind.to_owned()
}

#[test]
fn release_0_2_reads_the_refusals_of_placement_and_replication() {
    let name = || "x".to_owned();
    for (refusal, code, read) in [
        (PlacementRefusal::StoreNotFound(StoreId(9)), ErrorCode::NotFound, "not_found"),
        (PlacementRefusal::SnapshotNotFound(name()), ErrorCode::NotFound, "not_found"),
        (PlacementRefusal::KeyspaceNotFound(KeyspaceRef::Name(name())), ErrorCode::NotFound, "not_found"),
        (PlacementRefusal::AccessNotFound { what: "role", name: name() }, ErrorCode::NotFound, "not_found"),
        (PlacementRefusal::AlreadyBootstrapped, ErrorCode::AlreadyExists, "exists"),
        (PlacementRefusal::SnapshotExists(name()), ErrorCode::AlreadyExists, "exists"),
        (PlacementRefusal::KeyspaceExists(name()), ErrorCode::AlreadyExists, "exists"),
        (PlacementRefusal::TokenExists(name()), ErrorCode::AlreadyExists, "exists"),
        (PlacementRefusal::OtherDirectory(StoreId(2)), ErrorCode::StoreIdTaken, "other directory"),
        (PlacementRefusal::BelowSafePoint { asked: 5, safe_point: 70 }, ErrorCode::SnapshotTooOld, "too old 5 70"),
        (PlacementRefusal::AccessFull, ErrorCode::Refused, "refused"),
    ] {
        let text = refusal.wire_text();
        assert_eq!((refusal.code(), release_0_2_reads(&text)), (code, read.to_owned()), "{text}");
    }
    let merge = |reason: &str| RegionError::MergeRefused { region: RegionId(2), reason: reason.to_owned() };
    let later = merge(nokv_proto::try_again!("blah", "later"));
    assert!(later.is_refused_for_now() && !merge("do not try again").is_refused_for_now());
    assert_eq!(release_0_2_reads(&later.to_string()), "later");
    assert!(!later.to_string().contains('['), "{later}");
}

#[tokio::test(flavor = "multi_thread")]
async fn release_0_2_reads_what_a_node_sends() {
    let cluster = Cluster::start();
    cluster.add_users();
    let client = cluster.client("ann");
    let old = client.timestamp().await.unwrap();
    let safe_point = client.timestamp().await.unwrap();
    client.collect_garbage(safe_point).await.unwrap();
    cluster.enable();
    let (ann, bob) = (cluster.channel("ann").await, cluster.channel("bob").await);

    let mut pd = PdClient::new(ann.clone());
    let cluster_id =
        pd.get_members(GetMembersRequest::default()).await.unwrap().into_inner().header.unwrap().cluster_id;
    let header = Some(RequestHeader { cluster_id, ..Default::default() });
    let found = pd.get_region(GetRegionRequest { header, region_key: "b".into(), ..Default::default() }).await;
    let found = found.unwrap().into_inner();
    let region = found.region.unwrap();
    let context = nokv_proto::kvrpcpb::Context {
        region_id: region.id,
        region_epoch: region.region_epoch,
        peer: region.peers.first().copied(),
        ..Default::default()
    };
    let get = GetRequest { context: Some(context), key: "b".into(), version: old.0, ..Default::default() };
    for (channel, code, read) in [
        (&bob, ErrorCode::PermissionDenied, "not permitted".to_owned()),
        (&ann, ErrorCode::SnapshotTooOld, format!("too old {old} {safe_point}")),
    ] {
        let text = match TikvClient::new(channel.clone()).kv_get(get.clone()).await {
            Ok(response) => response.into_inner().error.unwrap().abort,
            Err(status) => errors::of_status(&status),
        };
        assert_eq!((errors::Tagged::parse(&text).unwrap().code, release_0_2_reads(&text)), (code, read), "{text}");
    }
    let denied = AdminClient::new(bob.clone()).regions(RegionsRequest::default()).await.unwrap_err();
    assert_eq!(release_0_2_reads(denied.message()), "not permitted");
    let mut request = tonic::Request::new(RegionsRequest::default());
    request.metadata_mut().insert("authorization", "Bearer nokv_0".parse().unwrap());
    let unknown = AdminClient::new(bob).regions(request).await.unwrap_err();
    assert_eq!(release_0_2_reads(unknown.message()), "unidentified");

    let mut placement = PlacementClient::new(ann);
    let drop = ChangeSnapshotRequest { cluster_id, name: "x".to_owned(), timestamp: 0 };
    let missing = placement.change_snapshot(drop).await.unwrap().into_inner();
    assert_eq!((&*missing.code, &*release_0_2_reads(&missing.refused)), ("not_found", "not_found"));
    let create = CreateKeyspaceRequest { cluster_id, name: "DEFAULT".to_owned() };
    let there = placement.create_keyspace(create).await.unwrap().into_inner();
    assert_eq!((&*there.code, &*release_0_2_reads(&there.refused)), ("already_exists", "exists"));

    let too_old = client.get_at("b", old).await.unwrap_err();
    assert_eq!(too_old.refusal(), Some(Refusal::SnapshotTooOld { version: old, safe_point }));
    let future = client.get_at("b", Timestamp(u64::MAX / 2)).await.unwrap_err();
    assert_eq!(future.code(), ErrorCode::TimestampInFuture, "{future}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_names_do_not_change_the_code() {
    let cluster = Cluster::start();
    cluster.add_users();
    cluster.enable();
    let (ann, bob) = (cluster.client("ann"), cluster.client("bob"));
    for name in ["this node has to know who asks", "[unauthenticated] x", "timestamp 5 is below the safe point 70"] {
        let denied = bob.get(name).await.unwrap_err();
        assert_eq!(denied.code(), ErrorCode::PermissionDenied, "{denied}");
        assert!(!denied.refusal().unwrap().is_unidentified(), "{denied}");
        let missing = ann.named_snapshot(name).await.unwrap_err();
        assert_eq!((missing.code(), missing.refusal()), (ErrorCode::NotFound, None), "{missing}");
    }

    let tls = Some(Tls::load(cluster.certificates.of_user("ann")).unwrap());
    let options = Options { tls, token: Some("nokv_0".parse::<Token>().unwrap()), ..Options::default() };
    let stranger = nokv_client::Client::connect_to_cluster([cluster.node.as_ref().unwrap().address.clone()], options);
    assert_eq!(stranger.get("a").await.unwrap_err().code(), ErrorCode::Unauthenticated);

    cluster.does("ann", "snapshot create monday");
    for (user, command, reason, code, text) in [
        ("bob", "get b", "refused", "permission_denied", "permission denied: user \"bob\" may not read"),
        ("bob", "snapshot drop monday", "not_permitted", "permission_denied", "permission denied: user \"bob\""),
        ("ann", "snapshot drop friday", "not_found", "not_found", "snapshot \"friday\" not found"),
        ("ann", "snapshot create monday", "exists", "already_exists", "snapshot \"monday\" already exists"),
        ("ann", "region show 999", "not_found", "not_found", "region 999 not found"),
        ("ann", "region split 999 a", "not_found", "not_found", "region 999 not found"),
        ("ann", "user create zed --role nope", "not_found", "not_found", "user zed has the role nope"),
        ("ann", "get a --at 2200-01-01", "refused", "timestamp_in_future", "the snapshot timestamp is"),
        ("ann", "role create app", "exists", "already_exists", "role \"app\" already exists"),
    ] {
        let error: Value = serde_json::from_str(&cluster.refuses(user, &format!("{command} --json"))).unwrap();
        assert_eq!((&error["reason"], &error["code"]), (&reason.into(), &code.into()), "{error}");
        assert!(error["error"].as_str().unwrap().starts_with(text), "{error}");
    }
}

#[test]
fn a_damaged_export_is_invalid_input() {
    let folder = tempfile::tempdir().unwrap();
    let [file, dir] = ["export", "db"].map(|name| folder.path().join(name).display().to_string());
    std::fs::write(&file, "this is not an export of a database").unwrap();
    let (code, _, err) = run(&["db", "import", "--dir", &dir, &file, "--json"]);
    assert!(code == 1 && err.contains(r#""code":"invalid_input""#), "{err}");
}

#[test]
fn a_store_within_its_disk_reserve_is_a_problem() {
    let mut cluster = Cluster::start();
    cluster.restart(&["--disk-reserve-mib", "4000000000"]);
    until("the full disk is reported", || {
        let (code, out, err) = cluster.ask("ann", "cluster status");
        if code == 1 && out.contains("problem: store 1: its disk is almost full") { Ok(()) } else { Err(out + &err) }
    });
}
