//! ReadIndex (Ongaro's thesis, §6.4) serves reads when the leader has no valid lease. The leader confirms its
//! leadership with a quorum, and the read proceeds when the commit index of that time is applied locally. A confirmed
//! ReadIndex request also renews the lease.

use raft::ReadState;

use super::Peer;
use crate::request::ReadRequest;
use crate::{MonotonicTime, RegionError};

impl Peer {
    /// Queues a read, or rejects it immediately if this peer is not the leader or the region is being merged.
    pub fn read(&mut self, request: ReadRequest) {
        let refused = if self.leads() { self.check_not_merging().err() } else { Some(self.not_leader()) };
        match refused {
            None => self.reads.add(request),
            Some(error) => {
                let _ = request.done.send(Err(error));
            }
        }
    }

    /// Requests a lease renewal with the next ready batch.
    pub fn renew_lease(&mut self) {
        let leads = self.leads();
        self.reads.set_renew(leads);
    }

    /// Sends one ReadIndex request for all queued reads. The reads stay queued until this leader has applied an entry
    /// of its own term.
    pub(super) fn request_read_index(&mut self, now: MonotonicTime) {
        if self.reads.needs_read_index() && self.leads() && self.caught_up_with_term() {
            let sequence = self.reads.start_request(now);
            self.raw.read_index(context(self.me.id, self.term(), sequence));
        }
    }

    /// Handles confirmed ReadIndex requests. Each one renews the lease from the time it was sent, and its reads then
    /// wait only for the read index to be applied.
    pub(super) fn confirm_reads(&mut self, states: Vec<ReadState>) {
        let (me, term) = (self.me.id, self.term());
        for state in states {
            let is_match = |sequence| context(me, term, sequence) == state.request_ctx;
            if let Some(sent_at) = self.reads.confirm(is_match, state.index, term) {
                self.lease.renew(sent_at, self.config.lease());
            }
        }
        self.reads.release(self.apply.index());
    }

    /// Retries the ReadIndex requests that got no response for a lease duration, and fails the reads that are past
    /// their deadline.
    pub(super) fn tick_reads(&mut self, now: MonotonicTime) {
        self.reads.retry_timed_out(now, self.config.lease());
        for late in self.reads.take_expired(now) {
            let reason = format!("region {} received no response from a quorum", self.region.id);
            let _ = late.done.send(Err(RegionError::ServerIsBusy { reason, backoff_ms: 100 }));
        }
    }
}

/// Builds the context of a ReadIndex request from the peer id, the term and a sequence number. A context is never
/// reused.
fn context(peer: u64, term: u64, sequence: u64) -> Vec<u8> {
    [peer, term, sequence].iter().flat_map(|part| part.to_le_bytes()).collect()
}
