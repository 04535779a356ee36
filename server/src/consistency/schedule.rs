//! Periodic checks of the regions that this store leads, one at a time, and the reaction to a mismatch.
//! Both work from the stored results, so a new leader continues where the old one stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_engine::Engine;
use nokv_proto::metapb::PeerRole;
use nokv_proto::version::Feature;
use nokv_raftstore::digests::CheckResult;
use nokv_raftstore::{MemberChange, MembersRequest, PeerId, RegionError, RegionExt as _, RegionId, RegionStatus, Role};
use slog::warn;
use tokio::time::{Instant, sleep, timeout};

use super::Checker;

/// Longest pause between two searches for regions that are due.
const SEARCH_EVERY: Duration = Duration::from_secs(10);
/// Longest time for which a region is led here before it is checked, unless its last check failed.
const SETTLE: Duration = Duration::from_mins(10);
/// An unchanged, hibernated region is checked after this time. Nothing else verifies the checksums of its data.
const COLD_INTERVAL: Duration = Duration::from_hours(30 * 24);
/// Pause between two attempts to repair.
const REPAIR_EVERY: Duration = Duration::from_secs(1);
/// Timeout of one attempt.
const REPAIR_MAX: Duration = Duration::from_secs(10);

/// True if the region has no result for its key range, has other members than in a failed check, or has an old result.
fn is_due(status: &RegionStatus, last: Option<&CheckResult>, now_ms: u64, interval: Duration) -> bool {
    let epoch = status.state.region.epoch();
    let Some(last) = last.filter(|last| last.epoch.version == epoch.version) else { return true };
    // The entry that follows the digest is its result.
    let has_changed = status.applied_index > last.index + 1;
    let interval = if has_changed || !status.is_hibernated { interval } else { interval.max(COLD_INTERVAL) };
    let is_old = Duration::from_millis(now_ms.abs_diff(last.checked_at_ms)) >= interval;
    is_old || (last.has_failed() && last.epoch != epoch)
}

impl<E: Engine> Checker<E> {
    pub(super) async fn keep_checking(&self) {
        let interval = self.options.interval;
        let mut not_before: BTreeMap<RegionId, Instant> = BTreeMap::new();
        while !interval.is_zero() {
            sleep(SEARCH_EVERY.min(interval / 2)).await;
            if self.raftstore.cluster_version().require(Feature::Digest).is_err() {
                continue;
            }
            let led = self.raftstore.leader_regions();
            not_before.retain(|region, _| led.binary_search(region).is_ok());
            for region in led {
                let (Some(status), last) = (self.raftstore.region(region), self.raftstore.digests().result(region))
                else {
                    continue;
                };
                let has_failed = last.as_ref().is_some_and(CheckResult::has_failed);
                let settle = if has_failed { Duration::ZERO } else { SETTLE.min(interval / 2) };
                let earliest = *not_before.entry(region).or_insert_with(|| Instant::now() + settle);
                let is_stable = status.state.region.peers.iter().all(|peer| peer.role() == PeerRole::Voter);
                if Instant::now() < earliest
                    || (has_failed && !is_stable)
                    || !is_due(&status, last.as_ref(), (self.wall_ms)(), interval)
                {
                    continue;
                }
                // The region stays due after an error or an incomplete check.
                let _ = self.check(region, self.options.verifies_values).await;
                let pause = if has_failed { SETTLE.min(interval / 8) } else { interval / 8 };
                not_before.insert(region, Instant::now() + pause);
            }
        }
    }

    pub(super) async fn keep_repairing(&self) {
        loop {
            sleep(REPAIR_EVERY).await;
            let inconsistent = self.raftstore.inconsistent_regions().len();
            self.metrics.inconsistent_replicas.set(i64::try_from(inconsistent).unwrap_or(i64::MAX));
            for region in self.raftstore.digests().failed_regions() {
                // A failed attempt is repeated in the next round.
                let _ = timeout(REPAIR_MAX, self.repair(region)).await;
            }
        }
    }

    /// Gives up the leadership if this store's replica is in the minority; otherwise removes one that is, if enabled.
    async fn repair(&self, region_id: RegionId) -> Result<(), RegionError> {
        let leads = self.raftstore.region(region_id).is_some_and(|status| status.state.role == Role::Leader);
        let has_majority = self.raftstore.digests().result(region_id).is_some_and(|last| !last.lacks_majority);
        let minority = self.raftstore.minority_stores(region_id);
        let Some(store) = minority.first().filter(|_| leads && has_majority) else { return Ok(()) };
        if minority.contains(&self.raftstore.store_id()) {
            self.raftstore.transfer_leader(region_id, None).await?;
            warn!(self.log, "transferring the leadership away from an inconsistent replica"; "region" => region_id.0);
            return Ok(());
        }
        let region = self.enter(region_id)?.region;
        let Some(peer) = region.peer_on(*store).filter(|_| self.options.replaces) else { return Ok(()) };
        let progress = self.raftstore.progress(region_id).await?;
        if progress.iter().all(|it| it.peer.id == peer.id || (it.active && it.peer.role() == PeerRole::Voter)) {
            let changes = vec![MemberChange::Remove(PeerId(peer.id))];
            let request = MembersRequest { region_id, epoch: region.epoch(), changes, forced: false };
            crate::admin::change_members(&self.raftstore, request).await?;
            warn!(self.log, "removed an inconsistent replica"; "region" => region_id.0, "store" => store.0);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nokv_proto::metapb::{Peer, Region, RegionEpoch};
    use nokv_raftstore::MonotonicTime;
    use nokv_raftstore::read_delegate::{DelegateState, ReadDelegate};

    use super::*;

    #[test]
    fn an_unchanged_hibernated_region_is_checked_only_monthly() {
        let epoch = RegionEpoch { version: 2, conf_ver: 2 };
        let region = Arc::new(Region { region_epoch: Some(epoch), ..Region::default() });
        let state = DelegateState { region, peer: Peer::default(), role: Role::Leader, term: 1, leader: None };
        let status = ReadDelegate::new(0, state).status(MonotonicTime::default());
        let due = |last: Option<&CheckResult>, is_hibernated, applied_index, now_ms| {
            let status = RegionStatus { is_hibernated, applied_index, ..status.clone() };
            is_due(&status, last, now_ms, Duration::from_secs(1))
        };
        let last = CheckResult { index: 10, epoch, ..CheckResult::default() };
        assert!(due(None, true, 11, 0));
        assert!(!due(Some(&last), false, 99, 999) && due(Some(&last), false, 11, 1_000));
        assert!(!due(Some(&last), true, 11, 1_000) && due(Some(&last), true, 12, 1_000));
        assert_eq!([29, 30].map(|days| due(Some(&last), true, 11, days * 86_400_000)), [false, true]);
        let before_split = CheckResult { epoch: RegionEpoch { version: 1, ..epoch }, ..last.clone() };
        let before_move = CheckResult { epoch: RegionEpoch { conf_ver: 1, ..epoch }, ..last };
        assert!(due(Some(&before_split), true, 11, 0) && !due(Some(&before_move), true, 11, 0));
        assert!(due(Some(&CheckResult { lacks_majority: true, ..before_move }), true, 11, 0));
    }
}
