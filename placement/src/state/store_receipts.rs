//! Stores that return from old disks. Each keeps a receipt on its disk and shows it, so a copy has a lower one.
//! Such a store has broken its promises in Raft, and may have replicas that have moved away. So it is held: it serves
//! nothing until its current disk returns, or the operator declares the loss.
//! A receipt that was never offered shows that placement itself has gone back. All stores are held then.
//!
//! A held store may have voted before it was checked, so a new history begins when a majority of a region's voters are
//! held, or on a standby any voter. Old disks are accepted without the operator only if the cluster has one store, or
//! if all survivors of a running recovery are held. After the loss is declared, placement accepts the next report of
//! each region even with a lower epoch or term, because splits may have been undone.

use nokv_engine::WriteBatch;
use nokv_proto::history::Cause;
use nokv_proto::metapb::StoreState;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_raftstore::StoreId;
use nokv_raftstore::marks::StandbyMark;
use prost::Message;

use super::State;
use super::records::Records;
use super::replication::implied_mark;
use crate::regions::RegionInfo;

/// The stored form.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct StoreReceipts {
    /// The highest receipt that the store has shown.
    #[prost(uint64, tag = "1")]
    shown: u64,
    /// It has been on an old disk.
    #[prost(bool, tag = "2")]
    was_old: bool,
    /// The receipt on the old disk for which it is held.
    #[prost(uint64, optional, tag = "3")]
    held_at: Option<u64>,
    /// Its latest offer, which is durable before the store learns it. It only rises, because requests may be delayed.
    #[prost(uint64, tag = "4")]
    offered: u64,
    /// Old disks were accepted without it. If its own is newer, it is held alone.
    #[prost(bool, tag = "5")]
    was_absent: bool,
    /// It has a receipt above `offered`.
    #[prost(bool, tag = "6")]
    is_newer: bool,
    /// A loss was declared since the latest offer, so a higher receipt proves nothing.
    #[prost(bool, tag = "7")]
    is_excused: bool,
}

#[doc(hidden)]
impl State {
    /// Notes that the disk of `store` has the receipt `kept`, and returns the next one for it; `None` if it has shown a
    /// higher one. The request may have been delayed, so only the store can conclude that its disk is old.
    pub fn show_receipt(&mut self, store: StoreId, kept: u64, batch: &mut WriteBatch) -> Option<u64> {
        let known = self.receipts_of(store);
        let is_newer = !known.is_excused && (1..kept).contains(&known.offered);
        if is_newer && !known.is_newer {
            self.put_receipts(store, StoreReceipts { is_newer, ..known }, batch);
        }
        if kept < known.shown || is_newer && known.was_absent {
            return None;
        }
        if is_newer && self.newer_store().is_none() {
            self.history.newer_store = Some(store.0);
            Records(batch).history(&self.history);
        }
        if self.lineage().current() == 0 || self.newer_store().is_some() {
            return Some(kept.saturating_add(1));
        }
        // An offer is never repeated: a copy of placement's disks that has it would not notice that it was taken.
        self.issue_receipt(batch);
        let offered = self.lineage().receipts.max(known.offered.max(kept).saturating_add(1));
        let shown = StoreReceipts { shown: kept, offered, was_old: known.was_old, ..StoreReceipts::default() };
        self.put_receipts(store, shown, batch);
        Some(offered)
    }

    /// A store whose disk proves that placement is on old ones, until the operator declares that loss.
    pub fn newer_store(&self) -> Option<StoreId> {
        self.history.newer_store.map(StoreId)
    }

    /// All stores that have shown such a disk since the last declared loss.
    pub fn newer_stores(&self) -> Vec<u64> {
        self.store_receipts.iter().filter(|it| it.1.is_newer).map(|(store, _)| store.0).collect()
    }

    /// Placement may have lost writes, so any receipt may have been offered, except to the `absent` stores.
    pub(super) fn forget_offers(&mut self, absent: &[u64], batch: &mut WriteBatch) {
        for (store, known) in self.store_receipts.clone() {
            let was_absent = absent.contains(&store.0);
            let is_excused = known.is_excused || !was_absent;
            self.put_receipts(store, StoreReceipts { was_absent, is_newer: false, is_excused, ..known }, batch);
        }
        if self.history.newer_store.take().is_some() {
            Records(batch).history(&self.history);
        }
    }

    /// Notes that `store` has lost what it wrote after the receipt `kept`.
    pub fn note_old_disk(&mut self, store: StoreId, kept: u64, batch: &mut WriteBatch) {
        let known = self.receipts_of(store);
        if kept >= known.shown || self.newer_store().is_some() {
            return;
        }
        // It repeats the report while it is held: the other stores may have been given up meanwhile.
        let is_news = known.held_at != Some(kept);
        if is_news {
            self.put_receipts(store, StoreReceipts { was_old: true, held_at: Some(kept), ..known }, batch);
        }
        let is_held = |id: u64| self.is_held(StoreId(id));
        // A store votes until it is held, so a replica that lacks commits may lead. A standby can be copied again, so
        // there one is enough.
        let is_standby = self.replication.role() == Role::Standby;
        let may_have_lost = |region: &RegionInfo| {
            let held = region.voters().filter(|peer| is_held(peer.store_id)).count();
            region.voters().any(|peer| peer.store_id == store.0) && (is_standby || 2 * held > region.voters().count())
        };
        // Several copies may be of different ages, which only a command can check.
        let is_accepted = |id: StoreId| id == store || self.is_recovering() && is_held(id.0);
        if self.stores.iter().all(|(id, record)| is_accepted(*id) || record.state() == StoreState::Tombstone) {
            self.begin_after_rewind(&[], batch);
        } else if is_news && self.regions.iter().any(may_have_lost) {
            self.begin_history(Cause::Recovery, 0, batch);
            self.recover_replication(batch);
        }
    }

    /// True if `store` is on an old disk that has not been accepted.
    pub fn is_held(&self, store: StoreId) -> bool {
        self.receipts_of(store).held_at.is_some()
    }

    /// The standby mark of this cluster's regions, if `store` may have lost it.
    pub fn mark_for_old_disk(&self, store: StoreId) -> Option<StandbyMark> {
        self.receipts_of(store).was_old.then(|| implied_mark(&self.replication))
    }

    /// Begins the history of a cluster whose regions may have gone back, and accepts the old disks.
    pub(super) fn begin_after_rewind(&mut self, absent: &[u64], batch: &mut WriteBatch) {
        self.forget_offers(absent, batch);
        for (store, known) in self.store_receipts.clone() {
            if let Some(shown) = known.held_at {
                self.put_receipts(store, StoreReceipts { shown, held_at: None, ..known }, batch);
            }
        }
        self.begin_history(Cause::Recovery, 0, batch);
        self.recover_replication(batch);
        self.regions.doubt_all();
        self.store_doubts(batch);
    }

    /// Lets the next leader know whether regions are yet to be reported after a rewind.
    pub(super) fn store_doubts(&mut self, batch: &mut WriteBatch) {
        if self.history.doubts_regions != self.regions.has_doubts() {
            self.history.doubts_regions = self.regions.has_doubts();
            Records(batch).history(&self.history);
        }
    }

    fn receipts_of(&self, store: StoreId) -> StoreReceipts {
        self.store_receipts.get(&store).copied().unwrap_or_default()
    }

    fn put_receipts(&mut self, store: StoreId, record: StoreReceipts, batch: &mut WriteBatch) {
        Records(batch).store_receipts(store.0, &record);
        self.store_receipts.insert(store, record);
    }
}
