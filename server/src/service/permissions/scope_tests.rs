//! Request scopes on a store in memory: a check gives the same result on any task, a request without a scope is
//! refused, and a scope that is kept follows the current permissions.

use std::sync::Arc;
use std::time::Duration;

use nokv_access::{Action, KeySpace};
use nokv_percolator::{BatchRollback, Key, KeyError, LockMode, PessimisticLock, Prewrite, Timestamp};
use nokv_proto::accesspb::{AccessTable, Grant, KeySpaces, Operation, Role, User};
use nokv_proto::kvrpcpb::{Context, RawPutRequest};
use nokv_proto::tikvpb::tikv_server::Tikv as _;
use tokio::sync::watch;
use tonic::{Code, Request};

use super::principal::Principal;
use super::{Authorizer, GuardedExecutor, RequestScope};
use crate::access::Access;
use crate::admin::RegionAdmin;
use crate::audit::Audit;
use crate::executor::tests::{Rig, context, prewrite};
use crate::executor::{ExecutorOptions, LockRequest, RawSpace, ResolveRegion};
use crate::service::TikvService;
use crate::service::handlers::raw;

/// A table in which `ann` may read and write the keys from `a` to `b` of one key space.
fn table(revision: u64, enabled: bool, space: KeySpace) -> AccessTable {
    let spaces = if space == KeySpace::Raw { KeySpaces::Raw } else { KeySpaces::Txn };
    let (operation, spaces) = (Operation::ReadWrite.into(), spaces.into());
    let grant = Grant { operation, spaces, start: "a".into(), end: "b".into() };
    let roles = vec![Role { name: "owner".to_owned(), grants: vec![grant], ..Role::default() }];
    let users = vec![User { name: "ann".to_owned(), roles: vec!["owner".to_owned()], limits: None }];
    AccessTable { revision, enabled, roles, users, tokens: Vec::new() }
}

/// The scope of `ann` under `table`. She has no certificate, so any later table finds her unauthenticated.
fn ann(table: &AccessTable) -> (RequestScope, Access) {
    let access = Access::default();
    access.take(table).unwrap();
    let rights = access.rules().user("ann").unwrap();
    let authorizer = Arc::new(Authorizer::new(access.clone(), None, Audit::default()));
    (RequestScope::user(Principal::for_test(&authorizer, table.revision, rights)), access)
}

fn put(key: &'static str) -> RawPutRequest {
    let context = Some(Context { region_id: 1, ..Context::default() });
    RawPutRequest { context, key: key.into(), value: "v".into(), ..RawPutRequest::default() }
}

async fn exists(rig: &Rig, key: &str) -> bool {
    rig.executor.raw_get(&context(1), RawSpace::Plain, key.as_bytes()).await.unwrap().is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_key_check_in_a_spawned_task_still_refuses() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let (scope, _) = ann(&table(1, true, KeySpace::Raw));
    for (key, expected) in [("a1", Ok(())), ("c1", Err(Code::PermissionDenied))] {
        let (executor, scope) = (GuardedExecutor::new(rig.executor.clone()), scope.clone());
        let task = tokio::spawn(async move { executor.serve(&scope, put(key), raw::put).await });
        assert_eq!(task.await.unwrap().map(drop).map_err(|status| status.code()), expected, "{key}");
        assert_eq!(exists(&rig, key).await, expected.is_ok(), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_lock_check_in_a_spawned_task_still_refuses() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    // The first lock is on ann's key, but its primary is not hers. The second transaction has one key of each kind.
    let foreign = Prewrite { primary: "c1".into(), ..prewrite(&["a1"], 10) };
    for command in [foreign, prewrite(&["a2", "c2"], 20)] {
        assert_eq!(rig.executor.write(&context(1), &command).await.unwrap().errors, []);
    }
    let (executor, (scope, _)) = (GuardedExecutor::new(rig.executor.clone()), ann(&table(1, true, KeySpace::Txn)));
    let task = tokio::spawn(async move {
        let executor = executor.authorize_range(&scope, "Test", Action::Write, KeySpace::Txn, b"a"..b"b").unwrap();
        let resolve = ResolveRegion { start_ts: Timestamp(20), commit_ts: Timestamp::ZERO };
        executor.resolve_region(&context(1), resolve, |_| true).await.unwrap().unwrap();
        let rollback = BatchRollback { keys: vec![Key::encode(b"a1")], start_ts: Timestamp(10) };
        executor.write(&context(1), &rollback).await.unwrap()
    });
    assert!(matches!(task.await.unwrap(), Err(KeyError::Locked(_))));
    assert_eq!([rig.lock_on("a1").await, rig.lock_on("a2").await, rig.lock_on("c2").await], [Some(10), None, Some(20)]);
}

#[tokio::test]
async fn each_holder_of_a_shared_lock_is_checked_by_its_own_primary() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let key = Key::encode(b"a1");
    for (start_ts, primary) in [(10, "a2"), (20, "c1"), (30, "a3")] {
        let command = PessimisticLock {
            keys: vec![(key.clone(), false)],
            primary: primary.into(),
            start_ts: Timestamp(start_ts),
            ttl_ms: 3_000,
            for_update_ts: Timestamp(start_ts),
            min_commit_ts: Timestamp::ZERO,
            returns_values: false,
            only_if_exists: false,
        };
        let request = LockRequest { command, mode: LockMode::Shared, wait_max: Duration::ZERO };
        rig.executor
            .on_behalf_of(&RequestScope::unrestricted(), Default::default())
            .lock_keys(&context(1), request)
            .await
            .unwrap()
            .unwrap();
    }
    let (executor, (scope, _)) = (GuardedExecutor::new(rig.executor.clone()), ann(&table(1, true, KeySpace::Txn)));
    let executor = executor.authorize_range(&scope, "Test", Action::Write, KeySpace::Txn, b"a"..b"b").unwrap();
    for (start_ts, is_allowed) in [(20, false), (30, true), (10, true), (20, false)] {
        let rollback = BatchRollback { keys: vec![key.clone()], start_ts: Timestamp(start_ts) };
        assert_eq!(executor.write(&context(1), &rollback).await.unwrap().is_ok(), is_allowed, "{start_ts}");
    }
}

#[tokio::test]
async fn a_request_that_was_not_admitted_is_refused() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let direct = || {
        let admin = RegionAdmin::new(rig.executor.raftstore().clone(), None);
        TikvService::new(rig.executor.clone(), admin, Arc::default(), watch::channel(false).1)
    };
    let (user, _) = ann(&table(1, true, KeySpace::Raw));
    for (service, scope, key, is_allowed) in [
        (direct().behind_admission(), None, "c1", false),
        (direct().behind_admission(), Some(user.clone()), "c2", false),
        (direct().behind_admission(), Some(RequestScope::unrestricted()), "c3", true),
        (direct(), None, "c4", true),
        (direct(), Some(user), "c5", false),
    ] {
        let mut request = Request::new(put(key));
        scope.into_iter().for_each(|scope| scope.attach_to(request.extensions_mut()));
        let refusal = service.raw_put(request).await.err().map(|status| status.code());
        assert_eq!(refusal, (!is_allowed).then_some(Code::PermissionDenied), "{key}");
        assert_eq!(exists(&rig, key).await, is_allowed, "{key}");
    }
}

#[test]
fn a_scope_that_is_kept_follows_the_current_permissions() {
    let check = |scope: &RequestScope, end: &str| {
        let checked = scope.check_range("Test", Action::Read, KeySpace::Txn, b"a"..end.as_bytes());
        checked.err().map(|status| status.code())
    };
    let (scope, access) = ann(&table(1, true, KeySpace::Txn));
    let denied = Some(Code::PermissionDenied);
    assert_eq!([check(&scope, "b"), check(&scope, "c"), check(&scope, "")], [None, denied, denied]);
    access.take(&table(2, false, KeySpace::Txn)).unwrap();
    assert_eq!(check(&scope, ""), None, "access control is disabled");
    access.take(&table(3, true, KeySpace::Txn)).unwrap();
    assert_eq!(check(&scope, "b"), Some(Code::Unauthenticated), "the credentials are checked again");
}
