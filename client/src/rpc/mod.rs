//! The RPC interface to the stores, and its errors. There is one method for each TinyKv, TiKV or NoKV call that the
//! client makes. `GrpcRpc` and `StreamRpc` implement it over the network. Tests and the simulator implement it in
//! memory.
//!
//! | file | what |
//! | --- | --- |
//! | `grpc.rs`, `tinykv_compat.rs` | one gRPC call for each request; stores that serve only TinyKv |
//! | `stream_rpc.rs`, `stream_link.rs`, `stream_drive.rs`, `stream_call.rs` | many requests on one stream |
//! | `connections.rs` | connections by address |
//! | `foreign_text.rs` | errors of TLS and HTTP/2 that arrive as text only |
//! | `feed_stream.rs` | streams of changes |
//! | `near_store.rs` | a store in the same process |

mod connections;
pub(crate) mod feed_stream;
pub(crate) mod foreign_text;
pub(crate) mod grpc;
pub(crate) mod near_store;
pub(crate) mod stream_call;
pub(crate) mod stream_drive;
pub(crate) mod stream_link;
pub(crate) mod stream_rpc;
pub(crate) mod tinykv_compat;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use nokv_percolator::ShownKey;
use nokv_proto::errors::plain;
use nokv_proto::{kvrpcpb, nokvpb, tinykvpb};

/// The future of a response.
pub type Reply<'a, T> = BoxFuture<'a, Result<T, RpcError>>;

/// The metadata key that carries the cluster id in calls that have no request context. This check is stricter than the
/// check of a connection's recipient: a store that has no cluster id rejects the call too.
pub const MEMBER_HEADER: &str = "nokv-member-of";

/// The responses of a change feed in one region.
pub type FeedStream = BoxStream<'static, Result<nokvpb::SubscribeResponse, RpcError>>;

/// The subscriptions of a change feed at one store.
#[doc(hidden)]
pub type FollowRequests = BoxStream<'static, nokvpb::FollowRequest>;

/// The responses to [`FollowRequests`].
#[doc(hidden)]
pub type FollowStream = BoxStream<'static, Result<nokvpb::FollowResponse, RpcError>>;

/// Sends one request to one store and returns the response. An implementation does not retry and has only a connect
/// timeout, because the client handles retries and request timeouts.
///
/// `address` is the store's address from the region directory. Dropping the future cancels the request; as after any
/// lost response, the store may still execute it.
pub trait Rpc: Send + Sync + 'static {
    /// Reads one key at a timestamp.
    fn kv_get<'a>(&'a self, address: &'a str, request: kvrpcpb::GetRequest) -> Reply<'a, kvrpcpb::GetResponse>;
    /// Reads the keys of one region in order, at a timestamp.
    fn kv_scan<'a>(&'a self, address: &'a str, request: kvrpcpb::ScanRequest) -> Reply<'a, kvrpcpb::ScanResponse>;
    /// Phase one: locks keys and stores their values.
    fn kv_prewrite<'a>(
        &'a self,
        address: &'a str,
        request: tinykvpb::PrewriteRequest,
    ) -> Reply<'a, kvrpcpb::PrewriteResponse>;
    /// Phase two: makes locked keys visible.
    fn kv_commit<'a>(&'a self, address: &'a str, request: kvrpcpb::CommitRequest)
    -> Reply<'a, kvrpcpb::CommitResponse>;
    /// Reads a transaction's status from its primary key, and rolls the transaction back if the lock has expired.
    fn kv_check_txn_status<'a>(
        &'a self,
        address: &'a str,
        request: tinykvpb::CheckTxnStatusRequest,
    ) -> Reply<'a, tinykvpb::CheckTxnStatusResponse>;
    /// Rolls back prewrites, and prevents later prewrites of these keys by the same transaction.
    fn kv_batch_rollback<'a>(
        &'a self,
        address: &'a str,
        request: kvrpcpb::BatchRollbackRequest,
    ) -> Reply<'a, kvrpcpb::BatchRollbackResponse>;
    /// Commits or rolls back the remaining locks of a decided transaction in a region.
    fn kv_resolve_lock<'a>(
        &'a self,
        address: &'a str,
        request: kvrpcpb::ResolveLockRequest,
    ) -> Reply<'a, kvrpcpb::ResolveLockResponse>;
    /// Lists the locks of old transactions in a region. TinyKv has no such call; TiKV's service has it.
    fn kv_scan_lock<'a>(
        &'a self,
        _address: &'a str,
        _request: kvrpcpb::ScanLockRequest,
    ) -> Reply<'a, kvrpcpb::ScanLockResponse> {
        unserved("KvScanLock")
    }
    /// Sends the GC safe point to a region. Like [`Rpc::kv_scan_lock`], this call exists only in TiKV's service.
    fn kv_gc<'a>(&'a self, _address: &'a str, _request: kvrpcpb::GcRequest) -> Reply<'a, kvrpcpb::GcResponse> {
        unserved("KvGC")
    }
    /// Reads one raw key.
    fn raw_get<'a>(&'a self, address: &'a str, request: kvrpcpb::RawGetRequest) -> Reply<'a, kvrpcpb::RawGetResponse>;
    /// Writes one raw key.
    fn raw_put<'a>(&'a self, address: &'a str, request: kvrpcpb::RawPutRequest) -> Reply<'a, kvrpcpb::RawPutResponse>;
    /// Deletes one raw key.
    fn raw_delete<'a>(
        &'a self,
        address: &'a str,
        request: kvrpcpb::RawDeleteRequest,
    ) -> Reply<'a, kvrpcpb::RawDeleteResponse>;
    /// Reads the raw keys of one region in order.
    fn raw_scan<'a>(
        &'a self,
        address: &'a str,
        request: tinykvpb::RawScanRequest,
    ) -> Reply<'a, tinykvpb::RawScanResponse>;
    /// Reads many raw keys of one region. TinyKv has no such call.
    fn raw_batch_get<'a>(
        &'a self,
        _address: &'a str,
        _request: kvrpcpb::RawBatchGetRequest,
    ) -> Reply<'a, kvrpcpb::RawBatchGetResponse> {
        unserved("RawBatchGet")
    }
    /// Writes many raw keys of one region atomically. TinyKv has no such call.
    fn raw_batch_put<'a>(
        &'a self,
        _address: &'a str,
        _request: kvrpcpb::RawBatchPutRequest,
    ) -> Reply<'a, kvrpcpb::RawBatchPutResponse> {
        unserved("RawBatchPut")
    }
    /// Deletes many raw keys of one region atomically. TinyKv has no such call.
    fn raw_batch_delete<'a>(
        &'a self,
        _address: &'a str,
        _request: kvrpcpb::RawBatchDeleteRequest,
    ) -> Reply<'a, kvrpcpb::RawBatchDeleteResponse> {
        unserved("RawBatchDelete")
    }
    /// Writes a raw key if it has the expected value. TinyKv has no such call.
    fn raw_compare_and_swap<'a>(
        &'a self,
        _address: &'a str,
        _request: kvrpcpb::RawCasRequest,
    ) -> Reply<'a, kvrpcpb::RawCasResponse> {
        unserved("RawCompareAndSwap")
    }
    /// Returns the store's region that contains a key. Only NoKV's servers support this call.
    fn region_at<'a>(
        &'a self,
        address: &'a str,
        request: nokvpb::RegionAtRequest,
    ) -> Reply<'a, nokvpb::RegionAtResponse> {
        let unknown = format!("{address}: region lookup for key {:?} is not supported", ShownKey::new(&request.key));
        Box::pin(std::future::ready(Err(RpcError::Unimplemented(unknown))))
    }

    /// As [`Rpc::region_at`], but a store rejects the call unless it belongs to `cluster_id`. Zero matches any cluster.
    #[doc(hidden)]
    fn region_in_cluster<'a>(
        &'a self,
        address: &'a str,
        _cluster_id: u64,
        request: nokvpb::RegionAtRequest,
    ) -> Reply<'a, nokvpb::RegionAtResponse> {
        self.region_at(address, request)
    }

    /// Prewrites with TiKV's request, which can ask for one-phase or async commit. The default implementation, for
    /// stores that support only TinyKV, drops both options, so the transaction commits in two phases.
    fn txn_prewrite<'a>(
        &'a self,
        address: &'a str,
        request: kvrpcpb::PrewriteRequest,
    ) -> Reply<'a, kvrpcpb::PrewriteResponse> {
        self.kv_prewrite(address, tinykv_compat::prewrite(request))
    }

    /// Scans one region in reverse key order, which TinyKv's call cannot do. The request has `reverse` set.
    fn txn_scan<'a>(&'a self, _address: &'a str, _request: kvrpcpb::ScanRequest) -> Reply<'a, kvrpcpb::ScanResponse> {
        unserved("KvScan of TiKV")
    }

    /// Reads many keys of one region. The default implementation, for stores that support only TinyKv, reads them one
    /// by one.
    fn kv_batch_get<'a>(
        &'a self,
        address: &'a str,
        request: kvrpcpb::BatchGetRequest,
    ) -> Reply<'a, kvrpcpb::BatchGetResponse> {
        Box::pin(tinykv_compat::batch_get(request, |request| self.kv_get(address, request)))
    }

    /// Commits through TiKV's service if the store supports it, because its errors are more detailed.
    fn txn_commit<'a>(
        &'a self,
        address: &'a str,
        request: kvrpcpb::CommitRequest,
    ) -> Reply<'a, kvrpcpb::CommitResponse> {
        self.kv_commit(address, request)
    }

    /// Reads a transaction's status with TiKV's call, which reports async-commit locks. Falls back to TinyKv's call.
    fn txn_status<'a>(
        &'a self,
        address: &'a str,
        request: kvrpcpb::CheckTxnStatusRequest,
    ) -> Reply<'a, kvrpcpb::CheckTxnStatusResponse> {
        let answer = self.kv_check_txn_status(address, tinykv_compat::status(request));
        Box::pin(async move { answer.await.map(tinykv_compat::status_answer) })
    }

    /// Acquires pessimistic locks on keys of one region. TinyKv does not support pessimistic transactions.
    fn kv_pessimistic_lock<'a>(
        &'a self,
        _address: &'a str,
        _request: kvrpcpb::PessimisticLockRequest,
    ) -> Reply<'a, kvrpcpb::PessimisticLockResponse> {
        unserved("KvPessimisticLock")
    }

    /// Releases pessimistic locks; the transaction continues.
    fn kv_pessimistic_rollback<'a>(
        &'a self,
        _address: &'a str,
        _request: kvrpcpb::PessimisticRollbackRequest,
    ) -> Reply<'a, kvrpcpb::PessimisticRollbackResponse> {
        unserved("KVPessimisticRollback")
    }

    /// Extends the time to live of a transaction's locks.
    fn kv_txn_heart_beat<'a>(
        &'a self,
        _address: &'a str,
        _request: kvrpcpb::TxnHeartBeatRequest,
    ) -> Reply<'a, kvrpcpb::TxnHeartBeatResponse> {
        unserved("KvTxnHeartBeat")
    }

    /// Checks an async-commit transaction's locks in one region, and writes a rollback record on keys that are not
    /// locked. TinyKv does not support async commit.
    fn check_secondary_locks<'a>(
        &'a self,
        _address: &'a str,
        _request: kvrpcpb::CheckSecondaryLocksRequest,
    ) -> Reply<'a, kvrpcpb::CheckSecondaryLocksResponse> {
        unserved("KvCheckSecondaryLocks")
    }

    /// Runs one step of replication to a standby cluster in a region.
    fn standby_step<'a>(
        &'a self,
        _address: &'a str,
        _request: nokvpb::StandbyStepRequest,
    ) -> Reply<'a, nokvpb::StandbyStepResponse> {
        unserved("steps of replication")
    }

    /// Streams the changes of a range within one region. Streams with the same `feed` number may share a connection.
    fn subscribe(&self, _address: &str, _feed: u64, _request: nokvpb::SubscribeRequest) -> FeedStream {
        Box::pin(stream::iter([Err(RpcError::Refused("the store does not support the change feed".to_owned()))]))
    }

    /// Called when the server at `address` appears not to be the expected store. Later requests use a new connection.
    #[doc(hidden)]
    fn reconnect(&self, _address: &str) {}

    /// Streams the changes of many regions over a dedicated connection. If it is unsupported, [`Rpc::subscribe`] is
    /// used.
    #[doc(hidden)]
    fn follow(&self, _address: &str, _requests: FollowRequests) -> FollowStream {
        Box::pin(stream::iter([Err(RpcError::Unimplemented("the store does not support Follow".to_owned()))]))
    }
}

/// Returns the error for a call that the store does not support.
pub(crate) fn unserved<'a, T: Send + 'a>(call: &str) -> Reply<'a, T> {
    Box::pin(std::future::ready(Err(RpcError::Unimplemented(format!("the store does not support {call}")))))
}

/// The reason why a request has no response. Each variant states whether the store may have executed the request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// No connection could be made, so the request was not sent. Try another peer.
    #[error("cannot connect: {0}")]
    Unreachable(String),
    /// The connection was lost with the request in flight; it may have been executed. Try another peer.
    #[error("connection lost: {0}")]
    Disconnected(String),
    /// The response did not arrive in time. The request may have been executed, or may still be. Try another peer.
    #[error("no response within {0} ms")]
    Timeout(u128),
    /// The store does not support the call. Not retryable.
    #[error("not implemented: {0}")]
    Unimplemented(String),
    /// The store rejected the request as invalid or not permitted. Not retryable.
    #[error("refused: {}", plain(.0))]
    Refused(String),
    /// The request or response exceeds the message size limit. Not retryable.
    #[error("message too large: {0}")]
    TooLarge(String),
    /// Any other error of the store; the request may have been executed. Try again.
    #[error("{0}")]
    Other(String),
}

impl RpcError {
    /// True if the store may have executed the request although there is no response.
    pub fn may_have_run(&self) -> bool {
        matches!(self, RpcError::Disconnected(_) | RpcError::Timeout(_) | RpcError::Other(_) | RpcError::TooLarge(_))
    }

    /// True if a retry cannot help, even on another store.
    pub fn is_final(&self) -> bool {
        matches!(self, RpcError::Unimplemented(_) | RpcError::Refused(_) | RpcError::TooLarge(_))
    }
}
