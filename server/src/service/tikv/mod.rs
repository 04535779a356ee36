//! The service `tikvpb.Tikv`: the TiKV calls that NoKV supports, as unary calls and on a `BatchCommands` stream. The
//! handlers are shared with `tinykvpb.TinyKv`. The macro `tikv_calls` lists the calls.
//!
//! | file | what |
//! | --- | --- |
//! | `calls.rs` | the table of calls: the handler of each supported call, and the unsupported calls |
//! | `stream.rs`, `dispatch.rs`, `refusal.rs` | a `BatchCommands` stream; one request in a batch; its rejection |
//! | `health_feedback.rs` | the store's slow score, on request and on streams |
//! | `near_store.rs` | the same requests from clients in this process |

pub(super) mod calls;
pub(super) mod dispatch;
mod health_feedback;
pub(super) mod near_store;
pub(super) mod refusal;
pub(super) mod stream;
#[cfg(test)]
mod stream_tests;

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_channel::mpsc;
use futures_util::FutureExt as _;
use futures_util::stream::{Stream, StreamExt as _};
use nokv_engine::Engine;
use nokv_proto::coprocessor;
use nokv_proto::errors;
use nokv_proto::kvrpcpb::*;
use nokv_proto::raft_serverpb::{Done, RaftMessage, SnapshotChunk};
use nokv_proto::tikvpb::batch_commands_request::request::Cmd;
use nokv_proto::tikvpb::tikv_server::Tikv;
use nokv_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse, BatchRaftMessage};
use nokv_transport::Doorkeeper;
use nokv_transport::grpc::heard;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tonic::{Code, Request, Response, Status, Streaming};

use self::calls::tikv_calls;
use self::dispatch::{Answered, Dispatch, not_served};
use self::health_feedback::StoreHealth;
use self::refusal::Refusable;
use self::stream::{StreamBounds, StreamWork};
use super::calls::Calls;
use super::cluster_check::ClusterCheck;
use super::handlers::answer::Answer;
use super::handlers::delete_range;
use super::handlers::gc;
use super::handlers::key_error;
use super::handlers::prewrite;
use super::handlers::raw;
use super::handlers::raw_range;
use super::handlers::read_index;
use super::handlers::split_region;
use super::handlers::txn_lock;
use super::handlers::txn_read;
use super::handlers::txn_write;
use super::permissions::{GuardedExecutor, RequestScope, ScopeSource};
use super::tonic_service::tonic_service;
use crate::admin::RegionAdmin;
use crate::executor::Executor;
use crate::response_memory::{LARGE_RESPONSE_BYTES_MAX, Within, count_body, current};
use crate::slow_log::summary::Summarize as _;
use crate::stall_watch::StallWatch;

/// The limits of every stream.
const BOUNDS: StreamBounds = StreamBounds {
    frame_requests_max: 16_384,
    under_way_max: 1_024,
    unsent_bytes_max: 4 << 20,
    frame_bytes_max: 1 << 20,
    // A frame is a few bytes larger than the response that it carries.
    answer_bytes_max: LARGE_RESPONSE_BYTES_MAX - 1_024,
    turn_requests_max: 128,
};

/// Serves TiKV's clients.
pub struct TikvService<E: Engine> {
    dispatch: Arc<Dispatch<E>>,
    scopes: ScopeSource,
    admin: RegionAdmin<E>,
    health: StoreHealth,
    /// Checks the identity of other nodes that send their own requests.
    doorkeeper: Option<Arc<dyn Doorkeeper>>,
    /// True once this node is about to stop.
    stopping: watch::Receiver<bool>,
}

impl<E: Engine> TikvService<E> {
    /// Creates the service for `executor` and the regions of `admin`. When `stopping` becomes true, each stream
    /// responds to the requests that it has read, and then ends. A request that is passed to the service directly, and
    /// not through the router, gets no permission checks.
    pub fn new(
        executor: Executor<E>,
        admin: RegionAdmin<E>,
        calls: Arc<Calls>,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let health = StoreHealth::new(executor.raftstore().store_id());
        let executor = GuardedExecutor::new(executor);
        let dispatch = Arc::new(Dispatch { executor, calls, cluster: ClusterCheck::default() });
        Self { dispatch, scopes: ScopeSource::Owner, admin, health, doorkeeper: None, stopping }
    }

    /// The stall detector of this store, whose state is sent to clients as health feedback.
    pub(crate) fn stall_watch(&self) -> StallWatch {
        self.health.stall.clone()
    }

    /// Makes the service reject requests that the router has not admitted. A service on a node's port needs this.
    pub(crate) fn behind_admission(self) -> Self {
        Self { scopes: ScopeSource::Admission, ..self }
    }

    /// Uses `doorkeeper` to reject requests that come from a node of another cluster, or are meant for another cluster.
    #[must_use]
    pub fn guarded_by(self, doorkeeper: Arc<dyn Doorkeeper>) -> Self {
        let (executor, calls) = (self.dispatch.executor.clone(), self.dispatch.calls.clone());
        let dispatch = Arc::new(Dispatch { executor, calls, cluster: ClusterCheck::new(doorkeeper.clone()) });
        Self { dispatch, doorkeeper: Some(doorkeeper), ..self }
    }

    fn check_sender<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let (Some(doorkeeper), Some(hello)) = (&self.doorkeeper, heard(request)?) else { return Ok(()) };
        doorkeeper.admit(&hello).map_err(Status::failed_precondition)
    }

    /// Serves one stream on its own task, so that its requests finish and release their resources even if the client
    /// does not read the responses.
    fn serve(&self, scope: RequestScope, incoming: Streaming<BatchCommandsRequest>) -> Answers {
        let dispatch = self.dispatch.clone();
        let start = move |id, request| dispatch.clone().run(scope.clone(), request).map(move |answered| (id, answered));
        // One frame may wait while another frame is being sent to the client.
        let (sender, frames) = mpsc::channel(1);
        let work = StreamWork::new(incoming, start, BOUNDS);
        count_body();
        let executor = self.dispatch.executor.clone();
        let driving = Box::pin(drive(work, move || executor.held_responses(), sender, self.stopping.clone()));
        let task = tokio::spawn(Within::new(current(), driving)).abort_handle();
        Answers { frames, task, health: self.health.clone() }
    }
}

impl<E: Engine> fmt::Debug for TikvService<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TikvService").field("dispatch", &self.dispatch).finish_non_exhaustive()
    }
}

type Frame = Result<BatchCommandsResponse, Status>;

/// The OK status that ends a stream and tells the client that every request that was read has a response.
fn drained() -> Status {
    let mut status = Status::ok("");
    status.metadata_mut().insert(nokv_transport::DRAINED_TRAILER, 1.into());
    status
}

/// Runs a stream until all its requests are served, or the receiver of `frames` is dropped.
async fn drive<I, S, F>(
    mut work: StreamWork<I, S, F>,
    held: impl Fn() -> usize,
    mut frames: mpsc::Sender<Frame>,
    mut stop: watch::Receiver<bool>,
) where
    I: Stream<Item = Result<BatchCommandsRequest, Status>> + Unpin,
    S: FnMut(u64, Option<Cmd>) -> F,
    F: Future<Output = (u64, Answered)> + Unpin,
{
    // The stream stops reading when the node stops, which includes an error from `stop`. It also stops reading when the
    // connection must end, for example because the peer's certificate is no longer valid.
    let ended = current().and_then(|connection| Some(connection.peer()?.ended()));
    let mut stopped = pin!(async move {
        let ended = async { ended?.await };
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => {}
            Some(_) = ended => {}
        }
    });
    let mut stopping = false;
    poll_fn(move |cx| {
        if !stopping && stopped.as_mut().poll(cx).is_ready() {
            stopping = true;
            work.stop_reading();
        }
        work.advance(cx);
        work.set_held(held());
        while work.has_frame() {
            if ready!(frames.poll_ready(cx)).is_err() {
                return Poll::Ready(());
            }
            if let Some(frame) = work.take_frame()
                && frames.start_send(frame).is_err()
            {
                return Poll::Ready(());
            }
        }
        if work.is_over() {
            if stopping && ready!(frames.poll_ready(cx)).is_ok() {
                let _ = frames.start_send(Err(drained()));
            }
            return Poll::Ready(());
        }
        if work.can_begin() {
            // More requests can start, so poll again. A request stops counting against the stream's limit once its
            // response is sent or is held for the standby.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await;
}

/// The responses of one stream. Dropping this value aborts the stream's task and cancels its requests. Writes that are
/// already proposed continue.
#[derive(Debug)]
pub struct Answers {
    frames: mpsc::Receiver<Frame>,
    task: AbortHandle,
    health: StoreHealth,
}

impl Stream for Answers {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        let mut frame = ready!(self.frames.poll_next_unpin(cx));
        if let Some(Ok(frame)) = &mut frame {
            self.health.attach(frame);
        }
        Poll::Ready(frame)
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.task.abort();
    }
}

type Replied<T> = Result<Response<T>, Status>;

fn unserved<T>(call: &str) -> Replied<T> {
    Err(Status::unimplemented(not_served(call)))
}

/// Moves an `InvalidArgument` or `PermissionDenied` status into the response, because client-go treats a gRPC error as
/// a store that is down.
fn in_words<A: Refusable>(result: Result<A, Status>) -> Replied<A> {
    match result {
        Err(status) if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied) => {
            Ok(Response::new(A::because(errors::of_status(&status))))
        }
        result => result.map(Response::new),
    }
}

/// Returns a region error from the calling method if `$request` is meant for another cluster.
macro_rules! check_cluster {
    ($service:ident, $request:ident) => {
        if let Err(error) = $service.dispatch.cluster.check($request.get_ref().context.as_ref()) {
            return Ok(Response::new(Answer::refused(error)));
        }
    };
}

macro_rules! service {
    (
        served { $($name:ident $method:ident($request:ident) -> $response:ident: $serve:path;)* }
        batched { $($unserved:ident),* }
        refused { $($refused:ident($asked:ident) -> $answer:ident;)* }
    ) => {
        tonic_service! { impl<E: Engine> Tikv for TikvService<E> {
            type BatchCommandsStream = Answers;
            type CoprocessorStreamStream = tokio_stream::Empty<Result<coprocessor::Response, Status>>;

            $(async fn $method(&self, request: Request<$request>) -> Replied<$response> {
                self.check_sender(&request)?;
                check_cluster!(self, request);
                let Dispatch { executor, calls, .. } = self.dispatch.as_ref();
                let scope = self.scopes.scope_of(&request)?;
                executor.serve_measured(&calls.$method, &scope, request.into_inner(), $serve).await.map(Response::new)
            })*

            async fn batch_commands(
                &self,
                request: Request<Streaming<BatchCommandsRequest>>,
            ) -> Replied<Answers> {
                let scope = self.scopes.scope_of(&request)?;
                Ok(Response::new(self.serve(scope, request.into_inner())))
            }

            $(async fn $refused(&self, _: Request<$asked>) -> Replied<$answer> {
                unserved(stringify!($refused))
            })*

            async fn split_region(&self, request: Request<SplitRegionRequest>) -> Replied<SplitRegionResponse> {
                if let Err(error) = self.dispatch.cluster.check(request.get_ref().context.as_ref()) {
                    return Ok(Response::new(SplitRegionResponse { region_error: Some(error), ..Default::default() }));
                }
                split_region::split_region(&self.admin, request.into_inner()).await.map(Response::new)
            }

            async fn unsafe_destroy_range(
                &self,
                request: Request<UnsafeDestroyRangeRequest>,
            ) -> Replied<UnsafeDestroyRangeResponse> {
                let Dispatch { executor, calls, cluster } = self.dispatch.as_ref();
                if let Err(error) = cluster.check(request.get_ref().context.as_ref()) {
                    // Clients ignore `region_error` in this response, so the message goes into `error`.
                    return Ok(Response::new(UnsafeDestroyRangeResponse { error: error.message, region_error: None }));
                }
                let scope = self.scopes.scope_of(&request)?;
                let summary = request.get_ref().summary();
                let destroyed = delete_range::unsafe_destroy_range(executor, &scope, request.into_inner());
                calls.unsafe_destroy_range.measure(&scope, summary, destroyed).await.map(Response::new)
            }

            async fn raw_compare_and_swap(&self, request: Request<RawCasRequest>) -> Replied<RawCasResponse> {
                check_cluster!(self, request);
                let Dispatch { executor, calls, .. } = self.dispatch.as_ref();
                let scope = self.scopes.scope_of(&request)?;
                let (call, request) = (&calls.raw_compare_and_swap, request.into_inner());
                in_words(executor.serve_measured(call, &scope, request, raw::compare_and_swap).await)
            }

            async fn raw_get_key_ttl(&self, request: Request<RawGetKeyTtlRequest>) -> Replied<RawGetKeyTtlResponse> {
                check_cluster!(self, request);
                let Dispatch { executor, calls, .. } = self.dispatch.as_ref();
                let scope = self.scopes.scope_of(&request)?;
                let (call, request) = (&calls.raw_get_key_ttl, request.into_inner());
                in_words(executor.serve_measured(call, &scope, request, raw::get_key_ttl).await)
            }

            async fn raw_checksum(&self, request: Request<RawChecksumRequest>) -> Replied<RawChecksumResponse> {
                check_cluster!(self, request);
                let Dispatch { executor, calls, .. } = self.dispatch.as_ref();
                let scope = self.scopes.scope_of(&request)?;
                let (call, request) = (&calls.raw_checksum, request.into_inner());
                in_words(executor.serve_measured(call, &scope, request, raw_range::checksum).await)
            }

            async fn get_lock_wait_info(
                &self,
                request: Request<GetLockWaitInfoRequest>,
            ) -> Replied<GetLockWaitInfoResponse> {
                let waits = self.dispatch.executor.lock_waits(&self.scopes.scope_of(&request)?)?;
                let entries = waits.into_iter().map(key_error::wait_to_wire).collect();
                Ok(Response::new(GetLockWaitInfoResponse { entries, ..Default::default() }))
            }

            async fn get_health_feedback(
                &self,
                _: Request<GetHealthFeedbackRequest>,
            ) -> Replied<GetHealthFeedbackResponse> {
                let health_feedback = Some(self.health.feedback());
                Ok(Response::new(GetHealthFeedbackResponse { health_feedback, region_error: None }))
            }

            async fn get_store_safe_ts(&self, request: Request<StoreSafeTsRequest>) -> Replied<StoreSafeTsResponse> {
                let KeyRange { start_key, end_key } = request.into_inner().key_range.unwrap_or_default();
                let range = nokv_engine::KeyRange::new(&start_key, &end_key);
                Ok(Response::new(StoreSafeTsResponse { safe_ts: self.dispatch.executor.safe_ts(range).0 }))
            }

            async fn read_index(&self, request: Request<ReadIndexRequest>) -> Replied<ReadIndexResponse> {
                self.check_sender(&request)?;
                let Dispatch { executor, .. } = self.dispatch.as_ref();
                read_index::read_index(executor, request.into_inner()).await.map(Response::new)
            }

            async fn check_leader(&self, request: Request<CheckLeaderRequest>) -> Replied<CheckLeaderResponse> {
                self.check_sender(&request)?;
                Ok(Response::new(self.dispatch.executor.check_leader(request.get_ref())))
            }

            async fn coprocessor(&self, _: Request<coprocessor::Request>) -> Replied<coprocessor::Response> {
                unserved("Coprocessor")
            }

            async fn coprocessor_stream(
                &self,
                _: Request<coprocessor::Request>,
            ) -> Replied<tokio_stream::Empty<Result<coprocessor::Response, Status>>> {
                unserved("CoprocessorStream")
            }

            async fn raft(&self, _: Request<Streaming<RaftMessage>>) -> Replied<Done> {
                unserved("Raft (TiKV's store-to-store call)")
            }

            async fn batch_raft(&self, _: Request<Streaming<BatchRaftMessage>>) -> Replied<Done> {
                unserved("BatchRaft (TiKV's store-to-store call)")
            }

            async fn snapshot(&self, _: Request<Streaming<SnapshotChunk>>) -> Replied<Done> {
                unserved("Snapshot (TiKV's store-to-store call)")
            }
        } }
    };
}

tikv_calls!(service);
