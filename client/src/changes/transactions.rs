//! Buffers changes until they are resolved, then releases them as whole transactions in commit order.
//! A change that arrives twice is stored once.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use nokv_percolator::Timestamp;

use super::event::{Change, ChangeEvent};
use crate::error::{Error, Result};
use crate::refusal::THIS_CLIENT;

/// Memory of a buffered change besides its key and value.
const CHANGE_BYTES: usize = 200;

pub(super) struct Transactions {
    /// By commit timestamp, start timestamp and key.
    changes: BTreeMap<(Timestamp, Timestamp, Bytes), Change>,
    /// Events of ranges, each before the transactions above its timestamp.
    ranges: Vec<(Timestamp, ChangeEvent)>,
    /// The timestamp of the last range event of a catch-up, which may lack the changes below it.
    gap_end: Timestamp,
    /// The timestamp of the last invalidation, which may stand for a commit anywhere below it.
    invalidated: Timestamp,
    bytes: usize,
    bytes_max: usize,
}

impl Transactions {
    pub(super) fn new(bytes_max: usize) -> Self {
        let (gap_end, invalidated) = (Timestamp::ZERO, Timestamp::ZERO);
        Self { changes: BTreeMap::new(), ranges: Vec::new(), gap_end, invalidated, bytes: 0, bytes_max }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// `is_past`: the event comes from a catch-up. A running stream has sent the changes before a range deletion.
    pub(super) fn add(&mut self, timestamp: Timestamp, event: ChangeEvent, is_past: bool) -> Result<()> {
        let ChangeEvent::Change(change) = event else {
            if is_past {
                self.gap_end = self.gap_end.max(timestamp);
            }
            if matches!(event, ChangeEvent::Invalidated { .. }) {
                self.invalidated = self.invalidated.max(timestamp);
            }
            if !self.ranges.iter().any(|(_, known)| *known == event) {
                self.ranges.insert(self.ranges.partition_point(|(at, _)| *at <= timestamp), (timestamp, event));
            }
            return Ok(());
        };
        self.bytes += bytes_of(&change);
        let repeated = self.changes.insert((change.commit_ts, change.start_ts, change.key.clone()), change);
        self.bytes -= repeated.as_ref().map_or(0, bytes_of);
        if self.bytes > self.bytes_max {
            let reason = format!(
                "unresolved changes exceed the transaction buffer of {} bytes; enlarge it, start from a later \
                 timestamp, or read single changes",
                self.bytes_max
            );
            return Err(Error::Refused { address: THIS_CLIENT.to_owned(), reason });
        }
        Ok(())
    }

    /// False within a gap. The position must not enter it: a failover could keep its changes and lose its range event.
    pub(super) fn may_release(&self, resolved: Timestamp) -> bool {
        resolved >= self.gap_end
    }

    /// False if the consumer may lack a late commit at `resolved`, and not yet have the invalidation that says so. Late
    /// commits need not end, so they withhold only [`ChangeEvent::Resolved`].
    pub(super) fn is_complete_at(&self, resolved: Timestamp) -> bool {
        resolved >= self.invalidated
    }

    /// Moves everything up to `resolved` to `ready`.
    pub(super) fn release(&mut self, resolved: Timestamp, ready: &mut VecDeque<ChangeEvent>) {
        let later = self.ranges.split_off(self.ranges.partition_point(|(at, _)| *at <= resolved));
        for (timestamp, event) in std::mem::replace(&mut self.ranges, later) {
            self.release_changes(timestamp, ready);
            ready.push_back(event);
        }
        self.release_changes(resolved, ready);
    }

    fn release_changes(&mut self, up_to: Timestamp, ready: &mut VecDeque<ChangeEvent>) {
        let mut last = None;
        while let Some(first) = self.changes.first_entry().filter(|first| first.key().0 <= up_to) {
            let change = first.remove();
            self.bytes -= bytes_of(&change);
            let id = (change.commit_ts, change.start_ts);
            match ready.back_mut() {
                Some(ChangeEvent::Transaction(changes)) if last == Some(id) => changes.push(change),
                _ => ready.push_back(ChangeEvent::Transaction(vec![change])),
            }
            last = Some(id);
        }
    }
}

fn bytes_of(change: &Change) -> usize {
    change.key.len() + change.value.as_ref().map_or(0, Bytes::len) + CHANGE_BYTES
}
