//! A backup and a restore take no longer when the data grows with the number of stores.
//! The coordinators are real. A store takes a second of virtual time for each file, and for any other step in a region.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nokv_backup::{ClusterMetadata, DataFile, MemoryTarget, Part, Run, Storage, data_name};
use nokv_proto::kvrpcpb::LockInfo;
use nokv_proto::nokvpb::{
    CreateBackupRequest, ExportRangeRequest, ExportRangeResponse, RestoreJob, RestoreRange, RestoreStepRequest,
    RestoreStepResponse,
};
use prost::Message as _;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};

use super::coordinator::Result;
use super::{Cluster, Coordinator, Leaders, Timing};
use crate::restore::{self, Plan, Restore, RestoreError, whole_cluster};

const REGIONS_PER_STORE: u8 = 10;

/// Each leads the keys that begin with its number.
struct Stores {
    busy: Vec<Mutex<()>>,
    leaders: Leaders,
    storage: Storage,
}

impl Stores {
    fn new(count: u8) -> Self {
        let regions = |store| (0..REGIONS_PER_STORE).map(move |it| (Bytes::from(vec![store, it]), u64::from(store)));
        Self {
            busy: (0..count).map(|_| Mutex::default()).collect(),
            leaders: Leaders((0..count).flat_map(regions).collect()),
            storage: Storage::new(Arc::new(MemoryTarget::default()), None),
        }
    }

    async fn work(&self, key: &[u8]) {
        let _busy = self.busy[usize::from(key.first().copied().unwrap_or(0))].lock().await;
        sleep(Duration::from_secs(1)).await;
    }
}

impl Cluster for Stores {
    fn now(&self) -> BoxFuture<'_, Result<Run>> {
        async { Ok(Run { timestamp: 1, ..Run::default() }) }.boxed()
    }

    fn hold<'a>(&'a self, _: &'a str, _: u64, _: Duration) -> BoxFuture<'a, Result<bool>> {
        async { Ok(true) }.boxed()
    }

    fn bounds(&self) -> Vec<Vec<u8>> {
        self.leaders.0.keys().map(|start| start.to_vec()).collect()
    }

    fn leaders(&self) -> BoxFuture<'_, Result<Leaders>> {
        async { Ok(self.leaders.clone()) }.boxed()
    }

    fn export(&self, request: ExportRangeRequest, _: usize) -> BoxFuture<'_, Result<ExportRangeResponse>> {
        Box::pin(async move {
            self.work(&request.start).await;
            let file =
                self.storage.write_data(&data_name(1, &request.sequence.to_string()), DataFile::default()).await?;
            let (start, end) = (request.start.to_vec(), request.end.to_vec());
            let part = Part { start, end, history: 0, replaces: true, file: Some(file) };
            Ok(ExportRangeResponse { part: part.encode_to_vec().into(), ..ExportRangeResponse::default() })
        })
    }

    fn resolve(&self, _: Vec<LockInfo>, _: u64) -> BoxFuture<'_, Result<Vec<u64>>> {
        async { Ok(Vec::new()) }.boxed()
    }
}

type Restored<T = ()> = std::result::Result<T, RestoreError>;

impl restore::Cluster for Stores {
    async fn step(&self, key: &[u8], _: usize, request: RestoreStepRequest) -> Restored<RestoreStepResponse> {
        self.work(key).await;
        let done = vec![self.leaders.divide(&request.ranges[0])[&self.leaders.store_at(key)][0].clone()];
        Ok(RestoreStepResponse { done, ..RestoreStepResponse::default() })
    }

    async fn save(&self, _: &RestoreJob, _: &RestoreJob) -> Restored {
        Ok(())
    }

    async fn resolve_locks(&self, _: &RestoreJob) -> Restored {
        Ok(())
    }

    async fn advance_clock(&self, _: u64) -> Restored {
        Ok(())
    }

    async fn split(&self, _: Vec<Bytes>) {}

    async fn install(&self, job: &RestoreJob, _: &ClusterMetadata) -> Restored {
        assert!(job.files_done > self.leaders.0.len() as u64);
        Ok(())
    }

    fn stores(&self) -> Restored<usize> {
        Ok(self.busy.len())
    }

    async fn leaders(&self, _: &RestoreRange) -> Restored<Leaders> {
        Ok(self.leaders.clone())
    }
}

/// Of a backup, and of its restore.
async fn seconds(stores: u8) -> [u64; 2] {
    let (cluster, began) = (Stores::new(stores), Instant::now());
    let (storage, location) = (cluster.storage.clone(), String::new());
    let coordinator = Coordinator { cluster: &cluster, storage, location, timing: Timing::default(), report: &|_| {} };
    coordinator.create(&CreateBackupRequest::default(), false).await.unwrap();
    let backup = began.elapsed().as_secs();
    let job = RestoreJob { id: 2, mappings: vec![whole_cluster()], ..RestoreJob::default() };
    Restore::new(&cluster, job, watch::Sender::default()).run(Plan::read(cluster.storage.clone(), 1, 0)).await.unwrap();
    [backup, began.elapsed().as_secs() - backup]
}

#[tokio::test(start_paused = true)]
async fn ten_times_the_stores_copy_ten_times_the_data_in_the_same_time() {
    let (few, many) = (seconds(6).await, seconds(60).await);
    println!("seconds of backup and restore: {few:?} with 6 stores, {many:?} with 60");
    assert_eq!(few, many);
}
