//! The record that bars the old peers of a region on this store, and the store's table of these records.
//! It names peer ids and not a replica, so that it also bars one that a split or a snapshot would create later.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Buf as _, BufMut as _};
use nokv_engine::{Cf, Cursor as _, ReadView, WriteBatch, raft_keys};
use nokv_transport::{PeerId, RegionId};
use parking_lot::RwLock;

use crate::StoreError;

const VERSION: u8 = 1;

/// How far the recovery of a region has come on this store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// A barred replica keeps its data.
    Retired = 0,
    /// A barred replica gives way to new ones.
    Released = 1,
    /// This store's replica was made the only member.
    Survivor = 2,
}

/// A store's record `16`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retirement {
    /// How far the recovery has come.
    pub stage: Stage,
    /// No peer of the region up to this id takes part in Raft here.
    pub peer_floor: PeerId,
}

impl Retirement {
    /// Version byte, stage byte, then the floor as little-endian u64.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION, self.stage as u8];
        out.put_u64_le(self.peer_floor.0);
        out
    }

    /// Reads a record; `None` if it is corrupt or newer than this program.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        (bytes.try_get_u8().ok()? == VERSION).then_some(())?;
        let stage = *[Stage::Retired, Stage::Released, Stage::Survivor].get(usize::from(bytes.try_get_u8().ok()?))?;
        let peer_floor = PeerId(bytes.try_get_u64_le().ok()?);
        bytes.is_empty().then_some(Self { stage, peer_floor })
    }

    /// The highest floor in a store's records; 0 if it has none.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn highest_floor(view: &impl ReadView) -> Result<PeerId, StoreError> {
        Ok(Self::load_all(view)?.values().map(|it| it.peer_floor).fold(PeerId(0), PeerId::max))
    }

    pub(crate) fn bars(&self, peer: u64) -> bool {
        peer <= self.peer_floor.0
    }

    pub(crate) fn put(&self, region: RegionId, batch: &mut WriteBatch) {
        batch.put(Cf::Raft, &raft_keys::retirement_key(region.0), &self.encode());
    }

    pub(crate) fn load(view: &impl ReadView, region: RegionId) -> Result<Option<Self>, StoreError> {
        let record = view.get(Cf::Raft, &raft_keys::retirement_key(region.0))?;
        record.map(|record| Self::decode(&record).ok_or(unreadable(region))).transpose()
    }

    pub(crate) fn load_all(view: &impl ReadView) -> Result<BTreeMap<RegionId, Self>, StoreError> {
        let mut cursor = view.cursor(Cf::Raft, raft_keys::retirement_range())?;
        cursor.seek_to_first()?;
        let mut all = BTreeMap::new();
        while let Some((key, record)) = cursor.item() {
            let region = RegionId(raft_keys::region_of_retirement_key(key).ok_or(unreadable(RegionId(0)))?);
            all.insert(region, Self::decode(record).ok_or(unreadable(region))?);
            cursor.next()?;
        }
        Ok(all)
    }
}

fn unreadable(region: RegionId) -> StoreError {
    StoreError::Unreadable { region, what: "its retirement record" }
}

/// The records of a store. A floor is raised here before it is written.
#[derive(Debug, Default)]
pub(crate) struct Retirements {
    regions: RwLock<BTreeMap<RegionId, Retirement>>,
    /// Until it is set, messages look nothing up.
    has_any: AtomicBool,
    /// Names the run of a recovery whose steps are executed. It need not be stored: after a restart, no run's are.
    pub(super) claim: AtomicU64,
}

impl Retirements {
    pub(crate) fn get(&self, region: RegionId) -> Option<Retirement> {
        self.has_any.load(Ordering::SeqCst).then(|| self.regions.read().get(&region).copied())?
    }

    pub(crate) fn bars(&self, region: RegionId, peer: u64) -> bool {
        self.get(region).is_some_and(|retirement| retirement.bars(peer))
    }

    pub(crate) fn is_released(&self, region: RegionId) -> bool {
        self.get(region).is_some_and(|retirement| retirement.stage == Stage::Released)
    }

    /// Sets a region's record, unless one with a higher floor is there.
    pub(crate) fn set(&self, region: RegionId, retirement: Retirement) {
        self.has_any.store(true, Ordering::SeqCst);
        let mut regions = self.regions.write();
        let known = regions.entry(region).or_insert(retirement);
        if known.peer_floor <= retirement.peer_floor {
            *known = retirement;
        }
    }
}
