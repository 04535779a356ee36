//! A read that the lease does not cover: the leader asks the quorum whether it still leads (ReadIndex, Ongaro's thesis
//! §6.4), and the read goes on once everything committed by then is applied here. The same question renews the lease.

use raft::ReadState;

use super::Peer;
use crate::request::ReadRequest;
use crate::{MonotonicTime, RegionError};

impl Peer {
    /// Takes a read in, or answers at once where the leader is.
    pub fn read(&mut self, request: ReadRequest) {
        let refused = if self.leads() { self.check_not_merging().err() } else { Some(self.not_leader()) };
        match refused {
            None => self.reads.add(request),
            Some(error) => {
                let _ = request.done.send(Err(error));
            }
        }
    }

    /// Asks for the lease to be renewed with the next ready batch.
    pub fn renew_lease(&mut self) {
        let leads = self.leads();
        self.reads.set_renew(leads);
    }

    /// Asks the quorum on behalf of all reads that wait. Before this leadership's first entry is applied, they wait on.
    pub(super) fn ask_quorum(&mut self, now: MonotonicTime) {
        if self.reads.has_question() && self.leads() && self.caught_up_with_term() {
            let question = self.reads.ask(now);
            self.raw.read_index(context(self.me.id, self.term(), question));
        }
    }

    /// raft confirmed questions: the lease runs from when each was asked, and its reads wait for their index only.
    pub(super) fn confirm_reads(&mut self, states: Vec<ReadState>) {
        let (me, term) = (self.me.id, self.term());
        for state in states {
            let is_it = |question| context(me, term, question) == state.request_ctx;
            if let Some(asked_at) = self.reads.confirm(is_it, state.index, term) {
                self.lease.renew(asked_at, self.config.lease());
            }
        }
        self.reads.release(self.apply.index());
    }

    /// Asks again what got no answer for an election timeout, and gives up on what waited past its deadline.
    pub(super) fn tick_reads(&mut self, now: MonotonicTime) {
        self.reads.repeat_lost(now, self.config.lease());
        for late in self.reads.take_late(now) {
            let reason = format!("region {} received no response from a quorum", self.region.id);
            let _ = late.done.send(Err(RegionError::ServerIsBusy { reason, backoff_ms: 100 }));
        }
    }
}

/// Context of a question, unique by peer, term and number. It is never sent again.
fn context(peer: u64, term: u64, question: u64) -> Vec<u8> {
    [peer, term, question].iter().flat_map(|part| part.to_le_bytes()).collect()
}
