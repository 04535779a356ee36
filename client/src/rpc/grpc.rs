//! Unary gRPC calls to the stores. Connections are opened on first use and monitored with HTTP/2 pings.
//! Each failure is classified by whether the store may have executed the request.

use std::error::Error as StdError;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

use nokv_proto::errors;
use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::nokvpb::standby_client::StandbyClient;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_proto::tinykvpb::tiny_kv_client::TinyKvClient;
use nokv_proto::{kvrpcpb, nokvpb};
use nokv_transport::Recipient;
use nokv_transport::tls::Tls;
use nokv_transport::unary::{ConnectionTimes, UnaryChannel};
use tonic::transport::Endpoint;
use tonic::{Code, ConnectError, Request, Response, Status};

use super::connections::Connections;
use super::feed_stream::{self, FeedChannels};
use super::foreign_text::{certificate_alert, is_http2_error};
use super::tinykv_compat;
use crate::placement::link::ClusterChoice;
use crate::rpc::{FeedStream, FollowRequests, FollowStream, MEMBER_HEADER, Reply, Rpc, RpcError, unserved};

/// Options of connections.
#[derive(Clone, Debug)]
pub struct GrpcOptions {
    /// The number of connections to each store, used in round-robin order. With one connection, more requests share a
    /// system call. More connections spread the work over more processors. Default 1.
    pub connections_per_store: usize,
    /// Timeouts for connecting and for keepalives.
    pub times: ConnectionTimes,
    /// Maximum size of a response in bytes. Default 64 MiB.
    pub answer_bytes_max: usize,
    /// Maximum size of a request in bytes. Default 16 MiB.
    pub request_bytes_max: usize,
}

impl Default for GrpcOptions {
    fn default() -> Self {
        GrpcOptions {
            connections_per_store: 1,
            times: ConnectionTimes::default(),
            answer_bytes_max: 64 << 20,
            request_bytes_max: 16 << 20,
        }
    }
}

impl GrpcOptions {
    /// Returns a store's endpoint, without `connect_timeout`. It keeps hyper's fixed window of 5 MiB per connection. h2
    /// closes a connection when its unread small responses, counted as 256 bytes each, exceed half of the window. An
    /// adaptive window starts at 64 KiB and would allow only 128 such responses.
    pub(crate) fn endpoint(&self, address: &str) -> Result<Endpoint, RpcError> {
        let uri = if address.contains("://") { address.to_owned() } else { format!("http://{address}") };
        let endpoint = Endpoint::from_shared(uri).map_err(|error| RpcError::Unreachable(error.to_string()))?;
        let ConnectionTimes { keepalive_interval, keepalive_timeout, .. } = self.times;
        Ok(endpoint.http2_keep_alive_interval(keepalive_interval).keep_alive_timeout(keepalive_timeout))
    }
}

/// Calls stores over unary gRPC. Uses TiKV's calls if the store supports them, and TinyKv's calls otherwise.
#[derive(Debug, Default)]
pub struct GrpcRpc {
    options: GrpcOptions,
    pub(crate) tls: Option<Tls>,
    cluster: ClusterChoice,
    pools: Connections<Pool>,
    feeds: FeedChannels,
}

/// The connections to one store.
#[derive(Debug)]
struct Pool {
    channels: Vec<UnaryChannel>,
    turn: AtomicUsize,
    /// Whether the store supports TiKV's calls: [`NOT_KNOWN`], [`SERVED`] or [`UNSERVED`].
    tikv: AtomicU8,
}

const NOT_KNOWN: u8 = 0;
const SERVED: u8 = 1;
const UNSERVED: u8 = 2;

impl GrpcRpc {
    /// Creates the transport with these `options`. No connection is made yet.
    pub fn new(options: GrpcOptions) -> Self {
        GrpcRpc { options, ..GrpcRpc::default() }
    }

    /// Enables TLS if an identity is given.
    pub fn with_tls(self, tls: Option<Tls>) -> Self {
        GrpcRpc { tls, ..self }
    }

    /// Sends the cluster's identity with each connection, so that nodes of other clusters reject it before they check
    /// credentials.
    #[doc(hidden)]
    pub fn with_cluster(self, cluster: ClusterChoice) -> Self {
        GrpcRpc { cluster, ..self }
    }

    /// The expected server, which is any store of the cluster. Each request's context identifies the exact store.
    pub(super) fn recipient(&self) -> Recipient {
        self.cluster.store(0)
    }

    /// Returns the next connection to `address` in round-robin order. A broken connection reconnects on its next
    /// request.
    fn channel(&self, address: &str) -> Result<UnaryChannel, RpcError> {
        self.pool(address)?.next()
    }

    fn pool(&self, address: &str) -> Result<Arc<Pool>, RpcError> {
        self.pools.get(address, self.recipient(), || self.dial(address))
    }

    fn dial(&self, address: &str) -> Result<Pool, RpcError> {
        let endpoint = self.options.endpoint(address)?;
        let authority = endpoint.uri().authority().map_or(address, |authority| authority.as_str());
        let channel = || UnaryChannel::to(self.recipient(), authority, self.options.times, self.tls.as_ref());
        let channels: Result<_, _> = (0..self.options.connections_per_store.max(1)).map(|_| channel()).collect();
        let channels = channels.map_err(|error| RpcError::Unreachable(format!("{address}: {error}")))?;
        Ok(Pool { channels, turn: AtomicUsize::new(0), tikv: AtomicU8::new(NOT_KNOWN) })
    }
}

impl Pool {
    fn next(&self) -> Result<UnaryChannel, RpcError> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let channel = self.channels.get(turn % self.channels.len().max(1)).cloned();
        channel.ok_or_else(|| RpcError::Unreachable("no connection is configured".to_owned()))
    }
}

/// Classifies a gRPC status by its meaning for the request.
pub(crate) fn classify(status: &Status) -> RpcError {
    let message = status.message().to_owned();
    if never_left(status) {
        return RpcError::Unreachable(status_text(status));
    }
    match status.code() {
        Code::Unimplemented => RpcError::Unimplemented(message),
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated | Code::DataLoss => {
            RpcError::Refused(errors::of_status(status))
        }
        // The server closed an overloaded connection. This does not mean that the request was too large.
        Code::ResourceExhausted if is_http2_error(&message) => RpcError::Disconnected(message),
        Code::OutOfRange | Code::ResourceExhausted => RpcError::TooLarge(message),
        // A status with a source was created locally for a broken connection. A status from the store has no source.
        Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled if status.source().is_some() => {
            RpcError::Disconnected(innermost(status))
        }
        code => RpcError::Other(format!("{code:?}: {message}")),
    }
}

/// True if the request failed because there was no connection to its recipient.
pub(crate) fn never_left(status: &Status) -> bool {
    Recipient::is_refusal(status)
        || causes(status).any(|cause| cause.is::<ConnectError>() || certificate_alert(&cause.to_string()).is_some())
}

/// Returns the text of the root cause. The errors that wrap it add no useful detail.
pub(crate) fn innermost(error: &dyn StdError) -> String {
    causes(error).last().map_or_else(|| error.to_string(), |cause| cause.to_string())
}

/// Returns the text of a status's root cause, or the server's message if there is no cause.
pub(crate) fn status_text(status: &Status) -> String {
    causes(status).last().map_or_else(|| status.message().to_owned(), |cause| cause.to_string())
}

/// As [`status_text`], with an error tag if the server rejected the credentials. See `refusal::rejected_credentials`.
pub(crate) fn failure(status: &Status) -> String {
    if status.code() == Code::Unauthenticated { errors::of_status(status) } else { status_text(status) }
}

fn causes(error: &dyn StdError) -> impl Iterator<Item = &(dyn StdError + 'static)> {
    std::iter::successors(error.source(), |cause: &&(dyn StdError + 'static)| (*cause).source())
}

macro_rules! forward {
    (
        tiny { $($method:ident: $request:ty => $response:ty;)* }
        tikv { $($call:ident, $tikv_method:ident: $asked:ty => $returned:ty, else $fallback:expr;)* }
    ) => {
        impl Rpc for GrpcRpc {
            $(fn $method<'a>(&'a self, address: &'a str, request: $request) -> Reply<'a, $response> {
                Box::pin(async move {
                    let mut client = TinyKvClient::new(self.channel(address)?)
                        .max_decoding_message_size(self.options.answer_bytes_max)
                        .max_encoding_message_size(self.options.request_bytes_max);
                    let answer = client.$method(Request::new(request)).await;
                    answer.map(Response::into_inner).map_err(|status| classify(&status))
                })
            })*

            fn follow(&self, address: &str, requests: FollowRequests) -> FollowStream {
                feed_stream::follow(&self.options, self.tls.clone(), self.recipient(), address, requests)
            }

            fn reconnect(&self, address: &str) {
                self.pools.retire(address);
                self.feeds.retire(address);
            }

            fn subscribe(&self, address: &str, feed: u64, request: nokvpb::SubscribeRequest) -> FeedStream {
                self.feeds.subscribe(address, feed, request, || self.dial(address)?.next())
            }

            fn region_at<'a>(
                &'a self,
                address: &'a str,
                request: nokvpb::RegionAtRequest,
            ) -> Reply<'a, nokvpb::RegionAtResponse> {
                self.region_in_cluster(address, 0, request)
            }

            fn region_in_cluster<'a>(
                &'a self,
                address: &'a str,
                cluster_id: u64,
                request: nokvpb::RegionAtRequest,
            ) -> Reply<'a, nokvpb::RegionAtResponse> {
                Box::pin(async move {
                    let mut request = Request::new(request);
                    request.metadata_mut().insert(MEMBER_HEADER, cluster_id.into());
                    let answer = AdminClient::new(self.channel(address)?).region_at(request).await;
                    answer.map(Response::into_inner).map_err(|status| classify(&status))
                })
            }

            fn kv_scan_lock<'a>(
                &'a self,
                address: &'a str,
                request: kvrpcpb::ScanLockRequest,
            ) -> Reply<'a, kvrpcpb::ScanLockResponse> {
                Box::pin(async move {
                    let mut client = TikvClient::new(self.channel(address)?)
                        .max_decoding_message_size(self.options.answer_bytes_max);
                    let answer = client.kv_scan_lock(Request::new(request)).await;
                    answer.map(Response::into_inner).map_err(|status| classify(&status))
                })
            }

            fn standby_step<'a>(
                &'a self,
                address: &'a str,
                request: nokvpb::StandbyStepRequest,
            ) -> Reply<'a, nokvpb::StandbyStepResponse> {
                Box::pin(async move {
                    let mut client = StandbyClient::new(self.channel(address)?)
                        .max_decoding_message_size(self.options.answer_bytes_max);
                    let answer = client.step(Request::new(request)).await;
                    answer.map(Response::into_inner).map_err(|status| classify(&status))
                })
            }

            fn kv_gc<'a>(&'a self, address: &'a str, request: kvrpcpb::GcRequest) -> Reply<'a, kvrpcpb::GcResponse> {
                Box::pin(async move {
                    let mut client = TikvClient::new(self.channel(address)?)
                        .max_decoding_message_size(self.options.answer_bytes_max);
                    let answer = client.kv_gc(Request::new(request)).await;
                    answer.map(Response::into_inner).map_err(|status| classify(&status))
                })
            }

            $(fn $call<'a>(&'a self, address: &'a str, request: $asked) -> Reply<'a, $returned> {
                Box::pin(async move {
                    let pool = self.pool(address)?;
                    let known = pool.tikv.load(Ordering::Relaxed);
                    if known == UNSERVED {
                        return $fallback(self, address, request).await;
                    }
                    let mut client = TikvClient::new(pool.next()?)
                        .max_decoding_message_size(self.options.answer_bytes_max)
                        .max_encoding_message_size(self.options.request_bytes_max);
                    // Keep a copy for the fallback until the store is known to support the call.
                    let copy = (known == NOT_KNOWN).then(|| Box::new(request.clone()));
                    match (client.$tikv_method(Request::new(request)).await, copy) {
                        (Ok(answer), _) => {
                            pool.tikv.store(SERVED, Ordering::Relaxed);
                            Ok(answer.into_inner())
                        }
                        (Err(status), Some(request)) if status.code() == Code::Unimplemented => {
                            pool.tikv.store(UNSERVED, Ordering::Relaxed);
                            $fallback(self, address, *request).await
                        }
                        (Err(status), _) => Err(classify(&status)),
                    }
                })
            })*
        }
    };
}

fn tiny_prewrite<'a>(
    rpc: &'a GrpcRpc,
    address: &'a str,
    request: kvrpcpb::PrewriteRequest,
) -> Reply<'a, kvrpcpb::PrewriteResponse> {
    rpc.kv_prewrite(address, tinykv_compat::prewrite(request))
}

fn tiny_batch_get<'a>(
    rpc: &'a GrpcRpc,
    address: &'a str,
    request: kvrpcpb::BatchGetRequest,
) -> Reply<'a, kvrpcpb::BatchGetResponse> {
    Box::pin(tinykv_compat::batch_get(request, |request| rpc.kv_get(address, request)))
}

fn tiny_status<'a>(
    rpc: &'a GrpcRpc,
    address: &'a str,
    request: kvrpcpb::CheckTxnStatusRequest,
) -> Reply<'a, kvrpcpb::CheckTxnStatusResponse> {
    let answer = rpc.kv_check_txn_status(address, tinykv_compat::status(request));
    Box::pin(async move { answer.await.map(tinykv_compat::status_answer) })
}

nokv_proto::for_tiny_kv_calls! {
    forward
    tikv {
        txn_prewrite, kv_prewrite: kvrpcpb::PrewriteRequest => kvrpcpb::PrewriteResponse, else tiny_prewrite;
        kv_batch_get, kv_batch_get: kvrpcpb::BatchGetRequest => kvrpcpb::BatchGetResponse, else tiny_batch_get;
        txn_scan, kv_scan: kvrpcpb::ScanRequest => kvrpcpb::ScanResponse, else |_, _, _| unserved("KvScan of TiKV");
        txn_commit, kv_commit: kvrpcpb::CommitRequest => kvrpcpb::CommitResponse, else GrpcRpc::kv_commit;
        txn_status, kv_check_txn_status: kvrpcpb::CheckTxnStatusRequest => kvrpcpb::CheckTxnStatusResponse,
            else tiny_status;
        check_secondary_locks, kv_check_secondary_locks:
            kvrpcpb::CheckSecondaryLocksRequest => kvrpcpb::CheckSecondaryLocksResponse,
            else |_, _, _| unserved("KvCheckSecondaryLocks");
        kv_pessimistic_lock, kv_pessimistic_lock: kvrpcpb::PessimisticLockRequest => kvrpcpb::PessimisticLockResponse,
            else |_, _, _| unserved("KvPessimisticLock");
        kv_pessimistic_rollback, kv_pessimistic_rollback:
            kvrpcpb::PessimisticRollbackRequest => kvrpcpb::PessimisticRollbackResponse,
            else |_, _, _| unserved("KVPessimisticRollback");
        kv_txn_heart_beat, kv_txn_heart_beat: kvrpcpb::TxnHeartBeatRequest => kvrpcpb::TxnHeartBeatResponse,
            else |_, _, _| unserved("KvTxnHeartBeat");
        raw_batch_get, raw_batch_get: kvrpcpb::RawBatchGetRequest => kvrpcpb::RawBatchGetResponse,
            else |_, _, _| unserved("RawBatchGet");
        raw_batch_put, raw_batch_put: kvrpcpb::RawBatchPutRequest => kvrpcpb::RawBatchPutResponse,
            else |_, _, _| unserved("RawBatchPut");
        raw_batch_delete, raw_batch_delete: kvrpcpb::RawBatchDeleteRequest => kvrpcpb::RawBatchDeleteResponse,
            else |_, _, _| unserved("RawBatchDelete");
        raw_compare_and_swap, raw_compare_and_swap: kvrpcpb::RawCasRequest => kvrpcpb::RawCasResponse,
            else |_, _, _| unserved("RawCompareAndSwap");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_connection_is_not_classified_as_message_too_large() {
        let cut_off = Status::resource_exhausted("h2 protocol error: error reading a body from connection");
        assert_eq!(classify(&cut_off), RpcError::Disconnected(cut_off.message().to_owned()));
        let large = Status::resource_exhausted("decoded message length too large");
        assert_eq!(classify(&large), RpcError::TooLarge(large.message().to_owned()));
    }

    #[test]
    fn only_certificate_alerts_prove_that_the_request_was_not_executed() {
        let ended = |alert: &str| {
            let why = std::io::Error::other(format!("received fatal alert: {alert}"));
            classify(&Status::from_error(Box::new(why)))
        };
        for alert in ["CertificateExpired", "UnknownCA", "BadCertificate", "AccessDenied"] {
            assert!(matches!(ended(alert), RpcError::Unreachable(_)), "{alert}");
        }
        for alert in ["InternalError", "BadRecordMac"] {
            assert!(matches!(ended(alert), RpcError::Disconnected(_)), "{alert}: it may have been executed");
        }
    }
}
