//! Ranges as a transaction sees them: its snapshot, with its own writes over it.
//! A snapshot that ended at the limit says nothing about the keys behind its last one, so those are left out.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::mutation::Write;
use super::transaction::Transaction;
use crate::error::Result;
use crate::read::scan::{Pair, ScanRange, successor};

impl Transaction {
    /// The first `limit` pairs of `range`, own writes included, in key order.
    ///
    /// # Errors
    /// As [`crate::Client::scan`].
    pub async fn scan(&self, range: ScanRange, limit: usize) -> Result<Vec<Pair>> {
        range.check()?;
        let asked = limit.saturating_add(self.hidden(&range));
        let snapshot = self.client.scan_at(range.clone(), asked, self.start_ts()).await?;
        let known_to = match snapshot.last() {
            Some((last, _)) if snapshot.len() >= asked => successor(last),
            _ => range.end.clone(),
        };
        let rows = self.with_own(snapshot, &ScanRange { start: range.start, end: known_to });
        Ok(rows.into_iter().take(limit).collect())
    }

    /// The last `limit` pairs of `range`, own writes included, in descending key order.
    ///
    /// # Errors
    /// As [`crate::Client::scan_reverse`].
    pub async fn scan_reverse(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        let range = range.into();
        range.check()?;
        let asked = limit.saturating_add(self.hidden(&range));
        let snapshot = self.client.scan_reverse_at(range.clone(), asked, self.start_ts()).await?;
        let known_from = match snapshot.last() {
            Some((last, _)) if snapshot.len() >= asked => last.clone(),
            _ => range.start.clone(),
        };
        let rows = self.with_own(snapshot, &ScanRange { start: known_from, end: range.end });
        Ok(rows.into_iter().rev().take(limit).collect())
    }

    /// Number of rows of the snapshot that own deletions may hide: with so many more of them enough remain.
    fn hidden(&self, range: &ScanRange) -> usize {
        self.own(range).filter(|(_, write)| **write == Write::Delete).count()
    }

    /// Rows of the snapshot, which has no others in `known`, and own writes there.
    fn with_own(&self, snapshot: Vec<Pair>, known: &ScanRange) -> BTreeMap<Bytes, Bytes> {
        let mut rows: BTreeMap<Bytes, Bytes> = snapshot.into_iter().collect();
        for (key, write) in self.own(known) {
            match write {
                Write::Put(value) => drop(rows.insert(key.clone(), value.clone())),
                Write::Delete => drop(rows.remove(key)),
                Write::Lock => {}
            }
        }
        rows
    }

    fn own(&self, range: &ScanRange) -> impl Iterator<Item = (&Bytes, &Write)> {
        let end = if range.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(&range.end) };
        // A map takes no range that ends where it starts.
        let is_empty = range.ends_at(&range.start);
        let within = (!is_empty).then(|| self.writes.range::<Bytes, _>((Bound::Included(&range.start), end)));
        within.into_iter().flatten()
    }
}
