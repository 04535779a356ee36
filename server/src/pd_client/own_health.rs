//! The part of a store's heartbeat that is about health: whether the node is shutting down, slow or stalled, and which
//! other stores fail its Raft leaders. `placement/leader/health.rs` reads it.

use std::sync::Arc;
use std::time::Duration;

use nokv_engine::Engine;
use nokv_placement::schedule::StoreReport;
use nokv_proto::pdpb::StoreStats;
use nokv_raftstore::Raftstore;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::followers::{FollowerWatch, Scores};
use super::sync_times::SyncTimes;
use crate::placement::{SCORE_HEALTHY, SCORE_STALLED};
use crate::stall_watch::StallWatch;

/// Interval between two checks of the followers.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Health of this node at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HealthReport {
    is_stopping: bool,
    is_stalled: bool,
    /// 0 until the first check.
    slow_score: u64,
    followers: Scores,
    stray_regions: Vec<u64>,
}

impl HealthReport {
    pub(super) fn add_to_stats(&self, stats: &mut StoreStats) {
        stats.is_stopping = self.is_stopping;
        stats.slow_score = if self.is_stalled { SCORE_STALLED } else { self.slow_score.max(SCORE_HEALTHY) };
        stats.network_slow_scores = self.followers.clone().into_iter().collect();
        stats.nokv_stray_regions.clone_from(&self.stray_regions);
    }
}

/// Health of this node. Clones share one state.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnHealth {
    pub(super) stall: StallWatch,
    report: Arc<Mutex<HealthReport>>,
}

impl OwnHealth {
    pub(super) fn report(&self) -> HealthReport {
        HealthReport { is_stalled: self.stall.stalled_for().is_some(), ..self.report.lock().clone() }
    }

    pub(super) fn begin_shutdown(&self) {
        self.report.lock().is_stopping = true;
    }

    pub(super) fn set_stray_regions(&self, regions: Vec<u64>) {
        self.report.lock().stray_regions = regions;
    }

    /// Checks the followers of `raftstores`, and the syncs of their logs, until it is dropped.
    pub(super) async fn watch_followers<E: Engine>(&self, raftstores: Vec<Raftstore<E>>) {
        let (mut watch, mut syncs) = (FollowerWatch::default(), SyncTimes::default());
        loop {
            sleep(CHECK_EVERY).await;
            let followers = watch.check(&raftstores).await;
            let logs = || raftstores.iter().map(|raftstore| raftstore.metrics().log_write(true));
            let totals = (logs().map(|it| it.get_sample_count()).sum(), logs().map(|it| it.get_sample_sum()).sum());
            let slow_score = StoreReport::slow_score_of(syncs.usual(totals, Instant::now()));
            let mut report = self.report.lock();
            (report.followers, report.slow_score) = (followers, slow_score);
        }
    }
}
