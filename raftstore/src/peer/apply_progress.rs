//! A replica's progress in applying its log, as its raft loop knows it: what was handed to apply, and what was reported
//! back. Some promises hold only until an entry is applied; they are kept here, too.

use crate::apply::Applied;
use crate::records::ApplyRecord;

/// A replica's progress in applying.
///
/// Invariants: applied ≤ handed; both only rise; entries are handed over in order, each once.
#[derive(Debug, Default)]
pub(super) struct ApplyProgress {
    /// Last entry that took effect.
    index: u64,
    /// Its term.
    term: u64,
    /// Last entry handed to apply.
    handed_index: u64,
    /// Bytes of entries handed to apply and not yet reported as applied.
    backlog_bytes: usize,
    /// The index of the last snapshot that was handed over; 0 = none.
    snapshot_index: u64,
    /// An entry at or after the last range deletion that was handed over, until that entry is applied.
    range_deletion_index: Option<u64>,
    /// The last entry handed over that changes the region's range; 0 = none.
    range_changes_at: u64,
    /// Every commit index is sent to followers at once until this entry is applied; 0 = it is not.
    broadcast_until: u64,
    /// Entry up to which the log may be compacted with the next ready batch, and its term.
    compact_to: Option<(u64, u64)>,
}

impl ApplyProgress {
    /// The progress of a replica that starts with this record.
    pub(super) fn new(record: &ApplyRecord) -> Self {
        let (index, term) = (record.applied_index, record.applied_term);
        Self { index, term, handed_index: index, ..Self::default() }
    }

    /// Last entry that took effect.
    pub(super) fn index(&self) -> u64 {
        self.index
    }

    /// Term of the last entry that took effect.
    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// Whether everything that was handed over is applied.
    pub(super) fn is_drained(&self) -> bool {
        self.handed_index == self.index
    }

    /// Bytes of entries handed to apply and not yet reported as applied.
    pub(super) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// Notes that the entries from `first` to `last` are handed to apply.
    pub(super) fn enqueue(&mut self, first: u64, last: u64, bytes: usize) {
        assert_eq!(first, self.handed_index + 1, "entries are handed to apply in order, each once");
        self.handed_index = last;
        self.backlog_bytes += bytes;
    }

    /// Notes that a snapshot takes the place of everything up to `index`. Apply reports when its data is there.
    pub(super) fn restore(&mut self, index: u64) {
        assert!(self.is_drained() && index >= self.index, "a snapshot waits for what is being applied, and is newer");
        (self.handed_index, self.snapshot_index) = (index, index);
    }

    /// Whether a snapshot was handed over and is not ingested yet. The region's data is undefined until then.
    pub(super) fn is_ingesting(&self) -> bool {
        self.index < self.snapshot_index
    }

    /// Notes that an entry up to `index` deletes a key range.
    pub(super) fn deletes_range_by(&mut self, index: u64) {
        self.range_deletion_index = Some(index);
    }

    /// Returns true once after the last range deletion is applied.
    pub(super) fn take_range_deletion(&mut self) -> bool {
        self.range_deletion_index.take_if(|index| *index <= self.index).is_some()
    }

    /// Takes in what apply reports.
    pub(super) fn report(&mut self, applied: &Applied) {
        let (before, after, handed) = (self.index, applied.index, self.handed_index);
        assert!(before <= after && after <= handed, "applied went from {before} to {after}, with {handed} handed over");
        (self.index, self.term) = (applied.index, applied.term);
        self.backlog_bytes = self.backlog_bytes.saturating_sub(applied.bytes);
    }

    /// Notes that the entry at `index` changes the region's range once it is applied.
    pub(super) fn changes_range_at(&mut self, index: u64) {
        self.range_changes_at = index;
    }

    /// Whether the region shows its range as it is by the entries known to be committed.
    pub(super) fn is_range_current(&self) -> bool {
        self.range_changes_at <= self.index
    }

    /// Notes that followers hear of each commit at once, until the entry at `index` is applied.
    pub(super) fn broadcast_until(&mut self, index: u64) {
        self.broadcast_until = index;
    }

    /// Whether followers hear of each commit at once.
    pub(super) fn broadcasts(&self) -> bool {
        self.broadcast_until != 0
    }

    /// Ends the broadcasts if their entry is applied. Returns whether they end now.
    pub(super) fn end_broadcasts(&mut self) -> bool {
        let end = self.broadcasts() && self.broadcast_until <= self.index;
        if end {
            self.broadcast_until = 0;
        }
        end
    }

    /// Notes that an applied entry compacts the log up to `index`.
    pub(super) fn compact_to(&mut self, index: u64, term: u64) {
        self.compact_to = Some((index, term));
    }

    /// Whether the log is to be compacted.
    pub(super) fn compacts(&self) -> bool {
        self.compact_to.is_some()
    }

    /// Entry up to which the log is to be compacted now, and its term.
    pub(super) fn take_compaction(&mut self) -> Option<(u64, u64)> {
        self.compact_to.take()
    }
}

#[cfg(test)]
mod tests {
    use nokv_transport::RegionId;

    use super::*;
    use crate::RegionSize;

    fn applied(index: u64, bytes: usize) -> Applied {
        let (region_id, written) = (RegionId(1), RegionSize::default());
        Applied { region_id, index, term: 6, bytes, written_index: 0, changes: Vec::new(), written }
    }

    fn at(applied_index: u64) -> ApplyProgress {
        ApplyProgress::new(&ApplyRecord::at(applied_index, 6))
    }

    #[test]
    fn what_holds_until_an_entry_is_applied_ends_with_it() {
        let mut progress = at(10);
        progress.enqueue(11, 13, 300);
        progress.changes_range_at(12);
        progress.broadcast_until(12);
        progress.report(&applied(11, 100));
        assert!(!progress.is_range_current() && !progress.end_broadcasts() && progress.broadcasts());
        progress.report(&applied(13, 200));
        assert!(progress.is_range_current() && progress.end_broadcasts() && !progress.broadcasts());
        assert!(progress.is_drained() && progress.backlog_bytes() == 0);
    }

    #[test]
    #[should_panic(expected = "in order, each once")]
    fn no_entry_is_left_out() {
        at(10).enqueue(12, 13, 100);
    }

    #[test]
    #[should_panic(expected = "with 10 handed over")]
    fn nothing_is_applied_that_was_not_handed_over() {
        at(10).report(&applied(11, 100));
    }
}
