//! Shared locks on the wire: their version gate, how their holders are reported, and waiting for several of them.
//! The rules of the locks themselves are in percolator's scripts and model.

use nokv_proto::kvrpcpb::{KeyError, Op, PessimisticLockRequest, ScanLockRequest};

use super::batch::{prewrite, tikv};
use super::pessimistic::{lock, locked, release, wait_for};
use super::rig::{Rig, context, key};

fn share(start: u64, names: &[&str]) -> PessimisticLockRequest {
    let mut request = PessimisticLockRequest { primary_lock: key("a"), wait_timeout: -1, ..lock(start, start, names) };
    request.mutations.iter_mut().for_each(|mutation| mutation.set_op(Op::SharedPessimisticLock));
    request
}

fn holders(errors: &[KeyError]) -> Vec<(u64, Op)> {
    errors
        .iter()
        .map(|error| error.locked.as_ref().map(|lock| (lock.lock_version, lock.lock_type())).unwrap())
        .collect()
}

#[tokio::test]
async fn shared_locks_need_the_cluster_version_and_another_primary() {
    let rig = Rig::start().await;
    let mut tikv = tikv(&rig).await;
    let early = tikv.kv_pessimistic_lock(share(10, &["k"])).await.unwrap_err();
    rig.finish_upgrade();
    let mut mixed = share(10, &["j", "k"]);
    mixed.mutations[0].set_op(Op::PessimisticLock);
    for (refusal, text) in [
        (early, "requires cluster version 0.3"),
        (tikv.kv_pessimistic_lock(mixed).await.unwrap_err(), "cannot mix"),
        (tikv.kv_pessimistic_lock(share(10, &["k", "a"])).await.unwrap_err(), "primary key"),
    ] {
        assert!(refusal.message().contains(text), "{refusal}");
    }
    assert_eq!(locked(&mut tikv, lock(20, 20, &["a", "j", "k"])).await.errors, []);
    drop(tikv);
    rig.stop().await;
}

#[tokio::test]
async fn each_holder_is_reported_as_an_ordinary_lock() {
    let mut rig = Rig::start().await;
    rig.finish_upgrade();
    rig.write(1, 1, 2, &[("k", "1")]).await;
    let mut tikv = tikv(&rig).await;
    for start in [20, 10] {
        assert_eq!(locked(&mut tikv, share(start, &["k"])).await.values, [key("1")]);
    }
    let request = prewrite(20, &[(Op::Put, "a", ""), (Op::SharedLock, "k", "")]);
    assert_eq!(tikv.kv_prewrite(request).await.unwrap().into_inner().errors, []);
    let both = [(10, Op::PessimisticLock), (20, Op::Lock)];
    let exclusive = PessimisticLockRequest { wait_timeout: -1, ..lock(30, 30, &["k"]) };
    assert_eq!(holders(&locked(&mut tikv, exclusive).await.errors), both);
    assert_eq!(
        holders(&tikv.kv_prewrite(prewrite(30, &[(Op::Put, "k", "2")])).await.unwrap().into_inner().errors),
        both
    );
    let scan = ScanLockRequest {
        context: Some(context(1)),
        max_version: 99,
        start_key: key("k"),
        limit: 1,
        ..Default::default()
    };
    let listed = tikv.kv_scan_lock(scan).await.unwrap().into_inner().locks;
    assert_eq!(listed.iter().map(|lock| (lock.lock_version, lock.lock_type())).collect::<Vec<_>>(), both);
    assert_eq!(rig.read(1, "k", 100).await, "1", "readers pass");
    assert_eq!(locked(&mut tikv, share(40, &["k"])).await.errors, [], "no writer has waited");
    drop(tikv);
    rig.stop().await;
}

#[tokio::test]
async fn a_writer_that_has_waited_is_not_overtaken_by_new_holders() {
    let rig = Rig::start().await;
    rig.finish_upgrade();
    let mut tikv = tikv(&rig).await;
    assert_eq!(locked(&mut tikv, share(10, &["k"])).await.errors, []);
    assert_eq!(holders(&locked(&mut tikv, lock(20, 20, &["k"])).await.errors), [(10, Op::PessimisticLock)]);
    assert_eq!(holders(&locked(&mut tikv, share(30, &["k"])).await.errors), [(10, Op::PessimisticLock)]);
    release(&mut tikv, 10, &["k"]).await;
    assert_eq!(locked(&mut tikv, lock(20, 20, &["k"])).await.errors, []);
    drop(tikv);
    rig.stop().await;
}

#[tokio::test]
async fn a_deadlock_through_any_holder_is_detected() {
    let rig = Rig::start().await;
    rig.finish_upgrade();
    let mut tikv = tikv(&rig).await;
    for start in [10, 20, 30] {
        assert_eq!(locked(&mut tikv, share(start, &["k"])).await.errors, []);
    }
    let upgrade = |start| PessimisticLockRequest { wake_up_mode: 1, ..lock(start, start, &["k"]) };
    let waiting = wait_for(&mut tikv, upgrade(20)).await;
    let deadlock = locked(&mut tikv, upgrade(30)).await.errors[0].deadlock.clone().unwrap();
    let chain: Vec<_> = deadlock.wait_chain.iter().map(|wait| (wait.txn, wait.wait_for_txn)).collect();
    assert_eq!((deadlock.lock_ts, &chain[..]), (20, &[(20, 30), (30, 20)][..]));
    for start in [10, 30] {
        release(&mut tikv, start, &["k"]).await;
    }
    waiting.await.unwrap();
    assert_eq!(locked(&mut tikv, upgrade(20)).await.errors, []);
    assert_eq!(holders(&locked(&mut tikv, share(40, &["k"])).await.errors), [(20, Op::PessimisticLock)]);
    drop(tikv);
    rig.stop().await;
}
