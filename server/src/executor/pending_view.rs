//! A read view that also shows the pending (proposed but not yet applied) writes of a command's keys. Some of these
//! writes may have been applied before the underlying view was taken. That is harmless, because repeating puts and
//! deletions in order gives the same result.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use nokv_engine::{CacheView, Cf, Cursor, KeyRange, ReadView, Result, WriteOp};

use super::pending_writes::{PendingWrite, Predecessors};

/// A read view overlaid with pending writes. Only their changes to the keys that the command has latched are visible.
#[derive(Debug)]
pub(super) struct PendingView<V> {
    pub(super) applied: V,
    pub(super) pending: Predecessors,
}

/// The key and the new value of a record that a pending write changes. The value is `None` for a deletion.
type Change<'a> = (&'a [u8], Option<&'a [u8]>);

impl<V> PendingView<V> {
    /// The latched keys that may have records at or after the engine key `start`. A record's key is the encoded user
    /// key plus an optional suffix, so a latched key below `start` is included if it is a prefix of `start`. There is
    /// at most one such key, because no encoded key is a prefix of another.
    fn keys_from(&self, start: &[u8]) -> impl Iterator<Item = &(Bytes, Vec<Arc<PendingWrite>>)> {
        let keys = &self.pending.by_key;
        keys.iter().skip(keys.partition_point(|(key, _)| **key < *start && !start.starts_with(key)))
    }
}

fn changes(write: &PendingWrite, cf: Cf) -> impl Iterator<Item = Change<'_>> {
    write.batch.ops().flatten().filter_map(move |op| match op {
        WriteOp::Put { cf: of, key, value } if of == cf => Some((key, Some(value))),
        WriteOp::Delete { cf: of, key } if of == cf => Some((key, None)),
        _ => None,
    })
}

impl<V: ReadView> ReadView for PendingView<V> {
    type Cursor<'a> = PendingCursor<'a, V::Cursor<'a>>;

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        let writes = self.keys_from(key).next().filter(|(latched, _)| key.starts_with(latched));
        let mut newest_first = writes.into_iter().flat_map(|(_, writes)| writes.iter().rev());
        match newest_first.find_map(|write| changes(write, cf).filter(|(changed, _)| *changed == key).last()) {
            Some((_, value)) => Ok(value.map(Bytes::copy_from_slice)),
            None => self.applied.get(cf, key),
        }
    }

    fn cursor(&self, cf: Cf, range: KeyRange<'_>) -> Result<Self::Cursor<'_>> {
        let mut within = Vec::new();
        let keys = self.keys_from(range.start).take_while(|(key, _)| range.end.is_empty() || **key < *range.end);
        for (latched, writes) in keys {
            let all = writes.iter().flat_map(|write| changes(write, cf));
            within.extend(all.filter(|(key, _)| key.starts_with(latched) && range.contains(key)));
        }
        // Keep only the newest change of each record: `reverse` puts it first, and the stable sort keeps it first.
        within.reverse();
        within.sort_by_key(|(key, _)| *key);
        within.dedup_by_key(|(key, _)| *key);
        Ok(PendingCursor { applied: self.applied.cursor(cf, range)?, changes: within, at: None, is_forward: true })
    }

    fn cache(&self) -> Option<CacheView<'_>> {
        self.applied.cache().filter(|_| self.pending.is_empty())
    }
}

/// A cursor that merges the applied records with the pending changes.
///
/// Invariant: the cursor `applied` and the index `at` into `changes` each point to their first record at or beyond this
/// cursor's position, in the direction of the last move.
pub(super) struct PendingCursor<'a, C> {
    applied: C,
    /// Sorted by key, with one change for each key.
    changes: Vec<Change<'a>>,
    at: Option<usize>,
    is_forward: bool,
}

impl<'a, C: Cursor> PendingCursor<'a, C> {
    /// The next pending change, or `None` if an applied record comes first. The flag is true if the change replaces an
    /// applied record with the same key.
    fn next_change(&self) -> Option<(Change<'a>, bool)> {
        let change = *self.changes.get(self.at?)?;
        let Some(applied) = self.applied.key() else { return Some((change, false)) };
        let order = if self.is_forward { change.0.cmp(applied) } else { applied.cmp(change.0) };
        (order != Ordering::Greater).then_some((change, order == Ordering::Equal))
    }

    /// Moves past one key, deleted or not.
    fn step(&mut self) -> Result<()> {
        if let Some((_, replaces)) = self.next_change() {
            self.at = self.at.and_then(|at| if self.is_forward { Some(at + 1) } else { at.checked_sub(1) });
            if !replaces {
                return Ok(());
            }
        }
        if self.is_forward { self.applied.next() } else { self.applied.prev() }
    }

    fn skip_deleted(&mut self) -> Result<()> {
        while let Some(((_, None), _)) = self.next_change() {
            self.step()?;
        }
        Ok(())
    }

    fn set_out(&mut self, at: Option<usize>, is_forward: bool) -> Result<()> {
        (self.at, self.is_forward) = (at, is_forward);
        self.skip_deleted()
    }

    fn advance(&mut self, is_forward: bool) -> Result<()> {
        if self.is_forward != is_forward {
            let key = self.key().unwrap_or_default().to_vec();
            if is_forward { self.seek(&key)? } else { self.seek_for_prev(&key)? }
        }
        self.step()?;
        self.skip_deleted()
    }
}

impl<C: Cursor> Cursor for PendingCursor<'_, C> {
    fn seek(&mut self, key: &[u8]) -> Result<()> {
        self.applied.seek(key)?;
        self.set_out(Some(self.changes.partition_point(|(changed, _)| *changed < key)), true)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<()> {
        self.applied.seek_for_prev(key)?;
        self.set_out(self.changes.partition_point(|(changed, _)| *changed <= key).checked_sub(1), false)
    }

    fn seek_to_first(&mut self) -> Result<()> {
        self.applied.seek_to_first()?;
        self.set_out(Some(0), true)
    }

    fn seek_to_last(&mut self) -> Result<()> {
        self.applied.seek_to_last()?;
        self.set_out(self.changes.len().checked_sub(1), false)
    }

    fn next(&mut self) -> Result<()> {
        self.advance(true)
    }

    fn prev(&mut self) -> Result<()> {
        self.advance(false)
    }

    fn key(&self) -> Option<&[u8]> {
        self.next_change().map_or_else(|| self.applied.key(), |((key, _), _)| Some(key))
    }

    fn value(&self) -> Option<&[u8]> {
        self.next_change().map_or_else(|| self.applied.value(), |((_, value), _)| value)
    }
}
