//! Stores that return from old disks. Each keeps a receipt on its disk and shows it, so a copy has a lower one.
//! A commit is on a majority, so a history ends when a majority of a region's voters have lost the same period.
//! A standby can be copied again, so there one voter is enough.

use nokv_engine::WriteBatch;
use nokv_proto::history::Cause;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_raftstore::StoreId;
use nokv_raftstore::marks::StandbyState;
use prost::Message;

use super::State;
use super::records::Records;
use crate::regions::RegionInfo;

/// The stored form.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct StoreReceipts {
    /// The highest receipt that the store has shown.
    #[prost(uint64, tag = "1")]
    shown: u64,
    /// The highest one that it has lost with its disk; or 0.
    #[prost(uint64, tag = "2")]
    lost: u64,
}

#[doc(hidden)]
impl State {
    /// Notes that the disk of `store` has the receipt `kept`, and returns the next one for it; `None` if it has shown a
    /// higher one. The request may have been delayed, so only the store can conclude that its disk is old.
    pub fn show_receipt(&mut self, store: StoreId, kept: u64, batch: &mut WriteBatch) -> Option<u64> {
        let known = self.receipts_of(store);
        if kept > known.shown && self.lineage().current() != 0 {
            self.issue_receipt(batch);
            self.put_receipts(store, StoreReceipts { shown: kept, ..known }, batch);
        }
        (kept >= known.shown).then(|| self.lineage().receipts.max(kept.saturating_add(1)))
    }

    /// Notes that `store` has lost what it wrote after the receipt `kept`.
    pub fn note_old_disk(&mut self, store: StoreId, kept: u64, batch: &mut WriteBatch) {
        let StoreReceipts { shown, lost } = self.receipts_of(store);
        if kept >= shown {
            return;
        }
        self.put_receipts(store, StoreReceipts { shown: kept, lost: lost.max(shown) }, batch);
        let is_standby = self.replication.role() == Role::Standby;
        let has_lost = |region: &RegionInfo| {
            // Only the end of each store's losses is stored, so one that began later counts too.
            let rewound = region.voters().filter(|peer| self.receipts_of(StoreId(peer.store_id)).lost > kept);
            region.voters().any(|peer| peer.store_id == store.0)
                && (is_standby || 2 * rewound.count() > region.voters().count())
        };
        if self.regions.iter().any(has_lost) {
            self.begin_after_rewind(batch);
        }
    }

    /// The epoch and the state of the mark that closes this cluster's regions, if `store` may have lost it.
    pub fn mark_for_old_disk(&self, store: StoreId) -> Option<(u64, StandbyState)> {
        let state = match (self.replication.role(), self.replication.phase()) {
            (Role::Standby, _) => StandbyState::Standby,
            (_, Phase::Draining) => StandbyState::Draining,
            _ => return None,
        };
        (self.receipts_of(store).lost != 0).then_some((self.replication.epoch, state))
    }

    /// Begins the history of a cluster whose regions may have gone back.
    pub(super) fn begin_after_rewind(&mut self, batch: &mut WriteBatch) {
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
