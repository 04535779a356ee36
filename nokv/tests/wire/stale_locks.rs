//! Pessimistic locks that outlive their purpose: those that name a former primary, those of a client that died, and
//! those that a delayed request takes again.

use nokv_client::{Error, Timestamp};
use nokv_proto::kvrpcpb::*;

use super::batch::{commit, prewrite, tikv};
use super::batch_client::client;
use super::pessimistic::{lock, locked, release};
use super::rig::{Rig, context, key, ms, text};

/// Commits `a` and `c` with the primary `c`, and leaves `a` locked. Expired locks on `stale` name `former_primary`.
async fn commit_with_stale_locks(rig: &Rig, stale: &[&str], former_primary: &str) {
    let (mut tikv, start) = (tikv(rig).await, ms(10));
    let first = PessimisticLockRequest { primary_lock: key(former_primary), lock_ttl: 1, ..lock(start, start, stale) };
    assert_eq!(locked(&mut tikv, first).await.errors, []);
    let writes = prewrite(start, &[(Op::Put, "c", "new"), (Op::Put, "a", "new")]);
    let writes = PrewriteRequest { for_update_ts: start + 1, lock_ttl: 1, ..writes };
    assert_eq!(tikv.kv_prewrite(writes).await.unwrap().into_inner(), Default::default());
    assert_eq!(tikv.kv_commit(commit(start, ms(11), &["c"])).await.unwrap().into_inner(), Default::default());
}

async fn locked_keys(rig: &Rig) -> Vec<String> {
    let request = ScanLockRequest { context: Some(context(1)), max_version: u64::MAX, ..Default::default() };
    let locks = tikv(rig).await.kv_scan_lock(request).await.unwrap().into_inner().locks;
    locks.iter().map(|lock| text(&lock.key)).collect()
}

#[tokio::test]
async fn a_lock_that_names_a_former_primary_undoes_nothing() {
    let names: Vec<String> = (0..20).map(|number| format!("b{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    // The former primary is a secondary by now, or no part of the transaction; few locks are resolved by their keys.
    for (former_primary, stale) in [("a", &names[..1]), ("a", &names[..]), ("a0", &names[..])] {
        for collects in [false, true] {
            let rig = Rig::start().await;
            let client = client(&rig);
            commit_with_stale_locks(&rig, stale, former_primary).await;
            if collects {
                client.collect_garbage(Timestamp(ms(500))).await.unwrap();
            } else {
                let mut transaction = client.begin().await.unwrap();
                stale.iter().for_each(|name| transaction.put(*name, "other").unwrap());
                transaction.commit().await.unwrap();
            }
            for name in ["a", "c"] {
                let case = format!("{name}, {} locks that name {former_primary}, collection: {collects}", stale.len());
                assert_eq!(client.get(name).await.unwrap(), Some(key("new")), "{case}");
            }
            client.drain().await;
            assert_eq!(locked_keys(&rig).await, [""; 0]);
            drop(client);
            rig.stop().await;
        }
    }
}

#[tokio::test]
async fn locks_that_name_each_other_as_the_primary_expire() {
    let rig = Rig::start().await;
    let (client, mut tikv) = (client(&rig), tikv(&rig).await);
    for (name, primary) in [("a", "b"), ("b", "a")] {
        let request =
            PrewriteRequest { primary_lock: key(primary), lock_ttl: 1, ..prewrite(1, &[(Op::Put, name, "1")]) };
        assert_eq!(tikv.kv_prewrite(request).await.unwrap().into_inner(), Default::default());
    }
    assert_eq!(client.collect_garbage(Timestamp(ms(500))).await.unwrap().locks_rolled_back, 2);
    assert_eq!(locked_keys(&rig).await, [""; 0]);
    drop((client, tikv));
    rig.stop().await;
}

#[tokio::test]
async fn a_rollback_without_keys_releases_the_transactions_pessimistic_locks_in_the_region() {
    let rig = Rig::start().await;
    let mut tikv = tikv(&rig).await;
    // More than one batch of them.
    let names: Vec<String> = (0..600).map(|number| format!("a{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for request in [lock(10, 10, &names), lock(10, 30, &["later"]), lock(11, 11, &["foreign"])] {
        assert_eq!(locked(&mut tikv, request).await.errors, []);
    }
    assert_eq!(tikv.kv_prewrite(prewrite(10, &[(Op::Put, "b", "1")])).await.unwrap().into_inner().errors, []);
    let request = PessimisticRollbackRequest {
        context: Some(context(1)),
        start_version: 10,
        for_update_ts: 20,
        keys: Vec::new(),
    };
    assert_eq!(tikv.kv_pessimistic_rollback(request).await.unwrap().into_inner(), Default::default());
    assert_eq!(locked_keys(&rig).await, ["b", "foreign", "later"]);
    drop(tikv);
    rig.stop().await;
}

#[tokio::test]
async fn our_client_notices_a_lock_that_was_lost_and_granted_again() {
    let rig = Rig::start().await;
    let (client, mut tikv) = (client(&rig), tikv(&rig).await);
    let mut transaction = client.begin_pessimistic().await.unwrap();
    let start = transaction.start_ts().0;
    assert_eq!(transaction.get_for_update("apple").await.unwrap(), None);
    release(&mut tikv, start, &["apple"]).await;
    client.put("apple", "other").await.unwrap();
    let delayed = PessimisticLockRequest { wake_up_mode: 1, ..lock(start, start, &["apple"]) };
    assert_eq!(locked(&mut tikv, delayed).await.errors, []);
    transaction.put("apple", "mine").unwrap();
    let refused = transaction.commit().await;
    assert!(matches!(refused, Err(Error::Aborted { .. })), "{refused:?}");
    assert_eq!(client.get("apple").await.unwrap(), Some(key("other")));
    client.drain().await;
    drop((client, tikv));
    rig.stop().await;
}
