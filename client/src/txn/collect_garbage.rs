//! Setting the safe point: first the remaining locks of every older transaction are resolved, on all regions, by its
//! primary; then each region gets the safe point. The stores remove the garbage below it in the background.
//! Both steps go to the stores first (`idle_regions.rs`), and then to the regions that are left.
//!
//! Before all that the cluster's placement is asked, if there is one: it knows the named snapshots and services that
//! still read, and records the safe point first, so that nobody can hold anything below it any more.
//!
//! Correctness of this order: a transaction whose locks come after the first walk draws its commit timestamp after
//! that, and so above the safe point; or its stores choose it, above all reads there, the walk included. Its record on
//! the primary is not collected. And once a region has the safe point, it refuses locks of older transactions.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::kvrpcpb::{GcRequest, LockInfo, ScanLockRequest, StoreGcStep};

use super::key_error;
use super::known_outcomes::TxnOutcome;
use super::resolve::LockGroup;
use crate::client::Client;
use crate::error::{Error, InvalidInput, Result};
use crate::read::scan::{ScanRange, behind, successor};
use crate::routing::budget::Budget;

/// Locks per request.
const LOCKS_PAGE: u32 = 1_024;
/// Requests in flight, to stores or to regions.
pub(super) const REQUESTS_MAX: usize = 64;

/// Result of setting the safe point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GarbageReport {
    /// The resulting safe point. It is below the requested one if a named snapshot or a service holds it back.
    pub safe_point: Timestamp,
    /// Regions that have the safe point now.
    pub regions: u64,
    /// Locks of older transactions that had committed: they are committed as well.
    pub locks_committed: u64,
    /// Locks of older transactions that were rolled back; some may have been alive.
    pub locks_rolled_back: u64,
}

impl Client {
    /// Advances the garbage collection safe point to `safe_point`, so that older versions may be removed.
    ///
    /// An older transaction that has not committed is rolled back, even if it is active. The safe point never moves
    /// backwards; reads and transactions below it are rejected. A call that fails part-way is safe to repeat. The
    /// deadline of [`crate::Options`] applies to each region separately.
    ///
    /// In a cluster with placement it goes no further than named snapshots and services allow:
    /// [`GarbageReport::safe_point`] has the result.
    ///
    /// # Errors
    /// [`InvalidInput::SafePoint`] if it is not in the past; [`Error::Unavailable`] if a region does not respond;
    /// [`Error::Refused`] if a store does not support the calls.
    pub async fn collect_garbage(&self, safe_point: Timestamp) -> Result<GarbageReport> {
        let now = self.timestamp().await?;
        if safe_point.is_zero() || safe_point >= now {
            return Err(InvalidInput::SafePoint { safe_point, now }.into());
        }
        let mut budget = self.budget("garbage collection: check holds");
        let safe_point = self.inner.router.raise_safe_point(safe_point, &mut budget).await?;
        let mut report = GarbageReport { safe_point, ..GarbageReport::default() };
        if safe_point.is_zero() {
            return Ok(report);
        }
        self.end_older(safe_point, &[Bytes::new()], &mut report).await?;
        let (mut regions, left) = self.step_on_stores(StoreGcStep::Raise, safe_point).await?;
        let sent = stream::iter(left).map(|range| self.send_safe_point(range, safe_point));
        let sent: Vec<Vec<u64>> = sent.buffer_unordered(REQUESTS_MAX).try_collect().await?;
        regions.extend(sent.into_iter().flatten());
        report.regions = regions.len() as u64;
        Ok(report)
    }

    /// Resolves every lock whose key or primary key begins with one of `prefixes`, and rolls its transaction back if
    /// that has not committed. For NoKV's own programs.
    #[doc(hidden)]
    pub async fn resolve_locks_of_primaries(&self, prefixes: &[Bytes]) -> Result<()> {
        self.end_older(self.timestamp().await?, prefixes, &mut GarbageReport::default()).await
    }

    /// Resolves the locks of older transactions whose key or primary key begins with one of `prefixes`. They are
    /// searched in parallel, but resolved in turn, since those of many regions may share a primary.
    async fn end_older(&self, safe_point: Timestamp, prefixes: &[Bytes], report: &mut GarbageReport) -> Result<()> {
        let (_, left) = self.step_on_stores(StoreGcStep::CheckLocks, safe_point).await?;
        let searched = stream::iter(left).map(|range| self.skip_unlocked(range, safe_point));
        let locked: Vec<Option<ScanRange>> = searched.buffered(REQUESTS_MAX).try_collect().await?;
        for range in locked.into_iter().flatten() {
            let mut next = Some(range.start.clone());
            while let Some(from) = next {
                let mut budget = self.budget("garbage collection: resolve locks");
                let (mut locks, rest) = self.older_locks(from, safe_point, LOCKS_PAGE, &mut budget).await?;
                locks.retain(|lock| {
                    prefixes.iter().any(|it| lock.primary_lock.starts_with(it) || lock.key.starts_with(it))
                });
                self.end_owners(locks, &mut budget, report).await?;
                next = rest.filter(|key| !range.ends_at(key));
            }
        }
        Ok(())
    }

    /// The rest of `range` from its first region with a lock of an older transaction, if it has one.
    async fn skip_unlocked(&self, mut range: ScanRange, safe_point: Timestamp) -> Result<Option<ScanRange>> {
        loop {
            let mut budget = self.budget("garbage collection: resolve locks");
            let (locks, rest) = self.older_locks(range.start.clone(), safe_point, 1, &mut budget).await?;
            if !locks.is_empty() {
                return Ok(Some(range));
            }
            let Some(rest) = rest.filter(|key| !range.ends_at(key)) else { return Ok(None) };
            range.start = rest;
        }
    }

    /// Up to `limit` locks of older transactions in a region, from the user key `from` on, and the start of the rest.
    async fn older_locks(
        &self,
        from: Bytes,
        safe_point: Timestamp,
        limit: u32,
        budget: &mut Budget,
    ) -> Result<(Vec<LockInfo>, Option<Bytes>)> {
        let request =
            ScanLockRequest { max_version: safe_point.0 - 1, start_key: from.clone(), limit, ..Default::default() };
        let (route, answer) = self.call(&encoded(&from), &request, budget).await?;
        if let Some(error) = answer.error {
            return Err(Error::Refused { address: route.address.to_string(), reason: key_error::message(&error) });
        }
        let next = match answer.locks.last() {
            Some(last) if answer.locks.len() >= limit as usize => Some(successor(&last.key)),
            _ => behind(&route.region),
        };
        Ok((answer.locks, next))
    }

    /// Rolls back the owners of `locks` if they are not committed, and then resolves the locks.
    async fn end_owners(&self, locks: Vec<LockInfo>, budget: &mut Budget, report: &mut GarbageReport) -> Result<()> {
        for group in LockGroup::all_of(locks) {
            if group.are_pessimistic {
                // They hold no value, and the primary that they name may be a former one: it must not be asked.
                report.locks_rolled_back += group.locks.len() as u64;
                self.release_group(group).await?;
                continue;
            }
            let LockGroup { owner, primary, locks, .. } = group;
            let outcome = self.decide(owner, &primary, budget).await?;
            match outcome {
                TxnOutcome::Committed(_) => report.locks_committed += locks.len() as u64,
                TxnOutcome::RolledBack => report.locks_rolled_back += locks.len() as u64,
            }
            self.finish(owner, outcome, &locks, budget).await?;
        }
        Ok(())
    }

    /// Sends it to the regions of `range`, and returns their ids.
    async fn send_safe_point(&self, range: ScanRange, safe_point: Timestamp) -> Result<Vec<u64>> {
        let request = GcRequest { safe_point: safe_point.0, ..GcRequest::default() };
        let (mut next, mut regions) = (Some(range.start.clone()), Vec::new());
        while let Some(from) = next {
            let mut budget = self.budget("garbage collection: set the safe point");
            let (route, answer) = self.call(&encoded(&from), &request, &mut budget).await?;
            if let Some(error) = answer.error {
                return Err(Error::Refused { address: route.address.to_string(), reason: key_error::message(&error) });
            }
            regions.push(route.region.id);
            next = behind(&route.region).filter(|key| !range.ends_at(key));
        }
        Ok(regions)
    }
}

/// The user key as region bounds encode it; the beginning for the empty one.
pub(super) fn encoded(user_key: &Bytes) -> Bytes {
    if user_key.is_empty() { Bytes::new() } else { Key::encode(user_key).into_encoded() }
}
