//! The regions that this store leads: where their voters are, and their oldest lock.
//! Each region has one leader, so the reports of all stores count it once.

use std::collections::BTreeMap;

use nokv_engine::{Engine as _, KeyRange, RocksEngine};
use nokv_percolator::{ScanLock, Timestamp};
use nokv_proto::metapb::PeerRole;
use nokv_proto::nokvpb::{OldestLock, ReplicaSet};
use nokv_raftstore::{Raftstore, RegionStatus, Role};

/// Locks that are read at a time, and at most for one region.
const STEP_LOCKS: usize = 1_024;
const REGION_STEPS_MAX: usize = 100;

fn led(raftstore: &Raftstore<RocksEngine>) -> impl Iterator<Item = RegionStatus> {
    raftstore.regions().into_iter().filter(|status| status.state.role == Role::Leader)
}

pub(super) fn replica_sets(raftstore: &Raftstore<RocksEngine>) -> Vec<ReplicaSet> {
    let mut sets = BTreeMap::<Vec<u64>, u64>::new();
    for status in led(raftstore) {
        let voters = status.state.region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
        let mut stores: Vec<u64> = voters.map(|peer| peer.store_id).collect();
        stores.sort_unstable();
        *sets.entry(stores).or_default() += 1;
    }
    sets.into_iter().map(|(store_ids, regions)| ReplicaSet { store_ids, regions }).collect()
}

pub(super) fn oldest_lock(raftstore: &Raftstore<RocksEngine>) -> nokv_percolator::Result<Option<OldestLock>> {
    let (view, mut oldest) = (raftstore.engine().view(), None::<OldestLock>);
    for status in led(raftstore) {
        let region = &status.state.region;
        let mut from = region.start_key.clone();
        for _ in 0..REGION_STEPS_MAX {
            let range = KeyRange::new(&from, &region.end_key);
            let step = ScanLock { range, max_ts: Timestamp(u64::MAX), limit: STEP_LOCKS }.execute(&view)?;
            let found = step.locks.iter().map(|lock| OldestLock { start_ts: lock.start_ts.0, region_id: region.id });
            oldest = found.chain(oldest).min_by_key(|lock| lock.start_ts);
            let Some(resume_at) = step.resume_at else { break };
            from = resume_at.into_encoded();
        }
    }
    Ok(oldest)
}
