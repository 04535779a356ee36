//! A write wants to be replicated. Proposals that wait together become as few log entries as their size allows, and
//! wait no longer than until the entries before them are committed.
//! Each is refused if the term or the epoch of the view that it was made from has moved.

use nokv_engine::fail_point;

use super::Peer;
use crate::apply::InFlight;
use crate::digests::proposed_entry;
use crate::entry::{WRITE_HEADER_BYTES, begins_instructed_write, feature_of};
use crate::marks::Instruction;
use crate::request::{Proposal, Waiter};
use crate::store::Deferral;
use crate::{MonotonicTime, RegionError, RegionExt};

/// By so much a write with an instruction may exceed the limit of an entry. A restore or a standby must be able to
/// repeat the largest write of a client: with the two bounds of its range, and with a longer key in both its records.
const INSTRUCTION_ROOM_BYTES: usize = 512 << 10;

impl Peer {
    /// Takes a proposal in, or returns an error to its waiter at once.
    pub fn propose(&mut self, proposal: Proposal, waiter: Waiter) {
        match self.check(&proposal) {
            Ok(()) => match proposed_entry(&proposal.batch) {
                Some(data) => self.propose_digest(data.to_vec(), waiter),
                None => self.proposals.add(proposal, waiter),
            },
            Err(error) => waiter.notify(Err(error)),
        }
    }

    /// An entry of the consistency check is never batched, and followers learn of its commit at once.
    fn propose_digest(&mut self, data: Vec<u8>, waiter: Waiter) {
        self.observe();
        match self.append(data) {
            Ok(()) => {
                let index = self.note_proposed(vec![waiter]);
                self.broadcast_commits_until(index);
            }
            Err(error) => waiter.notify(Err(error)),
        }
    }

    fn check(&self, proposal: &Proposal) -> Result<(), RegionError> {
        if !self.leads() {
            return Err(self.not_leader());
        }
        self.check_not_merging()?;
        if proposal.term != self.term() {
            return Err(RegionError::TermMoved);
        }
        if proposal.epoch.version != self.region.epoch().version {
            return Err(self.epoch_not_match());
        }
        let bytes = proposal.batch.encoded_bytes() + WRITE_HEADER_BYTES;
        let room = || Instruction::of(proposal.batch.as_slice()).map_or(0, |_| INSTRUCTION_ROOM_BYTES);
        if bytes > self.config.entry_bytes_max && bytes - self.config.entry_bytes_max > room() {
            return Err(RegionError::RaftEntryTooLarge {
                region: self.region_id(),
                entry_bytes: bytes as u64,
                entry_bytes_max: self.config.entry_bytes_max as u64,
            });
        }
        Ok(())
    }

    /// Whether the pipeline is full: as many entries are under way as may be at a time. What arrives meanwhile becomes
    /// one entry: to commit many small ones costs every replica a write, a sync and a message each.
    fn is_pipeline_full(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        self.leads() && log.last_index() - log.committed >= self.round_trip.entries_max(&self.config)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Whether this peer leads, and waits for the commit of the entry at `index`.
    pub(crate) fn awaits(&self, index: u64) -> bool {
        self.leads() && self.raw.raft.raft_log.committed < index
    }

    /// The last entry in flight, if it needs a follower and the round trip is short enough for other writes to wait.
    pub(crate) fn short_flight(&self) -> Option<u64> {
        let is_short = self.round_trip.is_short() && self.other_voters().next().is_some();
        Some(self.last_index()).filter(|last| is_short && self.awaits(*last))
    }

    /// Whether proposals wait that need not wait any longer.
    pub(super) fn has_due_proposals(&self) -> bool {
        self.proposals.is_due(self.config.entry_bytes_target, || !self.is_pipeline_full())
    }

    /// Publishes whether the pipeline is full; as long as it is, the loop is not woken for proposals.
    pub(super) fn publish_pipeline_full(&self) {
        self.delegate.set_pipeline_full(self.is_pipeline_full());
    }

    /// Hands the waiting proposals to raft, as entries of about the target size. `observe` has run: if this peer lost
    /// its leadership since they were taken in, they are gone, so that raft never forwards one.
    pub(super) fn flush_proposals(&mut self, now: MonotonicTime, deferral: &mut Deferral) {
        if !self.has_due_proposals() {
            return;
        }
        let before = self.raw.raft.raft_log.last_index();
        while let Some((data, waiters)) = self.proposals.next_entry(self.config.entry_bytes_target) {
            self.propose_entry(data, waiters);
        }
        let last = self.raw.raft.raft_log.last_index();
        // All may have been refused. An older entry must not count as sent now.
        if last > before {
            deferral.note_proposed(&self.config);
            self.lease.appended(last, now);
            self.round_trip.appended(last, now);
        }
    }

    fn propose_entry(&mut self, data: Vec<u8>, waiters: Vec<Waiter>) {
        let last_before = self.raw.raft.raft_log.last_index();
        if self.may_be_marked() {
            waiters.iter().flat_map(|waiter| &waiter.pipelined).for_each(|write| write.is_in_doubt());
        }
        let is_instructed = begins_instructed_write(&data);
        match self.append(data) {
            Ok(()) => {
                let last = self.raw.raft.raft_log.last_index();
                assert_eq!(last, last_before + 1, "a leader appends what it accepts");
                if is_instructed {
                    self.proposals.instructed_index = last;
                }
                fail_point!(ANSWER_BEFORE_COMMIT, return waiters.into_iter().for_each(|waiter| waiter.notify(Ok(()))));
                self.note_proposed(waiters);
            }
            Err(error) => waiters.into_iter().for_each(|waiter| waiter.notify(Err(error.clone()))),
        }
    }

    /// Whether the region may have marks that refuse the next entry when it is applied. For a write that was decided on
    /// a view: the entries of earlier terms were applied by then.
    fn may_be_marked(&self) -> bool {
        self.proposals.instructed_index > self.apply.index()
            || self.marks.has_seen_restore() && !self.marks.get(self.region_id()).restoring.is_empty()
            || self.marks.standby(self.region_id()).is_some_and(|mark| !mark.is_open())
    }

    /// Proposes an entry, unless a replica may run a release that would stop at it. Every entry is proposed here.
    pub(super) fn append(&mut self, data: Vec<u8>) -> Result<(), RegionError> {
        let feature = data.first().copied().and_then(feature_of).expect("every kind of entry has a feature");
        // The error is temporary: this store may not have learned of a finished upgrade yet.
        self.cluster_version
            .require(feature)
            .map_err(|disabled| RegionError::ServerIsBusy { reason: disabled.to_string(), backoff_ms: 1_000 })?;
        self.raw.propose(Vec::new(), data).map_err(|_| self.why_dropped())
    }

    /// Notes that the last entry of the log was proposed by this leader, for those who wait. Returns its index.
    pub(super) fn note_proposed(&mut self, waiters: Vec<Waiter>) -> u64 {
        let (index, term) = (self.raw.raft.raft_log.last_index(), self.term());
        self.proposals.appended(InFlight { index, term, waiters });
        index
    }

    /// raft-rs drops proposals without saying why; these are its reasons.
    pub(super) fn why_dropped(&self) -> RegionError {
        if !self.leads() {
            return self.not_leader();
        }
        if self.raw.raft.lead_transferee.is_some() {
            // The transferee would name this peer in turn, and TiKV's clients follow a hint without a pause.
            return RegionError::NotLeader { region: self.region_id(), leader: None };
        }
        let reason = format!("region {} has too many uncommitted bytes", self.region.id);
        RegionError::ServerIsBusy { reason, backoff_ms: 100 }
    }
}
