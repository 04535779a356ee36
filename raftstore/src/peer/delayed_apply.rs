//! Delayed apply on followers. Nobody waits for it as a rule, and each batch costs a write to the data's log whatever
//! is in it: so under many small writes a follower applies several entries at once. The first after a rest takes effect
//! at once, as does whatever is more than a write, and all of it where somebody asks.
//!
//! On any peer, the entries that follow a snapshot also wait here until the snapshot is ingested.

use nokv_engine::failpoint::{self, APPLY_BEFORE_INGESTION};

use super::Peer;
use crate::MonotonicTime;
use crate::apply::{ApplyTask, CommittedEntries};
use crate::entry::begins_write;
use crate::store::release_for;

/// Committed entries whose apply is delayed.
#[derive(Debug, Default)]
pub(super) struct DelayedApply {
    entries: Option<CommittedEntries>,
    /// Entries wait until then, counted from when the last ones were handed over.
    release: MonotonicTime,
    /// The commit index of the last empty append. The leader sends such an append when a read waits for that index.
    pub(super) awaited_index: u64,
}

impl Peer {
    /// The time until which the delayed entries may wait; `None` if no entries wait for a time.
    pub(super) fn delayed_until(&self) -> Option<MonotonicTime> {
        self.delayed.entries.as_ref().filter(|_| !self.apply.is_ingesting()).map(|_| self.delayed.release)
    }

    /// The task that applies what waits and what is `new`, unless it all can wait.
    pub(super) fn apply_or_delay(&mut self, new: Option<CommittedEntries>) -> Option<ApplyTask> {
        let waiting = match (self.delayed.entries.take(), new) {
            (Some(mut waiting), Some(new)) => {
                waiting.entries.extend(new.entries);
                waiting.in_flight.extend(new.in_flight);
                waiting.bytes += new.bytes;
                waiting
            }
            (waiting, new) => waiting.or(new)?,
        };
        let is_due = self.delayed.release <= self.now
            || waiting.entries.first().is_some_and(|first| first.index <= self.delayed.awaited_index)
            || self.leads()
            || self.removing.is_some()
            || waiting.bytes > self.config.apply_inline_bytes_max
            || waiting.entries.iter().any(|entry| !begins_write(&entry.data));
        if !is_due || (self.apply.is_ingesting() && !failpoint::is_on(APPLY_BEFORE_INGESTION)) {
            self.delayed.entries = Some(waiting);
            return None;
        }
        self.delayed.release = release_for(self.now, &self.config);
        let is_next = waiting.entries.first()?.index == self.apply.index() + 1;
        Some(ApplyTask::Entries(CommittedEntries { is_next, ..waiting }))
    }
}
