//! The hard state as the disk has it, and what depends on that: who is removed by a change of members goes at once, and
//! may have been half of the quorum that committed it. So a peer acts on such a change when its own disk says that it
//! is committed, and `vouch` holds its messages back until then.

use nokv_engine::failpoint::{self, FORGET_COMMIT_BEHIND_CONF_CHANGE, FORGET_VOTE, SEND_CONF_CHANGE_BEFORE_DURABLE};
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::StoreId;
use raft::eraftpb::{Entry, EntryType, HardState};

/// The hard state as last handed to the disk.
///
/// Invariants: term and commit index never go back; a change of members is on disk together with the commit index known
/// by then.
#[derive(Debug)]
pub(super) struct WrittenState {
    term: u64,
    vote: u64,
    commit: u64,
    /// A split was applied, and what is known to be committed is not written yet.
    has_split: bool,
    /// First entry that may be a change of members of which the disk does not know that it is committed.
    first_change: u64,
    /// Last entry that may be one.
    last_change: u64,
    /// Messages that say more than is on disk, until the next ready batch.
    held: Vec<(StoreId, RaftMessage)>,
}

impl WrittenState {
    /// The state of a peer that starts. What its log holds beyond what is known to be committed was not looked at.
    pub(super) fn new(state: &HardState, last_index: u64) -> Self {
        let HardState { term, vote, commit, .. } = *state;
        let (first_change, last_change) = (commit + 1, last_index);
        Self { term, vote, commit, has_split: false, first_change, last_change, held: Vec::new() }
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// Whether `state` must be written along with these new entries. The commit index alone is not worth a write: it is
    /// learned again, and what was applied is known to be committed.
    ///
    /// But whoever holds a change of members must never again count by a membership older than the one before it: two
    /// such steps apart, majorities need not meet. Its leader had applied the change before, and said so with this one;
    /// so what is known to be committed goes to disk with it, and raft does not campaign before that is applied.
    pub(super) fn must_write(&mut self, state: &HardState, entries: &[Entry]) -> bool {
        let changes_members = self.note_changes(entries) && !failpoint::is_on(FORGET_COMMIT_BEHIND_CONF_CHANGE);
        let is_new = (state.term, state.vote) != (self.term, self.vote) && !failpoint::is_on(FORGET_VOTE);
        is_new || changes_members
    }

    /// Notes where entries that come to the log change members. Returns whether one does.
    fn note_changes(&mut self, entries: &[Entry]) -> bool {
        let mut changes = entries.iter().filter(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        let Some(first) = changes.next() else { return false };
        if self.commit >= self.last_change {
            self.first_change = first.index;
        }
        self.last_change = changes.next_back().unwrap_or(first).index;
        true
    }

    /// Notes that `state` is written with this ready batch.
    pub(super) fn set(&mut self, state: &HardState) {
        self.set_vote(state);
        self.set_commit(state.commit);
    }

    /// Notes that term and vote are written with this ready batch.
    pub(super) fn set_vote(&mut self, state: &HardState) {
        assert!(state.term >= self.term, "the term on disk goes from {} back to {}", self.term, state.term);
        (self.term, self.vote) = (state.term, state.vote);
    }

    /// Notes that the commit index is written with this ready batch.
    pub(super) fn set_commit(&mut self, commit: u64) {
        assert!(commit >= self.commit, "the commit index on disk goes from {} back to {commit}", self.commit);
        self.commit = commit;
    }

    /// Whether a change of members may be committed, and not known to be by the disk.
    pub(super) fn owes_commit(&self, committed: u64) -> bool {
        committed >= self.first_change
            && committed.min(self.last_change) > self.commit
            && !failpoint::is_on(SEND_CONF_CHANGE_BEFORE_DURABLE)
    }

    /// Notes that a split was applied: what is known to be committed must be written before the new region's log.
    pub(super) fn note_split(&mut self) {
        self.has_split = true;
    }

    /// Whether a split was applied since this was last asked.
    pub(super) fn take_split(&mut self) -> bool {
        std::mem::take(&mut self.has_split)
    }

    /// Keeps messages until the next ready batch, which syncs what they say.
    pub(super) fn hold(&mut self, messages: impl IntoIterator<Item = (StoreId, RaftMessage)>) {
        self.held.extend(messages);
    }

    /// Adds the messages that were held back to `messages`, which leave after the sync.
    pub(super) fn release(&mut self, messages: &mut Vec<(StoreId, RaftMessage)>) {
        messages.append(&mut self.held);
    }

    /// Whether messages are held back.
    pub(super) fn holds(&self) -> bool {
        !self.held.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(term: u64, vote: u64, commit: u64) -> HardState {
        HardState { term, vote, commit, ..HardState::default() }
    }

    fn entry(index: u64, kind: EntryType) -> Entry {
        let mut entry = Entry { index, ..Entry::default() };
        entry.set_entry_type(kind);
        entry
    }

    #[test]
    fn a_commit_index_is_written_with_votes_and_changes_of_members_only() {
        let mut written = WrittenState::new(&state(6, 1, 10), 10);
        assert!(!written.must_write(&state(6, 1, 11), &[entry(12, EntryType::EntryNormal)]));
        assert!(written.must_write(&state(6, 2, 11), &[]));
        assert!(written.must_write(&state(6, 1, 11), &[entry(13, EntryType::EntryConfChangeV2)]));
    }

    #[test]
    fn a_committed_change_of_members_is_owed_until_the_disk_knows() {
        let mut written = WrittenState::new(&state(6, 1, 10), 10);
        let entries = [entry(11, EntryType::EntryNormal), entry(12, EntryType::EntryConfChangeV2)];
        assert!(written.must_write(&state(6, 1, 10), &entries));
        written.set(&state(6, 1, 10));
        assert!(!written.owes_commit(11) && written.owes_commit(12) && written.owes_commit(20));
        written.set_commit(12);
        assert!(!written.owes_commit(20));
    }

    #[test]
    fn after_a_start_every_entry_may_be_a_change_of_members() {
        let written = WrittenState::new(&state(6, 1, 10), 15);
        assert!(!written.owes_commit(10) && written.owes_commit(11));
    }

    #[test]
    #[should_panic(expected = "back to 9")]
    fn the_commit_index_on_disk_never_goes_back() {
        WrittenState::new(&state(6, 1, 10), 10).set_commit(9);
    }
}
