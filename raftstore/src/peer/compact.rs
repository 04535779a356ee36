//! A leader proposes to compact its region's log: when the log outgrows the region's bounds, and earlier if the region
//! is about to hibernate or the logs of a member's store are too large together.

use raft::Progress;

use super::Peer;
use crate::entry::compact_log;

impl Peer {
    /// Bytes that the log takes.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.raw.store().bytes()
    }

    /// Proposes to compact the log once all replicas hold more than the slack beyond its beginning, or once it has
    /// outgrown its bounds: then whoever has not got it gets a snapshot.
    pub(super) fn propose_compact_log(&mut self) {
        if !self.may_compact() {
            return;
        }
        let truncated = self.raw.store().truncated_index();
        let matched = self.raw.raft.prs().iter().map(|(_, progress)| progress.matched).min().unwrap_or(0);
        let mut index = matched.min(self.apply.index());
        let is_worth_it = index >= truncated + self.config.log_entries_slack
            || self.raw.store().bytes_up_to(index) >= self.config.log_bytes_slack;
        if !is_worth_it {
            let entries = self.apply.index().saturating_sub(truncated);
            if entries <= self.config.log_entries_max && self.raw.store().bytes() <= self.config.log_bytes_max {
                return;
            }
            index = index.max(self.apply.index().min(self.kept_for_snapshots(entries)));
        }
        if index > truncated {
            self.append_compaction(index);
        }
    }

    /// Proposes a compaction if that frees half of the log, and returns whether it did. If `is_forced`, a follower
    /// that would prevent it gets a snapshot.
    pub(crate) fn compact_early(&mut self, is_forced: bool) -> bool {
        let is_under_way = self.proposals.compaction > (self.apply.term(), self.apply.index()) || self.apply.compacts();
        if !self.may_compact() || !self.caught_up_with_term() || is_under_way {
            return false;
        }
        let (log, applied) = (self.raw.store(), self.apply.index());
        let frees_enough = |index| log.bytes_up_to(index) >= (log.bytes() / 2).max(self.config.log_bytes_min());
        let is_fed = |it: &&Progress| it.next_idx > log.truncated_index() && (!is_forced || frees_enough(it.matched));
        let fed = self.raw.raft.prs().iter().map(|(_, progress)| progress).filter(is_fed);
        let index = fed.map(|progress| progress.matched).fold(applied, u64::min);
        let index = index.min(self.kept_for_snapshots(applied.saturating_sub(log.truncated_index())));
        frees_enough(index) && self.append_compaction(index)
    }

    fn may_compact(&self) -> bool {
        self.leads() && self.raw.raft.lead_transferee.is_none() && self.merging.prepared.is_none()
    }

    /// False if raft drops the entry. A later tick proposes it again.
    fn append_compaction(&mut self, index: u64) -> bool {
        let Ok(term) = self.raw.raft.raft_log.term(index) else { return false };
        let is_appended = self.append(compact_log(index, term)).is_ok();
        if is_appended {
            self.proposals.compaction = (self.term(), self.raw.raft.raft_log.last_index());
        }
        is_appended
    }
}
