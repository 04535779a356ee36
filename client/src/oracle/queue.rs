//! Batching of timestamp requests. Callers that arrive while a request is in flight share the next request.
//!
//! ```text
//! callers ──▶ queue ──▶ worker: drains the queue ────▶ one request ──▶ distributes the range in order
//!                          ▲───────────────────────────────────────────────┘ (next batch)
//! ```

use std::future::Future;

use nokv_percolator::Timestamp;
use tokio::sync::{mpsc, oneshot};

use crate::oracle::OracleError;
use crate::per_runtime::PerRuntime;

/// Maximum number of timestamps per request.
const BATCH_MAX: u32 = 10_000;
/// The maximum number of waiting callers. Further callers are rejected.
const WAITERS_MAX: usize = 10_000;

/// Transport of requests to the oracle.
pub(crate) trait OracleTransport: Clone + Send + 'static {
    /// Allocates `count` consecutive timestamps and returns the first. Implementations must apply their own timeout.
    fn reserve(&mut self, count: u32) -> impl Future<Output = Result<Timestamp, OracleError>> + Send;

    /// True if the last response came from a standby. Its timestamp applies to the whole batch and may repeat.
    fn has_repeated(&self) -> bool {
        false
    }
}

/// The queue of callers that wait for timestamps from one oracle.
#[derive(Debug)]
pub(crate) struct OracleQueue<W> {
    transport: W,
    /// The worker's queue. Each runtime starts its own worker on first use.
    queue: PerRuntime<Option<mpsc::Sender<Waiter>>>,
}

#[derive(Debug)]
struct Waiter {
    count: u32,
    answer: oneshot::Sender<Result<Timestamp, OracleError>>,
}

impl<W: OracleTransport> OracleQueue<W> {
    pub(crate) fn new(transport: W) -> Self {
        OracleQueue { transport, queue: PerRuntime::default() }
    }

    /// Returns the transport. Changes must be made before the first timestamp is allocated.
    pub(crate) fn transport_mut(&mut self) -> &mut W {
        &mut self.transport
    }

    pub(crate) async fn timestamps(&self, count: u32) -> Result<Timestamp, OracleError> {
        if count == 0 || count > BATCH_MAX {
            return Err(OracleError::Protocol(format!(
                "cannot allocate {count} timestamps at once; the range is 1 to {BATCH_MAX}"
            )));
        }
        let (answer, answered) = oneshot::channel();
        let full = |_| OracleError::Unavailable("too many callers are waiting".to_owned());
        self.queue().try_send(Waiter { count, answer }).map_err(full)?;
        answered.await.map_err(|_| OracleError::Unavailable("the runtime has shut down".to_owned()))?
    }

    fn queue(&self) -> mpsc::Sender<Waiter> {
        let mut queue = self.queue.lock();
        match queue.as_ref() {
            // The queue is closed if the worker has ended. A new worker is then started.
            Some(queue) if !queue.is_closed() => queue.clone(),
            _ => {
                let (sender, receiver) = mpsc::channel(WAITERS_MAX);
                tokio::spawn(Worker { transport: self.transport.clone(), last: Timestamp::ZERO }.run(receiver));
                queue.insert(sender).clone()
            }
        }
    }
}

/// The task that sends a runtime's requests to the oracle.
struct Worker<W> {
    transport: W,
    /// The largest timestamp received so far. The next timestamp must be greater.
    last: Timestamp,
}

impl<W: OracleTransport> Worker<W> {
    async fn run(mut self, mut queue: mpsc::Receiver<Waiter>) {
        let mut held = None;
        let mut waiters = Vec::new();
        loop {
            let first = match held.take() {
                Some(waiter) => waiter,
                None => match queue.recv().await {
                    Some(waiter) => waiter,
                    None => return,
                },
            };
            let mut count = first.count;
            waiters.push(first);
            while let Ok(waiter) = queue.try_recv() {
                if waiter.answer.is_closed() {
                    continue;
                }
                if count + waiter.count > BATCH_MAX {
                    held = Some(waiter);
                    break;
                }
                count += waiter.count;
                waiters.push(waiter);
            }
            let answer = self.transport.reserve(count).await;
            let is_repeated = self.transport.has_repeated();
            let answer = answer.and_then(|first| match is_repeated {
                true if first == self.last => Ok(first),
                true => self.check(first, 1),
                false => self.check(first, count),
            });
            distribute(&mut waiters, answer, is_repeated);
        }
    }

    fn check(&mut self, first: Timestamp, count: u32) -> Result<Timestamp, OracleError> {
        let Some(next) = first.0.checked_add(u64::from(count)).filter(|_| first > self.last) else {
            return Err(OracleError::Protocol(format!("timestamps went backwards, from {} to {first}", self.last)));
        };
        self.last = Timestamp(next - 1);
        Ok(first)
    }
}

fn distribute(waiters: &mut Vec<Waiter>, answer: Result<Timestamp, OracleError>, is_repeated: bool) {
    let mut next = answer;
    for waiter in waiters.drain(..) {
        let mine = next.clone();
        if !is_repeated {
            next = next.map(|first| Timestamp(first.0 + u64::from(waiter.count)));
        }
        // If the caller was cancelled, its timestamps are never used, which is harmless.
        let _ = waiter.answer.send(mine);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[derive(Clone)]
    struct Constant;

    impl OracleTransport for Constant {
        async fn reserve(&mut self, _: u32) -> Result<Timestamp, OracleError> {
            Ok(Timestamp(7))
        }
    }

    #[test]
    fn an_idle_runtime_does_not_hold_up_the_timestamps_of_another_runtime() {
        let new = || tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let (queue, runtimes) = (OracleQueue::new(Constant), [new(), new()]);
        for runtime in &runtimes {
            let first =
                runtime.block_on(async { tokio::time::timeout(Duration::from_secs(1), queue.timestamps(1)).await });
            assert_eq!(first.unwrap().unwrap(), Timestamp(7));
        }
    }
}
