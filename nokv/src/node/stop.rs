//! Bringing a node down, so that its clients notice as little as possible: health checks are notified, leaderships go
//! to other stores, requests under way end, then the loops, then the disk comes to rest.
//! The flush has no timeout of its own: `cli/shutdown.rs` sets one deadline for the whole shutdown.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use nokv_engine::RocksEngine;
use nokv_raftstore::{Logged, Raftstore};
use nokv_server::node::Until;
use nokv_server::service::SERVICE_NAMES;
use nokv_transport::RegionId;
use slog::{Logger, info, warn};
use tokio::time::{Instant, sleep, timeout};
use tonic_health::ServingStatus;

use super::Node;
use crate::stopped_node::note_rest;

/// How long leaderships may take to go away.
const TRANSFER_MAX: Duration = Duration::from_secs(2);
/// Leaderships that are given away at once.
const TRANSFERS_AT_ONCE: usize = 256;
/// How often it is looked whether they have.
const TRANSFER_POLL: Duration = Duration::from_millis(5);
/// How long requests may take to end.
const DRAIN_MAX: Duration = Duration::from_secs(3);
/// How long the loops may take to end.
const LOOPS_END_MAX: Duration = Duration::from_secs(5);

impl Node {
    /// Waits until serving ends by itself, which it should not. May be given up and called again.
    pub async fn ended(&mut self) -> String {
        match (&mut self.serving).await {
            Ok(Ok(())) => "no shutdown was requested".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        }
    }

    /// Stops in order.
    pub async fn stop(self) {
        for name in SERVICE_NAMES.into_iter().chain([""]) {
            self.health.set_service_status(name, ServingStatus::NotServing).await;
        }
        self.tasks.stop(Until::Shutdown);
        self.placement_role.begin_shutdown();
        transfer_leaders(&self.raftstore, &self.log).await;
        self.placement_role.transfer_leaders(&self.log).await;
        self.stopping.send_replace(true);
        // Streams from other nodes would never end by themselves.
        self.network.shutdown();
        let serving = self.serving.abort_handle();
        if timeout(DRAIN_MAX, self.serving).await.is_err() {
            warn!(self.log, "timed out waiting for requests to finish; cancelling them");
            serving.abort();
        }
        self.tasks.stop(Until::Drained);
        self.placement_role.stop(&self.log).await;
        self.raftstore.stop();
        let running = self.running;
        let joined = tokio::task::spawn_blocking(move || running.join());
        if timeout(LOOPS_END_MAX, joined).await.is_err() {
            warn!(self.log, "timed out waiting for the Raft loops to stop");
        }
        if let Some(status) = self.status {
            status.stop().await;
        }
        if rest(self.raftstore.engine().clone(), &self.log).await
            && let Err(error) = note_rest(&self.workdir)
        {
            warn!(self.log, "failed to write the clean-shutdown marker; `nokv db` requires another graceful \
                             shutdown"; "error" => %error);
        }
        info!(self.log, "store stopped");
    }
}

/// Gives every leadership to another store, if there is one that can take it.
pub(super) async fn transfer_leaders(raftstore: &Raftstore<RocksEngine>, log: &Logger) {
    let deadline = Instant::now() + TRANSFER_MAX;
    let mut begun: BTreeSet<RegionId> = BTreeSet::new();
    let mut led = raftstore.leader_regions();
    led.retain(|region| raftstore.region(*region).is_some_and(|status| status.state.region.peers.len() > 1));
    let transfers = stream::iter(led)
        .map(async |region| (region, raftstore.transfer_leader(region, None).await))
        .buffer_unordered(TRANSFERS_AT_ONCE)
        .take_until(Box::pin(tokio::time::sleep_until(deadline)));
    let mut transfers = std::pin::pin!(transfers);
    while let Some((region, transferred)) = transfers.next().await {
        match transferred {
            Ok(()) => {
                begun.insert(region);
            }
            Err(error) => info!(log, "failed to transfer leadership"; "region" => Logged(region), "why" => %error),
        }
    }
    // Stepping down is not enough: the successor may still need this store's vote.
    let lacks_successor = |region: &&RegionId| {
        let leader = raftstore.region(**region).map(|status| status.state.leader);
        leader.is_some_and(|leader| leader.is_none_or(|peer| peer.store_id == raftstore.store_id().0))
    };
    let left = || begun.iter().filter(lacks_successor).count();
    while left() > 0 && Instant::now() < deadline {
        sleep(TRANSFER_POLL).await;
    }
    match left() {
        0 => info!(log, "transferred leaderships"; "regions" => begun.len()),
        left => warn!(log, "timed out waiting for leadership transfers"; "regions" => left),
    }
}

/// Everything that was written is on disk already or in a log that is; this shortens the next start. Returns whether
/// the database has all of it now.
pub(super) async fn rest(engine: RocksEngine, log: &Logger) -> bool {
    let at_rest = tokio::task::spawn_blocking(move || {
        let flushed = engine.flush();
        engine.close().and(flushed)
    });
    match at_rest.await {
        Ok(Ok(())) => return true,
        Ok(Err(error)) => warn!(log, "failed to flush storage at shutdown"; "error" => %error),
        Err(error) => warn!(log, "failed to flush storage at shutdown"; "error" => %error),
    }
    false
}
