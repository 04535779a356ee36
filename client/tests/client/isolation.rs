//! Isolation levels: what each of them reads, and when a serializable transaction fails.
//! The simulator checks the same under faults (`sim/tests/isolation.rs`).

use std::time::Duration;

use nokv_client::{
    AbortReason, Client, Error, InvalidInput, Isolation, Options, Result, ScanRange, Timestamp, Transaction, blocking,
};
use nokv_engine::Engine;
use nokv_percolator::{Key, TxnHeartBeat};
use nokv_proto::kvrpcpb::{TxnHeartBeatRequest, TxnHeartBeatResponse};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, State};
use crate::faults::{Effect, Fault};
use crate::locks::{leave_locks, leave_locks_of};
use crate::scans::shown;
use crate::serve::to_wire;

pub fn heart_beat(state: &mut State, request: &TxnHeartBeatRequest) -> TxnHeartBeatResponse {
    let command = TxnHeartBeat {
        primary: Key::encode(&request.primary_lock),
        start_ts: Timestamp(request.start_version),
        advise_ttl_ms: request.advise_lock_ttl,
        min_commit_ts: Timestamp::ZERO,
    };
    let outcome = command.execute(&state.engine.view()).unwrap();
    state.apply(&outcome.batch);
    TxnHeartBeatResponse { error: outcome.reply.err().map(|error| Box::new(to_wire(error))), ..Default::default() }
}

/// A cluster that allows one-phase and async commit, with `keys`, and a serializable client.
async fn start(options: Options, keys: &[&str]) -> (Cluster, Client) {
    let cluster = Cluster::new();
    cluster.state.lock().can_choose = true;
    let client = cluster.client_with(options).with_isolation(Isolation::Serializable);
    for key in keys {
        client.put(key, "1").await.unwrap();
    }
    (cluster, client)
}

/// Writes a key that nothing reads, and commits. False after a serialization failure.
async fn commits(mut transaction: Transaction) -> bool {
    transaction.put("zebra", "written").unwrap();
    match transaction.commit().await {
        Ok(_) => true,
        Err(Error::Aborted { reason: AbortReason::Refused(_), .. }) => false,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(start_paused = true)]
async fn only_read_committed_sees_later_commits() {
    for (isolation, seen) in [(Isolation::ReadUncommitted, "2"), (Isolation::RepeatableRead, "1")] {
        let (_, client) = start(Options::default(), &["apple"]).await;
        let space = client.space("s").await.unwrap();
        space.put_with_ttl("lease", "1", Duration::from_secs(1)).await.unwrap();
        let mut transaction = client.with_isolation(isolation).begin().await.unwrap();
        assert_eq!(transaction.get("apple").await.unwrap().unwrap(), "1");
        client.put("apple", "2").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(transaction.get("apple").await.unwrap().unwrap(), seen);
        assert_eq!(transaction.get_committed("apple").await.unwrap().unwrap().value, seen);
        assert_eq!(transaction.batch_get(["apple"]).await.unwrap()[&b"apple"[..]], seen);
        assert_eq!(transaction.scan(ScanRange::prefix("a"), 9).await.unwrap()[0].1, seen);
        assert_eq!(transaction.scan_reverse("a".."b", 9).await.unwrap()[0].1, seen);
        assert_eq!(transaction.space(&space).get("lease").await.unwrap().is_some(), seen == "1");
        assert_eq!(transaction.space(&space).scan("a".."z", 9).await.unwrap().len(), usize::from(seen == "1"));
        transaction.put("apple", "3").unwrap();
        let lost_update = transaction.commit().await;
        assert!(matches!(lost_update, Err(Error::Aborted { reason: AbortReason::Conflict { .. }, .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn write_skew_fails_leaves_no_lock_and_is_retried() {
    let (cluster, client) = start(Options::default(), &["alice", "quentin"]).await;
    let leave = async |me: &'static str, other: &'static str| {
        let left = client.run(move |transaction, attempt| {
            Box::pin(async move {
                let may_leave = transaction.get(other).await?.is_some();
                if may_leave {
                    transaction.delete(me)?;
                }
                Ok::<_, Error>((may_leave, attempt))
            })
        });
        left.await.unwrap()
    };
    let began = Instant::now();
    let (alice, quentin) = tokio::join!(leave("alice", "quentin"), leave("quentin", "alice"));
    assert!(alice.0 != quentin.0 && alice.1.max(quentin.1) > 1, "{alice:?} {quentin:?}");
    assert!(began.elapsed() < client.options().write_lock_wait, "they waited for each other");
    client.drain().await;
    assert_eq!(cluster.locked(), [""; 0]);
    assert_eq!(client.scan(ScanRange::all(), 9).await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_scan_conflicts_with_changes_up_to_its_last_row() {
    // The transaction deletes `i` and `r`, so a limit of two rows ends at `k` in both directions.
    for (reverse, limit, conflicting) in [(false, 2, "bcjk"), (true, 2, "klst"), (false, 9, "bcjklst"), (true, 0, "")] {
        for changed in ["a", "b", "c", "j", "k", "l", "s", "t", "u"] {
            let options = Options { scan_page_rows: 2, ..Options::default() };
            let (_, client) = start(options, &["c", "i", "k", "r", "s"]).await;
            let mut transaction = client.begin().await.unwrap();
            transaction.delete("i").unwrap();
            transaction.delete("r").unwrap();
            let range = ScanRange::new("b", "u");
            let rows = match reverse {
                true => transaction.scan_reverse(range, limit).await.unwrap(),
                false => transaction.scan(range, limit).await.unwrap(),
            };
            match changed {
                "c" => client.delete(changed).await.unwrap(),
                _ => client.put(changed, "2").await.unwrap(),
            };
            assert_eq!(commits(transaction).await, !conflicting.contains(changed), "{:?}, {changed}", shown(&rows));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_rewritten_value_conflicts_only_if_its_version_was_read() {
    let (_, client) = start(Options::default(), &["apple"]).await;
    let (by_value, by_version) = (client.begin().await.unwrap(), client.begin().await.unwrap());
    by_value.get("apple").await.unwrap();
    by_version.get("apple").await.unwrap();
    by_version.get_committed("apple").await.unwrap();
    client.put("apple", "1").await.unwrap();
    assert!(!commits(by_version).await);
    client.drain().await;
    assert!(commits(by_value).await);

    let transaction = client.begin().await.unwrap();
    transaction.batch_get(["apple", "kiwi"]).await.unwrap();
    client.put("kiwi", "").await.unwrap();
    assert!(!commits(transaction).await, "an empty value differs from a missing one");
}

#[tokio::test(start_paused = true)]
async fn reads_of_written_keys_and_read_only_transactions_are_not_validated() {
    let (cluster, client) = start(Options::default(), &["apple"]).await;
    let (reader, mut writer) = (client.begin().await.unwrap(), client.begin().await.unwrap());
    reader.scan(ScanRange::all(), 9).await.unwrap();
    writer.get("apple").await.unwrap();
    writer.put("apple", "2").unwrap();
    cluster.take_trace();
    writer.commit().await.unwrap();
    reader.commit().await.unwrap();
    assert_eq!(cluster.take_trace(), ["KvPrewrite region 1 store 1 [apple]: ok"]);
}

#[tokio::test(start_paused = true)]
async fn a_pessimistic_lock_does_not_cover_an_earlier_read() {
    for reads_snapshot in [false, true] {
        let (_, client) = start(Options::default(), &["apple"]).await;
        let mut transaction = client.begin_pessimistic().await.unwrap();
        if reads_snapshot {
            assert_eq!(transaction.get("apple").await.unwrap().unwrap(), "1");
        }
        client.put("apple", "2").await.unwrap();
        assert_eq!(transaction.get_for_update("apple").await.unwrap().unwrap(), "2");
        transaction.put("apple", "3").unwrap();
        assert_eq!(commits(transaction).await, !reads_snapshot);
    }
}

#[tokio::test(start_paused = true)]
async fn the_lock_of_a_dead_client_fails_one_attempt_at_most() {
    for (ttl_ms, attempts) in [(1, 1), (3_000, 2)] {
        let (cluster, client) = start(Options::default(), &["apple"]).await;
        let ran = client.run(|transaction, attempt| {
            let (cluster, client) = (cluster.clone(), client.clone());
            Box::pin(async move {
                transaction.scan(ScanRange::prefix("a"), 9).await?;
                if attempt == 1 {
                    leave_locks_of(&cluster, "kiwi", &["apple"], client.timestamp().await?, ttl_ms);
                    leave_locks(&cluster, &["beyond the range"], client.timestamp().await?, ttl_ms);
                }
                transaction.put("zebra", "1")?;
                Ok::<_, Error>(attempt)
            })
        });
        assert_eq!(ran.await, Ok(attempts));
    }
}

#[tokio::test(start_paused = true)]
async fn locks_outlive_a_long_validation() {
    let (cluster, client) = start(Options { lock_ttl_base: Duration::from_secs(1), ..Options::default() }, &[]).await;
    let transaction = client.begin().await.unwrap();
    transaction.get("apple").await.unwrap();
    cluster.fail(Fault::once("KvGet", Effect::Swallow).in_region(1).times(2));
    let reader = async {
        sleep(Duration::from_secs(2)).await;
        client.scan(ScanRange::prefix("zebra"), 1).await.unwrap();
    };
    assert!(tokio::join!(commits(transaction), reader).0);
}

#[tokio::test(start_paused = true)]
async fn a_validation_without_a_response_is_not_undetermined() {
    let (cluster, client) = start(Options::default(), &[]).await;
    let mut transaction = client.begin().await.unwrap();
    transaction.get("apple").await.unwrap();
    transaction.put("zebra", "1").unwrap();
    cluster.fail(Fault::always("KvGet", Effect::LoseReply));
    assert!(matches!(transaction.commit().await, Err(Error::Unavailable { .. })));
    client.drain().await;
    assert_eq!((cluster.locked(), cluster.committed("zebra")), (vec![], None));
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_was_read_must_not_expire_before_the_commit() {
    for (read, pause_s) in ["get", "scan", "renew"].into_iter().flat_map(|read| [(read, 1), (read, 9), (read, 10)]) {
        let (_, client) = start(Options::default(), &[]).await;
        let space = client.space("leases").await.unwrap();
        space.put_with_ttl("lease", "1", Duration::from_secs(10)).await.unwrap();
        let mut transaction = client.begin().await.unwrap();
        let mut leases = transaction.space(&space);
        match read {
            "scan" => assert_eq!(leases.scan("a".."z", 9).await.unwrap().len(), 1),
            _ => assert!(leases.get("lease").await.unwrap().is_some()),
        }
        if read == "renew" {
            leases.put_with_ttl("lease", "2", Duration::from_millis(1)).unwrap();
            assert!(leases.get("lease").await.unwrap().is_some());
        }
        sleep(Duration::from_secs(pause_s)).await;
        assert_eq!(commits(transaction).await, pause_s < 10, "{read} {pause_s}");
    }
}

#[tokio::test(start_paused = true)]
async fn too_many_reads_fail_only_a_transaction_that_writes() {
    let (_, client) = start(Options { transaction_keys_max: 2, ..Options::default() }, &[]).await;
    let read = async |keys: &[&str], writes: bool| -> Result<Timestamp> {
        let mut transaction = client.begin().await?;
        transaction.batch_get(keys).await?;
        transaction.scan(ScanRange::prefix("k"), 9).await?;
        if writes {
            transaction.put("zebra", "1")?;
        }
        transaction.commit().await
    };
    read(&["a", "a"], true).await.unwrap();
    read(&["a", "b"], false).await.unwrap();
    let refused = read(&["a", "b"], true).await;
    assert!(matches!(refused, Err(Error::InvalidInput(InvalidInput::TransactionTooLarge { keys: 3, .. }))));
}

#[tokio::test(start_paused = true)]
async fn a_store_that_cannot_read_past_locks_is_named() {
    let (cluster, client) = start(Options::default(), &[]).await;
    cluster.state.lock().heeds_known_locks = false;
    let mut transaction = client.begin().await.unwrap();
    transaction.scan(ScanRange::prefix("a"), 9).await.unwrap();
    transaction.put("apple", "1").unwrap();
    assert!(matches!(transaction.commit().await, Err(Error::Refused { address, .. }) if address == "store-1"));
}

#[test]
fn the_blocking_client_retries_after_a_phantom_in_a_space() {
    let client = blocking::Client::over(Cluster::new().client()).unwrap().with_isolation(Isolation::Serializable);
    let rooms = client.space("rooms").unwrap();
    let booked = client.run(|transaction, attempt| {
        assert_eq!(transaction.isolation(), Isolation::Serializable);
        let is_free = transaction.space(&rooms).scan("7/".."70", 1)?.is_empty();
        if is_free {
            rooms.put("7/bob", "")?;
            transaction.space(&rooms).put("7/alice", "")?;
        }
        Ok::<_, Error>((is_free, attempt))
    });
    assert_eq!((booked, rooms.iter().count()), (Ok((false, 2)), 1));
}
