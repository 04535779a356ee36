//! The state that callers share with one stream to a store: the queued requests and the requests in flight. The stream
//! sends the queued requests in one frame, and never delays a frame to wait for more.
//!
//! ```text
//!   ask ──► queued ──gather──► pending ──answer──► ask returns
//!             │                   └── the stream breaks: may have been executed
//!             └── no stream can be opened: not executed
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use futures_util::Stream;
use nokv_proto::tikvpb::batch_commands_request::Request;
use nokv_proto::tikvpb::batch_commands_request::request::Cmd;
use nokv_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use nokv_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tonic::{Code, Status};

use super::grpc::classify;
use crate::rpc::RpcError;

/// Limits of one stream, from the client's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkBounds {
    /// The maximum number of requests that are queued or in flight. Further callers wait.
    pub(crate) requests_max: usize,
    /// The maximum number of requests in one frame.
    pub(crate) frame_requests_max: usize,
    /// The maximum encoded size of the requests in one frame. A larger request is sent in its own frame.
    pub(crate) frame_bytes_max: usize,
    /// The maximum encoded size of one request.
    pub(crate) request_bytes_max: usize,
}

/// Reason why a request has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lost {
    /// The store does not support streams. The request was not executed, and should be sent as a unary call.
    Unserved,
    /// The request failed with an ordinary RPC error.
    Failed(RpcError),
}

type Waiter = oneshot::Sender<Result<Reply, Lost>>;

/// Link between callers and the stream's task.
#[derive(Debug)]
pub(crate) struct Link {
    bounds: LinkBounds,
    permits: Semaphore,
    /// True once the store has accepted a stream, which proves that it supports them.
    served: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The requests that have not been sent yet, in ascending order of id.
    queued: VecDeque<Queued>,
    pending: BTreeMap<u64, Waiter>,
    /// The next request id. Ids are not reused, even after a reconnect.
    next_id: u64,
    /// The generation of the current stream. An older stream that is still closing cannot take requests.
    generation: u64,
    /// Task to wake when a request is queued.
    waker: Option<Waker>,
    /// The error with which all requests fail immediately while no stream can be opened.
    refusal: Option<Lost>,
}

#[derive(Debug)]
struct Queued {
    id: u64,
    command: Cmd,
    bytes: usize,
    waiter: Waiter,
}

impl Link {
    pub(crate) fn new(bounds: LinkBounds) -> Self {
        let permits = Semaphore::new(bounds.requests_max.clamp(1, Semaphore::MAX_PERMITS));
        Link { bounds, permits, served: AtomicBool::new(false), state: Mutex::default() }
    }

    /// True if the store has accepted a stream before.
    pub(crate) fn is_served(&self) -> bool {
        self.served.load(Ordering::Relaxed)
    }

    /// Sends a request and waits for its reply. Dropping the future cancels a request that has not been sent yet.
    pub(crate) fn ask(&self, command: Cmd) -> impl Future<Output = Result<Reply, Lost>> {
        let bytes = command.encoded_len();
        // The block must not borrow from `command`, or the future would store and copy the command twice.
        async move {
            if bytes > self.bounds.request_bytes_max {
                let text = format!(
                    "the request of {bytes} bytes exceeds the limit of {} bytes",
                    self.bounds.request_bytes_max
                );
                return Err(Lost::Failed(RpcError::TooLarge(text)));
            }
            let Ok(_permit) = self.permits.acquire().await else { return Err(stopped()) };
            let (waiter, reply) = oneshot::channel();
            let mut ticket = Ticket { link: self, id: self.queue(command, bytes, waiter)?, answered: false };
            let reply = reply.await;
            ticket.answered = true;
            reply.unwrap_or_else(|_| Err(stopped()))
        }
    }

    fn queue(&self, command: Cmd, bytes: usize, waiter: Waiter) -> Result<u64, Lost> {
        let mut state = self.state.lock();
        if let Some(refusal) = &state.refusal {
            return Err(refusal.clone());
        }
        let id = state.next_id;
        state.next_id += 1;
        state.queued.push_back(Queued { id, command, bytes, waiter });
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(id)
    }

    /// Waits until a request is queued.
    pub(crate) async fn wanted(&self) {
        poll_fn(|cx| {
            let mut state = self.state.lock();
            if !state.queued.is_empty() {
                return Poll::Ready(());
            }
            state.waker = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Returns the outgoing frames of a new stream, and ends those of the previous stream.
    pub(crate) fn begin(self: &Arc<Self>) -> Outgoing {
        let mut state = self.state.lock();
        state.generation += 1;
        Outgoing { link: self.clone(), generation: state.generation }
    }

    /// Records that the store has accepted the stream.
    pub(crate) fn taken(&self) {
        self.served.store(true, Ordering::Relaxed);
    }

    /// Moves queued requests into a frame, up to the frame's limits.
    fn gather(&self, generation: u64, cx: &Context<'_>) -> Poll<Option<BatchCommandsRequest>> {
        let mut state = self.state.lock();
        if state.generation != generation {
            return Poll::Ready(None);
        }
        let mut frame = BatchCommandsRequest::default();
        let mut bytes = 0;
        while let Some(next) = state.queued.front() {
            let (count, with_it) = (frame.requests.len(), bytes + next.bytes);
            if count > 0 && (count >= self.bounds.frame_requests_max || with_it > self.bounds.frame_bytes_max) {
                break;
            }
            bytes = with_it;
            let Some(Queued { id, command, waiter, .. }) = state.queued.pop_front() else { break };
            state.pending.insert(id, waiter);
            frame.request_ids.push(id);
            frame.requests.push(Request { cmd: Some(command) });
        }
        if frame.requests.is_empty() {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(frame))
    }

    /// Dispatches a frame's replies to their callers. Replies to cancelled requests are discarded.
    ///
    /// # Errors
    /// Fails if the frame has different numbers of responses and request ids.
    pub(crate) fn answer(&self, frame: BatchCommandsResponse) -> Result<(), String> {
        let BatchCommandsResponse { responses, request_ids, refusals, .. } = frame;
        if responses.len() != request_ids.len() {
            return Err(format!("a frame has {} responses and {} ids", responses.len(), request_ids.len()));
        }
        let mut refusals: BTreeMap<u64, Lost> = refusals
            .into_iter()
            .map(|it| (it.request_id, Status::new(Code::from(it.code.cast_signed()), it.message)))
            .map(|(id, status)| (id, Lost::Failed(classify(&status))))
            .collect();
        let mut waiters = Vec::with_capacity(request_ids.len());
        {
            let mut state = self.state.lock();
            waiters.extend(request_ids.iter().map(|id| state.pending.remove(id)));
        }
        for ((waiter, response), id) in waiters.into_iter().zip(responses).zip(request_ids) {
            let Some(waiter) = waiter else { continue };
            let reply = match (refusals.remove(&id), response.cmd) {
                (Some(refusal), _) => Err(refusal),
                (None, Some(reply)) => Ok(reply),
                (None, None) => Err(Lost::Failed(RpcError::Unimplemented("the response is empty".to_owned()))),
            };
            // Sending fails only if the caller has been cancelled.
            let _ = waiter.send(reply);
        }
        Ok(())
    }

    /// Ends the stream. Requests in flight fail with `error`, and queued requests wait for the next stream.
    pub(crate) fn lose(&self, error: RpcError) {
        let (lost, waker) = {
            let mut state = self.state.lock();
            state.generation += 1;
            (std::mem::take(&mut state.pending), state.waker.take())
        };
        // Wake the sending half so that it ends too. Otherwise it would keep the connection open.
        waker.into_iter().for_each(Waker::wake);
        fail(lost.into_values(), &Lost::Failed(error));
    }

    /// Fails all waiting requests because no stream can be opened. Later requests fail immediately with the same error,
    /// until [`Link::admit`] is called.
    pub(crate) fn refuse(&self, why: &Lost) {
        if *why == Lost::Unserved {
            self.served.store(false, Ordering::Relaxed);
        }
        let (pending, queued, waker) = {
            let mut state = self.state.lock();
            state.generation += 1;
            state.refusal = Some(why.clone());
            (std::mem::take(&mut state.pending), std::mem::take(&mut state.queued), state.waker.take())
        };
        waker.into_iter().for_each(Waker::wake);
        fail(pending.into_values().chain(queued.into_iter().map(|queued| queued.waiter)), why);
    }

    /// Accepts requests again.
    pub(crate) fn admit(&self) {
        self.state.lock().refusal = None;
    }

    /// True if the store was recently found not to support streams.
    pub(crate) fn is_unserved(&self) -> bool {
        !self.is_served() && self.state.lock().refusal == Some(Lost::Unserved)
    }
}

fn fail(waiters: impl Iterator<Item = Waiter>, lost: &Lost) {
    for waiter in waiters {
        let _ = waiter.send(Err(lost.clone()));
    }
}

/// The error message after the stream's task has ended, because the client was dropped or the runtime shut down.
pub(crate) const STOPPED: &str = "the client has closed its streams";

fn stopped() -> Lost {
    Lost::Failed(RpcError::Disconnected(STOPPED.to_owned()))
}

/// A guard that removes a request from the link if the caller is cancelled.
struct Ticket<'a> {
    link: &'a Link,
    id: u64,
    answered: bool,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if self.answered {
            return;
        }
        let mut state = self.link.state.lock();
        state.pending.remove(&self.id);
        if let Ok(at) = state.queued.binary_search_by_key(&self.id, |queued| queued.id) {
            state.queued.remove(at);
        }
    }
}

/// The outgoing frames of one stream. They end when a newer stream begins.
#[derive(Debug)]
pub(crate) struct Outgoing {
    link: Arc<Link>,
    generation: u64,
}

impl Stream for Outgoing {
    type Item = BatchCommandsRequest;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.link.gather(self.generation, cx)
    }
}
