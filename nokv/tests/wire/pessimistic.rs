//! KvPessimisticLock and KVPessimisticRollback: keys are locked before their values are known, whoever comes later
//! waits in its turn, and of a circle of transactions one is refused.

use std::time::Duration;

use nokv_proto::kvrpcpb::{
    CommitRequest, Context, GetLockWaitInfoRequest, KeyError, Mutation, Op, PessimisticLockRequest,
    PessimisticLockResponse, PessimisticLockWakeUpMode, PessimisticRollbackRequest, PrewriteRequest, PrewriteResponse,
};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use super::rig::{Rig, TTL_MS, bytes_of, context, key};

type Client = TikvClient<Channel>;

async fn client(rig: &Rig) -> Client {
    TikvClient::connect(format!("http://{}", rig.address)).await.unwrap()
}

pub fn lock(start: u64, for_update: u64, names: &[&str]) -> PessimisticLockRequest {
    let mutation = |name: &&str| Mutation { op: Op::PessimisticLock.into(), key: key(name), ..Default::default() };
    PessimisticLockRequest {
        context: Some(context(1)),
        mutations: names.iter().map(mutation).collect(),
        primary_lock: key(names[0]),
        start_version: start,
        for_update_ts: for_update,
        lock_ttl: TTL_MS,
        return_values: true,
        ..Default::default()
    }
}

pub async fn locked(client: &mut Client, request: PessimisticLockRequest) -> PessimisticLockResponse {
    let response = client.kv_pessimistic_lock(request).await.unwrap().into_inner();
    assert_eq!(response.region_error, None);
    response
}

/// Asks for a lock that another transaction holds, and returns once this one waits for it.
pub async fn wait_for(client: &mut Client, request: PessimisticLockRequest) -> JoinHandle<PessimisticLockResponse> {
    let (start, mut other) = (request.start_version, client.clone());
    let waiting = tokio::spawn(async move { locked(&mut other, request).await });
    loop {
        let waits = client.get_lock_wait_info(GetLockWaitInfoRequest::default()).await.unwrap().into_inner().entries;
        if waits.iter().any(|wait| wait.txn == start) {
            return waiting;
        }
        assert!(!waiting.is_finished(), "it does not wait");
    }
}

pub async fn release(client: &mut Client, start: u64, names: &[&str]) {
    let request = PessimisticRollbackRequest {
        context: Some(context(1)),
        start_version: start,
        for_update_ts: u64::MAX,
        keys: bytes_of(names),
    };
    assert!(client.kv_pessimistic_rollback(request).await.unwrap().into_inner().errors.is_empty());
}

/// Prewrites a key that is locked, as client-rust does: with the actions of the whole transaction.
async fn prewrite(client: &mut Client, start: u64, for_update: u64, name: &str) -> PrewriteResponse {
    let mutation = Mutation { op: Op::Put.into(), key: key(name), value: key("new"), ..Default::default() };
    let request = PrewriteRequest {
        context: Some(context(1)),
        mutations: vec![mutation],
        primary_lock: key(name),
        start_version: start,
        for_update_ts: for_update,
        lock_ttl: TTL_MS,
        pessimistic_actions: vec![1, 1, 1],
        ..Default::default()
    };
    client.kv_prewrite(request).await.unwrap().into_inner()
}

async fn commit(client: &mut Client, start: u64, at: u64, name: &str) {
    let request = CommitRequest {
        context: Some(context(1)),
        start_version: start,
        commit_version: at,
        keys: bytes_of(&[name]),
        ..Default::default()
    };
    assert_eq!(client.kv_commit(request).await.unwrap().into_inner().error, None);
}

fn error(response: &PessimisticLockResponse) -> &KeyError {
    assert_eq!(response.errors.len(), 1, "{response:?}");
    &response.errors[0]
}

#[tokio::test]
async fn values_come_by_the_place_of_their_keys() {
    let mut rig = Rig::start().await;
    rig.write(1, 1, 2, &[("b", "2")]).await;
    let mut client = client(&rig).await;
    let response = locked(&mut client, lock(10, 10, &["a", "b"])).await;
    assert_eq!((response.values, response.not_founds), (bytes_of(&["", "2"]), vec![true, false]));
    let request = PessimisticLockRequest { return_values: false, ..lock(10, 10, &["c"]) };
    assert_eq!(locked(&mut client, request).await, PessimisticLockResponse::default());
    assert_eq!(rig.read(1, "b", 100).await, "2", "readers pass");
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn who_waits_is_served_in_order_and_learns_of_commits() {
    let rig = Rig::start().await;
    let mut client = client(&rig).await;
    locked(&mut client, lock(10, 10, &["k"])).await;
    let fair = PessimisticLockRequest { wake_up_mode: 1, ..lock(20, 20, &["k"]) };
    let second = wait_for(&mut client, fair).await;
    let third = wait_for(&mut client, lock(30, 30, &["k"])).await;
    release(&mut client, 10, &["k"]).await;
    assert!(second.await.unwrap().errors.is_empty());
    assert!(!third.is_finished());
    assert!(prewrite(&mut client, 20, 20, "k").await.errors.is_empty());
    commit(&mut client, 20, 40, "k").await;
    let conflict = error(&third.await.unwrap()).conflict.clone().unwrap();
    assert_eq!((conflict.conflict_ts, conflict.conflict_commit_ts), (20, 40));
    assert_eq!(locked(&mut client, lock(30, 41, &["k"])).await.values, bytes_of(&["new"]));
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn a_request_that_was_rolled_back_while_it_waited_takes_no_lock() {
    let rig = Rig::start().await;
    let mut client = client(&rig).await;
    locked(&mut client, lock(10, 10, &["k"])).await;
    let given_up = wait_for(&mut client, PessimisticLockRequest { wake_up_mode: 1, ..lock(20, 20, &["k"]) }).await;
    release(&mut client, 20, &["k"]).await;
    release(&mut client, 10, &["k"]).await;
    assert!(error(&given_up.await.unwrap()).locked.is_some());
    assert!(locked(&mut client, lock(30, 30, &["k"])).await.errors.is_empty());
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn a_request_for_several_keys_gets_them_after_waiting() {
    let rig = Rig::start().await;
    let mut client = client(&rig).await;
    locked(&mut client, lock(10, 10, &["k"])).await;
    let waiting = wait_for(&mut client, lock(20, 20, &["j", "k"])).await;
    release(&mut client, 10, &["k"]).await;
    assert!(waiting.await.unwrap().errors.is_empty());
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn who_does_not_want_to_wait_is_answered_at_once() {
    let rig = Rig::start().await;
    let mut client = client(&rig).await;
    locked(&mut client, lock(10, 10, &["k"])).await;
    let response = locked(&mut client, PessimisticLockRequest { wait_timeout: -1, ..lock(20, 20, &["k"]) }).await;
    let lock = error(&response).locked.clone().unwrap();
    assert_eq!((lock.lock_version, lock.lock_type, lock.lock_for_update_ts), (10, 5, 10));
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn of_a_circle_one_is_refused_and_the_others_go_on() {
    let rig = Rig::start().await;
    let mut client = client(&rig).await;
    for (start, name) in [(10, "a"), (20, "b"), (30, "c")] {
        locked(&mut client, lock(start, start, &[name])).await;
    }
    let tagged = |start, name: &str| {
        let context = Some(Context { resource_group_tag: key(&format!("for {name}")), ..context(1) });
        PessimisticLockRequest { context, ..lock(start, start, &[name]) }
    };
    let first = wait_for(&mut client, tagged(10, "b")).await;
    let second = wait_for(&mut client, tagged(20, "c")).await;
    let refused = locked(&mut client, tagged(30, "a")).await;
    let deadlock = error(&refused).deadlock.clone().unwrap();
    let chain: Vec<_> = deadlock.wait_chain.iter().map(|wait| (wait.txn, wait.wait_for_txn)).collect();
    assert_eq!((deadlock.lock_ts, &chain[..]), (10, &[(10, 20), (20, 30), (30, 10)][..]));
    let tags: Vec<_> = deadlock.wait_chain.iter().map(|wait| wait.resource_group_tag.clone()).collect();
    assert_eq!((tags, deadlock.deadlock_key), (bytes_of(&["for b", "for c", "for a"]), key("c")));
    release(&mut client, 30, &["c"]).await;
    // Whoever is woken has no lock yet, and asks again.
    assert_eq!(error(&second.await.unwrap()).conflict.as_ref().unwrap().conflict_ts, 30);
    assert_eq!(locked(&mut client, lock(40, 40, &["c"])).await.errors, []);
    release(&mut client, 20, &["b"]).await;
    assert!(error(&tokio::time::timeout(Duration::from_secs(60), first).await.unwrap().unwrap()).conflict.is_some());
    assert_eq!(locked(&mut client, lock(10, 41, &["b"])).await.errors, []);
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn who_asks_for_the_newest_gets_the_lock_in_spite_of_a_conflict() {
    let rig = Rig::start().await;
    let mut client = client(&rig).await;
    let newest = |start, names: &[&str]| PessimisticLockRequest {
        wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock.into(),
        ..lock(start, start, names)
    };
    let first = locked(&mut client, newest(10, &["apple"])).await;
    assert_eq!((first.errors.len(), first.results[0].r#type, first.results[0].existence), (0, 0, false));
    let waiting = wait_for(&mut client, newest(11, &["apple"])).await;
    assert_eq!(prewrite(&mut client, 10, 10, "apple").await.errors, []);
    let commit = CommitRequest {
        context: Some(context(1)),
        start_version: 10,
        keys: bytes_of(&["apple"]),
        commit_version: 20,
        ..Default::default()
    };
    assert_eq!(client.kv_commit(commit).await.unwrap().into_inner().error, None);
    let second = waiting.await.unwrap();
    let result = &second.results[0];
    assert_eq!((second.errors.len(), result.r#type, result.locked_with_conflict_ts), (0, 1, 20));
    assert_eq!(result.value, "new");
    let refused = client.kv_pessimistic_lock(newest(30, &["apple", "banana"])).await.unwrap_err();
    assert!(refused.message().contains("wake_up_mode"), "{refused}");
    drop(client);
    rig.stop().await;
}
