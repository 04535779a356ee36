//! The marks of a store's regions in memory, and how request threads read them.
//! Apply needs the table because it does not read the engine, and a merge's source may belong to another apply loop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use nokv_engine::{Engine, KeyRange, ReadView, WriteBatch};
use nokv_transport::RegionId;
use parking_lot::RwLock;

use super::{MarksRecord, RegionMarks, StandbyMark, intersection};
use crate::{Raftstore, RegionError, RegionExt as _, RegionView, StoreError};

/// The marks of all regions that have any. It is ahead of the engine by at most the batch being written.
#[derive(Clone, Debug, Default)]
pub(crate) struct MarksTable(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    regions: RwLock<BTreeMap<RegionId, Arc<MarksRecord>>>,
    /// Set before the first restore mark is written, and never cleared. Until then requests look nothing up.
    has_seen_restore: AtomicBool,
    /// The same for standby marks.
    has_seen_standby: AtomicBool,
    /// The highest floor that a restore has left. Reads at or above it look nothing up.
    restored_at: AtomicU64,
}

impl MarksTable {
    pub(crate) fn get(&self, region: RegionId) -> Arc<MarksRecord> {
        self.0.regions.read().get(&region).cloned().unwrap_or_default()
    }

    pub(crate) fn has_seen_restore(&self) -> bool {
        self.0.has_seen_restore.load(Ordering::SeqCst)
    }

    pub(crate) fn has_seen_standby(&self) -> bool {
        self.0.has_seen_standby.load(Ordering::SeqCst)
    }

    /// `None` if the region has no marks, or is not here any more.
    pub(crate) fn standby(&self, region: RegionId) -> Option<StandbyMark> {
        if !self.has_seen_standby() {
            return Some(StandbyMark::default());
        }
        self.0.regions.read().get(&region).map(|marks| marks.standby)
    }

    /// The standby mark with the highest epoch on this store.
    pub(crate) fn newest_standby(&self) -> StandbyMark {
        self.0.regions.read().values().map(|marks| marks.standby).max_by_key(|mark| mark.epoch).map_or_else(
            StandbyMark::default,
            |StandbyMark { epoch, state, .. }| StandbyMark { epoch, state, ..StandbyMark::default() },
        )
    }

    /// Reads a region's record at the start.
    pub(crate) fn load(&self, view: &impl ReadView, region: RegionId) -> Result<(), StoreError> {
        self.set(region, MarksRecord::load(view, region)?, &mut WriteBatch::new());
        Ok(())
    }

    /// Sets a region's marks, and adds their record to `batch`. Writes nothing for a region that never had any.
    pub(crate) fn set(&self, region: RegionId, marks: MarksRecord, batch: &mut WriteBatch) {
        if !marks.restoring.is_empty() {
            self.0.has_seen_restore.store(true, Ordering::SeqCst);
        }
        if marks.standby.epoch != 0 {
            self.0.has_seen_standby.store(true, Ordering::SeqCst);
        }
        self.0.restored_at.fetch_max(marks.restored.highest(), Ordering::SeqCst);
        let mut regions = self.0.regions.write();
        if marks != MarksRecord::default() || regions.contains_key(&region) {
            marks.put(region, batch);
            regions.insert(region, Arc::new(marks));
        }
    }

    /// Forgets a region whose record is being deleted.
    pub(crate) fn remove(&self, region: RegionId) {
        self.0.regions.write().remove(&region);
    }
}

impl<E: Engine> Raftstore<E> {
    /// The latest marks of a region, for refusing early; `None` if this store has seen no restore.
    pub fn restore_marks(&self, region: RegionId) -> Option<Arc<RegionMarks>> {
        let table = self.delegates().marks();
        table.has_seen_restore().then(|| table.get(region).marks.clone())
    }

    /// If a restore forbids a read at `version` of the ranges that it `touches`: from when it is allowed.
    ///
    /// # Errors
    /// As [`RegionView::marks`].
    #[doc(hidden)]
    pub fn restored_after(
        &self,
        view: &RegionView<E::View>,
        version: u64,
        touches: impl Fn(KeyRange<'_>) -> bool,
    ) -> Result<Option<u64>, RegionError> {
        if version >= self.delegates().marks().0.restored_at.load(Ordering::SeqCst) {
            return Ok(None);
        }
        Ok(view.marks_record()?.restored_after(version, view.range(), touches))
    }

    /// The latest standby mark of a region. Only apply orders a write against a change of it.
    pub fn standby_mark(&self, region: RegionId) -> StandbyMark {
        self.delegates().marks().standby(region).unwrap_or_default()
    }

    /// The standby mark of a view's region, as of the view or later.
    ///
    /// # Errors
    /// As [`RegionView::marks`].
    pub fn standby_mark_of(&self, view: &RegionView<E::View>) -> Result<StandbyMark, RegionError> {
        // The region may have been merged into another one since.
        let latest = self.delegates().marks().standby(view.region.region_id());
        latest.map_or_else(|| view.marks().map(|marks| marks.standby), Ok)
    }
}

impl<V: ReadView> RegionView<V> {
    /// The region's marks as of the view.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`] if the record cannot be read.
    pub fn marks(&self) -> Result<RegionMarks, RegionError> {
        RegionMarks::load(&self.view, self.region.region_id()).map_err(unreadable)
    }

    /// The same with the history numbers of its ranges.
    #[doc(hidden)]
    pub fn marks_record(&self) -> Result<MarksRecord, RegionError> {
        MarksRecord::load(&self.view, self.region.region_id()).map_err(unreadable)
    }

    /// The region's history number as of the view.
    ///
    /// # Errors
    /// As [`RegionView::marks`].
    pub fn history(&self) -> Result<u64, RegionError> {
        Ok(self.marks()?.history)
    }

    /// As [`RegionView::marks`], but `None` without a lookup if this store has seen no restore.
    ///
    /// # Errors
    /// As [`RegionView::marks`].
    pub fn restore_marks(&self) -> Result<Option<RegionMarks>, RegionError> {
        self.may_be_marked.then(|| self.marks()).transpose()
    }

    /// Checks that the region's part of `range` is not being restored.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`].
    pub fn check_open(&self, range: KeyRange<'_>) -> Result<(), RegionError> {
        match (self.restore_marks()?, intersection(range, self.range())) {
            (Some(marks), Some(range)) => marks.check_open(range),
            _ => Ok(()),
        }
    }
}

fn unreadable(error: StoreError) -> RegionError {
    RegionError::ServerIsBusy { reason: error.to_string(), backoff_ms: 100 }
}
