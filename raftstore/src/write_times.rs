//! Where the time of a write goes between its proposal and its reply: to this store's disk, or to apply. The rest is
//! the wait for a quorum. A raft loop does nothing else while it writes its log, so every log write between a proposal
//! and its commit counts, also those of other regions.

use std::time::Duration;

use crate::MonotonicTime;

/// Parts of the time that a write took. Both are zero if it was not committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteTimes {
    /// Time for which its raft loop wrote the log, from the proposal to the commit.
    pub disk: Duration,
    /// Time from the commit until its proposer was notified.
    pub apply: Duration,
}

/// The log writes of one raft loop.
#[derive(Debug, Default)]
pub(crate) struct LogWrites {
    total: Duration,
    last: (MonotonicTime, MonotonicTime),
}

impl LogWrites {
    pub(crate) fn add(&mut self, started: MonotonicTime, ended: MonotonicTime) {
        self.total += ended.since(started);
        self.last = (started, ended);
    }

    /// The total at `then`, which is not before the end of the last write but one.
    fn total_at(&self, then: MonotonicTime) -> Duration {
        let (started, ended) = self.last;
        self.total.saturating_sub(ended.since(started.max(then)))
    }
}

/// Travels with the waiter of a write.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stopwatch {
    proposed: MonotonicTime,
    /// The loop's total of log writes at `proposed`.
    disk_before: Duration,
    /// The moment of the commit, and the log writes since `proposed`.
    committed: Option<(MonotonicTime, Duration)>,
}

impl Stopwatch {
    pub(crate) fn start(proposed: MonotonicTime) -> Self {
        Self { proposed, ..Self::default() }
    }

    /// The raft loop has taken the proposal from its mailbox.
    pub(crate) fn taken_in(&mut self, writes: &LogWrites) {
        self.disk_before = writes.total_at(self.proposed);
    }

    /// The raft loop hands the entry to apply.
    pub(crate) fn committed(&mut self, now: MonotonicTime, writes: &LogWrites) {
        self.committed = Some((now, writes.total.saturating_sub(self.disk_before)));
    }

    pub(crate) fn stop(self, now: MonotonicTime) -> WriteTimes {
        self.committed.map(|(at, disk)| WriteTimes { disk, apply: now.since(at) }).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(proposed: u64) -> (u128, u128) {
        let (mut writes, mut watch) = (LogWrites::default(), Stopwatch::start(MonotonicTime(proposed)));
        writes.add(MonotonicTime(0), MonotonicTime(50));
        writes.add(MonotonicTime(100), MonotonicTime(200));
        watch.taken_in(&writes);
        assert_eq!(watch.stop(MonotonicTime(900)), WriteTimes::default(), "it is not committed");
        writes.add(MonotonicTime(300), MonotonicTime(307));
        watch.committed(MonotonicTime(400), &writes);
        writes.add(MonotonicTime(400), MonotonicTime(410));
        let WriteTimes { disk, apply } = watch.stop(MonotonicTime(420));
        (disk.as_nanos(), apply.as_nanos())
    }

    #[test]
    fn only_log_writes_between_proposal_and_commit_count() {
        assert_eq!([70, 160, 250].map(times), [(107, 20), (47, 20), (7, 20)]);
    }
}
