//! The time that a request spends waiting, by stage. The times are task-local, so the executor passes no extra
//! arguments. Outside a request, nothing is recorded. A future that is ready immediately does not read the clock.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use nokv_raftstore::WriteTimes;
use tokio::time::Instant;

tokio::task_local! {
    static CURRENT: Cell<Stages>;
}

/// The waits of one request. They do not overlap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stages {
    pub(crate) latch: Duration,
    /// The wait for a read index or for replication, excluding the time in `disk` and `apply`.
    pub(crate) quorum: Duration,
    pub(crate) disk: Duration,
    pub(crate) apply: Duration,
    /// A write of this request was applied.
    pub(crate) has_written: bool,
}

/// Runs a request and records its waits. The waits can still be read while the request's future is being dropped.
pub(crate) fn measured<F: Future>(request: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(Cell::default(), request)
}

/// The waits of the current request so far.
pub(crate) fn current() -> Stages {
    CURRENT.try_with(Cell::get).unwrap_or_default()
}

fn update(change: impl FnOnce(&mut Stages)) {
    // A background task is not a request, and records nothing.
    let _ = CURRENT.try_with(|current| {
        let mut stages = current.get();
        change(&mut stages);
        current.set(stages);
    });
}

/// Counts the wait for `latches`.
pub(crate) fn latch<F: Future + Unpin>(latches: F) -> Timed<F> {
    Timed { future: latches, stage: |stages| &mut stages.latch, since: None }
}

/// Counts the wait for a read index or for replication.
pub(crate) fn quorum<F: Future + Unpin>(answer: F) -> Timed<F> {
    Timed { future: answer, stage: |stages| &mut stages.quorum, since: None }
}

/// Moves this store's own disk and apply times from the quorum stage to their own stages.
pub(crate) fn written(WriteTimes { disk, apply }: WriteTimes) {
    update(|stages| {
        stages.quorum = stages.quorum.saturating_sub(disk + apply);
        stages.disk += disk;
        stages.apply += apply;
        stages.has_written = true;
    });
}

/// A future that adds its waiting time to a stage when it is dropped, whether or not it has completed.
pub(crate) struct Timed<F> {
    future: F,
    stage: fn(&mut Stages) -> &mut Duration,
    since: Option<Instant>,
}

impl<F: Future + Unpin> Future for Timed<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let polled = Pin::new(&mut self.future).poll(cx);
        if polled.is_pending() {
            self.since.get_or_insert_with(Instant::now);
        }
        polled
    }
}

impl<F> Drop for Timed<F> {
    fn drop(&mut self) {
        if let Some(since) = self.since {
            update(|stages| *(self.stage)(stages) += since.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::sleep;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn requests_in_one_task_keep_their_own_waits() {
        let request = |scale: u32| {
            measured(async move {
                latch(pin!(sleep(scale * MS))).await;
                sleep(1_000 * MS).await;
                quorum(pin!(sleep(scale * 10 * MS))).await;
                written(WriteTimes { disk: scale * 3 * MS, apply: scale * 2 * MS });
                current()
            })
        };
        let expected = |scale: u32| {
            let [latch, quorum, disk, apply] = [1, 5, 3, 2].map(|ms| ms * scale * MS);
            Stages { latch, quorum, disk, apply, has_written: true }
        };
        assert_eq!(tokio::join!(request(1), request(7)), (expected(1), expected(7)));
        assert_eq!(current(), Stages::default());
    }
}
