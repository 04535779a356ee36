//! Calls to the stores over `tikvpb.Tikv/BatchCommands` streams, which cost much less per request than unary calls.
//! Requests that are queued while one frame is being sent form the next frame. If a store does not support streams, the
//! client falls back to unary calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use nokv_proto::{kvrpcpb, nokvpb};
use nokv_transport::tls::Tls;
use tokio::task::AbortHandle;

use super::connections::Connections;
use super::grpc::{GrpcOptions, GrpcRpc};
use super::near_store::{self, NearStore};
use super::stream_call::Streamed;
use super::stream_drive::Driver;
use super::stream_link::{Link, LinkBounds, Lost, STOPPED};
use crate::placement::link::ClusterChoice;
use crate::rpc::{FeedStream, FollowRequests, FollowStream, Reply, Rpc, RpcError};

/// Options of streams.
#[derive(Clone, Debug)]
pub struct StreamOptions {
    /// The connection options and message size limits. They also apply to the unary calls that are used as a fallback.
    pub grpc: GrpcOptions,
    /// The number of streams to each store, used in round-robin order. Each stream has its own connection. More streams
    /// spread the work over more processors, and fewer streams give larger frames. Default 1.
    pub streams_per_store: usize,
    /// The maximum number of requests that are queued or in flight on a stream. Further requests wait. Default 1,024.
    pub requests_max: usize,
    /// The maximum number of requests in one frame. Default 256.
    pub frame_requests_max: usize,
    /// The maximum size of the requests in one frame. A larger request is sent in its own frame. Default 1 MiB.
    pub frame_bytes_max: usize,
    /// The initial backoff after a stream could not be opened. It doubles with each consecutive failure, and requests
    /// fail immediately during the backoff. Default 50 ms.
    pub pause_min: Duration,
    /// The maximum backoff. Default 1 s.
    pub pause_max: Duration,
}

impl Default for StreamOptions {
    fn default() -> Self {
        StreamOptions {
            grpc: GrpcOptions::default(),
            streams_per_store: 1,
            requests_max: 1_024,
            frame_requests_max: 256,
            frame_bytes_max: 1 << 20,
            pause_min: Duration::from_millis(50),
            pause_max: Duration::from_secs(1),
        }
    }
}

/// Calls stores over streams. Each runtime opens its own streams on first use. The streams are closed when the
/// `StreamRpc` is dropped.
#[derive(Debug)]
pub struct StreamRpc {
    options: StreamOptions,
    unary: GrpcRpc,
    stores: Connections<Store>,
    /// The address and the handle of the in-process store, if there is one.
    near: Option<(String, Arc<dyn NearStore>)>,
}

/// The streams to one store.
#[derive(Debug)]
struct Store {
    streams: Vec<(Arc<Link>, AbortHandle)>,
    turn: AtomicUsize,
}

impl StreamRpc {
    /// Creates the transport with these `options`. No connection is made yet.
    pub fn new(options: StreamOptions) -> Self {
        StreamRpc { unary: GrpcRpc::new(options.grpc.clone()), options, stores: Connections::default(), near: None }
    }

    /// Enables TLS if an identity is given.
    pub fn with_tls(self, tls: Option<Tls>) -> Self {
        StreamRpc { unary: self.unary.with_tls(tls), ..self }
    }

    /// Adds an in-process store, whose advertised address is `address`.
    #[must_use]
    pub fn with_near_store(self, address: String, store: Arc<dyn NearStore>) -> Self {
        StreamRpc { near: Some((address, store)), ..self }
    }

    /// See [`GrpcRpc::with_cluster`].
    pub(crate) fn with_cluster(self, cluster: ClusterChoice) -> Self {
        StreamRpc { unary: self.unary.with_cluster(cluster), ..self }
    }

    fn open(&self, address: &str) -> Result<Store, RpcError> {
        let StreamOptions { grpc, requests_max, frame_requests_max, frame_bytes_max, .. } = &self.options;
        let bounds = LinkBounds {
            requests_max: *requests_max,
            frame_requests_max: *frame_requests_max,
            frame_bytes_max: *frame_bytes_max,
            request_bytes_max: grpc.request_bytes_max,
        };
        let driver = Driver {
            endpoint: grpc.endpoint(address)?,
            recipient: self.unary.recipient(),
            tls: self.unary.tls.clone(),
            connect_timeout: grpc.times.connect_timeout,
            answer_bytes_max: grpc.answer_bytes_max,
            frame_bytes_max: (*frame_bytes_max).max(grpc.request_bytes_max),
            pause_min: self.options.pause_min,
            pause_max: self.options.pause_max,
        };
        let streams = (0..self.options.streams_per_store.max(1)).map(|_| {
            let link = Arc::new(Link::new(bounds));
            let task = tokio::spawn(driver.clone().run(link.clone())).abort_handle();
            (link, task)
        });
        Ok(Store { streams: streams.collect(), turn: AtomicUsize::new(0) })
    }
}

impl Default for StreamRpc {
    fn default() -> Self {
        StreamRpc::new(StreamOptions::default())
    }
}

impl Store {
    /// Returns the next stream in round-robin order.
    fn next(&self) -> Result<&Link, RpcError> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let link = self.streams.get(turn % self.streams.len().max(1)).map(|(link, _)| &**link);
        link.ok_or_else(|| RpcError::Unreachable("no stream is configured".to_owned()))
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        for (link, task) in &self.streams {
            task.abort();
            link.lose(RpcError::Disconnected(STOPPED.to_owned()));
        }
    }
}

macro_rules! stream {
    (tiny { $($tiny:tt)* } tikv { $($tikv:tt)* }) => { stream! { $($tiny)* $($tikv)* } };
    ($($method:ident: $request:ty => $response:ty;)*) => {
        impl Rpc for StreamRpc {
            fn follow(&self, address: &str, requests: FollowRequests) -> FollowStream {
                self.unary.follow(address, requests)
            }

            fn subscribe(&self, address: &str, feed: u64, request: nokvpb::SubscribeRequest) -> FeedStream {
                self.unary.subscribe(address, feed, request)
            }

            fn reconnect(&self, address: &str) {
                self.stores.retire(address);
                self.unary.reconnect(address);
            }

            // `BatchCommands` has no compare-and-swap.
            fn raw_compare_and_swap<'a>(
                &'a self,
                address: &'a str,
                request: kvrpcpb::RawCasRequest,
            ) -> Reply<'a, kvrpcpb::RawCasResponse> {
                self.unary.raw_compare_and_swap(address, request)
            }

            // The next three calls are rare, so they are sent as unary calls.
            fn kv_scan_lock<'a>(
                &'a self,
                address: &'a str,
                request: kvrpcpb::ScanLockRequest,
            ) -> Reply<'a, kvrpcpb::ScanLockResponse> {
                self.unary.kv_scan_lock(address, request)
            }

            fn standby_step<'a>(
                &'a self,
                address: &'a str,
                request: nokvpb::StandbyStepRequest,
            ) -> Reply<'a, nokvpb::StandbyStepResponse> {
                self.unary.standby_step(address, request)
            }

            fn kv_gc<'a>(&'a self, address: &'a str, request: kvrpcpb::GcRequest) -> Reply<'a, kvrpcpb::GcResponse> {
                self.unary.kv_gc(address, request)
            }

            $(fn $method<'a>(&'a self, address: &'a str, request: $request) -> Reply<'a, $response> {
                Box::pin(async move {
                    if let Some((_, store)) = self.near.as_ref().filter(|(near, _)| near == address) {
                        return near_store::ask(store.as_ref(), request).await;
                    }
                    let store = self.stores.get(address, self.unary.recipient(), || self.open(address))?;
                    let link = store.next()?;
                    if link.is_unserved() {
                        return self.unary.$method(address, request).await;
                    }
                    // Keep a copy for the fallback until the store is known to support streams.
                    let copy = (!link.is_served()).then(|| Box::new(request.clone()));
                    let lost = match link.ask(request.into_command()).await {
                        Ok(reply) => return <$request>::answer(reply),
                        Err(lost) => lost,
                    };
                    match (lost, copy) {
                        (Lost::Unserved, Some(request)) => self.unary.$method(address, *request).await,
                        (Lost::Unserved, None) => {
                            Err(RpcError::Unreachable("the store has stopped accepting streams".to_owned()))
                        }
                        (Lost::Failed(error), _) => Err(error),
                    }
                })
            })*

            fn region_at<'a>(
                &'a self,
                address: &'a str,
                request: nokvpb::RegionAtRequest,
            ) -> Reply<'a, nokvpb::RegionAtResponse> {
                self.unary.region_at(address, request)
            }

            fn region_in_cluster<'a>(
                &'a self,
                address: &'a str,
                cluster_id: u64,
                request: nokvpb::RegionAtRequest,
            ) -> Reply<'a, nokvpb::RegionAtResponse> {
                self.unary.region_in_cluster(address, cluster_id, request)
            }
        }
    };
}

nokv_proto::for_tiny_kv_calls! {
    stream
    tikv {
        txn_prewrite: kvrpcpb::PrewriteRequest => kvrpcpb::PrewriteResponse;
        kv_batch_get: kvrpcpb::BatchGetRequest => kvrpcpb::BatchGetResponse;
        txn_scan: kvrpcpb::ScanRequest => kvrpcpb::ScanResponse;
        txn_commit: kvrpcpb::CommitRequest => kvrpcpb::CommitResponse;
        txn_status: kvrpcpb::CheckTxnStatusRequest => kvrpcpb::CheckTxnStatusResponse;
        check_secondary_locks: kvrpcpb::CheckSecondaryLocksRequest => kvrpcpb::CheckSecondaryLocksResponse;
        kv_pessimistic_lock: kvrpcpb::PessimisticLockRequest => kvrpcpb::PessimisticLockResponse;
        kv_pessimistic_rollback: kvrpcpb::PessimisticRollbackRequest => kvrpcpb::PessimisticRollbackResponse;
        kv_txn_heart_beat: kvrpcpb::TxnHeartBeatRequest => kvrpcpb::TxnHeartBeatResponse;
        raw_batch_get: kvrpcpb::RawBatchGetRequest => kvrpcpb::RawBatchGetResponse;
        raw_batch_put: kvrpcpb::RawBatchPutRequest => kvrpcpb::RawBatchPutResponse;
        raw_batch_delete: kvrpcpb::RawBatchDeleteRequest => kvrpcpb::RawBatchDeleteResponse;
    }
}
