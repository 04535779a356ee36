//! The statistics of a store. This file serves `nokvpb.Statistics`, from which `nokv stats` and the dashboard compute
//! rates. `expvar.rs` has the document of `/debug/vars`.

pub(crate) mod expvar;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use nokv_engine::{Cf, KeysInTexts, RocksEngine};
use nokv_proto::nokvpb::statistics_server::{Statistics, StatisticsServer};
use nokv_proto::nokvpb::{GetStoreStatisticsRequest, HotKey, ReplicaLoad, StoreStatistics};
use nokv_raftstore::{RegionStatus, Role};
use nokv_server::disk_space::disk_space;
use nokv_server::executor::Executor;
use nokv_server::service::Calls;
use nokv_server::statistics::add_calls;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

/// Gathers this store's statistics. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Collector {
    executor: Executor<RocksEngine>,
    calls: Arc<Calls>,
    started: Instant,
    started_unix_ms: u64,
}

impl Collector {
    pub(super) fn new(executor: Executor<RocksEngine>, calls: Arc<Calls>) -> Self {
        let started_unix_ms = ms(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
        Self { executor, calls, started: Instant::now(), started_unix_ms }
    }

    /// Its gRPC service.
    pub(super) fn routes(&self) -> Routes {
        Routes::new(StatisticsServer::new(self.clone()))
    }

    /// The counters as they are now.
    pub(super) fn store_statistics(&self, with_region_loads: bool) -> StoreStatistics {
        let raftstore = self.executor.raftstore();
        let (engine, regions) = (raftstore.engine(), raftstore.regions());
        let families: Vec<_> = Cf::ALL.into_iter().filter_map(|cf| engine.cf_statistics(cf).ok()).collect();
        let (disk_total_bytes, disk_free_bytes) = disk_space(engine.directory());
        let [hot_reads, hot_writes] = hot_keys(&self.executor);
        let loaded = regions.iter().filter(|status| with_region_loads && status.load.requests() > 0);
        let mut statistics = StoreStatistics {
            store_id: raftstore.store_id().0,
            started_unix_ms: self.started_unix_ms,
            data_bytes: families.iter().map(|family| family.table_bytes + family.blob_bytes).sum(),
            write_buffer_bytes: families.iter().map(|family| family.write_buffer_bytes).sum(),
            disk_free_bytes,
            disk_total_bytes,
            regions: regions.len() as u64,
            leaders: regions.iter().filter(|status| status.state.role == Role::Leader).count() as u64,
            region_loads: loaded.map(replica_load).collect(),
            hot_reads,
            hot_writes,
            writes_limited: self.executor.activity().writes_limited,
            uptime_ms: ms(self.started.elapsed()),
            ..StoreStatistics::default()
        };
        add_calls(&mut statistics, &self.calls);
        statistics
    }
}

#[tonic::async_trait]
impl Statistics for Collector {
    async fn get_store_statistics(
        &self,
        request: Request<GetStoreStatisticsRequest>,
    ) -> Result<Response<StoreStatistics>, Status> {
        Ok(Response::new(self.store_statistics(request.get_ref().with_region_loads)))
    }
}

/// The hottest keys among reads and among writes, without their bytes if this process redacts keys.
fn hot_keys(executor: &Executor<RocksEngine>) -> [Vec<HotKey>; 2] {
    let mut lists = executor.hot_keys();
    if KeysInTexts::now() != KeysInTexts::Shown {
        lists.iter_mut().flatten().for_each(|hot| (hot.key, hot.is_truncated) = Default::default());
    }
    lists
}

fn replica_load(status: &RegionStatus) -> ReplicaLoad {
    ReplicaLoad {
        region_id: status.state.region.id,
        is_leader: status.state.role == Role::Leader,
        keys_read: status.load.lookups,
        bytes_read: status.load.read_bytes,
        records_written: status.load.written.records,
        bytes_written: status.load.written.bytes,
    }
}

fn ms(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
