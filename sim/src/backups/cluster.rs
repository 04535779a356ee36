//! The cluster as a coordinator sees it. Exports run in the process of the region's leader, and die with it.
//! The holds stand in for placement's: garbage collection goes as far as they allow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_backup::{Locations, MemoryTarget, Run};
use nokv_client::Client;
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::LockInfo;
use nokv_proto::nokvpb::{ExportRangeRequest, ExportRangeResponse};
use nokv_server::backup::{BackupError, Cluster, ExportOptions, Exporter};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::faults::collections::{holder, on, raise_to};
use crate::random::Random;
use crate::world::World;

type Result<T> = std::result::Result<T, BackupError>;

/// Timeout of an export, and of sending a safe point to all regions.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct SimCluster {
    world: Arc<World>,
    client: Client,
    pub(super) target: MemoryTarget,
    file_bytes: usize,
    state: Mutex<State>,
    /// Exports wait for it while garbage is collected behind lost holds.
    losing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    holds: BTreeMap<String, u64>,
    /// The timestamp of the newest backup, which the judge will read.
    judged: u64,
    loses_holds: bool,
}

fn unavailable(error: impl ToString) -> BackupError {
    BackupError::Unavailable(error.to_string())
}

impl SimCluster {
    pub(super) fn new(world: Arc<World>, client: Client, file_bytes: usize) -> Self {
        let (target, state, losing) = Default::default();
        Self { world, client, target, file_bytes, state, losing }
    }

    pub(super) fn lose_holds_before_next_export(&self, loses: bool) {
        self.state.lock().loses_holds = loses;
    }

    /// Keeps the safe point up to a second behind the present, for ever.
    pub(super) async fn collect_garbage(self: Arc<Self>, mut random: Random) {
        loop {
            sleep(random.millis(100, 1_500)).await;
            let now_ms = self.world.invariants.timestamps.highest().physical_ms();
            self.raise(Timestamp::compose(now_ms.saturating_sub(random.between(300, 1_000)), 0).0).await;
        }
    }

    async fn raise(&self, target: u64) {
        let safe_point = {
            let state = self.state.lock();
            Timestamp(state.holds.values().copied().fold(target.min(state.judged), u64::min))
        };
        if !safe_point.is_zero() {
            self.world.raise_safe_point(safe_point);
            let _ = timeout(TIMEOUT, raise_to(&self.world, safe_point)).await;
        }
    }
}

impl Cluster for SimCluster {
    fn compares_raw(&self) -> Result<bool> {
        Ok(true)
    }

    fn now(&self) -> BoxFuture<'_, Result<Run>> {
        Box::pin(async move {
            let timestamp = self.client.timestamp().await.map_err(unavailable)?.0;
            Ok(Run { timestamp, ..Run::default() })
        })
    }

    fn hold<'a>(&'a self, name: &'a str, timestamp: u64, ttl: Duration) -> BoxFuture<'a, Result<bool>> {
        let (holds, is_held) = (&mut self.state.lock().holds, self.world.safe_point().0 <= timestamp);
        if ttl.is_zero() {
            holds.remove(name);
        } else if is_held {
            // The holds of abandoned backups have expired.
            holds.retain(|other, _| other.contains("next"));
            holds.insert(name.to_owned(), timestamp);
        }
        Box::pin(std::future::ready(Ok(is_held)))
    }

    fn bounds(&self) -> Vec<Vec<u8>> {
        let nodes = self.world.nodes();
        let regions = nodes.first().map(|node| node.handle.regions()).unwrap_or_default();
        regions.iter().map(|status| status.state.region.start_key.to_vec()).collect()
    }

    fn export(&self, request: ExportRangeRequest, _: usize) -> BoxFuture<'_, Result<ExportRangeResponse>> {
        Box::pin(async move {
            self.state.lock().judged = request.timestamp;
            let losing = self.losing.lock().await;
            if std::mem::take(&mut self.state.lock().loses_holds) {
                self.state.lock().holds.clear();
                self.raise(request.timestamp).await;
                sleep(Duration::from_secs(2)).await;
            }
            drop(losing);
            sleep(Duration::from_millis(2)).await;
            let (node, region) = holder(&self.world, &request.start).ok_or_else(|| unavailable("no leader"))?;
            let mut options = ExportOptions::default();
            options.locations = Locations::in_memory(self.target.clone());
            (options.file_bytes, options.in_background) = (self.file_bytes, false);
            let request = ExportRangeRequest { region_id: region.id, ..request };
            let exported =
                on(&self.world, &node, |it| async move { Exporter::new(it, options).export(&request).await });
            timeout(TIMEOUT, exported).await.ok().flatten().ok_or_else(|| unavailable("no response"))?
        })
    }

    fn resolve(&self, locks: Vec<LockInfo>, timestamp: u64) -> BoxFuture<'_, Result<Vec<u64>>> {
        Box::pin(
            async move { self.client.push_or_finish_locks(locks, Timestamp(timestamp)).await.map_err(unavailable) },
        )
    }
}
