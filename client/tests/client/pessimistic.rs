//! Locks that are taken before values are known, at stores of this release and of earlier ones.
//! Waiting and deadlocks need real stores: see `nokv/tests/wire/pessimistic_client.rs`.

use std::time::Duration;

use nokv_client::{AbortReason, Error, RpcError};
use nokv_engine::Engine;
use nokv_percolator::{Key, PessimisticLock, Timestamp};
use nokv_proto::kvrpcpb::{PessimisticLockKeyResult, PessimisticLockRequest, PessimisticLockResponse};

use crate::cluster::{Cluster, State};
use crate::faults::{Effect, Fault};
use crate::serve::{Received, to_wire};

impl Cluster {
    /// Locks keys as stores do, those of an earlier release included.
    pub async fn lock_keys(
        &self,
        address: &str,
        request: PessimisticLockRequest,
    ) -> Result<PessimisticLockResponse, RpcError> {
        let keys = request.mutations.iter().map(|mutation| &mutation.key);
        let received = Received::of("KvPessimisticLock", request.context.as_ref(), keys);
        if request.wake_up_mode != 0 && !self.state.lock().locks_newest {
            self.state.lock().trace.push("KvPessimisticLock refused".to_owned());
            let reason = "locks are not granted in spite of a conflict; leave out wake_up_mode";
            return Err(RpcError::Refused(reason.to_owned()));
        }
        self.receive(address, &received, move |state: &mut State, _: &_| lock(state, &request)).await
    }

    fn refusals(&self) -> usize {
        self.take_trace().iter().filter(|line| *line == "KvPessimisticLock refused").count()
    }
}

fn lock(state: &mut State, request: &PessimisticLockRequest) -> PessimisticLockResponse {
    let command = PessimisticLock {
        keys: request.mutations.iter().map(|mutation| (Key::encode(&mutation.key), false)).collect(),
        primary: request.primary_lock.clone(),
        start_ts: Timestamp(request.start_version),
        ttl_ms: request.lock_ttl,
        for_update_ts: Timestamp(request.for_update_ts),
        min_commit_ts: Timestamp::ZERO,
        returns_values: true,
        only_if_exists: false,
    };
    let outcome = command.execute(&state.engine.view()).unwrap();
    state.apply(&outcome.batch);
    let mut answer = PessimisticLockResponse::default();
    match outcome.reply {
        Err(error) => answer.errors = vec![to_wire(error)],
        Ok(values) if request.wake_up_mode != 0 => {
            let value = values.into_iter().next().flatten();
            let existence = value.is_some();
            let value = value.unwrap_or_default();
            answer.results = vec![PessimisticLockKeyResult { value, existence, ..Default::default() }];
        }
        Ok(values) => {
            answer.not_founds = values.iter().map(Option::is_none).collect();
            answer.values = values.into_iter().map(Option::unwrap_or_default).collect();
        }
    }
    answer
}

#[tokio::test(start_paused = true)]
async fn stores_of_an_earlier_release_lock_keys_all_the_same() {
    let cluster = Cluster::new();
    let client = cluster.client();
    client.put("apple", "1").await.unwrap();
    cluster.state.lock().locks_newest = false;
    let mut transaction = client.begin_pessimistic().await.unwrap();
    assert_eq!(transaction.get_for_update("apple").await.unwrap().unwrap(), "1");
    assert_eq!(transaction.get_for_update("banana").await.unwrap(), None);
    assert_eq!(transaction.get_for_update("kiwi").await.unwrap(), None);
    assert_eq!((cluster.locked(), cluster.refusals()), (vec!["apple".into(), "banana".into(), "kiwi".into()], 1));

    // Upgraded meanwhile, which shows after a while.
    cluster.state.lock().locks_newest = true;
    tokio::time::sleep(Duration::from_secs(61)).await;
    let mut transaction = client.begin_pessimistic().await.unwrap();
    transaction.lock_keys(["peach"]).await.unwrap();
    cluster.state.lock().locks_newest = false;
    transaction.lock_keys(["quince"]).await.unwrap();
    assert_eq!(cluster.refusals(), 1, "it was asked for again");
}

#[tokio::test(start_paused = true)]
async fn stores_that_refuse_lock_constraints_commit_all_the_same() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let refusal = RpcError::Refused("for_update_ts_constraints are not served; leave them out".to_owned());
    cluster.fail(Fault::once("KvPrewrite", Effect::Fail(refusal)));
    let mut transaction = client.begin_pessimistic().await.unwrap();
    assert_eq!(transaction.get_for_update("apple").await.unwrap(), None);
    transaction.put("apple", "1").unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(client.get("apple").await.unwrap().unwrap(), "1");

    cluster.state.lock().locks_newest = false;
    client.begin_pessimistic().await.unwrap().lock_keys(["kiwi"]).await.unwrap();
    assert_eq!(cluster.refusals(), 0, "no lock is requested in spite of conflicts where it cannot be checked");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_whose_first_lock_failed_commits_other_keys() {
    let cluster = Cluster::new();
    let client = cluster.client();
    cluster.fail(Fault::once("KvPessimisticLock", Effect::Fail(RpcError::Refused("not this key".to_owned()))));
    let mut transaction = client.begin_pessimistic().await.unwrap();
    transaction.lock_keys(["apple"]).await.unwrap_err();
    transaction.put("kiwi", "1").unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(client.get("kiwi").await.unwrap().unwrap(), "1");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_lock_request_leaves_no_lock() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let mut transaction = client.begin_pessimistic().await.unwrap();
    // After this conflict both keys are locked with a later timestamp, and that response never arrives.
    client.put("apple", "1").await.unwrap();
    let hang = |state: &mut State| state.faults.push(Fault::once("KvPessimisticLock", Effect::NeverReply));
    cluster.fail(Fault::before("KvPessimisticLock", hang));
    tokio::time::timeout(Duration::from_millis(500), transaction.lock_keys(["apple", "apricot"])).await.unwrap_err();
    assert_eq!(cluster.locked().len(), 2);
    drop(transaction);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(cluster.locked().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_key_of_a_cancelled_lock_request_is_not_part_of_the_commit() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let mut holder = client.begin_pessimistic().await.unwrap();
    holder.lock_keys(["apple"]).await.unwrap();
    let mut transaction = client.begin_pessimistic().await.unwrap();
    tokio::time::timeout(Duration::from_millis(500), transaction.get_for_update("apple")).await.unwrap_err();
    assert_eq!(transaction.get_for_update("kiwi").await.unwrap(), None);
    transaction.put("kiwi", "1").unwrap();
    holder.put("apple", "2").unwrap();
    holder.commit().await.unwrap();
    transaction.commit().await.unwrap();
    client.drain().await;
    assert!(cluster.locked().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_lock_does_not_hide_the_conflict_of_an_earlier_write() {
    for write in ["put", "delete", "lock_key"] {
        for has_rival in [false, true] {
            let cluster = Cluster::new();
            let client = cluster.client();
            let mut transaction = client.begin_pessimistic().await.unwrap();
            let written = match write {
                "put" => transaction.put("apple", "1"),
                "delete" => transaction.delete("apple"),
                _ => transaction.lock_key("apple"),
            };
            written.unwrap();
            if has_rival {
                client.put("apple", "rival").await.unwrap();
            }
            transaction.get_for_update("apple").await.unwrap();
            let outcome = transaction.commit().await;
            let conflicts = matches!(outcome, Err(Error::Aborted { reason: AbortReason::Conflict { .. }, .. }));
            assert_eq!((conflicts, outcome.is_ok()), (has_rival, !has_rival), "{write}: {outcome:?}");
            client.drain().await;
            assert!(cluster.locked().is_empty(), "{write}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_lock_lives_while_other_keys_are_waited_for() {
    let cluster = Cluster::new();
    let (client, rival) = (cluster.client().with_deadline(Duration::from_secs(60)), cluster.client());
    let mut holder = rival.begin_pessimistic().await.unwrap();
    holder.lock_keys(["zebra"]).await.unwrap();
    let mut transaction = client.begin_pessimistic().await.unwrap();
    let meanwhile = async {
        tokio::time::sleep(Duration::from_secs(20)).await;
        let outcome = rival.with_deadline(Duration::from_secs(1)).put("apple", "rival").await;
        drop(holder);
        outcome
    };
    let (locked, overtaken) = tokio::join!(transaction.lock_keys(["apple", "zebra"]), meanwhile);
    locked.unwrap();
    overtaken.unwrap_err();
    transaction.put("apple", "1").unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(client.get("apple").await.unwrap().unwrap(), "1");
}
