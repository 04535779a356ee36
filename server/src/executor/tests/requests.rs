//! The rows of the table in `responses.rs`: a request for each call of the three protocols, and for its variants.
//! They go to the gRPC services, so the table does not depend on the structure of the executor.
#![allow(clippy::needless_update, reason = "one macro builds requests with and without further fields")]

use futures_util::future::LocalBoxFuture;
use nokv_coprocessor::TYPE_DAG;
use nokv_coprocessor::testing::{Dag, Kind};
use nokv_proto::kvrpcpb::*;
use nokv_proto::pb::tiny_kv_server::TinyKv as _;
use nokv_proto::tikvpb::tikv_server::Tikv as _;
use nokv_proto::tinykvpb::tiny_kv_server::TinyKv as _;
use nokv_proto::{coprocessor, pb, tinykvpb};
use nokv_transport::AddressBook;
use nokv_transport::grpc::{GrpcNetwork, GrpcOptions};

use super::responses::summary;
use super::{Arc, Bytes, MemoryEngine, RegionEpoch, Rig, STORE};
use crate::admin::RegionAdmin;
use crate::service::{GoClientService, RequestScope, TikvService, TinyKvService};

/// The services of a store.
pub(super) struct Services {
    tikv: TikvService<MemoryEngine>,
    pub(super) tinykv: TinyKvService<MemoryEngine>,
    pub(super) go: GoClientService<MemoryEngine>,
}

impl Services {
    pub(super) fn of(rig: &Rig) -> Self {
        let (executor, log) = (|| rig.executor.clone(), slog::Logger::root(slog::Discard, slog::o!()));
        let runtime = tokio::runtime::Handle::current();
        let network = GrpcNetwork::start(STORE, AddressBook::new(), GrpcOptions::default(), runtime, &log);
        let (raft, _) = network.attach(rig.inbox.clone()).unwrap();
        network.shutdown();
        let (admin, calls) = (RegionAdmin::new(rig.raftstore.clone(), None), Arc::default());
        Self {
            tikv: TikvService::new(executor(), admin, Arc::clone(&calls), tokio::sync::watch::channel(false).1),
            tinykv: TinyKvService::new(executor(), raft, calls.clone()),
            go: GoClientService::new(executor(), calls),
        }
    }
}

/// Where a request goes, and where its timestamps come from.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) region: u64,
    /// The version of the region's epoch.
    pub(super) version: u64,
    pub(super) history: u64,
    pub(super) ts: fn(u64) -> u64,
}

pub(super) struct Row {
    pub(super) protocol: &'static str,
    /// The name of the call, and after a comma its variant.
    pub(super) name: &'static str,
    pub(super) send: fn(&Services, Target) -> LocalBoxFuture<'_, String>,
}

macro_rules! request {
    ($target:ident, $($type:ident)::+ { $($fields:tt)* }) => {
        $($type)::+ { context: $target.with(|_| ()), $($fields)*, ..Default::default() }
    };
}

macro_rules! go_request {
    ($target:ident, $outer:ident $inner:ident { $($fields:tt)* }) => {{
        let region_epoch = Some(pb::RegionEpoch { conf_ver: 1, version: $target.version });
        let context = Some(pb::Context { region_id: $target.region, region_epoch, ..Default::default() });
        pb::$outer { context, request: Some(pb::$inner { $($fields)*, ..Default::default() }) }
    }};
}

macro_rules! rows {
    ($protocol:literal $service:ident |$target:ident| $($name:literal $method:ident $request:expr;)*) => {
        vec![$(Row {
            protocol: $protocol,
            name: $name,
            send: |services, $target| Box::pin(async move {
                match services.$service.$method(RequestScope::unrestricted().request($request)).await {
                    Ok(response) => summary(response.get_ref()),
                    Err(status) => format!("status {:?} {}", status.code(), summary(&status.message())),
                }
            }),
        }),*]
    };
}

impl Target {
    fn ts(self, time: u64) -> u64 {
        (self.ts)(time)
    }

    fn with(self, change: impl FnOnce(&mut Context)) -> Option<Context> {
        let region_epoch = Some(RegionEpoch { conf_ver: 1, version: self.version });
        let mut context =
            Context { region_id: self.region, region_epoch, nokv_history: self.history, ..Default::default() };
        change(&mut context);
        Some(context)
    }

    fn of_mutate(self) -> Option<Context> {
        self.with(|context| context.request_source = nokv_client::MUTATE_SOURCE.into())
    }

    fn prewrite(self, key: &'static str) -> PrewriteRequest {
        let mutations = vec![Mutation { key: key.into(), value: "value".into(), ..Default::default() }];
        request!(self, PrewriteRequest { mutations, primary_lock: key.into(), start_version: self.ts(200) })
    }

    fn commit(self, time: u64) -> CommitRequest {
        request!(self, CommitRequest { keys: keys("b"), start_version: self.ts(200), commit_version: self.ts(time) })
    }

    fn status(self, key: &'static str, start: u64) -> CheckTxnStatusRequest {
        let (primary_key, lock_ts, caller_start_ts) = (key.into(), self.ts(start), self.ts(350));
        request!(self, CheckTxnStatusRequest { primary_key, lock_ts, caller_start_ts, rollback_if_not_exist: true })
    }

    fn lock(self, key: &'static str) -> PessimisticLockRequest {
        let mutations = vec![Mutation { op: Op::PessimisticLock.into(), key: key.into(), ..Default::default() }];
        let (primary_lock, start_version) = (key.into(), self.ts(200));
        request!(self, PessimisticLockRequest { mutations, primary_lock, start_version, return_values: true })
    }

    fn query(self) -> coprocessor::Request {
        let data = Dag::table_scan(7, &[(1, Kind::Int)]).encode().into();
        let ranges = vec![coprocessor::KeyRange { start: "d".into(), end: "e".into() }];
        let context = self.with(|context| context.nokv_history = 0);
        coprocessor::Request { context, tp: TYPE_DAG, data, ranges, start_ts: self.ts(200), ..Default::default() }
    }
}

fn keys(key: &'static str) -> Vec<Bytes> {
    vec![key.into()]
}

fn ranges() -> Vec<KeyRange> {
    vec![KeyRange { start_key: "a".into(), end_key: "b".into() }]
}

pub(super) fn rows() -> Vec<Row> {
    [tikv_transactions(), tikv_others(), tinykv(), go()].into_iter().flatten().collect()
}

fn tikv_transactions() -> Vec<Row> {
    rows! { "TiKV" tikv |t|
        "KvGet" kv_get request!(t, GetRequest { key: "a".into(), version: t.ts(200) });
        "KvGet, newest version" kv_get request!(t, GetRequest { key: "a".into(), version: u64::MAX });
        "KvGet, locked key" kv_get request!(t, GetRequest { key: "b".into(), version: t.ts(210) });
        "KvGet, in the future" kv_get request!(t, GetRequest { key: "a".into(), version: t.ts(3_600_000) });
        "KvGet, with its deletion" kv_get
            request!(t, GetRequest { key: "d".into(), version: t.ts(350), nokv_written_after: t.ts(200) });
        "KvBatchGet" kv_batch_get request!(t, BatchGetRequest { keys: keys("a"), version: t.ts(200) });
        "KvScan" kv_scan request!(t, ScanRequest { end_key: "b".into(), limit: 9, version: t.ts(200) });
        "KvScan, changed keys" kv_scan
            request!(t, ScanRequest { limit: 9, version: t.ts(350), nokv_changed_since: t.ts(105) });
        "KvScan, export" kv_scan
            ScanRequest { context: t.with(|it| it.nokv_export_ts = t.ts(200)), end_key: "b".into(), limit: 9,
                version: t.ts(200), ..Default::default() };
        "KvScanLock" kv_scan_lock request!(t, ScanLockRequest { max_version: t.ts(200), limit: 1 });
        "KvPrewrite" kv_prewrite t.prewrite("d");
        "KvPrewrite, repeated" kv_prewrite t.prewrite("b");
        "KvPrewrite, one phase" kv_prewrite PrewriteRequest { try_one_pc: true, ..t.prewrite("d") };
        "KvPrewrite, async commit" kv_prewrite PrewriteRequest { use_async_commit: true, ..t.prewrite("d") };
        "KvPrewrite, blind write" kv_prewrite
            PrewriteRequest { try_one_pc: true, nokv_blind_write: true, ..t.prewrite("d") };
        "KvPrewrite, Mutate" kv_prewrite PrewriteRequest { context: t.of_mutate(), ..t.prewrite("d") };
        "KvPrewrite, in the future" kv_prewrite PrewriteRequest { start_version: t.ts(3_600_000), ..t.prewrite("d") };
        "KvCommit" kv_commit t.commit(400);
        "KvCommit, in the future" kv_commit t.commit(3_600_000);
        "KvCommit, Mutate" kv_commit CommitRequest { context: t.of_mutate(), ..t.commit(400) };
        "KvCleanup" kv_cleanup request!(t, CleanupRequest { key: "b".into(), start_version: t.ts(200) });
        "KvBatchRollback" kv_batch_rollback
            request!(t, BatchRollbackRequest { keys: keys("b"), start_version: t.ts(200) });
        "KvResolveLock" kv_resolve_lock
            request!(t, ResolveLockRequest { start_version: t.ts(200), commit_version: t.ts(400) });
        "KvCheckTxnStatus" kv_check_txn_status t.status("a", 100);
        "KvCheckTxnStatus, no record" kv_check_txn_status t.status("d", 200);
        "KvCheckSecondaryLocks" kv_check_secondary_locks
            request!(t, CheckSecondaryLocksRequest { keys: keys("a"), start_version: t.ts(100) });
        "KvTxnHeartBeat" kv_txn_heart_beat
            request!(t, TxnHeartBeatRequest { primary_lock: "b".into(), start_version: t.ts(200),
                advise_lock_ttl: 5_000 });
        "KvPessimisticLock" kv_pessimistic_lock t.lock("a");
        "KvPessimisticLock, repeated" kv_pessimistic_lock t.lock("c");
        "KVPessimisticRollback" kv_pessimistic_rollback
            request!(t, PessimisticRollbackRequest { keys: keys("c"), start_version: t.ts(200),
                for_update_ts: t.ts(200) });
    }
}

fn tikv_others() -> Vec<Row> {
    rows! { "TiKV" tikv |t|
        "KvGC" kv_gc request!(t, GcRequest { safe_point: t.ts(150) });
        "KvDeleteRange" kv_delete_range request!(t, DeleteRangeRequest { start_key: "a".into(), end_key: "b".into() });
        "UnsafeDestroyRange" unsafe_destroy_range
            request!(t, UnsafeDestroyRangeRequest { start_key: "a".into(), end_key: "b".into() });
        "ReadIndex" read_index request!(t, ReadIndexRequest { start_ts: t.ts(200) });
        "RawGet" raw_get request!(t, RawGetRequest { key: "a".into() });
        "RawBatchGet" raw_batch_get request!(t, RawBatchGetRequest { keys: keys("a") });
        "RawGetKeyTTL" raw_get_key_ttl request!(t, RawGetKeyTtlRequest { key: "a".into() });
        "RawScan" raw_scan request!(t, RawScanRequest { limit: 9 });
        "RawBatchScan" raw_batch_scan request!(t, RawBatchScanRequest { ranges: ranges(), each_limit: 9 });
        "RawChecksum" raw_checksum request!(t, RawChecksumRequest { ranges: ranges() });
        "RawPut" raw_put request!(t, RawPutRequest { key: "a".into(), value: "new".into() });
        "RawBatchPut" raw_batch_put
            request!(t, RawBatchPutRequest { pairs: vec![KvPair { key: "a".into(), value: "new".into(),
                ..Default::default() }] });
        "RawCompareAndSwap" raw_compare_and_swap
            request!(t, RawCasRequest { key: "a".into(), value: "new".into(), previous_value: "raw".into() });
        "RawDelete" raw_delete request!(t, RawDeleteRequest { key: "a".into() });
        "RawBatchDelete" raw_batch_delete request!(t, RawBatchDeleteRequest { keys: keys("a") });
        "RawDeleteRange" raw_delete_range
            request!(t, RawDeleteRangeRequest { start_key: "a".into(), end_key: "b".into() });
        "Coprocessor" coprocessor t.query();
    }
}

fn tinykv() -> Vec<Row> {
    rows! { "TinyKV" tinykv |t|
        "KvGet" kv_get request!(t, GetRequest { key: "a".into(), version: t.ts(200) });
        "KvScan" kv_scan request!(t, ScanRequest { end_key: "b".into(), limit: 9, version: t.ts(200) });
        "KvPrewrite" kv_prewrite
            request!(t, tinykvpb::PrewriteRequest { mutations: vec![tinykvpb::Mutation { key: "d".into(),
                value: "v".into(), ..Default::default() }], primary_lock: "d".into(), start_version: t.ts(200) });
        "KvCommit" kv_commit t.commit(400);
        "KvCheckTxnStatus, no record" kv_check_txn_status
            request!(t, tinykvpb::CheckTxnStatusRequest { primary_key: "d".into(), lock_ts: t.ts(200) });
        "KvBatchRollback" kv_batch_rollback
            request!(t, BatchRollbackRequest { keys: keys("b"), start_version: t.ts(200) });
        "KvResolveLock" kv_resolve_lock
            request!(t, ResolveLockRequest { start_version: t.ts(200), commit_version: t.ts(400) });
        "RawGet" raw_get request!(t, RawGetRequest { key: "a".into() });
        "RawPut" raw_put request!(t, RawPutRequest { key: "a".into(), value: "new".into() });
        "RawDelete" raw_delete request!(t, RawDeleteRequest { key: "a".into() });
        "RawScan" raw_scan request!(t, tinykvpb::RawScanRequest { limit: 9 });
        "Coprocessor" coprocessor t.query();
    }
}

fn go() -> Vec<Row> {
    rows! { "Go" go |t|
        "KvGet" kv_get go_request!(t, KvGetRequest GetRequest { key: "a".into(), version: t.ts(200) });
        "KvBatchGet" kv_batch_get
            go_request!(t, KvBatchGetRequest BatchGetRequest { requests: vec![pb::GetRequest { key: "a".into(),
                version: t.ts(200) }] });
        "KvScan" kv_scan go_request!(t, KvScanRequest ScanRequest { limit: 1, version: t.ts(200) });
        "KvPrewrite" kv_prewrite
            go_request!(t, KvPrewriteRequest PrewriteRequest { mutations: vec![pb::Mutation { key: "d".into(),
                value: "v".into(), ..Default::default() }], primary_lock: "d".into(), start_version: t.ts(200) });
        "KvCommit" kv_commit
            go_request!(t, KvCommitRequest CommitRequest { keys: keys("b"), start_version: t.ts(200),
                commit_version: t.ts(400) });
        "KvBatchRollback" kv_batch_rollback
            go_request!(t, KvBatchRollbackRequest BatchRollbackRequest { keys: keys("b"), start_version: t.ts(200) });
        "KvResolveLock" kv_resolve_lock
            go_request!(t, KvResolveLockRequest ResolveLockRequest { keys: keys("b"), start_version: t.ts(200),
                commit_version: t.ts(400) });
        "KvCheckTxnStatus, no record" kv_check_txn_status
            go_request!(t, KvCheckTxnStatusRequest CheckTxnStatusRequest { primary_key: "d".into(), lock_ts: t.ts(200),
                caller_start_ts: t.ts(350), rollback_if_not_exist: true });
    }
}
