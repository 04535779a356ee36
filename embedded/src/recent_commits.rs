//! The check of serializable transactions: what a transaction has read must not have been committed by others since.
//!
//! ```text
//!   commits   … │ k3 @50 · k1 @51 · k3 @53 · k7 @54        kept back to the oldest open transaction, in bounded memory
//!               ▲ complete from here on
//!   a transaction that reads at 52, and has read k1 and everything from k5 to k9: k7 @54 is a conflict
//! ```
//!
//! Each commit so takes place as if all that it rests on was read at its own timestamp; their order is that of their
//! timestamps. An entry of a space that expires in between is a conflict, like one that is deleted. Transactions that
//! write nothing need no check: they see one moment between two commits.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use bytes::Bytes;
use nokv_engine::KeyRange;
use nokv_percolator::{Key, Mutation, MutationOp, Timestamp};
use nokv_spaces::{Lifetime, Space};
use parking_lot::Mutex;

use crate::expiries::space_of;
use crate::readers::Reader;
use crate::{Error, Result};

/// Keys read one by one, and ranges, from which on a transaction counts as having read everything. That costs it
/// conflicts, never a mistake.
const READS_MAX: usize = 100_000;
/// Memory that a commit of a key takes besides the key.
const COMMIT_BYTES: usize = 150;

/// What an open transaction has read.
#[derive(Debug)]
pub(crate) struct Reads {
    read: Mutex<Read>,
    /// Keeps the commits since its beginning.
    _place: Reader,
}

#[derive(Debug, Default)]
struct Read {
    keys: BTreeSet<Key>,
    /// From an encoded key on, up to another; an empty one stands for the end.
    ranges: Vec<(Bytes, Bytes)>,
    /// Of the live entries that were read, the one that expires first: the time in milliseconds, and its key.
    first_expiry: Option<(u64, Key)>,
    /// Dropping one of them changes what was read, without a commit of those keys.
    spaces: BTreeSet<Space>,
}

impl Reads {
    pub(crate) fn new(place: Reader) -> Self {
        Self { read: Mutex::default(), _place: place }
    }

    pub(crate) fn note_key(&self, key: &Key) {
        let mut read = self.read.lock();
        if !read.keys.contains(key) {
            read.keys.insert(key.clone());
            read.bound();
        }
    }

    pub(crate) fn note_space(&self, space: Space) {
        self.read.lock().spaces.insert(space);
    }

    /// Calls `check` for each space that was used, up to the first error.
    pub(crate) fn check_spaces(&self, check: impl FnMut(Space) -> Result<()>) -> Result<()> {
        self.read.lock().spaces.iter().copied().try_for_each(check)
    }

    /// Notes when an entry that was read at `now` expires, if it is in a space.
    pub(crate) fn note_entry(&self, user_key: &[u8], stored: &Bytes, now: Timestamp) {
        let Some(Lifetime::Until(ends_at_ms)) = space_of(user_key).map(|_| Lifetime::of(stored, now)) else { return };
        let first = &mut self.read.lock().first_expiry;
        if first.as_ref().is_none_or(|(first_ms, _)| ends_at_ms < *first_ms) {
            *first = Some((ends_at_ms, Key::encode(user_key)));
        }
    }

    /// Refuses a transaction that has read an entry that has expired since. `now` is called only if one may have.
    ///
    /// # Errors
    /// [`Error::Conflict`].
    pub(crate) fn check_expiry(&self, now: impl FnOnce() -> Timestamp) -> Result<()> {
        match self.read.lock().first_expiry.as_ref().filter(|(ends_at_ms, _)| *ends_at_ms <= now().physical_ms()) {
            Some((_, key)) => Err(Error::Conflict { key: key.decode()?.into() }),
            None => Ok(()),
        }
    }

    pub(crate) fn note_range(&self, start: &Bytes, end: &Bytes) {
        let mut read = self.read.lock();
        match read.ranges.last_mut() {
            // Pages follow one another, in either direction.
            Some((_, last_end)) if last_end == start && !start.is_empty() => *last_end = end.clone(),
            Some((last_start, _)) if last_start == end && !end.is_empty() => *last_start = start.clone(),
            _ => read.ranges.push((start.clone(), end.clone())),
        }
        read.bound();
    }
}

impl Read {
    fn bound(&mut self) {
        if self.keys.len() + self.ranges.len() > READS_MAX {
            (self.keys, self.ranges) = (BTreeSet::new(), vec![(Bytes::new(), Bytes::new())]);
        }
    }
}

/// The commits of keys since the oldest open transaction began.
#[derive(Debug)]
pub(crate) struct RecentCommits {
    /// Each key's newest.
    newest: BTreeMap<Key, Timestamp>,
    in_order: VecDeque<(Timestamp, Key)>,
    bytes: usize,
    bytes_max: usize,
    /// Every commit above is there.
    complete_from: Timestamp,
}

impl RecentCommits {
    pub(crate) fn new(bytes_max: usize, opened_at: Timestamp) -> Self {
        Self { newest: BTreeMap::new(), in_order: VecDeque::new(), bytes: 0, bytes_max, complete_from: opened_at }
    }

    /// Refuses a transaction that has read what was committed after `read_at`.
    ///
    /// # Errors
    /// [`Error::Conflict`]; [`Error::TransactionTooOld`] if that is not known any more.
    pub(crate) fn check(&self, reads: &Reads, read_at: Timestamp) -> Result<()> {
        let read = reads.read.lock();
        if read.keys.is_empty() && read.ranges.is_empty() {
            return Ok(());
        }
        if read_at < self.complete_from {
            return Err(Error::TransactionTooOld { began: read_at, known_from: self.complete_from });
        }
        let is_newer = |key: &&Key| self.newest.get(*key).is_some_and(|newest| *newest > read_at);
        match read.keys.iter().find(is_newer).or_else(|| self.newer_within(&read.ranges, read_at)) {
            Some(key) => Err(Error::Conflict { key: key.decode()?.into() }),
            None => Ok(()),
        }
    }

    /// A key in one of `ranges` that was committed after `read_at`.
    fn newer_within(&self, ranges: &[(Bytes, Bytes)], read_at: Timestamp) -> Option<&Key> {
        let newer = self.in_order.range(self.in_order.partition_point(|(at, _)| *at <= read_at)..);
        // Another transaction that stays open keeps many older commits, which a walk of the ranges would pass.
        if !ranges.is_empty() && newer.len().saturating_mul(ranges.len()) <= self.newest.len() {
            let is_read =
                |key: &&Key| ranges.iter().any(|(start, end)| KeyRange::new(start, end).contains(key.as_encoded()));
            return newer.map(|(_, key)| key).find(is_read);
        }
        ranges.iter().filter(|(start, end)| end.is_empty() || start < end).find_map(|(start, end)| {
            let end = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(Key::from_encoded(end.clone())) };
            let mut commits = self.newest.range((Bound::Included(Key::from_encoded(start.clone())), end));
            commits.find(|(_, newest)| **newest > read_at).map(|(key, _)| key)
        })
    }

    /// Adds the keys of a commit.
    pub(crate) fn note(&mut self, mutations: &[Mutation], commit_ts: Timestamp) {
        for Mutation { key, .. } in mutations.iter().filter(|mutation| mutation.op != MutationOp::Lock) {
            self.newest.insert(key.clone(), commit_ts);
            self.in_order.push_back((commit_ts, key.clone()));
            self.bytes += bytes(key);
        }
    }

    /// Forgets what lies at or below the beginning of the oldest open transaction, and what there is no room for.
    pub(crate) fn forget(&mut self, oldest: Timestamp) {
        while let Some((at, key)) = self.in_order.front()
            && (*at <= oldest || self.bytes > self.bytes_max)
        {
            self.complete_from = self.complete_from.max(*at);
            self.bytes -= bytes(key);
            if self.newest.get(key) == Some(at) {
                self.newest.remove(key);
            }
            self.in_order.pop_front();
        }
    }

    /// Any key may have been committed at `at`.
    pub(crate) fn note_all(&mut self, at: Timestamp) {
        self.forget(Timestamp::MAX);
        self.complete_from = at;
    }
}

fn bytes(key: &Key) -> usize {
    key.as_encoded().len() + COMMIT_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::{Write, mutation};

    #[test]
    fn a_range_conflicts_with_exactly_the_later_commits_in_it() {
        let (mut recent, mut random) = (RecentCommits::new(usize::MAX, Timestamp::ZERO), fastrand::Rng::with_seed(1));
        let keys: Vec<Key> = (0..60).map(|_| Key::encode(&[random.u8(..40)])).collect();
        for (at, key) in (1..).zip(&keys) {
            recent.note(&[mutation(key.clone(), Write::Delete)], Timestamp(at));
        }
        for _ in 0..2_000 {
            let mut bound =
                || if random.u8(..20) == 0 { Bytes::new() } else { crate::range::encoded(&[random.u8(..40)]) };
            let mut ranges = vec![(bound(), bound()), (bound(), bound())];
            ranges.truncate(random.usize(..=2));
            let is_read =
                |key: &Key| ranges.iter().any(|(start, end)| KeyRange::new(start, end).contains(key.as_encoded()));
            let read_at = random.usize(..=keys.len());
            let conflicts: Vec<&Key> = keys[read_at..].iter().filter(|key| is_read(key)).collect();
            let found = recent.newer_within(&ranges, Timestamp(read_at as u64));
            assert!(found.map_or(conflicts.is_empty(), |key| conflicts.contains(&key)), "{ranges:?} at {read_at}");
        }
    }
}
