//! Placement's leader calls each store at its advertised address. Heartbeats travel the other way, so they do not show
//! a node that can connect to others while nobody can connect to it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_engine::Engine;
use nokv_placement::state::StoreRecord;
use nokv_raftstore::StoreId;
use nokv_transport::Channel;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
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
/// A timeout replaces only an older connection, which may be dead. More handshakes would keep a slow node slow.
const AGE_MIN: Duration = Duration::from_secs(10);

/// Connections by store and address.
type Channels = BTreeMap<(StoreId, String), Option<Dialled>>;

#[derive(Clone)]
struct Dialled {
    channel: Channel,
    at: Instant,
}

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
            let mut kept = channels.remove(&target).flatten().or_else(|| {
                let channel = self.inner.link.dial_store(target.0.0, &target.1).ok()?;
                Some(Dialled { channel, at: Instant::now() })
            });
            probes.push(async move {
                let has_answered = probe(&mut kept, PROBE_MAX).await;
                if has_answered {
                    self.inner.health.lock().on_probe_answered(target.0);
                }
                (target, kept, has_answered)
            });
        }
        let (mut next, mut failed) = (Channels::new(), Vec::new());
        for (target, kept, has_answered) in join_all(probes).await {
            if !has_answered {
                failed.push(target.0);
            }
            next.insert(target, kept);
        }
        self.inner.health.lock().on_probes_failed(me, &failed, now_ms);
        next
    }
}

/// True if the store has answered. Drops the connection if the next probe needs a new one.
async fn probe(kept: &mut Option<Dialled>, time_max: Duration) -> bool {
    let Some(Dialled { channel, at }) = kept.clone() else { return false };
    match timeout(time_max, HealthClient::new(channel).check(HealthCheckRequest::default())).await {
        Ok(Ok(_)) => return true,
        // A refusal is an answer, too.
        Ok(Err(status)) if matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) => return true,
        Err(_) if at.elapsed() < AGE_MIN => {}
        Ok(Err(_)) | Err(_) => *kept = None,
    }
    false
}

#[cfg(test)]
mod tests {
    use nokv_transport::{Dialer, Patience};

    use super::*;

    #[tokio::test]
    async fn a_timeout_replaces_only_an_old_connection_and_an_error_any() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let is_kept = async |age: Duration, time_max: Duration| {
            let channel = Dialer::default().dial(&address, Patience::STORE).unwrap();
            let mut kept = Some(Dialled { channel, at: Instant::now() - age });
            assert!(!probe(&mut kept, time_max).await);
            kept.is_some()
        };
        assert!(is_kept(Duration::ZERO, Duration::ZERO).await);
        assert!(!is_kept(AGE_MIN, Duration::ZERO).await);
        // From now on it closes each connection.
        tokio::spawn(async move { while silent.accept().await.is_ok() {} });
        assert!(!is_kept(Duration::ZERO, AGE_MIN).await);
    }
}
