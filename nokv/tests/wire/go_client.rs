//! What NoKV's client in Go sends, and what it reads in the answers: its own messages over loopback, with nothing of
//! the server called directly.

use nokv_proto::pb::pd_client::PdClient;
use nokv_proto::pb::tiny_kv_client::TinyKvClient;
use nokv_proto::pb::{self, mutation::Op};
use tempfile::TempDir;
use tonic::Code;
use tonic::transport::Channel;

use super::rig::{Rig, TTL_MS, key, ms};
use crate::harness::{Node, until_async};

const NOW: u64 = 1_790_000_000_000;

async fn client(rig: &Rig) -> TinyKvClient<Channel> {
    TinyKvClient::connect(format!("http://{}", rig.address)).await.unwrap()
}

fn context(region_id: u64) -> Option<pb::Context> {
    let region_epoch = Some(pb::RegionEpoch { conf_ver: 1, version: 1 });
    let peer = Some(pb::RegionPeer { store_id: 1, peer_id: 100 + region_id });
    Some(pb::Context { region_id, region_epoch, peer, ..Default::default() })
}

fn put(name: &str, value: &str) -> pb::Mutation {
    pb::Mutation { key: key(name), value: value.to_owned().into(), ..Default::default() }
}

async fn prewrite(client: &mut TinyKvClient<Channel>, start: u64, mutations: Vec<pb::Mutation>) -> Vec<pb::KeyError> {
    let primary_lock = mutations[0].key.clone();
    let request = Some(pb::PrewriteRequest {
        mutations,
        primary_lock,
        start_version: start,
        lock_ttl: TTL_MS,
        ..Default::default()
    });
    let answer = client.kv_prewrite(pb::KvPrewriteRequest { context: context(1), request }).await.unwrap().into_inner();
    assert_eq!(answer.region_error, None);
    answer.response.unwrap().errors
}

async fn write(client: &mut TinyKvClient<Channel>, start: u64, mutations: Vec<pb::Mutation>) {
    let keys = mutations.iter().map(|it| it.key.clone()).collect();
    assert_eq!(prewrite(client, start, mutations).await, []);
    let request = Some(pb::CommitRequest { keys, start_version: start, commit_version: start + 1 });
    let answer = client.kv_commit(pb::KvCommitRequest { context: context(1), request }).await.unwrap().into_inner();
    assert_eq!(answer.response, Some(pb::CommitResponse::default()), "{answer:?}");
}

async fn scan(client: &mut TinyKvClient<Channel>, from: &str, version: u64) -> Result<Vec<String>, tonic::Status> {
    let request =
        Some(pb::ScanRequest { start_key: key(from), limit: 10, version, include_start: true, ..Default::default() });
    let answer = client.kv_scan(pb::KvScanRequest { context: context(1), request }).await?.into_inner();
    let kvs = answer.response.unwrap().kvs;
    Ok(kvs.into_iter().map(|kv| String::from_utf8(kv.key.into()).unwrap()).collect())
}

#[tokio::test]
async fn what_is_committed_is_read_in_the_order_asked_for() {
    let rig = Rig::start().await;
    let mut client = client(&rig).await;
    let start = ms(NOW);
    write(&mut client, start, vec![put("a", "1"), put("b", "2")]).await;

    let asked = |name| pb::GetRequest { key: key(name), version: start + 1 };
    let request = Some(pb::BatchGetRequest { requests: vec![asked("b"), asked("c"), asked("a")] });
    let answer = client.kv_batch_get(pb::KvBatchGetRequest { context: context(1), request }).await.unwrap();
    let found: Vec<_> =
        answer.into_inner().response.unwrap().responses.into_iter().map(|it| (it.value, it.not_found)).collect();
    assert_eq!(found, [("2".into(), false), ("".into(), true), ("1".into(), false)]);

    let request = Some(asked("a"));
    let answer = client.kv_get(pb::KvGetRequest { context: context(1), request }).await.unwrap().into_inner();
    assert_eq!(answer.response.unwrap().value, "1");
    assert_eq!(scan(&mut client, "", start + 1).await.unwrap(), ["a", "b"]);
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn a_scan_passes_over_the_keys_of_spaces() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off", "--region-min-mib", "0"]);
    let writer = node.client();
    let plain: [&[u8]; 3] = [b"apple", b"\xffNL", b"\xff\xfe"];
    for name in plain {
        writer.put(name, "plain").await.unwrap();
    }
    node.does(&["space", "create", "carts"]);
    node.does(&["put", "--space", "carts", "ann", "3"]);
    let address = format!("http://{}", node.address);
    let mut placement = PdClient::connect(address.clone()).await.unwrap();
    let mut store = TinyKvClient::connect(address).await.unwrap();
    // As the client scans: region by region, until it has enough.
    let mut scan = async |limit: usize| {
        let (mut found, mut start_key) = (Vec::new(), key(""));
        loop {
            let request = pb::GetRegionByKeyRequest { key: start_key.clone() };
            let region = placement.get_region_by_key(request).await.unwrap().into_inner().region.ok_or("no region")?;
            let region_epoch = pb::RegionEpoch { conf_ver: region.epoch_conf_version, version: region.epoch_version };
            let context = pb::Context { region_id: region.id, region_epoch: Some(region_epoch), ..Default::default() };
            let limit = u32::try_from(limit - found.len()).unwrap();
            let request = Some(pb::ScanRequest { start_key, limit, include_start: true, ..Default::default() });
            let answer = store.kv_scan(pb::KvScanRequest { context: Some(context), request }).await.unwrap();
            let page = answer.into_inner().response.ok_or("the route is stale")?.kvs;
            let is_last = page.len() == limit as usize || region.end_key.is_empty();
            found.extend(page.into_iter().map(|kv| kv.key));
            if is_last {
                return Ok::<_, &str>(found);
            }
            start_key = region.end_key;
        }
    };
    for is_split in [false, true] {
        if is_split {
            node.does(&["region", "split", "1", "hex:ff4e4b01"]);
        }
        for limit in 1..=4 {
            let found = until_async("the regions are known", async || scan(limit).await).await;
            assert_eq!(found, plain[..limit.min(3)], "split: {is_split}");
        }
    }
}

#[tokio::test]
async fn a_page_after_which_the_client_would_wrap_around_is_refused() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let writer = node.client();
    let mut store = TinyKvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let mut scan = async |limit| {
        let context = Some(pb::Context { region_id: 1, ..Default::default() });
        let request = Some(pb::ScanRequest { limit, ..Default::default() });
        let answer = store.kv_scan(pb::KvScanRequest { context, request }).await.map_err(|status| status.code())?;
        Ok(answer.into_inner().response.unwrap().kvs.len())
    };
    writer.put(b"a\xff", "1").await.unwrap();
    assert_eq!(scan(3).await, Ok(1));
    writer.put(b"\xff\xff", "2").await.unwrap();
    assert_eq!(scan(2).await, Ok(2));
    assert_eq!(scan(3).await, Err(Code::FailedPrecondition));
}

#[tokio::test]
async fn a_lock_ends_a_scan_as_an_error_and_is_resolved() {
    let rig = Rig::start().await;
    let mut client = client(&rig).await;
    let start = ms(NOW);
    write(&mut client, start, vec![put("a", "1")]).await;
    assert_eq!(prewrite(&mut client, start + 2, vec![put("b", "2")]).await, []);

    let refused = scan(&mut client, "a", start + 9).await.unwrap_err();
    assert_eq!(refused.code(), Code::Aborted);
    assert!(refused.message().contains("key \"b\" is locked"), "{refused}");

    let request = Some(pb::BatchGetRequest { requests: vec![pb::GetRequest { key: key("b"), version: start + 9 }] });
    let refused = client.kv_batch_get(pb::KvBatchGetRequest { context: context(1), request }).await.unwrap_err();
    assert_eq!(refused.code(), Code::Aborted);

    let errors = prewrite(&mut client, start + 9, vec![put("b", "3")]).await;
    let lock = errors[0].locked.clone().unwrap();
    assert_eq!((lock.lock_version, lock.primary_lock, lock.lock_ttl), (start + 2, key("b"), TTL_MS));

    let late = ms(NOW + TTL_MS + 1);
    let request = Some(pb::CheckTxnStatusRequest {
        primary_key: key("b"),
        lock_ts: start + 2,
        current_ts: late,
        caller_start_ts: late,
        rollback_if_not_exist: true,
        ..Default::default()
    });
    let asked = pb::KvCheckTxnStatusRequest { context: context(1), request };
    let status = client.kv_check_txn_status(asked.clone()).await.unwrap().into_inner().response.unwrap();
    assert_eq!(status.action(), pb::CheckTxnStatusAction::CheckTxnStatusTtlExpireRollback);
    let again = client.kv_check_txn_status(asked).await.unwrap().into_inner().response.unwrap();
    assert_eq!(again.action(), pb::CheckTxnStatusAction::CheckTxnStatusLockNotExistRollback);

    let request = Some(pb::ResolveLockRequest { start_version: start + 2, commit_version: 0, keys: vec![key("b")] });
    let answer = client.kv_resolve_lock(pb::KvResolveLockRequest { context: context(1), request }).await.unwrap();
    assert_eq!(answer.into_inner().response, Some(pb::ResolveLockResponse { error: None, resolved_locks: 1 }));
    assert_eq!(scan(&mut client, "b", start + 9).await.unwrap(), Vec::<String>::new());
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn what_is_not_served_is_refused_and_what_exists_is_said() {
    let rig = Rig::start().await;
    let mut client = client(&rig).await;
    let start = ms(NOW);
    write(&mut client, start, vec![put("a", "1")]).await;
    for op in [Op::Put, Op::Delete] {
        let new = pb::Mutation { op: op.into(), assertion_not_exist: true, ..put("a", "2") };
        let errors = prewrite(&mut client, start + 2, vec![new]).await;
        assert_eq!(errors[0].already_exists, Some(pb::KeyAlreadyExists { key: key("a") }), "{op:?} {errors:?}");
    }
    let mutations = vec![pb::Mutation { expires_at: 1, ..put("a", "2") }];
    let request = Some(pb::PrewriteRequest { mutations, primary_lock: key("a"), ..Default::default() });
    let refused = client.kv_prewrite(pb::KvPrewriteRequest { context: context(1), request }).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    assert_eq!(scan(&mut client, "", start + 9).await.unwrap(), ["a"], "a refused write leaves no lock");

    let request = Some(pb::GetRequest { key: key("z"), version: start });
    let answer = client.kv_get(pb::KvGetRequest { context: context(1), request }).await.unwrap().into_inner();
    let asks_placement = answer.region_error.and_then(|error| error.epoch_not_match);
    assert_eq!((answer.response, asks_placement), (None, Some(pb::EpochNotMatch::default())));
    let stale = pb::Context { region_epoch: Some(pb::RegionEpoch { conf_ver: 1, version: 0 }), ..context(1).unwrap() };
    let request = Some(pb::GetRequest { key: key("a"), version: start });
    let answer = client.kv_get(pb::KvGetRequest { context: Some(stale), request }).await.unwrap().into_inner();
    let regions = answer.region_error.unwrap().epoch_not_match.unwrap().regions;
    assert!(regions.iter().any(|region| region.start_key.is_empty() && region.end_key == "m"), "{regions:?}");
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn regions_that_are_split_among_raw_keys_have_user_keys_for_bounds() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off", "--region-max-mib", "1", "--region-min-mib", "0"]);
    let writer = node.client();
    for number in 0..30 {
        writer.raw_put(format!("raw/user/{number:04}"), vec![b'x'; 60_000]).await.unwrap();
    }
    let mut placement = PdClient::connect(format!("http://{}", node.address)).await.unwrap();
    // No encoded key lies between these raw keys, and "raw/user" is the first one behind them.
    for (name, start, end) in [("", "", "raw/user"), ("alfa", "", "raw/user"), ("raw/user", "raw/user", "")] {
        let region = until_async("placement knows the split", async || {
            let request = pb::GetRegionByKeyRequest { key: key(name) };
            let found = placement.get_region_by_key(request).await.unwrap().into_inner().region;
            found.filter(|region| region.start_key != region.end_key).ok_or("not split")
        })
        .await;
        assert_eq!((region.start_key, region.end_key), (key(start), key(end)), "{name}");
    }
}
