//! Interface to the stores: one method for each TinyKv call that the client makes, a few of TiKV's, one of our own, and
//! the errors of such a call. `GrpcRpc` implements it over the network; tests and the simulator in memory.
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

/// The metadata key under which a call without a context names its cluster. Unlike with the recipient of a connection,
/// a store that knows no cluster id refuses too.
pub const MEMBER_HEADER: &str = "nokv-member-of";

/// The responses of a change feed in one region.
pub type FeedStream = BoxStream<'static, Result<nokvpb::SubscribeResponse, RpcError>>;

/// The subscriptions of a change feed at one store.
#[doc(hidden)]
pub type FollowRequests = BoxStream<'static, nokvpb::FollowRequest>;

/// Their responses.
#[doc(hidden)]
pub type FollowStream = BoxStream<'static, Result<nokvpb::FollowResponse, RpcError>>;

/// One request to one store, one response. No retries here, and no timeouts beyond connecting: the client has both.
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
    /// Status of a transaction from its primary; rolls it back if its lock has expired.
    fn kv_check_txn_status<'a>(
        &'a self,
        address: &'a str,
        request: tinykvpb::CheckTxnStatusRequest,
    ) -> Reply<'a, tinykvpb::CheckTxnStatusResponse>;
    /// Undoes prewrites and forbids later ones of the same transaction.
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
    /// Sends a region the safe point of garbage collection. As [`Rpc::kv_scan_lock`], a call of TiKV's.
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
    /// Region of the store that holds a key. Only NoKV's own servers know the call.
    fn region_at<'a>(
        &'a self,
        address: &'a str,
        request: nokvpb::RegionAtRequest,
    ) -> Reply<'a, nokvpb::RegionAtResponse> {
        let unknown = format!("{address}: region lookup for key {:?} is not supported", ShownKey::new(&request.key));
        Box::pin(std::future::ready(Err(RpcError::Unimplemented(unknown))))
    }

    /// [`Rpc::region_at`], which a store refuses unless it belongs to the cluster `cluster_id`; 0 = any cluster.
    #[doc(hidden)]
    fn region_in_cluster<'a>(
        &'a self,
        address: &'a str,
        _cluster_id: u64,
        request: nokvpb::RegionAtRequest,
    ) -> Reply<'a, nokvpb::RegionAtResponse> {
        self.region_at(address, request)
    }

    /// Phase one in TiKV's form, which can request one-phase and async commit. The default implementation, for stores
    /// that support only TinyKV, omits both, and the response shows that.
    fn txn_prewrite<'a>(
        &'a self,
        address: &'a str,
        request: kvrpcpb::PrewriteRequest,
    ) -> Reply<'a, kvrpcpb::PrewriteResponse> {
        self.kv_prewrite(address, tinykv_compat::prewrite(request))
    }

    /// Reads the keys of one region from the last to the first, which TinyKv's call cannot do: `reverse` is set.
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

    /// Phase two over TiKV's service where there is one, whose errors carry more.
    fn txn_commit<'a>(
        &'a self,
        address: &'a str,
        request: kvrpcpb::CommitRequest,
    ) -> Reply<'a, kvrpcpb::CommitResponse> {
        self.kv_commit(address, request)
    }

    /// Status of a transaction in TiKV's form, which reports async commits; else in TinyKv's.
    fn txn_status<'a>(
        &'a self,
        address: &'a str,
        request: kvrpcpb::CheckTxnStatusRequest,
    ) -> Reply<'a, kvrpcpb::CheckTxnStatusResponse> {
        let answer = self.kv_check_txn_status(address, tinykv_compat::status(request));
        Box::pin(async move { answer.await.map(tinykv_compat::status_answer) })
    }

    /// Locks keys of one region before their values are known. TinyKv has no such call, nor the next two.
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

    /// Checks a transaction's locks on keys of one region, and leaves a rollback mark on keys without one. TinyKv has
    /// no such call, and no transactions that need it.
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

    /// Called when somebody else than the store seems to answer at `address`. Later requests use a new connection.
    #[doc(hidden)]
    fn reconnect(&self, _address: &str) {}

    /// Streams the changes of many regions, on a connection of its own. Without it, [`Rpc::subscribe`] is used.
    #[doc(hidden)]
    fn follow(&self, _address: &str, _requests: FollowRequests) -> FollowStream {
        Box::pin(stream::iter([Err(RpcError::Unimplemented("the store does not support Follow".to_owned()))]))
    }
}

/// The response of a store that knows TinyKv only to one of TiKV's calls.
pub(crate) fn unserved<'a, T: Send + 'a>(call: &str) -> Reply<'a, T> {
    Box::pin(std::future::ready(Err(RpcError::Unimplemented(format!("the store does not support {call}")))))
}

/// Why a request has no response. Each variant states whether the store may have executed it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// No connection could be made: the request never left. Try another peer.
    #[error("cannot connect: {0}")]
    Unreachable(String),
    /// The connection was lost with the request in flight; it may have been executed. Try another peer.
    #[error("connection lost: {0}")]
    Disconnected(String),
    /// No response in time; it may have been executed, or still be. Try another peer.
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

    /// True if trying again, or elsewhere, cannot help.
    pub fn is_final(&self) -> bool {
        matches!(self, RpcError::Unimplemented(_) | RpcError::Refused(_) | RpcError::TooLarge(_))
    }
}
