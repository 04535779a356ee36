//! Ranges as a transaction sees them: its snapshot, with its own writes over it.
//! A snapshot that ended at the limit says nothing about the keys behind its last one, so those are left out.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use nokv_percolator::Timestamp;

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
        self.scan_as_of(range, limit, self.read_ts().await?).await
    }

    /// The last `limit` pairs of `range`, own writes included, in descending key order.
    ///
    /// # Errors
    /// As [`crate::Client::scan_reverse`].
    pub async fn scan_reverse(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        let range = range.into();
        self.scan_reverse_as_of(range, limit, self.read_ts().await?).await
    }

    /// As [`Transaction::scan`], at a timestamp from [`Transaction::read_ts`].
    pub(crate) async fn scan_as_of(&self, range: ScanRange, limit: usize, at: Timestamp) -> Result<Vec<Pair>> {
        range.check()?;
        let asked = limit.saturating_add(self.hidden(&range));
        let snapshot = self.client.scan_at(range.clone(), asked, at).await?;
        let known_to = match snapshot.last() {
            Some((last, _)) if snapshot.len() >= asked => successor(last),
            _ => range.end.clone(),
        };
        let recorded = self.reads.as_ref().filter(|_| limit > 0).map(|_| snapshot.clone());
        let rows = self.with_own(snapshot, &ScanRange { start: range.start.clone(), end: known_to });
        let rows: Vec<Pair> = rows.into_iter().take(limit).collect();
        if let Some(snapshot) = recorded {
            // A full result does not depend on the keys after its last one.
            let end = rows.last().filter(|_| rows.len() == limit).map_or(range.end, |(last, _)| successor(last));
            self.record(|reads| reads.add_range(&ScanRange { start: range.start, end }, snapshot.iter(), false));
        }
        Ok(rows)
    }

    /// As [`Transaction::scan_reverse`], at a timestamp from [`Transaction::read_ts`].
    pub(crate) async fn scan_reverse_as_of(&self, range: ScanRange, limit: usize, at: Timestamp) -> Result<Vec<Pair>> {
        range.check()?;
        let asked = limit.saturating_add(self.hidden(&range));
        let snapshot = self.client.scan_reverse_at(range.clone(), asked, at).await?;
        let known_from = match snapshot.last() {
            Some((last, _)) if snapshot.len() >= asked => last.clone(),
            _ => range.start.clone(),
        };
        let recorded = self.reads.as_ref().filter(|_| limit > 0).map(|_| snapshot.clone());
        let rows = self.with_own(snapshot, &ScanRange { start: known_from, end: range.end.clone() });
        let rows: Vec<Pair> = rows.into_iter().rev().take(limit).collect();
        if let Some(snapshot) = recorded {
            let start = rows.last().filter(|_| rows.len() == limit).map_or(range.start, |(last, _)| last.clone());
            self.record(|reads| reads.add_range(&ScanRange { start, end: range.end }, snapshot.iter().rev(), false));
        }
        Ok(rows)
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
