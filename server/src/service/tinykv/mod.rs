//! The service `tinykvpb.TinyKv`: each call is counted and handed to the file that serves it.
//! Nothing is decided in this file, so that a call's rules stand in one place.
//!
//! | file | what |
//! | --- | --- |
//! | `compat.rs` | TinyKV's messages, converted to kvproto's and back |

pub(super) mod compat;

use std::fmt;
use std::sync::Arc;

use nokv_engine::Engine;
use nokv_proto::coprocessor;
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
use super::handlers::raw;
use super::handlers::raw_range;
use super::handlers::txn_read;
use super::handlers::txn_write;
use super::permissions::guarded;
use crate::executor::Executor;

/// Answers TinyKv's clients, and the streams that TinyKV's nodes would send.
pub struct TinyKvService<E: Engine> {
    executor: Executor<E>,
    raft: RaftTransportService,
    calls: Arc<Calls>,
}

impl<E: Engine> TinyKvService<E> {
    /// The service on an executor; `raft` takes the streams of other nodes.
    pub fn new(executor: Executor<E>, raft: RaftTransportService, calls: Arc<Calls>) -> Self {
        Self { executor, raft, calls }
    }
}

impl<E: Engine> fmt::Debug for TinyKvService<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TinyKvService").field("executor", &self.executor).finish_non_exhaustive()
    }
}

type Answered<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl<E: Engine> TinyKv for TinyKvService<E> {
    async fn kv_get(&self, request: Request<GetRequest>) -> Answered<GetResponse> {
        self.calls
            .kv_get
            .measure(guarded(request.into_inner(), |request| txn_read::get(&self.executor, request)))
            .await
            .map(Response::new)
    }

    async fn kv_scan(&self, request: Request<ScanRequest>) -> Answered<ScanResponse> {
        self.calls
            .kv_scan
            .measure(guarded(request.into_inner(), |request| txn_read::scan(&self.executor, request)))
            .await
            .map(Response::new)
    }

    async fn kv_prewrite(&self, request: Request<PrewriteRequest>) -> Answered<PrewriteResponse> {
        self.calls
            .kv_prewrite
            .measure(guarded(request.into_inner(), |request| compat::prewrite(&self.executor, request)))
            .await
            .map(Response::new)
    }

    async fn kv_commit(&self, request: Request<CommitRequest>) -> Answered<CommitResponse> {
        self.calls
            .kv_commit
            .measure(guarded(request.into_inner(), |request| compat::commit(&self.executor, request)))
            .await
            .map(Response::new)
    }

    async fn kv_check_txn_status(&self, request: Request<CheckTxnStatusRequest>) -> Answered<CheckTxnStatusResponse> {
        let call = guarded(request.into_inner(), |request| compat::check_txn_status(&self.executor, request));
        self.calls.kv_check_txn_status.measure(call).await.map(Response::new)
    }

    async fn kv_batch_rollback(&self, request: Request<BatchRollbackRequest>) -> Answered<BatchRollbackResponse> {
        let call = guarded(request.into_inner(), |request| txn_write::batch_rollback(&self.executor, request));
        self.calls.kv_batch_rollback.measure(call).await.map(Response::new)
    }

    async fn kv_resolve_lock(&self, request: Request<ResolveLockRequest>) -> Answered<ResolveLockResponse> {
        self.calls
            .kv_resolve_lock
            .measure(guarded(request.into_inner(), |request| compat::resolve_lock(&self.executor, request)))
            .await
            .map(Response::new)
    }

    async fn raw_get(&self, request: Request<RawGetRequest>) -> Answered<RawGetResponse> {
        self.calls
            .raw_get
            .measure(guarded(request.into_inner(), |request| raw::get(&self.executor, request)))
            .await
            .map(Response::new)
    }

    async fn raw_put(&self, request: Request<RawPutRequest>) -> Answered<RawPutResponse> {
        self.calls
            .raw_put
            .measure(guarded(request.into_inner(), |request| compat::raw_put(&self.executor, request)))
            .await
            .map(Response::new)
    }

    async fn raw_delete(&self, request: Request<RawDeleteRequest>) -> Answered<RawDeleteResponse> {
        self.calls
            .raw_delete
            .measure(guarded(request.into_inner(), |request| compat::raw_delete(&self.executor, request)))
            .await
            .map(Response::new)
    }

    async fn raw_scan(&self, request: Request<RawScanRequest>) -> Answered<RawScanResponse> {
        self.calls
            .raw_scan
            .measure(guarded(request.into_inner(), |request| raw_range::scan_tiny(&self.executor, request)))
            .await
            .map(Response::new)
    }

    async fn raft(&self, request: Request<Streaming<RaftMessage>>) -> Answered<Done> {
        self.raft.accept_raft_stream(request.into_inner()).await.map(Response::new)
    }

    async fn snapshot(&self, _request: Request<Streaming<SnapshotChunk>>) -> Answered<Done> {
        Err(self.raft.refuse_snapshot_stream())
    }

    async fn coprocessor(&self, _request: Request<coprocessor::Request>) -> Answered<coprocessor::Response> {
        Err(Status::unimplemented("Coprocessor is not supported; read with KvScan"))
    }
}
