//! Regions that grow too large are split by themselves, by the store that leads them.
//!
//! ```text
//!   every few seconds, for each region that is led here:
//!     its approximate size (the last count, plus the writes since)
//!       └─ too large ─► a walk over a view, on a thread where waiting hurts nobody: keys, and the true size
//!            └─ keys ─► ids are drawn ─► a split like any other
//! ```
//!
//! * `bounds.rs`: which part of a record's key may become a region's bound.
//! * `sizes.rs`: when the size of a replica is counted, and how it is stored.
//! * `by_load.rs`: where to split a region that is too busy, by a sample of what it is asked for.
//!
//! Invariant: a region is walked over once for each eighth of its bound that it grows, not more often.

mod bounds;
mod by_load;
mod sizes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_proto::metapb::{Region, RegionEpoch};
use nokv_raftstore::{
    RegionError, RegionExt, RegionLoad, RegionSize, RegionStatus, Role, SizeLimits, SplitKeys, StoreError,
};
use nokv_transport::RegionId;
use slog::{Logger, info, warn};
use tokio::sync::watch;

pub(crate) use self::bounds::without_value;
use self::bounds::{decodable_keys, is_decodable, keys_by_size};
use self::by_load::{Verdict, split_key_by_load};
use self::sizes::Sizes;
pub use self::sizes::recode_size_record;
use crate::admin::{AdminError, RegionAdmin, SplitKey};

/// When regions are split, and how often it is looked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutoSplitOptions {
    /// How large regions may be; `None` = none is split by itself.
    pub limits: Option<SizeLimits>,
    /// How often it is looked.
    pub interval: Duration,
}

impl Default for AutoSplitOptions {
    fn default() -> Self {
        Self { limits: Some(SizeLimits::default()), interval: Duration::from_secs(5) }
    }
}

/// Whether regions are split by themselves, for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoSplitState {
    /// They are.
    On,
    /// It is switched off.
    Off,
    /// There is nobody to draw ids of new regions from.
    NoIds,
}

impl AutoSplitState {
    /// As status pages show it.
    pub fn as_str(self) -> &'static str {
        match self {
            AutoSplitState::On => "on",
            AutoSplitState::Off => "off",
            AutoSplitState::NoIds => "off: no timestamp server is configured to allocate region ids",
        }
    }
}

/// What was found when a region was walked over.
#[derive(Clone, Copy, Debug)]
struct Walked {
    version: u64,
    size: RegionSize,
}

/// Splits what is too large.
#[derive(Debug)]
pub struct AutoSplit<E: Engine> {
    admin: RegionAdmin<E>,
    options: AutoSplitOptions,
    sizes: Sizes<E>,
    walked: BTreeMap<RegionId, Walked>,
    log: Logger,
}

impl<E: Engine> AutoSplit<E> {
    /// Over the regions of `admin`.
    pub fn new(admin: RegionAdmin<E>, options: AutoSplitOptions, log: Logger) -> Self {
        Self { sizes: Sizes::new(admin.raftstore().clone()), admin, options, walked: BTreeMap::new(), log }
    }

    /// Whether it does anything.
    pub fn state(&self) -> AutoSplitState {
        match self.options.limits {
            None => AutoSplitState::Off,
            Some(_) if !self.admin.draws_ids() => AutoSplitState::NoIds,
            Some(_) => AutoSplitState::On,
        }
    }

    /// Looks until the node stops.
    pub async fn run(mut self, mut stopping: watch::Receiver<bool>) {
        if self.state() != AutoSplitState::On {
            info!(self.log, "automatic splits are disabled"; "automatic splits" => self.state().as_str());
        }
        loop {
            self.look().await;
            let stopped = async {
                // An error means that the node is gone.
                let _ = stopping.wait_for(|stop| *stop).await;
            };
            tokio::select! {
                biased;
                () = stopped => return,
                () = tokio::time::sleep(self.options.interval) => {}
            }
        }
    }

    /// Looks at every region that is led here, once.
    pub(crate) async fn look(&mut self) {
        let full = self.options.limits.unwrap_or_default().target;
        if let Err(error) = self.sizes.refresh(self.options.interval / 4, full).await {
            warn!(self.log, "failed to count or store the size of a region"; "error" => %error);
        }
        let regions = self.admin.raftstore().regions();
        let leading =
            regions.into_iter().filter(|status| status.state.role == Role::Leader && status.merging_into.is_none());
        let leading: Vec<_> = leading.collect();
        let ids = BTreeSet::from_iter(leading.iter().map(|status| status.state.region.region_id()));
        self.walked.retain(|region, _| ids.contains(region));
        for status in leading {
            if let Err(error) = self.look_at(&status).await {
                // Whatever it is of the disk's, those who write will meet it, and the node ends.
                warn!(self.log, "failed to find a region's split keys";
                    "region" => status.state.region.id, "error" => %error);
            }
        }
    }

    async fn look_at(&mut self, status: &RegionStatus) -> Result<(), StoreError> {
        let region = Region::clone(&status.state.region);
        let size = status.size.unwrap_or_default();
        let Some(limits) = self.options.limits.filter(|limits| limits.exceeded_by(size)) else { return Ok(()) };
        let version = region.epoch().version;
        let grown = |walked: &Walked| {
            size.bytes >= walked.size.bytes + limits.max.bytes / 8
                || size.records >= walked.size.records + limits.max.records / 8
        };
        let known = self.walked.get(&region.region_id()).filter(|walked| walked.version == version);
        if known.is_some_and(|walked| !grown(walked)) {
            return Ok(());
        }
        if self.state() != AutoSplitState::On {
            self.walked.insert(region.region_id(), Walked { version, size });
            warn!(self.log, "a region is oversized, but automatic splits are disabled"; "region" => region.id,
                "bytes" => size.bytes, "automatic splits" => self.state().as_str());
            return Ok(());
        }
        let found = self.walk(&region, limits).await?;
        self.walked.insert(region.region_id(), Walked { version, size: found.walked });
        if found.keys.len() < limits.split_keys_max {
            self.sizes.set(&region, found.walked);
        }
        if !found.keys.is_empty() {
            self.split(&region, found).await;
        }
        Ok(())
    }

    async fn walk(&self, region: &Region, limits: SizeLimits) -> Result<SplitKeys, StoreError> {
        let (view, region) = (self.admin.raftstore().engine().view(), region.clone());
        blocking(move || keys_by_size(&view, &region, &limits)).await
    }

    async fn split(&self, region: &Region, found: SplitKeys) {
        let bytes = found.walked.bytes;
        // This is not a problem in the cluster's status, because it does no harm in a cluster that has only raw keys.
        if !found.keys.iter().all(|key| is_decodable(key)) {
            warn!(self.log, "splitting at a raw key, which the transactional clients of TiKV and TinyKV cannot decode";
                "region" => region.id);
        }
        let keys: Vec<_> =
            found.keys.into_iter().map(|start_key| SplitKey { start_key, ..SplitKey::default() }).collect();
        let count = keys.len();
        match self.admin.split(region.region_id(), Some(region.epoch()), keys).await {
            Ok(_) => info!(self.log, "split an oversized region"; "region" => region.id,
                "bytes" => bytes, "new regions" => count),
            // It is tried again when the region has grown, or has another epoch.
            Err(error) => warn!(self.log, "failed to split an oversized region"; "region" => region.id,
                "bytes" => bytes, "error" => %error),
        }
    }
}

/// Splits a region in two for placement, when it is too busy for any store: where its load halves, or where its data
/// does if nobody knows anything of its load.
///
/// # Errors
/// [`AdminError`]; also if no key would halve it: the text says why.
pub async fn split_in_half<E: Engine>(
    admin: &RegionAdmin<E>,
    region_id: RegionId,
    epoch: RegionEpoch,
) -> Result<(), AdminError> {
    let gone = || AdminError::Region(RegionError::RegionNotFound { region: region_id });
    let region = Region::clone(&admin.raftstore().region(region_id).ok_or_else(gone)?.state.region);
    if region.epoch().version != epoch.version {
        return Err(AdminError::Region(RegionError::EpochNotMatch { current: vec![region] }));
    }
    let sample = admin.raftstore().with_load(region_id, RegionLoad::sample).unwrap_or_default();
    let start_key = match split_key_by_load(&sample, &region) {
        Verdict::SplitKey(start_key) => start_key,
        Verdict::InVain(why) => return Err(AdminError::Refused(format!("failed to split region {region_id}: {why}"))),
        Verdict::Unknown => middle_of_data(admin, &region).await?,
    };
    admin.split(region_id, Some(epoch), vec![SplitKey { start_key, ..SplitKey::default() }]).await.map(drop)
}

async fn middle_of_data<E: Engine>(admin: &RegionAdmin<E>, region: &Region) -> Result<Bytes, AdminError> {
    let disk = |error: StoreError| AdminError::Refused(error.to_string());
    let (view, of) = (admin.raftstore().engine().view(), region.clone());
    let found = blocking(move || {
        // The first walk finds the size, the second where half of it is.
        let all = RegionSize { bytes: u64::MAX, records: u64::MAX };
        let whole = decodable_keys(&view, &of, &SizeLimits { max: all, target: all, split_keys_max: 1 })?.walked;
        let half = RegionSize { bytes: (whole.bytes / 2).max(1), records: u64::MAX };
        decodable_keys(&view, &of, &SizeLimits { max: half, target: half, split_keys_max: 1 })
    });
    let none = || AdminError::Refused(format!("region {} has no key at which to split it in half", region.id));
    found.await.map_err(disk)?.keys.into_iter().next().ok_or_else(none)
}

/// Runs what may read much on a thread of its own.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    match crate::blocking::run(work).await {
        Ok(outcome) => outcome,
        Err(error) => Err(StoreError::Mismatch(format!("the scan for split keys failed: {error}"))),
    }
}
