//! How deletions reach a store whose disk is full, and which gets no entries (`peer/room.rs`): a replica is replaced by
//! a snapshot once its region has become smaller than it.
//!
//! 1. The full store and the leaders estimate their replicas (`Raftstore::measure_replicas`).
//! 2. Each response to a heartbeat says below which size a snapshot is welcome.
//! 3. A leader whose replica is below that size sends one, marked with [`SHRINKS`].
//! 4. The full store compares it with its replica as it arrives ([`ShrinkCheck`]).
//!
//! The sources of a merge that the full store has missed count as part of their target: only its snapshot ends them.
//!
//! Estimates only decide when it is tried. The invariants rest on step 4: a snapshot that is taken is empty, or smaller
//! than the replica by a sixteenth; and none takes more than the room that the node allows. Each attempt doubles the
//! pause before the next one, since a wrong estimate may stay wrong.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::Engine;
use nokv_proto::metapb::Region;
use nokv_transport::{RegionId, SnapshotSource};
use parking_lot::Mutex;

use crate::snapshot::replaced_by;
use crate::{RegionExt as _, RegionStatus, StoreError};

/// The context of a `MsgSnapshot` that is sent only to free space.
pub(crate) const SHRINKS: &[u8] = b"shrinks";
pub(crate) const NO_ROOM: &str = "the disk is nearly full, and has no room for the snapshot";
/// A difference of estimates that says nothing.
const NOISE_BYTES: u64 = 64 << 10;
/// An empty region may be estimated at this much, because write buffers count for every region.
const EMPTY_BYTES_MAX: u64 = 8 << 20;
/// The most estimates in one round. Those that have waited longest come first.
const ESTIMATES_MAX: usize = 500;
/// The longest pause between two attempts, in rounds.
const PAUSE_ROUNDS_MAX: u64 = 128;
/// Bytes of the old replica that are read at a time.
const READ_BYTES: usize = 256 << 10;

/// What a store knows of its replicas of regions that have a member on a full disk.
#[derive(Debug, Default)]
pub(crate) struct Shrinking {
    /// Bytes that snapshots and missed entries may still take.
    room_bytes: AtomicU64,
    replicas: Mutex<BTreeMap<RegionId, Replica>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Replica {
    /// The engine's estimate; `None` until there is one, and during a pause.
    bytes: Option<u64>,
    /// The estimates of the replicas here that were merged into it elsewhere.
    merged_bytes: u64,
    /// Rounds since the last estimate or attempt.
    age_rounds: u64,
    /// Rounds from the last attempt to the next estimate.
    pause_rounds: u64,
}

impl Shrinking {
    pub(crate) fn set_room(&self, bytes: u64) {
        self.room_bytes.store(bytes, Ordering::Relaxed);
    }

    /// One round: estimates those of `regions` whose turn it is, and forgets all other regions.
    pub(crate) fn measure<E: Engine>(&self, engine: &E, regions: &[RegionStatus]) -> Result<(), StoreError> {
        let mut due = Vec::new();
        let mut replicas = self.replicas.lock();
        let before = std::mem::take(&mut *replicas);
        for region in regions.iter().map(|status| &status.state.region) {
            let mut replica = before.get(&region.region_id()).copied().unwrap_or_default();
            replica.age_rounds += 1;
            if replica.bytes.is_some() || replica.age_rounds > replica.pause_rounds {
                due.push((replica.age_rounds, region));
            }
            replicas.insert(region.region_id(), replica);
        }
        drop(replicas);
        due.sort_by_key(|(age_rounds, _)| std::cmp::Reverse(*age_rounds));
        for (_, region) in due.into_iter().take(ESTIMATES_MAX) {
            let bytes = engine.estimate(region.range())?.bytes;
            // Unless a pause has begun meanwhile.
            if let Some(replica) = self.replicas.lock().get_mut(&region.region_id()).filter(|it| it.age_rounds > 0) {
                (replica.bytes, replica.age_rounds) = (Some(bytes), 0);
            }
        }
        Ok(())
    }

    /// Ends a round: adds the estimate of each source to that of its target. `merges` has pairs of them.
    pub(crate) fn count_merged(&self, merges: &[(RegionId, RegionId)]) {
        let mut replicas = self.replicas.lock();
        replicas.values_mut().for_each(|replica| replica.merged_bytes = 0);
        for (source, target) in merges {
            let bytes = replicas.get(source).and_then(|source| source.bytes).unwrap_or(0);
            if let Some(target) = replicas.get_mut(target) {
                target.merged_bytes += bytes;
            }
        }
    }

    /// Estimated size of this store's replica.
    pub(crate) fn bytes(&self, region: RegionId) -> Option<u64> {
        let replica = self.replicas.lock().get(&region).copied()?;
        Some(replica.bytes? + replica.merged_bytes)
    }

    /// The estimate below which a snapshot is welcome here. Half of the room is left for the estimate's error, and an
    /// empty region needs none.
    pub(crate) fn welcome_below(&self, region: RegionId) -> Option<u64> {
        let bytes = self.bytes(region)?;
        let fitting = (self.room_bytes.load(Ordering::Relaxed) / 2).max(EMPTY_BYTES_MAX);
        Some(bytes.checked_sub((bytes / 8).max(NOISE_BYTES))?.min(fitting))
    }

    /// Deducts `bytes` from the room, unless there is less.
    pub(crate) fn take_room(&self, bytes: u64) -> bool {
        self.room_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, |room| room.checked_sub(bytes)).is_ok()
    }

    /// A snapshot that is marked with [`SHRINKS`] begins to arrive.
    pub(crate) fn begin<E: Engine>(self: &Arc<Self>, engine: &E, region: &Region) -> Result<ShrinkCheck, String> {
        if let Some(replica) = self.replicas.lock().get_mut(&region.region_id()) {
            let pause_rounds = (replica.pause_rounds * 2).clamp(1, PAUSE_ROUNDS_MAX);
            *replica = Replica { pause_rounds, ..Replica::default() };
        }
        let old = replaced_by(engine, region, READ_BYTES).map_err(|error| error.to_string())?;
        Ok(ShrinkCheck { shrinking: Arc::clone(self), old, old_bytes: 0, new_bytes: 0 })
    }
}

/// Reads the replica along with the snapshot that is to replace it.
#[derive(Debug)]
pub(crate) struct ShrinkCheck {
    shrinking: Arc<Shrinking>,
    old: Box<dyn SnapshotSource>,
    old_bytes: u64,
    new_bytes: u64,
}

impl ShrinkCheck {
    /// Allows `bytes` more of the snapshot to be written, or says why not.
    pub(crate) fn admit(&mut self, bytes: u64) -> Result<(), String> {
        self.new_bytes += bytes;
        while self.old_bytes - self.old_bytes / 16 < self.new_bytes {
            let chunk =
                self.old.next_chunk()?.ok_or("the disk is nearly full, and the snapshot would free no space")?;
            self.old_bytes += chunk.len() as u64;
        }
        if self.shrinking.take_room(bytes) { Ok(()) } else { Err(NO_ROOM.to_owned()) }
    }
}
