//! The service `tinykvpb.TinyKv`. It counts each request and passes the request to its handler.
//! This file has no logic for individual calls, so that the rules of each call are in one place.
//!
//! | file | what |
//! | --- | --- |
//! | `compat.rs` | TinyKV's messages, converted to kvproto's and back |
//! | `coprocessor.rs` | the coprocessor's request and response |

pub(super) mod compat;
pub(super) mod coprocessor;

use std::fmt;
use std::sync::Arc;

use nokv_engine::Engine;
use nokv_proto::coprocessor::{Request as CoprocessorRequest, Response as CoprocessorResponse};
use nokv_proto::kvrpcpb::{
    BatchRollbackRequest, BatchRollbackResponse, CommitRequest, CommitResponse, GetRequest, GetResponse,
    PrewriteResponse, RawDeleteRequest, RawDeleteResponse, RawGetRequest, RawGetResponse, RawPutRequest,
    RawPutResponse, ResolveLockRequest, ResolveLockResponse, ScanRequest, ScanResponse,
};
use nokv_proto::raft_serverpb::{Done, RaftMessage, SnapshotChunk};
use nokv_proto::tinykvpb::tiny_kv_server::TinyKv;
use nokv_proto::tinykvpb::{
    CheckTxnStatusRequest, CheckTxnStatusResponse, PrewriteRequest, RawScanRequest, RawScanResponse,
};
use nokv_transport::grpc::RaftTransportService;
use tonic::{Request, Response, Status, Streaming};

use super::calls::Calls;
use super::cluster_check::ClusterCheck;
use super::handlers::answer::Answer;
use super::handlers::raw;
use super::handlers::raw_range;
use super::handlers::txn_read;
use super::handlers::txn_write;
use super::permissions::{GuardedExecutor, ScopeSource};
use super::tonic_service::tonic_service;
use crate::executor::Executor;

/// Serves TinyKV's clients, and the Raft streams that TinyKV's nodes would open.
pub struct TinyKvService<E: Engine> {
    executor: GuardedExecutor<E>,
    scopes: ScopeSource,
    raft: RaftTransportService,
    calls: Arc<Calls>,
    cluster: Arc<ClusterCheck>,
}

impl<E: Engine> TinyKvService<E> {
    /// Creates the service for `executor`. `raft` accepts the streams of other nodes. Requests that are passed to the
    /// service directly are unrestricted.
    pub fn new(executor: Executor<E>, raft: RaftTransportService, calls: Arc<Calls>) -> Self {
        Self {
            executor: GuardedExecutor::new(executor),
            scopes: ScopeSource::Owner,
            raft,
            calls,
            cluster: Arc::default(),
        }
    }

    /// Makes the service reject requests that the router has not admitted. A service on a node's port needs this.
    pub(crate) fn behind_admission(self) -> Self {
        Self { scopes: ScopeSource::Admission, ..self }
    }

    /// Makes the service reject requests that are meant for another cluster.
    pub(crate) fn of_cluster(self, cluster: Arc<ClusterCheck>) -> Self {
        Self { cluster, ..self }
    }
}

impl<E: Engine> fmt::Debug for TinyKvService<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TinyKvService").field("executor", &self.executor).finish_non_exhaustive()
    }
}

type Answered<T> = Result<Response<T>, Status>;

/// Runs `$handler` on behalf of the request's caller, and counts the request as `$call`.
macro_rules! serve {
    ($service:ident, $call:ident, $request:ident, $handler:path) => {{
        if let Err(error) = $service.cluster.check($request.get_ref().context.as_ref()) {
            return Ok(Response::new(Answer::refused(error)));
        }
        let scope = $service.scopes.scope_of(&$request)?;
        let served = $service.executor.serve_measured(&$service.calls.$call, &scope, $request.into_inner(), $handler);
        served.await.map(Response::new)
    }};
}

tonic_service!(
    impl<E: Engine> TinyKv for TinyKvService<E> {
        async fn kv_get(&self, request: Request<GetRequest>) -> Answered<GetResponse> {
            serve!(self, kv_get, request, txn_read::get)
        }

        async fn kv_scan(&self, request: Request<ScanRequest>) -> Answered<ScanResponse> {
            serve!(self, kv_scan, request, txn_read::scan)
        }

        async fn kv_prewrite(&self, request: Request<PrewriteRequest>) -> Answered<PrewriteResponse> {
            serve!(self, kv_prewrite, request, compat::prewrite)
        }

        async fn kv_commit(&self, request: Request<CommitRequest>) -> Answered<CommitResponse> {
            serve!(self, kv_commit, request, compat::commit)
        }

        async fn kv_check_txn_status(
            &self,
            request: Request<CheckTxnStatusRequest>,
        ) -> Answered<CheckTxnStatusResponse> {
            serve!(self, kv_check_txn_status, request, compat::check_txn_status)
        }

        async fn kv_batch_rollback(&self, request: Request<BatchRollbackRequest>) -> Answered<BatchRollbackResponse> {
            serve!(self, kv_batch_rollback, request, txn_write::batch_rollback)
        }

        async fn kv_resolve_lock(&self, request: Request<ResolveLockRequest>) -> Answered<ResolveLockResponse> {
            serve!(self, kv_resolve_lock, request, compat::resolve_lock)
        }

        async fn raw_get(&self, request: Request<RawGetRequest>) -> Answered<RawGetResponse> {
            serve!(self, raw_get, request, raw::get)
        }

        async fn raw_put(&self, request: Request<RawPutRequest>) -> Answered<RawPutResponse> {
            serve!(self, raw_put, request, compat::raw_put)
        }

        async fn raw_delete(&self, request: Request<RawDeleteRequest>) -> Answered<RawDeleteResponse> {
            serve!(self, raw_delete, request, compat::raw_delete)
        }

        async fn raw_scan(&self, request: Request<RawScanRequest>) -> Answered<RawScanResponse> {
            serve!(self, raw_scan, request, raw_range::scan_tiny)
        }

        async fn raft(&self, request: Request<Streaming<RaftMessage>>) -> Answered<Done> {
            self.raft.accept_raft_stream(request.into_inner()).await.map(Response::new)
        }

        async fn snapshot(&self, _request: Request<Streaming<SnapshotChunk>>) -> Answered<Done> {
            Err(self.raft.refuse_snapshot_stream())
        }

        async fn coprocessor(&self, request: Request<CoprocessorRequest>) -> Answered<CoprocessorResponse> {
            serve!(self, coprocessor, request, coprocessor::coprocess).or_else(coprocessor::in_response)
        }
    }
);
