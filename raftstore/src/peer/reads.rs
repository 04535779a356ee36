//! The pending ReadIndex reads of one region. A read first waits for a ReadIndex request to be sent, then for a quorum
//! to confirm that request, and finally for the read index to be applied.

use std::collections::VecDeque;

use nokv_engine::failpoint::{self, REUSE_READ_CONTEXT};

use crate::request::ReadRequest;
use crate::{MonotonicTime, RegionError};

/// A leader's pending reads.
///
/// Invariants: every ReadIndex request has a unique sequence number, because raft-rs could otherwise match a delayed
/// response to the wrong request. A read completes only after its read index is applied.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Reads for which no ReadIndex request has been sent yet.
    new: Vec<ReadRequest>,
    /// Whether a ReadIndex request is needed to renew the lease, even without reads.
    renew: bool,
    /// The ReadIndex requests in flight, oldest first.
    in_flight: VecDeque<ReadIndexRequest>,
    /// Confirmed reads whose read index is not applied yet.
    confirmed: VecDeque<Confirmed>,
    /// The sequence number of the last ReadIndex request.
    last_sequence: u64,
}

#[derive(Debug)]
struct ReadIndexRequest {
    sequence: u64,
    at: MonotonicTime,
    requests: Vec<ReadRequest>,
}

#[derive(Debug)]
struct Confirmed {
    index: u64,
    term: u64,
    requests: Vec<ReadRequest>,
}

impl Reads {
    /// Queues a read for the next ReadIndex request.
    pub(super) fn add(&mut self, request: ReadRequest) {
        self.new.push(request);
    }

    /// Sets whether to send a ReadIndex request even without reads, to renew the lease.
    pub(super) fn set_renew(&mut self, renew: bool) {
        self.renew = renew;
    }

    /// Whether a ReadIndex request needs to be sent.
    pub(super) fn needs_read_index(&self) -> bool {
        !self.new.is_empty() || self.renew
    }

    /// Assigns all queued reads to a new ReadIndex request, and returns its sequence number.
    pub(super) fn start_request(&mut self, now: MonotonicTime) -> u64 {
        self.renew = false;
        self.last_sequence += u64::from(!failpoint::is_on(REUSE_READ_CONTEXT));
        let (sequence, requests) = (self.last_sequence, std::mem::take(&mut self.new));
        self.in_flight.push_back(ReadIndexRequest { sequence, at: now, requests });
        sequence
    }

    /// The number of ReadIndex requests so far.
    pub(super) fn last_sequence(&self) -> u64 {
        self.last_sequence
    }

    /// Records that a quorum confirmed a ReadIndex request in `term`. Its reads now wait for `index` to be applied.
    /// Returns the time at which the request was sent, or `None` if it is no longer in flight.
    pub(super) fn confirm(&mut self, is_match: impl Fn(u64) -> bool, index: u64, term: u64) -> Option<MonotonicTime> {
        let position = self.in_flight.iter().position(|in_flight| is_match(in_flight.sequence))?;
        let ReadIndexRequest { at, requests, .. } = self.in_flight.remove(position)?;
        self.confirmed.push_back(Confirmed { index, term, requests });
        Some(at)
    }

    /// Completes the reads whose read index is applied.
    pub(super) fn release(&mut self, applied_index: u64) {
        while let Some(ready) = self.confirmed.pop_front_if(|front| front.index <= applied_index) {
            for request in ready.requests {
                let _ = request.done.send(Ok(ready.term));
            }
        }
    }

    /// Queues again the reads whose ReadIndex request got no response within `timeout`.
    pub(super) fn retry_timed_out(&mut self, now: MonotonicTime, timeout: std::time::Duration) {
        while let Some(lost) = self.in_flight.pop_front_if(|front| now.since(front.at) > timeout) {
            self.new.extend(lost.requests);
        }
    }

    /// Removes and returns the queued reads that are past their deadline. Reads in flight are not affected.
    pub(super) fn take_expired(&mut self, now: MonotonicTime) -> impl Iterator<Item = ReadRequest> {
        self.new.extract_if(.., move |request| request.deadline <= now)
    }

    /// Fails all unconfirmed reads, because this peer is no longer the leader.
    pub(super) fn refuse(&mut self, not_leader: &RegionError) {
        let in_flight = std::mem::take(&mut self.in_flight).into_iter().flat_map(|in_flight| in_flight.requests);
        for request in std::mem::take(&mut self.new).into_iter().chain(in_flight) {
            let _ = request.done.send(Err(not_leader.clone()));
        }
        self.renew = false;
    }

    /// Whether no read or lease renewal is pending.
    pub(super) fn is_empty(&self) -> bool {
        !self.needs_read_index() && self.in_flight.is_empty() && self.confirmed.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_channel::oneshot::{Receiver, channel};
    use nokv_transport::RegionId;

    use super::*;

    const TIMEOUT: Duration = Duration::from_nanos(100);

    fn add(reads: &mut Reads) -> Receiver<Result<u64, RegionError>> {
        let (done, result) = channel();
        reads.add(ReadRequest { region_id: RegionId(1), deadline: MonotonicTime(500), done });
        result
    }

    #[test]
    fn read_waits_for_its_own_read_index_request_and_for_apply() {
        let mut reads = Reads::default();
        let mut first = add(&mut reads);
        let sequence = reads.start_request(MonotonicTime(10));
        let mut second = add(&mut reads);
        assert_ne!(reads.start_request(MonotonicTime(20)), sequence);
        assert_eq!(reads.confirm(|number| number == sequence, 7, 6), Some(MonotonicTime(10)));
        assert_eq!(reads.confirm(|number| number == sequence, 7, 6), None, "it is answered once");
        reads.release(6);
        assert_eq!(first.try_recv(), Ok(None));
        reads.release(7);
        assert_eq!((first.try_recv(), second.try_recv()), (Ok(Some(Ok(6))), Ok(None)));
    }

    #[test]
    fn lost_read_index_request_is_retried_with_a_new_number_until_the_deadline() {
        let mut reads = Reads::default();
        let _result = add(&mut reads);
        let lost = reads.start_request(MonotonicTime(10));
        reads.retry_timed_out(MonotonicTime(110), TIMEOUT);
        assert!(!reads.needs_read_index(), "there is time left");
        reads.retry_timed_out(MonotonicTime(111), TIMEOUT);
        assert!(reads.needs_read_index() && reads.take_expired(MonotonicTime(499)).next().is_none());
        assert_ne!(reads.start_request(MonotonicTime(111)), lost);
        reads.retry_timed_out(MonotonicTime(500), TIMEOUT);
        assert_eq!(reads.take_expired(MonotonicTime(500)).count(), 1);
        assert!(reads.is_empty());
    }
}
