//! The stores over streams that carry many requests each (`tikvpb.Tikv/BatchCommands`): a request costs a fraction of a
//! call of its own, and all requests that are queued while a frame is on its way are the next frame. A store that does
//! not support such streams is asked by unary calls.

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
    /// Options of their connections, with the maximum sizes of requests and responses; and, for stores without streams,
    /// of the connections for unary calls.
    pub grpc: GrpcOptions,
    /// Streams to each store, used in turn, each with a connection of its own. More of them share the work among
    /// processors, fewer make larger frames. Default 1.
    pub streams_per_store: usize,
    /// Requests queued or unanswered on a stream; beyond it a request waits for its turn. Default 1,024.
    pub requests_max: usize,
    /// Requests in one frame. Default 256.
    pub frame_requests_max: usize,
    /// Bytes of requests in one frame; a larger request has a frame to itself. Default 1 MiB.
    pub frame_bytes_max: usize,
    /// The pause after a stream could not be opened, in which requests fail at once; it doubles with each further
    /// failure. Default 50 ms.
    pub pause_min: Duration,
    /// The longest such pause. Default 1 s.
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

/// Calls stores over streams. A stream is opened on first use, by a task on the caller's runtime, and closed when this
/// is dropped.
#[derive(Debug)]
pub struct StreamRpc {
    options: StreamOptions,
    unary: GrpcRpc,
    stores: Connections<Store>,
    /// The store of this process, by its address.
    near: Option<(String, Arc<dyn NearStore>)>,
}

/// The streams to one store.
#[derive(Debug)]
struct Store {
    streams: Vec<(Arc<Link>, AbortHandle)>,
    turn: AtomicUsize,
}

impl StreamRpc {
    /// A network with these `options`. No connection is made yet.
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
    /// The next stream in turn.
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

            // Seldom, and each on its own.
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
                    // Kept only until it is known that the store takes streams.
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
    }
}
