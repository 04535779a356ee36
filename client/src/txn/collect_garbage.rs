//! Setting the safe point: first the remaining locks of every older transaction are resolved, on all regions, by its
//! primary; then each region gets the safe point. The stores remove the garbage below it in the background.
//!
//! Before all that the cluster's placement is asked, if there is one: it knows the named snapshots and services that
//! still read, and records the safe point first, so that nobody can hold anything below it any more.
//!
//! Correctness of this order: a transaction whose locks come after the first walk draws its commit timestamp after
//! that, and so above the safe point; or its stores choose it, above all reads there, the walk included. Its record on
//! the primary is not collected. And once a region has the safe point, it refuses locks of older transactions.

use bytes::Bytes;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::kvrpcpb::{GcRequest, LockInfo, ScanLockRequest};

use super::key_error;
use super::known_outcomes::TxnOutcome;
use super::resolve::LockGroup;
use crate::client::Client;
use crate::error::{Error, InvalidInput, Result};
use crate::read::scan::{behind, successor};
use crate::routing::budget::Budget;

/// Locks per request.
const LOCKS_PAGE: u32 = 1_024;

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
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            next = self.end_older(from, safe_point, &[Bytes::new()], &mut report).await?;
        }
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            next = self.send_safe_point(from, safe_point).await?;
            report.regions += 1;
        }
        Ok(report)
    }

    /// Resolves every lock whose key or primary key begins with one of `prefixes`, and rolls its transaction back if
    /// that has not committed. For NoKV's own programs.
    #[doc(hidden)]
    pub async fn resolve_locks_of_primaries(&self, prefixes: &[Bytes]) -> Result<()> {
        let (now, mut next) = (self.timestamp().await?, Some(Bytes::new()));
        while let Some(from) = next {
            next = self.end_older(from, now, prefixes, &mut GarbageReport::default()).await?;
        }
        Ok(())
    }

    /// Resolves locks of older transactions in a region, from the user key `from` on, as far as one request lists them,
    /// if their key or primary key begins with one of `prefixes`. Returns the start of the rest.
    async fn end_older(
        &self,
        from: Bytes,
        safe_point: Timestamp,
        prefixes: &[Bytes],
        report: &mut GarbageReport,
    ) -> Result<Option<Bytes>> {
        let mut budget = self.budget("garbage collection: resolve locks");
        let request = ScanLockRequest {
            max_version: safe_point.0 - 1,
            start_key: from.clone(),
            limit: LOCKS_PAGE,
            ..ScanLockRequest::default()
        };
        let (route, answer) = self.call(&encoded(&from), &request, &mut budget).await?;
        if let Some(error) = answer.error {
            return Err(Error::Refused { address: route.address.to_string(), reason: key_error::words(&error) });
        }
        let next = match answer.locks.last() {
            Some(last) if answer.locks.len() >= LOCKS_PAGE as usize => Some(successor(&last.key)),
            _ => behind(&route.region),
        };
        let mut locks = answer.locks;
        locks.retain(|lock| prefixes.iter().any(|it| lock.primary_lock.starts_with(it) || lock.key.starts_with(it)));
        self.end_owners(locks, &mut budget, report).await?;
        Ok(next)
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

    /// Sends it to the region of the user key `from`. Returns the start of the next one.
    async fn send_safe_point(&self, from: Bytes, safe_point: Timestamp) -> Result<Option<Bytes>> {
        let mut budget = self.budget("garbage collection: set the safe point");
        let request = GcRequest { safe_point: safe_point.0, ..GcRequest::default() };
        let (route, answer) = self.call(&encoded(&from), &request, &mut budget).await?;
        match answer.error {
            None => Ok(behind(&route.region)),
            Some(error) => Err(Error::Refused { address: route.address.to_string(), reason: key_error::words(&error) }),
        }
    }
}

/// The user key as region bounds encode it; the beginning for the empty one.
fn encoded(user_key: &Bytes) -> Bytes {
    if user_key.is_empty() { Bytes::new() } else { Key::encode(user_key).into_encoded() }
}
