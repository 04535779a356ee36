//! Range latches keep a range deletion from running concurrently with commands on keys in that range.
//!
//! Each region has a read-write lock. A command takes the read lock, called a [`Pass`], before its key latches, and
//! keeps it until the outcome of its write is known. A deletion takes the write lock, which waits for those commands,
//! and registers its range. Later commands on keys in the range wait until the deletion drops its [`RangeLatch`].
//!
//! A lock per region is sufficient even if regions split or merge. A write that was decided before a split or a merge
//! is either applied before that split or merge, or never applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_engine::{Engine, KeyRange};
use nokv_raftstore::RegionError;
use nokv_raftstore::marks::intersection;
use nokv_transport::RegionId;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::Executor;

/// When the table reaches this size, the entries of regions whose lock is not in use are removed.
const REGIONS_MAX: usize = 1 << 16;

type OfRegion = Arc<RwLock<Vec<Latched>>>;

/// A command's read lock on its region. While any such lock is held, no range deletion can start in the region.
pub(super) type Pass = OwnedRwLockReadGuard<Vec<Latched>>;

#[derive(Debug, Default)]
pub(super) struct RangeLatches {
    regions: Mutex<BTreeMap<RegionId, OfRegion>>,
}

/// A latched range. The entry may remain after its latch is released.
#[derive(Debug)]
pub(super) struct Latched {
    lower: Bytes,
    upper: Bytes,
    /// Write-locked until the [`RangeLatch`] is dropped; waiters wait for the read lock. Unlike a `watch` channel, an
    /// `RwLock` wakes its waiters in order, which keeps simulations deterministic.
    released: Arc<RwLock<()>>,
}

/// Keeps commands and other deletions out of a range, until its last clone is dropped.
#[derive(Clone)]
pub(super) struct RangeLatch {
    _region: OfRegion,
    _releases: Arc<OwnedRwLockWriteGuard<()>>,
}

impl Latched {
    fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.lower, &self.upper)
    }

    fn is_held(&self) -> bool {
        self.released.try_read().is_err()
    }
}

impl RangeLatches {
    fn of(&self, region: RegionId) -> OfRegion {
        let mut regions = self.regions.lock();
        if regions.len() >= REGIONS_MAX {
            regions.retain(|_, latched| Arc::strong_count(latched) > 1);
        }
        regions.entry(region).or_default().clone()
    }

    async fn pass(&self, region: RegionId, is_in_the_way: impl Fn(&Latched) -> bool) -> Pass {
        loop {
            let pass = self.of(region).read_owned().await;
            let Some(latched) = pass.iter().find(|latched| is_in_the_way(latched)) else { return pass };
            let released = latched.released.clone();
            drop(pass);
            drop(released.read().await);
        }
    }

    async fn latch(&self, region: RegionId, lower: Bytes, upper: Bytes) -> RangeLatch {
        let region = self.of(region);
        loop {
            let mut all = region.write().await;
            all.retain(Latched::is_held);
            let overlaps = |other: &&Latched| intersection(other.range(), KeyRange::new(&lower, &upper)).is_some();
            let Some(released) = all.iter().find(overlaps).map(|other| other.released.clone()) else {
                let released = Arc::new(RwLock::new(()));
                let releases = Arc::new(released.clone().write_owned().await);
                all.push(Latched { lower, upper, released });
                return RangeLatch { _region: region.clone(), _releases: releases };
            };
            drop(all);
            drop(released.read().await);
        }
    }
}

impl<E: Engine> Executor<E> {
    /// Waits for the running range deletions that cover the command's keys, and then acquires a [`Pass`], which blocks
    /// new range deletions in `region`. `has_keys` tells whether a range contains a key of the command.
    pub(super) async fn pass_ranges(
        &self,
        region: RegionId,
        has_keys: impl Fn(KeyRange<'_>) -> bool + Send + Sync,
    ) -> Result<Pass, RegionError> {
        let is_in_the_way = |latched: &Latched| latched.is_held() && has_keys(latched.range());
        let at_once = self.range_latches.of(region).try_read_owned().ok();
        if let Some(pass) = at_once.filter(|pass| !pass.iter().any(is_in_the_way)) {
            return Ok(pass);
        }
        // Boxed, so that this rare path does not enlarge the future of every command.
        self.wait_for_keys(self.range_latches.pass(region, is_in_the_way)).boxed().await
    }

    /// Latches a range. A view that is taken afterwards contains every earlier write to the keys in that range.
    pub(super) async fn latch_range(
        &self,
        region: RegionId,
        lower: Bytes,
        upper: Bytes,
    ) -> Result<RangeLatch, RegionError> {
        self.wait_for_keys(self.range_latches.latch(region, lower, upper)).await
    }
}
