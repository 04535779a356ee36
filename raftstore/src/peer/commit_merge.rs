//! A prepared source offers itself, on every store, to its target there; the one that leads proposes to take it over.
//! It is offered again until that is decided, since leaders change and proposals are lost.

use nokv_transport::RegionId;
use raft::GetEntriesContext;
use raft::Storage as _;

use super::Peer;
use crate::RegionExt;
use crate::entry::commit_merge;
use crate::merge::{CommitMergeRequest, Source};

impl Peer {
    /// The request to the target to take this prepared source over; `None` if its log cannot be read now.
    pub fn offer(&self) -> Option<CommitMergeRequest> {
        let prepared = self.merging.prepared.as_ref().filter(|_| self.removing.is_none())?;
        let (first, behind) = (prepared.min_index, prepared.commit + 1);
        let log = &self.raw.raft.raft_log;
        let entries = log.slice(first, behind, None, GetEntriesContext::empty(false)).ok()?;
        let before_term = log.term(first - 1).ok()?;
        let whole = entries.len() as u64 == behind - first && self.raw.store().first_index().ok()? <= first;
        let region = self.region.as_ref().clone();
        let source = Source { region, commit: prepared.commit, before_term, entries };
        whole.then(|| CommitMergeRequest {
            target: RegionId(prepared.target.id),
            epoch: prepared.target.epoch(),
            source,
        })
    }

    /// As target: takes the source over if this peer leads and has the epoch that the source named. If the proposal is
    /// lost, the source offers itself again.
    pub fn propose_commit_merge(&mut self, request: &CommitMergeRequest) {
        self.observe();
        let fits = self.leads() && self.region.epoch() == request.epoch && self.merging.prepared.is_none();
        let under_way =
            self.merging.commit_at.is_some_and(|(term, index)| term == self.term() && index > self.apply.index());
        if !fits || under_way {
            return;
        }
        if self.append(commit_merge(request.epoch, &request.source)).is_ok() {
            let index = self.note_proposed(Vec::new());
            self.merging.commit_at = Some((self.term(), index));
            self.broadcast_commits_until(index);
        }
    }
}
