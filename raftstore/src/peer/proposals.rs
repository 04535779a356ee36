//! A leader's pending proposals: the writes that are queued for a log entry, and the entries that are not committed
//! yet. Their waiters are notified after apply, or by this peer when it loses its leadership.

use std::collections::VecDeque;

use crate::RegionError;
use crate::apply::InFlight;
use crate::entry::{begin_instructed_write, begin_write};
use crate::marks::Instruction;
use crate::request::{Proposal, Waiter};

/// A leader's proposals.
///
/// Invariants: `waiting_bytes` is the total size of the batches in `waiting`. `in_flight` is ordered by term and index,
/// and contains only entries that have not been passed to the applier.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// The writes that are not in the log yet.
    waiting: VecDeque<(Proposal, Waiter)>,
    waiting_bytes: usize,
    in_flight: VecDeque<InFlight>,
    /// The index of the last entry with an [`Instruction`] that this peer has proposed.
    pub(super) instructed_index: u64,
    /// The term and index of the last `CompactLog` entry that this peer has proposed.
    pub(super) compaction: (u64, u64),
}

impl Proposals {
    /// Queues a validated write for the next log entry.
    pub(super) fn add(&mut self, proposal: Proposal, waiter: Waiter) {
        self.waiting_bytes += proposal.batch.encoded_bytes();
        self.waiting.push_back((proposal, waiter));
    }

    /// Whether an entry should be proposed now: the queued writes reach `bytes_target`, or the pipeline is not full.
    pub(super) fn is_due(&self, bytes_target: usize, has_room: impl FnOnce() -> bool) -> bool {
        !self.waiting.is_empty() && (self.waiting_bytes >= bytes_target || has_room())
    }

    /// Builds the next entry and returns its data and waiters. The entry takes writes from the front of the queue while
    /// they have the same epoch and fit in `bytes_target`. A write with an [`Instruction`] gets its own entry. A
    /// pipelined write is rejected if a write that it depends on has failed.
    pub(super) fn next_entry(&mut self, bytes_target: usize) -> Option<(Vec<u8>, Vec<Waiter>)> {
        let is_instructed = |proposal: &Proposal| Instruction::of(proposal.batch.as_slice()).is_some();
        while let Some((proposal, waiter)) = self.waiting.pop_front_if(|(_, waiter)| !waiter.may_append()) {
            self.waiting_bytes -= proposal.batch.encoded_bytes();
            waiter.notify(Err(RegionError::earlier_write_failed()));
        }
        let (first, _) = self.waiting.front()?;
        let (epoch, is_alone) = (first.epoch, is_instructed(first));
        let (mut data, mut waiters) = (Vec::new(), Vec::new());
        let begin = if is_alone { begin_instructed_write } else { begin_write };
        begin(&mut data, epoch);
        while let Some((next, waiter)) = self.waiting.front() {
            let bytes = next.batch.encoded_bytes();
            let is_full = is_alone || data.len() + bytes > bytes_target;
            if !waiters.is_empty() && (is_full || next.epoch != epoch || is_instructed(next) || !waiter.may_append()) {
                break;
            }
            let Some((proposal, waiter)) = self.waiting.pop_front() else { break };
            self.waiting_bytes -= bytes;
            data.extend_from_slice(proposal.batch.as_slice());
            waiters.push(waiter);
        }
        assert!(!self.waiting.is_empty() || self.waiting_bytes == 0, "what does not wait has no size");
        Some((data, waiters))
    }

    /// Records an entry that this leader has appended to its log.
    pub(super) fn appended(&mut self, entry: InFlight) {
        let follows = self.in_flight.back().is_none_or(|last| (last.term, last.index) < (entry.term, entry.index));
        assert!(follows, "a leader proposes at rising indexes");
        self.in_flight.push_back(entry);
    }

    /// Removes and returns the in-flight entries up to `index`. The applier notifies their waiters.
    pub(super) fn take_committed(&mut self, index: u64) -> Vec<InFlight> {
        std::iter::from_fn(|| self.in_flight.pop_front_if(|front| front.index <= index)).collect()
    }

    /// Fails all waiters, because this peer is no longer the leader. A write that is already in the log gets
    /// `StaleCommand`, because the next leader may or may not commit it.
    pub(super) fn abandon(&mut self, not_leader: &RegionError) {
        let proposed = std::mem::take(&mut self.in_flight).into_iter().flat_map(|entry| entry.waiters);
        proposed.for_each(|waiter| waiter.notify(Err(RegionError::StaleCommand)));
        self.waiting_bytes = 0;
        for (_, waiter) in std::mem::take(&mut self.waiting) {
            waiter.notify(Err(not_leader.clone()));
        }
    }

    /// Whether no proposal is queued or in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use futures_channel::oneshot::Receiver;
    use nokv_engine::{Cf, WriteBatch};
    use nokv_proto::metapb::RegionEpoch;
    use nokv_transport::RegionId;

    use super::*;

    type Outcome = Receiver<Result<(), RegionError>>;

    fn add(proposals: &mut Proposals, version: u64, value_bytes: usize) -> Outcome {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, b"k", &vec![0; value_bytes]);
        let epoch = RegionEpoch { version, conf_ver: 1 };
        let (waiter, outcome) = Waiter::new(Box::new(()));
        proposals.add(Proposal { region_id: RegionId(1), term: 6, epoch, batch, held: Box::new(()) }, waiter);
        outcome
    }

    #[test]
    fn writes_share_an_entry_up_to_its_size_and_under_one_epoch() {
        let mut proposals = Proposals::default();
        let writes = [(1, 100), (1, 100), (1, 900), (1, 10), (2, 10), (2, 10)];
        let _outcomes = writes.map(|(version, value_bytes)| add(&mut proposals, version, value_bytes));
        assert!(proposals.is_due(500, || false), "they are large enough");
        let entries = std::iter::from_fn(|| proposals.next_entry(500)).map(|(_, waiters)| waiters.len());
        assert_eq!(entries.collect::<Vec<_>>(), [2, 1, 1, 2]);
        assert!(!proposals.is_due(0, || true), "nothing is left");
    }

    #[test]
    fn leader_loss_fails_appended_writes_as_stale_and_queued_writes_as_not_leader() {
        let mut proposals = Proposals::default();
        let mut in_log = add(&mut proposals, 1, 10);
        let (_, waiters) = proposals.next_entry(500).unwrap();
        proposals.appended(InFlight { index: 7, term: 6, waiters });
        let mut waiting = add(&mut proposals, 1, 10);
        assert!(proposals.take_committed(6).is_empty());

        let not_leader = RegionError::NotLeader { region: RegionId(1), leader: None };
        proposals.abandon(&not_leader);
        assert!(proposals.is_empty());
        assert!(matches!(in_log.try_recv(), Ok(Some(Err(RegionError::StaleCommand)))));
        assert!(matches!(waiting.try_recv(), Ok(Some(Err(RegionError::NotLeader { .. })))));
    }
}
