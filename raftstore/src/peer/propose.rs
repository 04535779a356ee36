//! Proposes writes to Raft. Queued proposals are batched into as few log entries as the size limit allows, and wait at
//! most until the preceding entries are committed. A proposal is rejected if the term or the epoch has changed since
//! its read view was taken.

use nokv_engine::fail_point;

use super::Peer;
use crate::apply::InFlight;
use crate::digests::proposed_entry;
use crate::entry::{WRITE_HEADER_BYTES, begins_instructed_write, feature_of};
use crate::marks::Instruction;
use crate::request::{Proposal, Waiter};
use crate::store::Deferral;
use crate::{MonotonicTime, RegionError, RegionExt};

/// The number of bytes by which a write with an [`Instruction`] (a write of a restore or of standby replication) may
/// exceed the entry size limit. Such a write must be able to carry the largest write of a client, plus two range
/// boundaries and a longer key in both records of the written value.
const INSTRUCTION_ROOM_BYTES: usize = 512 << 10;

impl Peer {
    /// Queues a proposal, or fails its waiter immediately if the proposal is rejected.
    pub fn propose(&mut self, proposal: Proposal, waiter: Waiter) {
        match self.check(&proposal) {
            Ok(()) => match proposed_entry(&proposal.batch) {
                Some(data) => self.propose_digest(data.to_vec(), waiter),
                None => self.proposals.add(proposal, waiter),
            },
            Err(error) => waiter.notify(Err(error)),
        }
    }

    /// Proposes a consistency check entry. The entry is never batched, and its commit is broadcast immediately.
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

    /// Whether the number of uncommitted entries has reached its limit. Proposals that arrive while the pipeline is
    /// full are batched into one entry, because each entry costs every replica a write, a sync and a message.
    pub(super) fn is_pipeline_full(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        self.leads() && log.last_index() - log.committed >= self.round_trip.entries_max(&self.config)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Whether this peer is the leader and the entry at `index` is not committed yet.
    pub(crate) fn awaits(&self, index: u64) -> bool {
        self.leads() && self.raw.raft.raft_log.committed < index
    }

    /// The index of the uncommitted entry for which the raft loop may hold back later proposals (see
    /// `store/pacing.rs`). `None` unless this leader's last entry awaits a follower's acknowledgement and the
    /// round-trip time is short.
    pub(crate) fn paced_index(&self) -> Option<u64> {
        let is_short = self.round_trip.is_short() && self.other_voters().next().is_some();
        Some(self.last_index()).filter(|last| is_short && self.awaits(*last))
    }

    /// Whether there are queued proposals that should be proposed now.
    pub(super) fn has_due_proposals(&self) -> bool {
        self.proposals.is_due(self.config.entry_bytes_target, || !self.is_pipeline_full())
    }

    /// Passes the queued proposals to Raft, as entries of about the target size. Call `observe` first, which fails the
    /// queued proposals if this peer has lost its leadership. Otherwise, raft-rs would forward them to the new leader.
    pub(super) fn flush_proposals(&mut self, now: MonotonicTime, deferral: &mut Deferral) {
        if self.deferred.holds_proposals() || !self.has_due_proposals() {
            return;
        }
        let before = self.raw.raft.raft_log.last_index();
        while let Some((data, waiters)) = self.proposals.next_entry(self.config.entry_bytes_target) {
            self.propose_entry(data, waiters);
        }
        let last = self.raw.raft.raft_log.last_index();
        // If every proposal was rejected, `last` is an older entry, which must not be recorded as sent now.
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

    /// Whether the next entry may be rejected at apply time because a restore or a standby role has closed the region
    /// to writes. That is possible if the region has such a mark, or if an unapplied entry may set one. Entries of
    /// earlier terms need no check, because they are applied before a write can take its read view in this term.
    fn may_be_marked(&self) -> bool {
        self.proposals.instructed_index > self.apply.index()
            || self.marks.has_seen_restore() && !self.marks.get(self.region_id()).restoring.is_empty()
            || self.marks.standby(self.region_id()).is_some_and(|mark| !mark.is_open())
    }

    /// Proposes an entry, unless some replica may run an older release that cannot apply this kind of entry. Every
    /// entry of type `EntryNormal` is proposed through this function.
    pub(super) fn append(&mut self, data: Vec<u8>) -> Result<(), RegionError> {
        let feature = data.first().copied().and_then(feature_of).expect("every kind of entry has a feature");
        // Return a retryable error, because the upgrade may have finished without this store knowing yet.
        self.cluster_version
            .require(feature)
            .map_err(|disabled| RegionError::ServerIsBusy { reason: disabled.to_string(), backoff_ms: 1_000 })?;
        self.raw.propose(Vec::new(), data).map_err(|_| self.dropped_proposal_error())
    }

    /// Registers `waiters` for the last log entry, which this leader has just proposed. Returns the entry's index.
    pub(super) fn note_proposed(&mut self, waiters: Vec<Waiter>) -> u64 {
        let (index, term) = (self.raw.raft.raft_log.last_index(), self.term());
        self.proposals.appended(InFlight { index, term, waiters });
        index
    }

    /// Works out why raft-rs dropped a proposal, because its error gives no reason.
    pub(super) fn dropped_proposal_error(&self) -> RegionError {
        if !self.leads() {
            return self.not_leader();
        }
        if self.raw.raft.lead_transferee.is_some() {
            // Return no leader hint. Until the transfer ends, the transferee would redirect the client back to this
            // peer, and TiKV's clients follow hints without a backoff, so they would loop between the two peers.
            return RegionError::NotLeader { region: self.region_id(), leader: None };
        }
        let reason = format!("region {} has too many uncommitted bytes", self.region.id);
        RegionError::ServerIsBusy { reason, backoff_ms: 100 }
    }
}
