//! Serves one `BatchCommands` stream. Requests arrive in frames and run concurrently. Responses are sent in frames as
//! they become ready, in any order.
//!
//! ```text
//!   frame in ──► waiting ──► begin: polled once, in place ──ready──► responses ──► frame out
//!                   ▲                     │ not ready                   ▲
//!                   └ limits              └──────► in flight ───────────┘
//! ```
//!
//! A lease read completes on its first poll, so it needs neither a task nor a wake-up. The stream never waits to fill a
//! frame. A stream that has reached a limit reads no further frames, which applies backpressure to its client.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::task::{Context, Poll};

use futures_util::future::FutureExt as _;
use futures_util::stream::{FuturesUnordered, Stream, StreamExt as _};
use nokv_proto::tikvpb::batch_commands_request::request::Cmd;
use nokv_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse, Refusal};
use prost::Message as _;
use tonic::Status;

use super::dispatch::Answered;
use crate::response_memory::UnsentBytes;

/// The limits of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamBounds {
    /// The maximum number of requests in one frame. A larger frame ends the stream.
    pub(crate) frame_requests_max: usize,
    /// The maximum number of requests in flight.
    pub(crate) under_way_max: usize,
    /// No request starts while the unsent responses have this many encoded bytes.
    pub(crate) unsent_bytes_max: usize,
    /// The maximum encoded size of the responses in one frame. A larger response gets its own frame.
    pub(crate) frame_bytes_max: usize,
    /// The maximum encoded size of one response. A larger response is replaced by an error.
    pub(crate) answer_bytes_max: usize,
    /// The number of requests that the stream starts before it yields to the other tasks of its thread.
    pub(crate) turn_requests_max: usize,
}

/// The responses of one stream that have not been sent.
#[derive(Debug, Default)]
struct Unsent {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// Charges small responses to the node's response memory, because a client may open very many streams. Large
    /// responses are charged individually.
    small: UnsentBytes,
}

#[derive(Debug, Default)]
struct Frame {
    response: BatchCommandsResponse,
    bytes: usize,
    /// The part of `bytes` that belongs to small responses.
    small_bytes: usize,
}

/// The state of one stream. `I` yields its frames. `S` starts a request, and returns a future `F` that resolves to the
/// request's id and response.
pub(crate) struct StreamWork<I, S, F: Future<Output = (u64, Answered)>> {
    incoming: Option<I>,
    start: S,
    bounds: StreamBounds,
    waiting: std::vec::IntoIter<(u64, Option<Cmd>)>,
    under_way: FuturesUnordered<F>,
    /// The number of requests that may be in flight beyond the limit.
    held: usize,
    unsent: Unsent,
    failed: Option<Status>,
}

impl<I, S, F> StreamWork<I, S, F>
where
    I: Stream<Item = Result<BatchCommandsRequest, Status>> + Unpin,
    S: FnMut(u64, Option<Cmd>) -> F,
    F: Future<Output = (u64, Answered)> + Unpin,
{
    pub(crate) fn new(incoming: I, start: S, bounds: StreamBounds) -> Self {
        Self {
            incoming: Some(incoming),
            start,
            bounds,
            waiting: Vec::new().into_iter(),
            under_way: FuturesUnordered::new(),
            held: 0,
            unsent: Unsent::default(),
            failed: None,
        }
    }

    /// Stops reading frames. Requests that were already read still get responses.
    pub(crate) fn stop_reading(&mut self) {
        self.incoming = None;
    }

    /// Sets the number of this store's responses that wait for a standby. These responses have their own limit. They
    /// must not block reads, or the commits that they wait for.
    pub(crate) fn set_held(&mut self, held: usize) {
        self.held = held;
    }

    /// True if a frame is ready to be sent.
    pub(crate) fn has_frame(&self) -> bool {
        !self.unsent.frames.is_empty() || self.failed.is_some()
    }

    /// Takes the oldest frame of responses. After the last frame, returns the error that has ended the stream, if any.
    pub(crate) fn take_frame(&mut self) -> Option<Result<BatchCommandsResponse, Status>> {
        let Some(frame) = self.unsent.frames.pop_front() else {
            return self.failed.take().map(Err);
        };
        self.unsent.bytes -= frame.bytes;
        self.unsent.small.take(frame.small_bytes);
        Some(Ok(frame.response))
    }

    /// True if a request is waiting, and the limits allow it to start.
    pub(crate) fn can_begin(&self) -> bool {
        self.has_room() && !self.waiting.as_slice().is_empty()
    }

    /// True if no more requests will arrive, and all responses have been taken.
    pub(crate) fn is_over(&self) -> bool {
        self.incoming.is_none() && self.waiting.as_slice().is_empty() && self.under_way.is_empty() && !self.has_frame()
    }

    /// Makes progress without blocking. The task is woken when more progress is possible.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_>) {
        // Writes that arrive together share a log entry, and reads that arrive together share an iterator.
        nokv_raftstore::in_burst(|| nokv_engine::reading_together(|| self.take_turn(cx)));
    }

    fn take_turn(&mut self, cx: &mut Context<'_>) {
        let mut turn = self.bounds.turn_requests_max;
        self.collect(cx);
        while self.failed.is_none() {
            while self.has_room()
                && let Some((id, request)) = self.waiting.next()
            {
                self.begin(id, request, cx);
                turn = turn.saturating_sub(1);
                if turn == 0 {
                    // Yield to the other tasks of this thread. The responses that are ready can be sent meanwhile.
                    cx.waker().wake_by_ref();
                    return self.collect(cx);
                }
            }
            if !self.waiting.as_slice().is_empty() || !self.read(cx) {
                break;
            }
        }
        self.collect(cx);
    }

    fn has_room(&self) -> bool {
        self.under_way.len() < self.bounds.under_way_max + self.held && self.unsent.bytes < self.bounds.unsent_bytes_max
    }

    /// Reads the next frame. Returns false if no frame is available now.
    fn read(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(incoming) = &mut self.incoming else { return false };
        match incoming.poll_next_unpin(cx) {
            Poll::Pending => false,
            Poll::Ready(None) => {
                self.incoming = None;
                false
            }
            Poll::Ready(Some(Ok(frame))) => {
                self.accept(frame);
                true
            }
            Poll::Ready(Some(Err(status))) => {
                self.fail(status);
                false
            }
        }
    }

    fn accept(&mut self, frame: BatchCommandsRequest) {
        let (requests, ids) = (frame.requests, frame.request_ids);
        if requests.len() != ids.len() {
            // The responses could not be matched to the requests.
            let text = format!("a frame has {} requests but {} request_ids", requests.len(), ids.len());
            return self.fail(Status::invalid_argument(text));
        }
        if requests.len() > self.bounds.frame_requests_max {
            let (found, most) = (requests.len(), self.bounds.frame_requests_max);
            let text = format!("a frame has {found} requests, the limit is {most}; split it into several frames");
            return self.fail(Status::resource_exhausted(text));
        }
        let requests = requests.into_iter().map(|request| request.cmd);
        self.waiting = ids.into_iter().zip(requests).collect::<Vec<_>>().into_iter();
    }

    /// Ends the stream. Responses that are ready are still sent, and requests in flight are cancelled.
    fn fail(&mut self, status: Status) {
        self.incoming = None;
        self.under_way.clear();
        self.failed = Some(status);
    }

    /// Starts a request and polls it once, which is enough to complete many requests.
    fn begin(&mut self, id: u64, request: Option<Cmd>, cx: &mut Context<'_>) {
        if request.as_ref().is_some_and(reads_many) {
            nokv_raftstore::interrupt_burst();
        }
        let mut call = (self.start)(id, request);
        match call.poll_unpin(cx) {
            Poll::Ready((id, answered)) => self.unsent.push(id, answered, &self.bounds),
            Poll::Pending => self.under_way.push(call),
        }
    }

    /// Collects the responses that have become ready. The remaining requests will wake the task.
    fn collect(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some((id, answered))) = self.under_way.poll_next_unpin(cx) {
            self.unsent.push(id, answered, &self.bounds);
        }
    }
}

impl<I, S, F: Future<Output = (u64, Answered)>> fmt::Debug for StreamWork<I, S, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (under_way, unsent) = (self.under_way.len(), self.unsent.bytes);
        f.debug_struct("StreamWork")
            .field("under_way", &under_way)
            .field("unsent_bytes", &unsent)
            .finish_non_exhaustive()
    }
}

/// True for a read that may take long. Earlier writes must not wait for such a read before they wake the Raft loop.
fn reads_many(request: &Cmd) -> bool {
    matches!(
        request,
        Cmd::Scan(_)
            | Cmd::ScanLock(_)
            | Cmd::BatchGet(_)
            | Cmd::RawScan(_)
            | Cmd::RawBatchScan(_)
            | Cmd::RawBatchGet(_)
    )
}

impl Unsent {
    fn push(&mut self, id: u64, mut answered: Answered, bounds: &StreamBounds) {
        let mut bytes = answered.response.encoded_len();
        if bytes > bounds.answer_bytes_max {
            answered = Answered::too_large(&answered.response, bytes, bounds.answer_bytes_max);
            bytes = answered.response.encoded_len();
        }
        let Answered { response, refusal } = answered;
        let refusal = refusal.map(|status| Refusal {
            request_id: id,
            code: i32::from(status.code()).unsigned_abs(),
            message: status.message().to_owned(),
        });
        // Add the approximate size of the request id and the length prefixes.
        bytes += 16 + refusal.as_ref().map_or(0, |refusal| refusal.encoded_len() + 8);
        self.bytes += bytes;
        if self.frames.back().is_none_or(|frame| frame.bytes + bytes > bounds.frame_bytes_max) {
            self.frames.push_back(Frame::default());
        }
        let frame = self.frames.back_mut().expect("there is one now");
        frame.bytes += bytes;
        frame.small_bytes += self.small.add(bytes);
        frame.response.request_ids.push(id);
        frame.response.responses.push(response);
        frame.response.refusals.extend(refusal);
    }
}
