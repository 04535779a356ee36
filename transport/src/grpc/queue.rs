//! The send queue for one store. It is bounded in messages and bytes, filled by any thread, and drained in batches.
//! A message wakes the link's task only if the task is waiting for a first message in order to connect.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use nokv_proto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use prost::Message;

use super::options::GrpcOptions;
use crate::SendRefused;

/// The queue to one store.
#[derive(Debug)]
pub(super) struct Queue {
    messages_max: usize,
    bytes_max: usize,
    message_bytes_max: usize,
    batch_bytes_max: usize,
    state: Mutex<State>,
}

/// Invariants: `bytes` is the sum of the message sizes. A closed queue is empty. `waker` is set only while the link's
/// task waits for a first message.
#[derive(Debug)]
struct State {
    messages: VecDeque<Waiting>,
    bytes: usize,
    open: bool,
    batches_taken: u64,
    waker: Option<Waker>,
}

/// A message and its encoded size in a frame, which is computed once.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) message: RaftMessage,
    pub(super) frame_bytes: usize,
}

/// Messages of one frame.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) messages: VecDeque<Waiting>,
    /// The exact size of the encoded frame.
    pub(super) bytes: usize,
}

/// Progress of a queue, to distinguish a connection that is idle from one that is stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) batches_taken: u64,
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

impl Queue {
    pub(super) fn new(options: &GrpcOptions) -> Queue {
        Queue {
            messages_max: options.queue_messages_max.max(1),
            bytes_max: options.queue_bytes_max,
            message_bytes_max: options.message_bytes_max,
            batch_bytes_max: options.batch_bytes_max,
            state: Mutex::new(State { messages: VecDeque::new(), bytes: 0, open: true, batches_taken: 0, waker: None }),
        }
    }

    /// Queues or rejects `message`. Blocks only on the queue's lock, which is always held briefly.
    pub(super) fn push(&self, message: RaftMessage) -> Result<(), SendRefused> {
        let message_bytes = message.encoded_len();
        if message_bytes > self.message_bytes_max {
            return Err(SendRefused::TooLarge);
        }
        // In a frame, each message is preceded by a one-byte tag and its length.
        let frame_bytes = 1 + prost::length_delimiter_len(message_bytes) + message_bytes;
        let waker = {
            let mut state = self.state.lock();
            if !state.open {
                return Err(SendRefused::Disconnected);
            }
            let full = state.messages.len() >= self.messages_max || state.bytes + frame_bytes > self.bytes_max;
            if full && !state.messages.is_empty() {
                return Err(SendRefused::QueueFull);
            }
            state.bytes += frame_bytes;
            state.messages.push_back(Waiting { message, frame_bytes });
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Waits until the queue is not empty. Only one task may wait at a time.
    pub(super) async fn wait_for_message(&self) {
        poll_fn(|cx| {
            let mut state = self.state.lock();
            if state.messages.is_empty() { state.sleep(cx) } else { Poll::Ready(()) }
        })
        .await;
    }

    /// Removes and returns as many queued messages as fit in one frame.
    pub(super) fn take_batch(&self) -> Option<Batch> {
        let mut state = self.state.lock();
        if state.messages.is_empty() {
            return None;
        }
        state.batches_taken += 1;
        Some(state.take(self.batch_bytes_max))
    }

    /// Drops all queued messages and returns their number. New messages are rejected until `open` is called.
    pub(super) fn close(&self) -> usize {
        let mut state = self.state.lock();
        state.open = false;
        state.bytes = 0;
        let dropped = std::mem::take(&mut state.messages);
        // Free the messages outside the lock, so that senders are not blocked.
        drop(state);
        dropped.len()
    }

    pub(super) fn open(&self) {
        self.state.lock().open = true;
    }

    pub(super) fn progress(&self) -> Progress {
        let state = self.state.lock();
        Progress { batches_taken: state.batches_taken, messages: state.messages.len(), bytes: state.bytes }
    }
}

impl State {
    fn sleep(&mut self, cx: &Context<'_>) -> Poll<()> {
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            self.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    fn take(&mut self, batch_bytes_max: usize) -> Batch {
        if self.bytes <= batch_bytes_max {
            return Batch { messages: std::mem::take(&mut self.messages), bytes: std::mem::take(&mut self.bytes) };
        }
        let (mut count, mut bytes) = (0, 0);
        for waiting in &self.messages {
            if count > 0 && bytes + waiting.frame_bytes > batch_bytes_max {
                break;
            }
            count += 1;
            bytes += waiting.frame_bytes;
        }
        self.bytes -= bytes;
        Batch { messages: self.messages.drain(..count).collect(), bytes }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn queue(messages_max: usize, queue_bytes_max: usize, batch_bytes_max: usize) -> Queue {
        Queue::new(&GrpcOptions {
            queue_messages_max: messages_max,
            queue_bytes_max,
            batch_bytes_max,
            message_bytes_max: 1000,
            ..GrpcOptions::default()
        })
    }

    /// A message that takes 103 bytes encoded (99 of payload, 2 of tag and length, 2 of region id), and 105 in a frame.
    fn message() -> RaftMessage {
        RaftMessage { region_id: 1, message: vec![0; 99].into(), ..RaftMessage::default() }
    }

    fn next(queue: &Queue) -> (usize, usize) {
        queue.take_batch().map(|batch| (batch.messages.len(), batch.bytes)).expect("messages wait")
    }

    #[test]
    fn full_queue_rejects_by_count_and_by_bytes() {
        let by_count = queue(2, 10_000, 10_000);
        let by_bytes = queue(1000, 210, 10_000);
        for full in [by_count, by_bytes] {
            assert_eq!(full.push(message()), Ok(()));
            assert_eq!(full.push(message()), Ok(()));
            for _ in 0..10 {
                assert_eq!(full.push(message()), Err(SendRefused::QueueFull));
            }
            assert_eq!(full.progress(), Progress { batches_taken: 0, messages: 2, bytes: 210 });
            assert_eq!(next(&full), (2, 210));
            assert_eq!(full.push(message()), Ok(()));
        }
    }

    #[test]
    fn empty_queue_accepts_any_message_within_the_message_size_limit() {
        let queue = queue(10, 50, 50);
        assert_eq!(queue.push(message()), Ok(()), "larger than the queue's bound, but alone");
        assert_eq!(queue.push(message()), Err(SendRefused::QueueFull));
        assert_eq!(next(&queue), (1, 105), "larger than a batch, but alone");
        let huge = RaftMessage { message: vec![0; 1000].into(), ..RaftMessage::default() };
        assert_eq!(queue.push(huge), Err(SendRefused::TooLarge));
    }

    #[test]
    fn batches_are_split_by_size_and_lose_nothing() {
        let queue = queue(100, 100_000, 420);
        for _ in 0..10 {
            queue.push(message()).unwrap();
        }
        let batches: Vec<_> = (0..3).map(|_| next(&queue)).collect();
        assert_eq!(batches, [(4, 420), (4, 420), (2, 210)]);
        assert!(queue.take_batch().is_none());
        assert_eq!(queue.progress(), Progress { batches_taken: 3, messages: 0, bytes: 0 });
    }

    #[test]
    fn only_the_first_message_wakes_the_waiting_task() {
        let queue = queue(100, 100_000, 100_000);
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let mut waiting = pin!(queue.wait_for_message());
        assert!(waiting.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        for _ in 0..10 {
            queue.push(message()).unwrap();
        }
        assert_eq!(wakes.0.load(Ordering::SeqCst), 1);
        assert!(waiting.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
        assert_eq!(next(&queue).0, 10);
    }

    #[test]
    fn closed_queue_is_empty_and_rejects_messages() {
        let queue = queue(100, 100_000, 100_000);
        queue.push(message()).unwrap();
        assert_eq!(queue.close(), 1);
        assert!(queue.take_batch().is_none());
        assert_eq!(queue.push(message()), Err(SendRefused::Disconnected));
        queue.open();
        assert_eq!(queue.push(message()), Ok(()));
    }
}
