//! The permission matrix: every call of `tikvpb.Tikv` that is served, for users with different rights, on keys inside,
//! outside and across the edge of what they may touch.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_access::{Rights, Rules};
use nokv_proto::accesspb::{AccessTable, Grant, Operation, Right, Role, User};
use nokv_proto::kvrpcpb::{self, KeyError, KeyRange, KvPair, LockInfo, Mutation, Op};

use super::foreign_locks::{foreign_locks, hide};
use super::looked_at::LookedAt;
use super::requests::Guarded;
use crate::service::tikv::calls::tikv_calls;

/// What a call needs of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needed {
    Read,
    Write,
    Both,
    Operate,
}

/// Users: `owner` and `reader` of the prefix `a`, `writer` there without reading, `monitor` and `operator` of no keys,
/// `root`, and `nobody`.
fn rights(user: &str) -> Arc<Rights> {
    let role = |name: &str, operation: Operation, right: Right| {
        let grant = Grant { operation: operation.into(), start: "a".into(), end: "b".into(), ..Grant::default() };
        let grants = if operation == Operation::None { Vec::new() } else { vec![grant] };
        Role { name: name.to_owned(), grants, right: right.into(), ..Role::default() }
    };
    let roles = vec![
        role("owner", Operation::ReadWrite, Right::None),
        role("reader", Operation::Read, Right::None),
        role("writer", Operation::Write, Right::None),
        role("monitor", Operation::None, Right::Monitor),
        role("operator", Operation::None, Right::Operate),
    ];
    let names = ["owner", "reader", "writer", "monitor", "operator", "root"];
    let user_of = |name: &&str| User { name: (*name).to_owned(), roles: vec![(*name).to_owned()], limits: None };
    let mut users: Vec<User> = names.iter().map(user_of).collect();
    users.push(User { name: "nobody".to_owned(), ..User::default() });
    let table = AccessTable { revision: 1, enabled: true, roles, users, tokens: Vec::new() };
    Rules::compile(&table).unwrap().user(user).unwrap()
}

/// A request of each call about the keys from `start` to `end`, or about the two alone.
fn requests(start: &'static str, end: &'static str) -> BTreeMap<&'static str, (Needed, Box<dyn Guarded>)> {
    use Needed::{Both, Operate, Read, Write};
    let keys = || [start, if end.is_empty() { "zzz" } else { end }].map(bytes::Bytes::from).to_vec();
    let last = || keys().pop().unwrap();
    let (from, to) = (|| start.into(), || end.into());
    let pairs = || keys().into_iter().map(|key| KvPair { key, ..KvPair::default() }).collect();
    let ranges = || vec![KeyRange { start_key: from(), end_key: to() }];
    let mutations =
        |op: Op| keys().into_iter().map(|key| Mutation { op: op.into(), key, ..Default::default() }).collect();
    let locks = || mutations(Op::PessimisticLock);
    macro_rules! requests {
        ($($call:ident $needed:ident $request:ident { $($field:ident: $value:expr),* };)*) => {
            BTreeMap::from([$((
                stringify!($call),
                ($needed, Box::new(kvrpcpb::$request { $($field: $value,)* ..Default::default() }) as Box<dyn Guarded>),
            )),*])
        };
    }
    requests! {
        Get Read GetRequest { key: last() };
        BatchGet Read BatchGetRequest { keys: keys() };
        Scan Read ScanRequest { start_key: from(), end_key: to() };
        ScanLock Operate ScanLockRequest { start_key: from() };
        Prewrite Write PrewriteRequest { mutations: mutations(Op::Put), primary_lock: from() };
        Commit Write CommitRequest { keys: keys() };
        Cleanup Write CleanupRequest { key: last() };
        BatchRollback Write BatchRollbackRequest { keys: keys() };
        ResolveLock Write ResolveLockRequest { keys: keys() };
        CheckTxnStatus Write CheckTxnStatusRequest { primary_key: last() };
        CheckSecondaryLocks Write CheckSecondaryLocksRequest { keys: keys() };
        TxnHeartBeat Write TxnHeartBeatRequest { primary_lock: last() };
        PessimisticLock Write PessimisticLockRequest { mutations: locks(), primary_lock: from() };
        PessimisticRollback Write PessimisticRollbackRequest { keys: keys() };
        Gc Operate GcRequest { safe_point: 1 };
        DeleteRange Write DeleteRangeRequest { start_key: from(), end_key: to() };
        RawDeleteRange Write RawDeleteRangeRequest { start_key: from(), end_key: to() };
        RawGet Read RawGetRequest { key: last() };
        RawPut Write RawPutRequest { key: last() };
        RawDelete Write RawDeleteRequest { key: last() };
        RawScan Read RawScanRequest { start_key: from(), end_key: to() };
        RawBatchGet Read RawBatchGetRequest { keys: keys() };
        RawBatchPut Write RawBatchPutRequest { pairs: pairs() };
        RawBatchDelete Write RawBatchDeleteRequest { keys: keys() };
        RawBatchScan Read RawBatchScanRequest { ranges: ranges() };
        RawCompareAndSwap Both RawCasRequest { key: last() };
        RawGetKeyTTL Read RawGetKeyTtlRequest { key: last() };
        RawChecksum Read RawChecksumRequest { ranges: ranges() };
    }
}

macro_rules! names {
    (served { $($name:ident $method:ident($request:ident) -> $response:ident: $serve:path;)* } $($rest:tt)*) => {
        /// The calls that a batch can hold.
        const SERVED: &[&str] = &[$(stringify!($name)),*];
    };
}

tikv_calls!(names);

#[test]
fn every_call_asks_for_the_keys_that_it_touches() {
    let inside = [("a", "a2"), ("a1", "a2")];
    let beyond = [("a", "bb"), ("a", ""), ("b", "c"), ("A", "a1")];
    let missing: Vec<_> = SERVED.iter().filter(|name| !requests("a", "b").contains_key(**name)).collect();
    assert!(missing.is_empty(), "write a request for each, and what it needs: {missing:?}");
    for user in ["owner", "reader", "writer", "monitor", "operator", "root", "nobody"] {
        let rights = rights(user);
        let may = |needed| match (user, needed) {
            ("root", _) | ("owner", Needed::Read | Needed::Write | Needed::Both) => true,
            (_, Needed::Read) => user == "reader",
            (_, Needed::Write) => user == "writer",
            (_, Needed::Operate) => user == "operator",
            (_, Needed::Both) => false,
        };
        for (start, end) in inside {
            for (name, (needed, request)) in requests(start, end) {
                assert_eq!(
                    request.check(&LookedAt::new(&rights)).is_ok(),
                    may(needed),
                    "{user}: {name} from {start} to {end}"
                );
            }
        }
        for (start, end) in beyond {
            for (name, (needed, request)) in requests(start, end) {
                // Of these two the last key alone counts, and one of them lies inside.
                let lies_inside = (start, end) == ("A", "a1") && is_of_one_key(name);
                let expected = user == "root" || may(needed) && (needed == Needed::Operate || lies_inside);
                assert_eq!(
                    request.check(&LookedAt::new(&rights)).is_ok(),
                    expected,
                    "{user}: {name} from {start} to {end}"
                );
            }
        }
    }
}

fn is_of_one_key(name: &str) -> bool {
    let calls = ["Get", "Cleanup", "CheckTxnStatus", "TxnHeartBeat", "RawGet", "RawPut", "RawDelete"];
    calls.contains(&name) || ["RawCompareAndSwap", "RawGetKeyTTL"].contains(&name)
}

#[test]
fn what_shows_whether_a_key_is_there_reads_it() {
    let mutation = |op: Op| Mutation { op: op.into(), key: "a1".into(), ..Mutation::default() };
    let (writer, owner) = (rights("writer"), rights("owner"));
    for (op, shows) in [(Op::Put, false), (Op::Del, false), (Op::Insert, true), (Op::CheckNotExists, true)] {
        let request =
            kvrpcpb::PrewriteRequest { mutations: vec![mutation(op)], primary_lock: "a".into(), ..Default::default() };
        assert_eq!(request.check(&LookedAt::new(&writer)).is_err(), shows, "{op:?}");
        assert!(request.check(&LookedAt::new(&owner)).is_ok());
    }
    let locks = kvrpcpb::PessimisticLockRequest {
        mutations: vec![mutation(Op::PessimisticLock)],
        primary_lock: "a".into(),
        return_values: true,
        ..Default::default()
    };
    assert!(locks.check(&LookedAt::new(&writer)).is_err() && locks.check(&LookedAt::new(&owner)).is_ok());
    // Downwards the upper end comes first.
    let scan = |start: &'static str, end: &'static str| kvrpcpb::ScanRequest {
        start_key: start.into(),
        end_key: end.into(),
        reverse: true,
        ..Default::default()
    };
    assert!(scan("a9", "a1").check(&LookedAt::new(&owner)).is_ok());
    assert!(
        scan("b9", "a1").check(&LookedAt::new(&owner)).is_err()
            && scan("", "a1").check(&LookedAt::new(&owner)).is_err()
    );
}

#[test]
fn no_key_of_others_is_in_an_answer() {
    let owner = rights("owner");
    let lock = |primary: &'static str, secondaries: &[&'static str]| LockInfo {
        key: "a1".into(),
        primary_lock: primary.into(),
        secondaries: secondaries.iter().map(|key| (*key).into()).collect(),
        ..LockInfo::default()
    };
    for (lock, is_foreign) in [
        (lock("a", &[]), false),
        (lock("a", &["a2"]), false),
        (lock("b", &[]), true),
        (lock("a", &["a2", "secret"]), true),
    ] {
        let error = KeyError { locked: Some(lock.clone()), ..KeyError::default() };
        let mut answer = kvrpcpb::GetResponse { error: Some(Box::new(error)), ..Default::default() };
        assert_eq!(foreign_locks(&mut answer, &owner).len(), usize::from(is_foreign), "{lock:?}");
        let mut status = kvrpcpb::CheckTxnStatusResponse { lock_info: Some(lock), ..Default::default() };
        assert_eq!(foreign_locks(&mut status, &owner).len(), usize::from(is_foreign));
    }
    let conflict = kvrpcpb::WriteConflict { key: "a1".into(), primary: "secret".into(), ..Default::default() };
    let error = KeyError { conflict: Some(conflict), ..KeyError::default() };
    let mut answer = kvrpcpb::PrewriteResponse { errors: vec![error], ..Default::default() };
    hide(&mut answer, &owner);
    assert!(!format!("{answer:?}").contains("secret"));
    hide(&mut answer, &rights("root"));
    assert!(format!("{answer:?}").contains("a1"), "what the reader has asked about stays");
}
