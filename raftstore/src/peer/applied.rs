//! The apply loop reports: entries took effect. Reads that waited for them go on, raft may hand out more, and a log
//! whose beginning nobody needs any more is compacted.

use super::Peer;
use crate::apply::Applied;

impl Peer {
    /// The log may be compacted up to this entry, with the next ready batch.
    pub fn compact_log(&mut self, index: u64, term: u64) {
        self.apply.compact_to(index, term);
    }

    /// Sends every commit index to followers at once until the entry at `index` is applied here. Else they learn of it
    /// with the next append or heart-beat, which saves a message and a loop iteration of theirs for every write; for
    /// what must happen on all stores, that may be a heart-beat too late. (For a change of members raft does so by
    /// itself.)
    pub(super) fn broadcast_commits_until(&mut self, index: u64) {
        self.apply.broadcast_until(index);
        self.raw.skip_bcast_commit(false);
    }

    /// Sends the commit index to the followers that may not know it, since one of them waits for it to serve a read.
    pub fn broadcast_commit(&mut self) {
        if !self.leads() || self.is_hibernated() {
            return;
        }
        let committed = self.raw.raft.raft_log.committed;
        let waits = self.heard_followers().filter(|(_, knows)| *knows < committed).map(|(id, _)| id);
        for id in waits.collect::<Vec<_>>() {
            self.raw.raft.send_append(id);
            self.deferred.has_commit_broadcast = self.raw.has_ready();
        }
    }

    /// The commit index that every follower that answers knows, as far as this leader knows.
    pub(super) fn followers_committed(&self) -> u64 {
        if !self.leads() {
            return 0;
        }
        self.heard_followers().map(|(_, knows)| knows).min().unwrap_or(u64::MAX)
    }

    fn heard_followers(&self) -> impl Iterator<Item = (u64, u64)> {
        let others = self.raw.raft.prs().iter().filter(|(id, _)| **id != self.me.id);
        let others = others.filter(|(id, progress)| self.is_heard(**id, progress));
        others.map(|(id, progress)| (*id, progress.committed_index))
    }

    /// Takes in a report. What entries did to the replica itself is the store's to execute, before this.
    pub fn applied(&mut self, report: &Applied) {
        self.apply.report(report);
        self.delegate.set_written(report.written_index);
        self.raw.advance_apply_to(report.index);
        self.leave_joint();
        self.delegate.size().add(report.written);
        if self.apply.take_range_deletion() {
            self.delegate.size().request_count();
        }
        self.delegate.load().applied(report.written);
        self.notify_merge_waiter();
        if self.apply.end_broadcasts() {
            self.raw.skip_bcast_commit(true);
        }
        self.reads.release(self.apply.index());
        self.publish_lease();
        self.publish_progress();
        let cache_bytes_max = self.raw.store().cache_room(&self.config);
        self.raw.mut_store().shrink_cache(report.index, cache_bytes_max);
        self.check_indexes();
    }

    /// Whether a report of apply may have given the peer something to do.
    pub(crate) fn waits_for_apply(&self) -> bool {
        self.is_changing() || self.reads.needs_read_index() || self.has_more()
    }

    /// truncated ≤ applied ≤ committed ≤ last: stops the node if it is not so. It is asked after each step of apply.
    fn check_indexes(&self) {
        let log = &self.raw.raft.raft_log;
        let (applied, committed, last) = (self.apply.index(), log.committed, log.last_index());
        let truncated = self.raw.store().truncated_index();
        // What a snapshot has replaced is behind it until it is applied.
        let is_replaced = self.incoming.is_restoring();
        assert!(
            applied <= committed && committed <= last && (truncated <= applied || is_replaced),
            "region {}: compacted to {truncated}, applied to {applied}, committed to {committed}, log ends at {last}",
            self.region.id
        );
    }
}
