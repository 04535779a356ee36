//! A committed entry is on a quorum's disks: a power failure everywhere at this very moment would not lose it. Checked
//! before any committed entry is applied, hence before any waiter is notified. A store that was lost counts with its
//! disk's last contents: no machine may be lost so that an entry falls short of a quorum. So does a replica that was
//! removed behind the entry, or that had it when it came to apply its removal or was notified of it: it may go as soon
//! as that is committed, and a leader that has not applied the removal yet counts it. A region that was merged has its
//! entries in the target's log or on every member, which was checked when the target's entry was applied.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use nokv_engine::{Engine as _, LogBatch, LogOp, RaftLog as _};
use nokv_raftstore::RegionExt as _;
use nokv_raftstore::records::{ApplyRecord, Liveness, RegionRecord};
use nokv_transport::{PeerId, RegionId, StoreId};

use parking_lot::Mutex;
use raft::eraftpb::{Entry, EntryType};

use crate::world::{Node, Slot, World, is_quorum};

/// Logs on the disks of replicas when they came to apply a change of members, by which they may go, or when they went
/// because they were notified of it.
#[derive(Debug, Default)]
pub struct LastLogs {
    kept: Mutex<BTreeMap<(RegionId, StoreId), BTreeMap<u64, Bytes>>>,
}

impl LastLogs {
    /// The replica on `slot` is about to apply `entries`.
    pub fn note(&self, slot: &Slot, region: RegionId, entries: &[Entry]) {
        let change = entries.iter().find(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        if let Some(first) = change.map(|entry| entry.index) {
            self.keep(slot, region, first);
        }
    }

    /// The store of `slot` is about to write `batch`, which may remove the logs of replicas.
    pub fn note_removals(&self, slot: &Slot, batch: &LogBatch) {
        for op in &batch.ops {
            if let LogOp::Remove { group, first, .. } = op {
                self.keep(slot, RegionId(*group), *first);
            }
        }
    }

    fn keep(&self, slot: &Slot, region: RegionId, first: u64) {
        let log = slot.durable_log();
        let Ok(Some((_, last))) = log.bounds(region.0) else { return };
        let behind = log.entries(region.0, first, last + 1, u64::MAX).unwrap_or_default();
        let behind = behind.into_iter().map(|entry| (entry.index, entry.encoded)).collect();
        self.kept.lock().insert((region, slot.store), behind);
    }

    fn held(&self, region: RegionId, store: StoreId, index: u64, encoded: &Bytes) -> bool {
        self.kept.lock().get(&(region, store)).is_some_and(|log| log.get(&index) == Some(encoded))
    }
}

/// Searches all disks for the entry at `index`, which `node` knows to be committed.
///
/// # Errors
/// The stores that have it, if these are too few.
pub fn check(world: &World, node: &Node, region: RegionId, index: u64) -> Result<(), String> {
    let Ok(here) = node.log.entries(region.0, index, index + 1, u64::MAX) else { return Ok(()) };
    let Some(entry) = here.first() else { return Ok(()) };
    if world.atlas.merged_into(region).is_some() {
        return Ok(());
    }
    let held = |slot: &&Slot| {
        holds(slot, region, index, &entry.encoded) || gone_with(world, slot, region, index, &entry.encoded)
    };
    let holders = world.all_slots().iter().filter(held);
    let holders: BTreeSet<StoreId> = holders.map(|slot| slot.store).collect();
    if world.atlas.memberships(region, index).iter().any(|membership| is_quorum(membership, &holders)) {
        return Ok(());
    }
    Err(format!(
        "store {} applies entry {index} of region {region}, which is on the disks of {holders:?} only",
        node.store
    ))
}

/// True if the store's replica was removed by this entry or a later one, or had it when it was removed, and is gone.
fn gone_with(world: &World, slot: &Slot, region: RegionId, index: u64, encoded: &Bytes) -> bool {
    let Ok(record) = RegionRecord::load(&slot.durable_data().view(), region) else { return false };
    let is_gone = matches!(record.liveness, Liveness::Removing | Liveness::Tombstone);
    let removed_at = record.region.peer_on(slot.store).and_then(|peer| world.atlas.removed_at(PeerId(peer.id)));
    let had_it = || world.invariants.last_logs.held(region, slot.store, index, encoded);
    is_gone && removed_at.is_some_and(|at| at >= index || had_it())
}

fn holds(slot: &Slot, region: RegionId, index: u64, encoded: &[u8]) -> bool {
    let view = slot.durable_data().view();
    if let Ok(RegionRecord { liveness: Liveness::Applying(arrival), .. }) = RegionRecord::load(&view, region)
        && arrival.apply.truncated_index >= index
    {
        return true;
    }
    if let Ok(record) = ApplyRecord::load(&view, region)
        && record.truncated_index >= index
    {
        return true;
    }
    let entries = slot.durable_log().entries(region.0, index, index + 1, u64::MAX).unwrap_or_default();
    entries.first().is_some_and(|entry| entry.encoded == encoded)
}

#[cfg(test)]
mod tests {
    use nokv_engine::LogEntry;
    use nokv_proto::metapb::RegionEpoch;
    use nokv_raftstore::entry::members_context;

    use super::*;

    const REGION: RegionId = RegionId(1);

    /// Entry 6 removes the replica of store 3, which also has entry 7. `note` sees the entry and the removal of the
    /// log before they take effect. Returns whether the store then counts for the entries 6, 7 and 8.
    fn counts_after(note: impl Fn(&LastLogs, &Slot, &[Entry], &LogBatch)) -> [bool; 3] {
        let world = crate::run::test_world();
        let (slot, region) = (world.slot(StoreId(3)).unwrap(), world.atlas.region(REGION).unwrap());
        let encoded = Bytes::from_static(b"entry");
        let entries = [6, 7].map(|index| LogEntry { index, encoded: encoded.clone() }).to_vec();
        let batch = |op| LogBatch { ops: vec![op], ..LogBatch::default() };
        slot.raft_log().write(&batch(LogOp::Append { group: REGION.0, entries, stale_last: 0 }), true).unwrap();

        let mut after = region.clone();
        after.peers.retain(|peer| peer.store_id != 3);
        after.region_epoch = Some(RegionEpoch { conf_ver: 2, version: 1 });
        let context = members_context(region.epoch(), &after).into();
        let change = [Entry { index: 6, entry_type: EntryType::EntryConfChangeV2, context, ..Entry::default() }];
        world.atlas.applies(REGION, &change).unwrap();

        let mut removal = batch(LogOp::Remove { group: REGION.0, first: 6, last: 7 });
        RegionRecord { liveness: Liveness::Tombstone, region }.put(&mut removal.data);
        note(&world.invariants.last_logs, slot, &change, &removal);
        slot.raft_log().write(&removal, true).unwrap();
        [6, 7, 8].map(|index| gone_with(&world, slot, REGION, index, &encoded))
    }

    /// A member may help to commit the entry after its own removal, and then be destroyed. A leader that has not
    /// applied the removal still counts that member.
    #[tokio::test(start_paused = true)]
    async fn a_replica_that_applied_its_removal_counts_for_what_it_held() {
        assert_eq!(counts_after(|_, _, _, _| {}), [true, false, false]);
        assert_eq!(counts_after(|logs, slot, change, _| logs.note(slot, REGION, change)), [true, true, false]);
    }

    /// A member may be destroyed before it applies its removal, while the membership that its leader has applied still
    /// includes that member.
    #[tokio::test(start_paused = true)]
    async fn a_replica_that_was_notified_of_its_removal_counts_for_what_it_held() {
        assert_eq!(counts_after(|logs, slot, _, removal| logs.note_removals(slot, removal)), [true, true, false]);
    }
}
