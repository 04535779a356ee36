//! The interface through which the routing code sends any type of request.
//! A macro implements it for each request type.

use nokv_proto::{errorpb, kvrpcpb, nokvpb, tinykvpb};
use prost::Message;

use crate::rpc::{Reply, Rpc};

/// A request that carries a region context, and whose response may be a region error.
pub(crate) trait Call: Clone + Send + Sync + 'static {
    /// The response type.
    type Response: Send + 'static;

    /// True if the request carries the client's pinned history id. Reads and prewrites carry it. Requests that finish a
    /// transaction do not, because they must succeed in any history.
    const NAMES_HISTORY: bool;

    /// False if a second execution could overwrite another write. Such a request is not retried after an unknown
    /// outcome.
    const IS_REPEATABLE: bool;

    /// Replaces the request's context, but keeps its lists of locks, its task id and its request source.
    fn with_context(self, context: kvrpcpb::Context) -> Self;

    /// The encoded size of the request.
    fn bytes(&self) -> usize;

    /// Sends the request.
    fn send<'a>(self, rpc: &'a dyn Rpc, address: &'a str) -> Reply<'a, Self::Response>;

    /// Takes the region error out of a response.
    fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>>;
}

macro_rules! call {
    ($request:ty, $response:ty, $method:ident) => {
        call!($request, $response, $method, false, true);
    };
    ($request:ty, $response:ty, $method:ident, names_history = true) => {
        call!($request, $response, $method, true, true);
    };
    ($request:ty, $response:ty, $method:ident, is_repeatable = false) => {
        call!($request, $response, $method, false, false);
    };
    ($request:ty, $response:ty, $method:ident, $names_history:literal, $is_repeatable:literal) => {
        impl Call for $request {
            type Response = $response;

            const NAMES_HISTORY: bool = $names_history;
            const IS_REPEATABLE: bool = $is_repeatable;

            fn with_context(mut self, context: kvrpcpb::Context) -> Self {
                let kvrpcpb::Context { resolved_locks, committed_locks, task_id, request_source, .. } =
                    self.context.take().unwrap_or_default();
                self.context =
                    Some(kvrpcpb::Context { resolved_locks, committed_locks, task_id, request_source, ..context });
                self
            }

            fn bytes(&self) -> usize {
                self.encoded_len()
            }

            fn send<'a>(self, rpc: &'a dyn Rpc, address: &'a str) -> Reply<'a, Self::Response> {
                rpc.$method(address, self)
            }

            fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>> {
                response.region_error.take()
            }
        }
    };
}

call!(kvrpcpb::GetRequest, kvrpcpb::GetResponse, kv_get, names_history = true);
call!(kvrpcpb::BatchGetRequest, kvrpcpb::BatchGetResponse, kv_batch_get, names_history = true);
call!(kvrpcpb::ScanRequest, kvrpcpb::ScanResponse, kv_scan, names_history = true);
call!(kvrpcpb::PrewriteRequest, kvrpcpb::PrewriteResponse, txn_prewrite, names_history = true);
call!(kvrpcpb::CommitRequest, kvrpcpb::CommitResponse, txn_commit);
call!(kvrpcpb::CheckTxnStatusRequest, kvrpcpb::CheckTxnStatusResponse, txn_status);
call!(kvrpcpb::CheckSecondaryLocksRequest, kvrpcpb::CheckSecondaryLocksResponse, check_secondary_locks);
call!(kvrpcpb::PessimisticLockRequest, kvrpcpb::PessimisticLockResponse, kv_pessimistic_lock);
call!(kvrpcpb::PessimisticRollbackRequest, kvrpcpb::PessimisticRollbackResponse, kv_pessimistic_rollback);
call!(kvrpcpb::TxnHeartBeatRequest, kvrpcpb::TxnHeartBeatResponse, kv_txn_heart_beat);
call!(kvrpcpb::BatchRollbackRequest, kvrpcpb::BatchRollbackResponse, kv_batch_rollback);
call!(kvrpcpb::ResolveLockRequest, kvrpcpb::ResolveLockResponse, kv_resolve_lock);
call!(kvrpcpb::ScanLockRequest, kvrpcpb::ScanLockResponse, kv_scan_lock);
call!(kvrpcpb::GcRequest, kvrpcpb::GcResponse, kv_gc);
call!(kvrpcpb::RawGetRequest, kvrpcpb::RawGetResponse, raw_get);
call!(kvrpcpb::RawPutRequest, kvrpcpb::RawPutResponse, raw_put, is_repeatable = false);
call!(kvrpcpb::RawDeleteRequest, kvrpcpb::RawDeleteResponse, raw_delete, is_repeatable = false);
call!(kvrpcpb::RawBatchGetRequest, kvrpcpb::RawBatchGetResponse, raw_batch_get);
call!(kvrpcpb::RawBatchPutRequest, kvrpcpb::RawBatchPutResponse, raw_batch_put, is_repeatable = false);
call!(kvrpcpb::RawBatchDeleteRequest, kvrpcpb::RawBatchDeleteResponse, raw_batch_delete, is_repeatable = false);
call!(kvrpcpb::RawCasRequest, kvrpcpb::RawCasResponse, raw_compare_and_swap, is_repeatable = false);
call!(tinykvpb::RawScanRequest, tinykvpb::RawScanResponse, raw_scan);
call!(nokvpb::StandbyStepRequest, nokvpb::StandbyStepResponse, standby_step);
