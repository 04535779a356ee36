//! Fields of requests that client-go sets and our own client does not: each is honoured or refused.
//! `compat/go/README.md` lists the fields that are rejected or have no effect.

use nokv_proto::kvrpcpb::prewrite_request::ForUpdateTsConstraint;
use nokv_proto::kvrpcpb::*;

use super::batch::{prewrite, tikv};
use super::pessimistic::{lock, locked};
use super::rig::{Rig, context, key};

#[tokio::test]
async fn a_fair_lock_is_prewritten_only_with_its_own_timestamp() {
    let rig = Rig::start().await;
    let mut tikv = tikv(&rig).await;
    assert_eq!(locked(&mut tikv, PessimisticLockRequest { wake_up_mode: 1, ..lock(10, 12, &["b"]) }).await.errors, []);
    let request = |index, expected_for_update_ts| PrewriteRequest {
        for_update_ts: 12,
        pessimistic_actions: vec![0, 1],
        for_update_ts_constraints: vec![ForUpdateTsConstraint { index, expected_for_update_ts }],
        ..prewrite(10, &[(Op::Put, "c", "1"), (Op::Put, "b", "1")])
    };
    let refused = tikv.kv_prewrite(request(2, 12)).await.unwrap_err();
    assert!(refused.message().contains("index 2"), "{refused}");
    let errors = tikv.kv_prewrite(request(1, 11)).await.unwrap().into_inner().errors;
    assert!(errors[0].abort.starts_with("PessimisticLockNotFound"), "{errors:?}");
    assert_eq!(tikv.kv_prewrite(request(1, 12)).await.unwrap().into_inner(), Default::default());
    drop(tikv);
    rig.stop().await;
}

#[tokio::test]
async fn a_write_conflict_is_reported_before_a_failed_assertion() {
    let mut rig = Rig::start().await;
    rig.write(1, 20, 21, &[("b", "1")]).await;
    let mut request = prewrite(10, &[(Op::Put, "a", "2"), (Op::Put, "b", "2")]);
    request.mutations[0].set_assertion(Assertion::Exist);
    request.set_assertion_level(AssertionLevel::Strict);
    let errors = tikv(&rig).await.kv_prewrite(request).await.unwrap().into_inner().errors;
    assert!(errors[0].conflict.is_some() && errors[1].assertion_failed.is_some(), "{errors:?}");
    rig.stop().await;
}

#[tokio::test]
async fn what_is_not_supported_is_refused_by_its_name() {
    let rig = Rig::start().await;
    let mut tikv = tikv(&rig).await;
    let checked = || Some(Context { isolation_level: IsolationLevel::RcCheckTs.into(), ..context(1) });
    let get = GetRequest { context: checked(), key: key("a"), version: 5, ..Default::default() };
    let batch = BatchGetRequest { context: checked(), keys: vec![key("a")], version: 5, ..Default::default() };
    let scan = ScanRequest { context: checked(), limit: 1, version: 5, ..Default::default() };
    for (refusal, name) in [
        (tikv.kv_get(get).await.unwrap_err(), "RCCheckTS"),
        (tikv.kv_batch_get(batch).await.unwrap_err(), "RCCheckTS"),
        (tikv.kv_scan(scan).await.unwrap_err(), "RCCheckTS"),
        (tikv.kv_flush(FlushRequest::default()).await.unwrap_err(), "pipelined transactions"),
    ] {
        assert!(refusal.message().contains(name), "{refusal}");
    }
    drop(tikv);
    rig.stop().await;
}
