//! The coprocessor on behalf of users: `read` on every range, no lock of others shown, and no refusal as a gRPC status.
//! Requests go through the same steps as in `tinykv/mod.rs`.

use std::sync::Arc;

use nokv_coprocessor::TYPE_DAG;
use nokv_coprocessor::testing::{Value, row_key, rows};
use nokv_proto::accesspb::{AccessTable, Grant, KeySpaces, Operation, Role, User};
use nokv_proto::coprocessor::{KeyRange, Request, Response};
use nokv_proto::kvrpcpb::Context;

use super::call_rights::{Needs, needs_of};
use super::principal::Principal;
use super::{Authorizer, GuardedExecutor, RequestScope};
use crate::access::Access;
use crate::audit::Audit;
use crate::executor::tests::Rig;
use crate::executor::tests::long_reads::{TABLE, lock_row, sum, with_table};
use crate::service::tinykv::coprocessor::{coprocess, in_response};

/// A user with one grant, on the rows 10 to 20.
fn user(operation: Operation, spaces: KeySpaces) -> RequestScope {
    let KeyRange { start, end } = handles(10, 20);
    let grants = vec![Grant { operation: operation.into(), spaces: spaces.into(), start, end }];
    let roles = vec![Role { name: "role".to_owned(), grants, ..Role::default() }];
    let users = vec![User { name: "ann".to_owned(), roles: vec!["role".to_owned()], limits: None }];
    let access = Access::default();
    access.take(&AccessTable { revision: 1, enabled: true, roles, users, tokens: Vec::new() }).unwrap();
    let rights = access.rules().user("ann").unwrap();
    RequestScope::user(Principal::for_test(&Arc::new(Authorizer::new(access, None, Audit::default())), 1, rights))
}

fn handles(from: i64, to: i64) -> KeyRange {
    KeyRange { start: row_key(TABLE, from).into(), end: row_key(TABLE, to).into() }
}

fn sum_of(ranges: Vec<KeyRange>) -> Request {
    let context = Some(Context { region_id: 2, ..Context::default() });
    Request { context, tp: TYPE_DAG, data: sum().encode().into(), ranges, start_ts: 20, ..Request::default() }
}

async fn ask(rig: &Rig, scope: &RequestScope, request: Request) -> Response {
    let served = GuardedExecutor::new(rig.executor.clone()).serve(scope, request, coprocess).await;
    served.or_else(|refusal| in_response(refusal).map(tonic::Response::into_inner)).unwrap()
}

#[tokio::test]
async fn every_range_needs_read_permission() {
    assert_eq!(needs_of("/tinykvpb.TinyKv/Coprocessor"), Some(Needs::Keys));
    let rig = with_table(30).await;
    let reader = user(Operation::Read, KeySpaces::Txn);
    let served = ask(&rig, &reader, sum_of(vec![handles(10, 12), handles(19, 20)])).await;
    assert_eq!(rows(&served.data, 1).unwrap(), [[Value::Int(40)]]);
    for (scope, ranges) in [
        (&reader, vec![handles(9, 12)]),
        (&reader, vec![handles(10, 21)]),
        (&reader, vec![handles(10, 12), handles(25, 26)]),
        (&reader, vec![KeyRange { end: "".into(), ..handles(10, 12) }]),
        (&user(Operation::Write, KeySpaces::Txn), vec![handles(10, 12)]),
        (&user(Operation::Read, KeySpaces::Raw), vec![handles(10, 12)]),
    ] {
        let denied = ask(&rig, scope, sum_of(ranges.clone())).await;
        assert!(denied.other_error.contains("may not read") && denied.data.is_empty(), "{ranges:?}: {denied:?}");
    }
}

#[tokio::test]
async fn a_lock_is_shown_only_to_a_user_who_may_write_its_primary() {
    let rig = with_table(30).await;
    lock_row(&rig, 11, row_key(TABLE, 11)).await;
    lock_row(&rig, 15, row_key(TABLE, 25)).await;
    let owner = user(Operation::ReadWrite, KeySpaces::Txn);
    let own = ask(&rig, &owner, sum_of(vec![handles(10, 12)])).await.locked.unwrap();
    assert_eq!((own.key, own.lock_version, own.lock_ttl), (row_key(TABLE, 11).into(), 15, 3_000));
    let foreign = ask(&rig, &owner, sum_of(vec![handles(12, 20)])).await;
    assert!(foreign.locked.is_none() && foreign.region_error.unwrap().server_is_busy.is_some());
}

#[tokio::test]
async fn a_bad_request_is_refused_in_the_response() {
    let rig = with_table(30).await;
    let good = || sum_of(vec![handles(0, 30)]);
    for (request, text) in [
        (Request { context: None, ..good() }, "no context"),
        (Request { start_ts: 0, ..good() }, "start_ts"),
        (Request { tp: 105, ..good() }, "105"),
        (Request { data: b"\xff"[..].into(), ..good() }, ""),
        (sum_of(Vec::new()), "no ranges"),
        (sum_of(vec![handles(9, 5)]), "range"),
    ] {
        let Response { data, other_error, .. } = ask(&rig, &RequestScope::unrestricted(), request).await;
        assert!(data.is_empty() && !other_error.is_empty() && other_error.contains(text), "{text}: {other_error}");
    }
}
