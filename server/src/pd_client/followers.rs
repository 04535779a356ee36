//! Health of other stores, as the Raft leaders on this store see it: which have a replica that does not answer, and
//! which have a voter that stays behind. Hibernated regions are skipped: their peers were level, and send nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use nokv_engine::Engine;
use nokv_proto::metapb::PeerRole;
use nokv_raftstore::{PeerProgress, Raftstore, RegionExt as _, RegionId, RegionStatus, Role};
use tokio::time::Instant;

use crate::placement::{SCORE_LAGGING, SCORE_UNRESPONSIVE};

/// Time without an answer from which a follower counts as unresponsive.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(2);
/// The same for a learner. Its store may first have to remove a replica that overlaps the region.
const LEARNER_UNRESPONSIVE_AFTER: Duration = Duration::from_secs(10);
/// A follower that still lacks an entry so long after it was committed is lagging.
const LAGGING_AFTER: Duration = Duration::from_secs(3);
/// Number of regions whose progress is requested at a time.
const REGIONS_AT_ONCE: usize = 256;

/// Scores of the stores with unhealthy followers, by store id.
pub(super) type Scores = BTreeMap<u64, u64>;

/// By region and peer id: a committed index that the follower lacks, and since when.
type Missing = BTreeMap<(RegionId, u64), (u64, Instant)>;

/// Compares the progress of followers from one check to the next.
#[derive(Debug, Default)]
pub(super) struct FollowerWatch {
    missing: Missing,
}

/// A region that is led here: its id, its commit index, and the progress of its peers.
type LeaderProgress = (RegionId, u64, Vec<PeerProgress>);

impl FollowerWatch {
    /// Checks the followers of all active regions that `raftstores` lead.
    pub(super) async fn check<E: Engine>(&mut self, raftstores: &[Raftstore<E>]) -> Scores {
        let mut regions = Vec::new();
        for raftstore in raftstores {
            regions.append(&mut progress_of(raftstore.clone()).await);
        }
        self.judge(&regions, Instant::now())
    }

    fn judge(&mut self, regions: &[LeaderProgress], now: Instant) -> Scores {
        let (before, mut scores) = (std::mem::take(&mut self.missing), Scores::new());
        for (region, committed, progress) in regions {
            // A learner may take long to receive its snapshot, and responds to heartbeats meanwhile.
            for follower in progress.iter().filter(|it| it.peer.role() != PeerRole::Learner || is_silent_learner(it)) {
                let key = (*region, follower.peer.id);
                let still_missing = before.get(&key).filter(|(index, _)| follower.matched_index < *index);
                let (index, since) = still_missing.copied().unwrap_or((*committed, now));
                if follower.matched_index < index {
                    self.missing.insert(key, (index, since));
                }
                let score = if follower.inactive_for >= UNRESPONSIVE_AFTER {
                    SCORE_UNRESPONSIVE
                } else if now.duration_since(since) >= LAGGING_AFTER {
                    SCORE_LAGGING
                } else {
                    continue;
                };
                let worst = scores.entry(follower.peer.store_id).or_default();
                *worst = score.max(*worst);
            }
        }
        scores
    }
}

/// True if the peer is a learner that its leader cannot reach.
pub(super) fn is_silent_learner(progress: &PeerProgress) -> bool {
    progress.peer.role() == PeerRole::Learner && progress.inactive_for >= LEARNER_UNRESPONSIVE_AFTER
}

async fn progress_of<E: Engine>(raftstore: Raftstore<E>) -> Vec<LeaderProgress> {
    let is_active = |status: &RegionStatus| {
        status.state.role == Role::Leader && !status.is_hibernated && status.state.region.peers.len() > 1
    };
    let mut active = raftstore.regions();
    active.retain(is_active);
    let ask = move |status: RegionStatus| {
        let (raftstore, id) = (raftstore.clone(), status.state.region.region_id());
        async move { (id, status.committed_index, raftstore.progress(id).await.unwrap_or_default()) }
    };
    stream::iter(active).map(ask).buffer_unordered(REGIONS_AT_ONCE).collect().await
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::Peer;
    use nokv_raftstore::ProgressState;

    use super::*;

    fn follower(store: u64, matched_index: u64, inactive_s: u64) -> PeerProgress {
        let peer = Peer { id: store, store_id: store, ..Peer::default() };
        let inactive_for = Duration::from_secs(inactive_s);
        PeerProgress { peer, matched_index, state: ProgressState::Replicate, active: true, inactive_for }
    }

    #[test]
    fn a_follower_lags_only_if_it_stays_behind() {
        let (mut watch, began) = (FollowerWatch::default(), Instant::now());
        for second in 0..10 {
            let committed = 100 * (second + 1);
            // Store 2 is always a little behind. Store 3 is stuck, and catches up in the last second.
            let third = if second < 9 { 50 } else { committed };
            let region = (RegionId(1), committed, vec![follower(2, committed - 30, 0), follower(3, third, 0)]);
            let expected = if (3..9).contains(&second) { vec![(3, SCORE_LAGGING)] } else { Vec::new() };
            let scores = watch.judge(&[region], began + Duration::from_secs(second));
            assert_eq!(Vec::from_iter(scores), expected, "second {second}");
        }
    }

    #[test]
    fn a_replica_that_does_not_answer_is_reported_and_a_learner_that_is_behind_is_not() {
        let learner = |store, inactive_s| {
            let mut learner = follower(store, 0, inactive_s);
            learner.peer.set_role(PeerRole::Learner);
            learner
        };
        let (mut watch, began) = (FollowerWatch::default(), Instant::now());
        let regions = [(RegionId(1), 7, vec![follower(2, 7, 1), follower(3, 7, 2), learner(4, 9), learner(5, 10)])];
        for now in [began, began + LAGGING_AFTER] {
            assert_eq!(Vec::from_iter(watch.judge(&regions, now)), [(3, SCORE_UNRESPONSIVE), (5, SCORE_UNRESPONSIVE)]);
        }
    }
}
