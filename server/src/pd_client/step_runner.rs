//! Executes the operator steps that placement sends. Membership changes of different regions run side by side, and
//! each is reported as soon as the next step can follow, so that a repair does not wait for the periodic heartbeat.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_engine::Engine;
use nokv_proto::eraftpb::ConfChangeType;
use nokv_proto::pdpb::{RegionHeartbeatRequest, RegionHeartbeatResponse, RequestHeader};
use nokv_raftstore::{ProgressState, RegionId, Role, is_joint};
use parking_lot::Mutex;
use slog::{Logger, info};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};

use super::operator_steps::{describe, member_changes};
use super::reporter::{StoreMachine, beat};
use crate::admin::RegionAdmin;

/// Time for which a new learner is watched. Beside a longer transfer, the wait for the periodic heartbeat is small.
const WATCH_MAX: Duration = Duration::from_secs(2);
/// The shortest pause between two looks at a learner; later ones are an eighth of the time that has passed.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// The steps of one connection to placement's leader.
pub(super) struct StepRunner<'a, E: Engine> {
    pub(super) admin: &'a RegionAdmin<E>,
    pub(super) machine: &'a dyn StoreMachine<E>,
    pub(super) header: &'a RequestHeader,
    pub(super) beats: mpsc::Sender<RegionHeartbeatRequest>,
    /// Regions with a membership change in flight. Placement repeats a step with every heartbeat until it is done.
    pub(super) changing: Mutex<BTreeSet<RegionId>>,
    pub(super) log: &'a Logger,
}

impl<E: Engine> StepRunner<'_, E> {
    /// Runs until the stream ends, and returns the reason.
    pub(super) async fn run(&self, mut steps: Streaming<RegionHeartbeatResponse>) -> Status {
        let (mut changes, mut other) = (FuturesUnordered::new(), FuturesUnordered::new());
        loop {
            let step = tokio::select! {
                biased;
                Some(()) = changes.next() => continue,
                Some(_) = other.next() => continue,
                step = steps.message(), if other.is_empty() => step,
            };
            let step = match step {
                Ok(Some(step)) => step,
                Ok(None) => return Status::unavailable("the heartbeat stream was closed"),
                Err(status) => return status,
            };
            if member_changes(&step).is_empty() {
                other.push(self.execute(step));
            } else if self.changing.lock().insert(RegionId(step.region_id)) {
                changes.push(self.change_members(step));
            }
        }
    }

    /// Returns true if the step was executed.
    async fn execute(&self, step: RegionHeartbeatResponse) -> bool {
        let (region, change) = (step.region_id, describe(&step));
        // A support bundle keeps numbers, but not those within a text.
        let leader = step.transfer_leader.as_ref().and_then(|it| it.peer);
        let first = step.change_peer.as_ref().or(step.change_peer_v2.as_ref().and_then(|it| it.changes.first()));
        let target = first.and_then(|it| it.peer).or(leader).map_or(0, |peer| peer.store_id);
        let executed = self.machine.execute(self.admin, step).await;
        match &executed {
            Ok(true) => info!(self.log, "operator step executed";
                              "region" => region, "change" => change, "target_store" => target),
            Ok(false) => info!(self.log, "ignored an operator step of an unknown kind"; "region" => region),
            Err(why) => info!(self.log, "operator step rejected; placement will reschedule";
                              "region" => region, "change" => change, "target_store" => target, "why" => %why),
        }
        matches!(executed, Ok(true))
    }

    async fn change_members(&self, step: RegionHeartbeatResponse) {
        let region = RegionId(step.region_id);
        let added = step.change_peer.as_ref().filter(|it| it.change_type() == ConfChangeType::AddLearnerNode);
        let learner = added.and_then(|it| it.peer).map(|peer| peer.id);
        let conf_ver = step.region_epoch.unwrap_or_default().conf_ver;
        let executed = self.execute(step).await;
        self.changing.lock().remove(&region);
        let began = Instant::now();
        while executed && began.elapsed() < WATCH_MAX {
            match self.is_ready(region, conf_ver, learner).await {
                Some(true) => return self.report(region).await,
                Some(false) => sleep((began.elapsed() / 8).max(PAUSE_MIN)).await,
                None => return,
            }
        }
    }

    /// Whether the change from `conf_ver` is complete and the `learner`, if any, has caught up. `None` if another store
    /// leads the region.
    async fn is_ready(&self, region: RegionId, conf_ver: u64, learner: Option<u64>) -> Option<bool> {
        let raftstore = self.admin.raftstore();
        let progress = raftstore.progress(region).await.ok()?;
        let now = raftstore.region(region)?.state.region.clone();
        let is_visible = now.region_epoch?.conf_ver > conf_ver && !is_joint(&now);
        let mut followers = progress.iter().filter(|it| it.state == ProgressState::Replicate && it.matched_index > 0);
        Some(is_visible && learner.is_none_or(|learner| followers.any(|it| it.peer.id == learner)))
    }

    async fn report(&self, region: RegionId) {
        let raftstore = self.admin.raftstore();
        let Some(status) = raftstore.region(region).filter(|status| status.state.role == Role::Leader) else { return };
        let beat = beat(raftstore, self.header, &status).await;
        // If the stream is full or has ended, the periodic heartbeat reports the same.
        let _ = self.beats.try_send(beat);
    }
}
