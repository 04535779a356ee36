//! Placement's leader calls each store at its advertised address. Heartbeats travel the other way, so they do not show
//! a node that can connect to others while nobody can connect to it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_engine::Engine;
use nokv_placement::state::StoreRecord;
use nokv_raftstore::StoreId;
use nokv_transport::Channel;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::health::SCORE_HEALTHY;
use crate::placement::Placement;

/// Interval between two probes of a store.
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// Timeout of a probe.
const PROBE_MAX: Duration = Duration::from_secs(2);
/// A store is probed while its last heartbeat is younger, in milliseconds.
const HEARD_MS: u64 = 5_000;

/// Connections that have worked, by store and address.
type Channels = BTreeMap<(StoreId, String), Channel>;

/// Runs for ever: watches placement's own raft loop, and probes the stores while this node leads.
pub async fn keep_probing<E: Engine>(placement: Placement<E>) {
    let probing = async {
        let mut every = interval(PROBE_EVERY);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut channels = Channels::new();
        loop {
            every.tick().await;
            channels = placement.probe_stores(channels).await;
        }
    };
    tokio::join!(biased; placement.inner.stall.clone().run(vec![placement.raftstore().clone()]), probing);
}

impl<E: Engine> Placement<E> {
    async fn probe_stores(&self, mut channels: Channels) -> Channels {
        let (me, now_ms) = (self.raftstore().store_id(), self.now_ms());
        let targets = self.look(|leader| {
            let is_running = |record: &&StoreRecord| {
                let last = leader.scheduler.last_word(record.id(), now_ms);
                last.is_some_and(|(report, age_ms)| report.slow_score >= SCORE_HEALTHY && age_ms < HEARD_MS)
            };
            let others = leader.state.stores().filter(is_running).filter(|record| record.id() != me);
            others.map(|record| (record.id(), record.store.address.clone())).collect::<Vec<_>>()
        });
        let mut probes = Vec::new();
        for target in targets.unwrap_or_default() {
            let channel = channels.remove(&target);
            probes.push(self.probe(target, channel));
        }
        let (mut working, mut failed) = (Channels::new(), Vec::new());
        for (target, channel) in join_all(probes).await {
            match channel {
                Some(channel) => drop(working.insert(target, channel)),
                None => failed.push(target.0),
            }
        }
        self.inner.health.lock().on_probes_failed(me, &failed, now_ms);
        working
    }

    /// Returns the target, and the connection if the store has answered over it.
    async fn probe(&self, target: (StoreId, String), channel: Option<Channel>) -> ((StoreId, String), Option<Channel>) {
        let channel = channel.or_else(|| self.inner.link.dial_store(target.0.0, &target.1).ok());
        let Some(channel) = channel else { return (target, None) };
        let mut client = HealthClient::new(channel.clone());
        let has_answered = match timeout(PROBE_MAX, client.check(HealthCheckRequest::default())).await {
            Ok(Ok(_)) => true,
            // A refusal is an answer, too.
            Ok(Err(status)) => matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated),
            Err(_) => false,
        };
        if has_answered {
            self.inner.health.lock().on_probe_answered(target.0);
        }
        (target, has_answered.then_some(channel))
    }
}
