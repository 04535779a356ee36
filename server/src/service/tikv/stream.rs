//! The work of one stream of batches: requests come in frames, run side by side, and their answers leave in frames as
//! they become ready, in any order.
//!
//! ```text
//!   frame in ──► waiting ──► begin: polled once, in place ──ready──► answers ──► frame out
//!                   ▲                     │ not ready                   ▲
//!                   └ bounds              └──────► under way ───────────┘
//! ```
//!
//! A read under a lease is ready at once: it costs neither a task nor a wake-up. Nothing here waits in order to fill a
//! frame. A stream that has reached a bound reads no further frame, and so holds its client back.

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

/// Bounds of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamBounds {
    /// Requests in one frame; a stream with a larger one ends.
    pub(crate) frame_requests_max: usize,
    /// Requests begun and not answered.
    pub(crate) under_way_max: usize,
    /// Encoded bytes of answers that have not left; beyond it no request is begun.
    pub(crate) unsent_bytes_max: usize,
    /// Encoded bytes of answers in one frame; a larger answer has a frame to itself.
    pub(crate) frame_bytes_max: usize,
    /// Encoded bytes of one answer; a larger one is refused.
    pub(crate) answer_bytes_max: usize,
    /// Requests begun before other tasks of the thread have their turn.
    pub(crate) turn_requests_max: usize,
}

/// Answers of one stream that have not left.
#[derive(Debug, Default)]
struct Unsent {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// Small answers, as the node counts them: a client may have very many streams. Large ones count by themselves.
    small: UnsentBytes,
}

#[derive(Debug, Default)]
struct Frame {
    response: BatchCommandsResponse,
    bytes: usize,
    /// Of small answers.
    small_bytes: usize,
}

/// One stream's work. `I` yields its frames, `S` starts a request, whose future `F` resolves to its id and answer.
pub(crate) struct StreamWork<I, S, F: Future<Output = (u64, Answered)>> {
    incoming: Option<I>,
    start: S,
    bounds: StreamBounds,
    waiting: std::vec::IntoIter<(u64, Option<Cmd>)>,
    under_way: FuturesUnordered<F>,
    /// Requests that may be under way beyond the bound.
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

    /// No further frame is read; what was read is answered.
    pub(crate) fn stop_reading(&mut self) {
        self.incoming = None;
    }

    /// So many responses of the store wait for a standby. They have their own bound, and must not keep out reads, or
    /// the commits that they are waiting for.
    pub(crate) fn set_held(&mut self, held: usize) {
        self.held = held;
    }

    /// Whether a frame can leave.
    pub(crate) fn has_frame(&self) -> bool {
        !self.unsent.frames.is_empty() || self.failed.is_some()
    }

    /// The oldest answers, as many as one frame takes; behind the last, why the stream ends early, if it does.
    pub(crate) fn take_frame(&mut self) -> Option<Result<BatchCommandsResponse, Status>> {
        let Some(frame) = self.unsent.frames.pop_front() else {
            return self.failed.take().map(Err);
        };
        self.unsent.bytes -= frame.bytes;
        self.unsent.small.take(frame.small_bytes);
        Some(Ok(frame.response))
    }

    /// Whether a request that was read waits only for its turn.
    pub(crate) fn can_begin(&self) -> bool {
        self.has_room() && !self.waiting.as_slice().is_empty()
    }

    /// Whether everything has been read, answered and taken.
    pub(crate) fn is_over(&self) -> bool {
        self.incoming.is_none() && self.waiting.as_slice().is_empty() && self.under_way.is_empty() && !self.has_frame()
    }

    /// Does all that can be done now. The task is woken when there is more.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_>) {
        // Writes that arrive together share a log entry, and reads an iterator.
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
                    // The rest has to wait for others of this thread; answers so far do not have to wait for the rest.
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

    /// Takes the next frame in; false if there is none now.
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
            // Which answer would be whose cannot be known.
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

    /// Ends the stream: nobody is answered any more but those who are already.
    fn fail(&mut self, status: Status) {
        self.incoming = None;
        self.under_way.clear();
        self.failed = Some(status);
    }

    /// Begins a request; many are done by that.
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

    /// Takes the answers of requests under way that have become ready, and has the others wake the task.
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

/// True for requests that take too long for earlier writes to wait.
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
        // About what the id and the lengths around the answer take.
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
