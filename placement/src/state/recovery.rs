//! The last recovery from a lost majority: its fence, and whether it is still in progress.
//! While it is, nothing is scheduled and the safe point does not advance.

use nokv_engine::{ReadView, WriteBatch, WriteOp};
use nokv_proto::history::Cause;
use nokv_proto::metapb::{Store, StoreState};
use nokv_proto::nokvpb::{Fence, FenceRecord, FencedStore, StoreWatermarks};
use nokv_proto::version::Feature;
use nokv_raftstore::StoreId;
use prost::Message as _;

use super::records::{Kind, Records};
use super::stores::set_state;
use super::{LoadError, RECORD_CF, Refusal, Reply, State, StoreRecord};

/// Timestamps continue this far above all that the survivors know, in milliseconds.
const TIMESTAMP_MARGIN_MS: u64 = 60_000;
/// Ids continue this far above all that the survivors know.
const ID_MARGIN: u64 = 1 << 20;
/// Bits of a timestamp below its milliseconds.
const LOGICAL_BITS: u32 = 18;

/// A step of a recovery. Each may be repeated.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum RecoveryChange {
    /// Records the fence, makes its lost stores tombstones, and pauses.
    Begin(Fence),
    /// Ends the recovery with this number.
    Finish(u64),
    /// Begins a history, because stores were started from old copies of their disks. These stores were not checked.
    Rewound(Vec<u64>),
}

impl State {
    /// The last recovery; the default if there never was one.
    pub fn recovery(&self) -> &FenceRecord {
        &self.recovery
    }

    /// True from the begin of a recovery to its end.
    pub fn is_recovering(&self) -> bool {
        self.recovery.in_progress
    }

    /// The recovery number; 0 if the cluster was never recovered.
    pub fn recovery_number(&self) -> u64 {
        self.recovery.fence.as_ref().map_or(0, |fence| fence.number)
    }

    /// The recovery number in any replica's data.
    ///
    /// # Errors
    /// [`LoadError`].
    pub fn recovery_number_in(view: &impl ReadView) -> Result<u64, LoadError> {
        let key = [Kind::Recovery as u8];
        let Some(value) = view.get(RECORD_CF, &key)? else { return Ok(0) };
        let record = FenceRecord::decode(value).map_err(|_| LoadError::Unreadable { key: key.to_vec() })?;
        Ok(record.fence.map_or(0, |fence| fence.number))
    }

    /// The fence that `op` records, if it is the write of a recovery's record.
    pub fn fence_written_by(op: &WriteOp<'_>) -> Option<Fence> {
        match op {
            WriteOp::Put { cf, key, value } if *cf == RECORD_CF && **key == [Kind::Recovery as u8] => {
                FenceRecord::decode(*value).ok()?.fence
            }
            _ => None,
        }
    }

    /// `fence`, or its union with the recorded one under the next number if it cannot follow that.
    pub fn fence_after(&self, fence: &Fence) -> Fence {
        let mut next = fence.clone();
        if let Some(last) = self.recovery.fence.as_ref().filter(|_| self.check_fence(fence).is_err()) {
            next.number = last.number.max(fence.number) + 1;
            next.lost.extend(last.lost.iter().cloned());
            next.lost.sort_by_key(|lost| lost.store_id);
            next.lost.dedup_by_key(|lost| lost.store_id);
        }
        next
    }

    /// True if the store or the directory was declared lost.
    pub(super) fn is_fenced(&self, store: StoreId, directory: u64) -> bool {
        let mut lost = self.recovery.fence.iter().flat_map(|fence| &fence.lost);
        lost.any(|lost| lost.store_id == store.0 || (directory != 0 && lost.directory_id == directory))
    }

    /// Decides `change`.
    ///
    /// # Errors
    /// [`Refusal`]; nothing was changed.
    pub fn change_recovery(&mut self, change: RecoveryChange, batch: &mut WriteBatch) -> Result<Reply, Refusal> {
        self.cluster_version().require(Feature::Recovery)?;
        match change {
            RecoveryChange::Begin(fence) => {
                self.check_fence(&fence)?;
                if fence.number != self.recovery_number() {
                    self.begin_history(Cause::Recovery, 0, batch);
                }
                self.recover_replication(batch);
                self.forget_offers(&[], batch);
                fence.lost.iter().for_each(|lost| self.remove_lost(lost, batch));
                self.recovery = FenceRecord { fence: Some(fence), in_progress: true };
            }
            RecoveryChange::Rewound(absent) => {
                self.cluster_version().require(Feature::Histories)?;
                self.begin_after_rewind(&absent, batch);
                return Ok(Reply::Done);
            }
            RecoveryChange::Finish(number) if number != 0 && number == self.recovery_number() => {
                self.recovery.in_progress = false;
            }
            RecoveryChange::Finish(_) => return Err(Refusal::Wrong("another recovery has begun")),
        }
        Records(batch).recovery(&self.recovery);
        Ok(Reply::Done)
    }

    fn check_fence(&self, fence: &Fence) -> Result<(), Refusal> {
        let is_lost = |store: u64| fence.lost.iter().any(|lost| lost.store_id == store);
        if fence.cluster_id != self.cluster.id {
            return Err(Refusal::OtherCluster { ours: self.cluster.id, theirs: fence.cluster_id });
        }
        let survivors = &fence.surviving_store_ids;
        if fence.lost.is_empty() || is_lost(0) || survivors.is_empty() || survivors.iter().copied().any(is_lost) {
            return Err(Refusal::Wrong("a recovery needs lost and surviving stores, and no store can be both"));
        }
        let mut earlier = self.recovery.fence.iter().flat_map(|fence| &fence.lost);
        let is_next = fence.number > self.recovery_number() && earlier.all(|lost| is_lost(lost.store_id));
        if !is_next && self.recovery.fence.as_ref() != Some(fence) {
            return Err(Refusal::Wrong("another recovery has begun"));
        }
        Ok(())
    }

    /// A store that is unknown here may have been registered by a lost leader: it gets a tombstone too.
    fn remove_lost(&mut self, lost: &FencedStore, batch: &mut WriteBatch) {
        let record = self.stores.entry(StoreId(lost.store_id)).or_insert_with(|| StoreRecord {
            store: Store { id: lost.store_id, address: lost.address.clone(), ..Store::default() },
            directory: lost.directory_id,
            ..StoreRecord::default()
        });
        set_state(record, StoreState::Tombstone);
        record.replaced = false;
        Records(batch).store(record);
    }

    /// For a placement that has lost its majority: moves timestamps, ids, the safe point and the users past what the
    /// lost leader may have handed out. `stores` are the watermarks of all surviving stores.
    ///
    /// # Errors
    /// The id space is exhausted; nothing was changed.
    pub fn pass_watermarks(&mut self, stores: &[StoreWatermarks], batch: &mut WriteBatch) -> Result<(), Refusal> {
        let highest = |of: fn(&StoreWatermarks) -> u64| stores.iter().map(of).max().unwrap_or(0);
        self.reserve_id(highest(|it| it.id).max(self.ids.bound()).saturating_add(ID_MARGIN), batch)?;
        let seen_ms = highest(|it| ((it.timestamp.max(it.safe_point) >> LOGICAL_BITS) + 1).max(it.clock_ms));
        self.timestamp_bound_ms = self.timestamp_bound_ms.max(seen_ms).saturating_add(TIMESTAMP_MARGIN_MS);
        Records(batch).timestamp_bound(self.timestamp_bound_ms);
        self.safe_point = self.safe_point.max(highest(|it| it.safe_point));
        Records(batch).safe_point(self.safe_point);
        let newest = stores.iter().filter_map(|it| it.access.as_ref()).max_by_key(|table| table.revision);
        if let Some(table) = newest {
            self.set_metadata_clock(self.timestamp_bound_ms << LOGICAL_BITS);
            self.adopt_access(table.clone(), batch);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::{Engine as _, MemoryEngine};
    use nokv_proto::accesspb::{AccessTable, User};
    use nokv_proto::version::Version;

    use super::*;
    use crate::regions::Report;
    use crate::schedule::{Scheduler, StoreReport};
    use crate::state::Command;

    fn put_store(id: u64, directory: u64) -> Command {
        Command::PutStore { store: Store { id, address: format!("s{id}:1"), ..Store::default() }, directory }
    }

    /// Stores 1 to 4, with directories 11 to 14; one region on store 1.
    fn cluster(version: Version, batch: &mut WriteBatch) -> State {
        let mut state = State::default();
        let store = Store { id: 1, address: "s1:1".to_owned(), ..Store::default() };
        let begin = [Command::Initialize { cluster_id: 7 }, Command::Bootstrap { store, region: None }];
        for command in begin.into_iter().chain((1..=4).map(|id| put_store(id, 10 + id))) {
            state.decide(command, 0, batch).unwrap();
        }
        state.begin_at(version, false, batch);
        state
    }

    fn begin(number: u64, lost: &[u64]) -> RecoveryChange {
        let lost = lost.iter().map(|&id| FencedStore { store_id: id, directory_id: 10 + id, address: String::new() });
        RecoveryChange::Begin(Fence { cluster_id: 7, number, lost: lost.collect(), surviving_store_ids: vec![1] })
    }

    fn reloaded(batch: &WriteBatch) -> State {
        let engine = MemoryEngine::new();
        engine.write(batch, false).unwrap();
        let state = State::load(&engine.view()).unwrap();
        assert_eq!(State::recovery_number_in(&engine.view()).unwrap(), state.recovery_number());
        state
    }

    #[test]
    fn lost_stores_and_directories_are_rejected_for_ever() {
        let batch = &mut WriteBatch::new();
        assert!(cluster(Version::BASE, &mut WriteBatch::new()).change_recovery(begin(1, &[2]), batch).is_err());
        let mut state = cluster(Version::CURRENT, batch);
        let steps = [begin(0, &[2]), begin(1, &[1]), begin(1, &[2, 9]), begin(1, &[2, 9]), begin(1, &[2, 3, 9])];
        assert_eq!(steps.map(|it| state.change_recovery(it, batch).is_ok()), [false, false, true, true, false]);
        let steps = [begin(2, &[3]), begin(2, &[2, 3, 9]), RecoveryChange::Finish(1), RecoveryChange::Finish(2)];
        assert_eq!(steps.map(|it| state.change_recovery(it, batch).is_ok()), [false, true, false, true]);
        let mut state = reloaded(batch);
        let RecoveryChange::Begin(unaware) = begin(2, &[4]) else { unreachable!() };
        let joined = state.fence_after(&unaware);
        assert_eq!((joined.number, joined.lost.len(), state.fence_after(&joined)), (3, 4, joined.clone()));
        assert_eq!((state.recovery_number(), state.stores_up().count()), (2, 2));
        let stores = [put_store(2, 12), put_store(3, 99), put_store(9, 0), put_store(20, 12), put_store(21, 31)];
        assert_eq!(stores.map(|it| state.decide(it, 0, batch).is_ok()), [false, false, false, false, true]);
    }

    #[test]
    fn scheduling_and_the_safe_point_pause_until_the_recovery_is_finished() {
        let batch = &mut WriteBatch::new();
        cluster(Version::CURRENT, batch).change_recovery(begin(1, &[2]), batch).unwrap();
        let mut state = reloaded(batch);
        let progress = |state: &mut State| {
            let mut scheduler = Scheduler::new(0, 1);
            let report = StoreReport { capacity_bytes: 1 << 40, available_bytes: 1 << 40, ..StoreReport::default() };
            (1..=4).for_each(|store| scheduler.on_store(StoreId(store), report, 1));
            let region = state.regions().iter().next().unwrap().region.clone();
            let (id, leader) = (nokv_raftstore::RegionId(region.id), region.peers.first().copied());
            let batch = &mut WriteBatch::new();
            state.decide(Command::Report(Box::new(Report { region, leader, ..Report::default() })), 1, batch).unwrap();
            state.decide(Command::AdvanceSafePoint { target: 5 }, 1, batch).unwrap();
            let step = scheduler.on_region(state, id, 1, &mut || Some(nokv_raftstore::PeerId(99)));
            (step.is_some(), state.safe_point())
        };
        assert_eq!(progress(&mut state), (false, 0));
        state.change_recovery(RecoveryChange::Finish(1), batch).unwrap();
        assert_eq!(progress(&mut state), (true, 5));
    }

    #[test]
    fn placement_passes_the_highest_watermark_of_any_store() {
        let table = |revision, name: &str| {
            let users = vec![User { name: name.to_owned(), ..User::default() }];
            Some(AccessTable { revision, enabled: revision > 1, users, ..AccessTable::default() })
        };
        let batch = &mut WriteBatch::new();
        let mut state = cluster(Version::CURRENT, batch);
        let stores = [
            StoreWatermarks { timestamp: 900 << 18 | 5, clock_ms: 100, id: 3, safe_point: 70, access: None },
            StoreWatermarks { timestamp: 0, clock_ms: 500, id: 5_000_000, safe_point: 9, access: table(1, "ann") },
        ];
        state.pass_watermarks(&stores, batch).unwrap();
        let loaded = reloaded(batch);
        assert_eq!((loaded.timestamp_bound_ms(), loaded.safe_point()), (60_901, 70));
        assert!(loaded.next_id() > 5_000_000 + ID_MARGIN);
        // Its own bound, then a clock, is the highest; an older table never replaces a newer one.
        for (clock_ms, access, bound_ms) in [(0, table(3, "bob"), 120_901), (1_000_000, table(1, "ann"), 1_060_000)] {
            state.pass_watermarks(&[StoreWatermarks { clock_ms, access, ..Default::default() }], batch).unwrap();
            let loaded = reloaded(batch);
            assert_eq!((loaded.timestamp_bound_ms(), loaded.safe_point()), (bound_ms, 70));
            assert_eq!(Some(AccessTable::clone(&loaded.access)), table(3, "bob"));
        }
    }
}
