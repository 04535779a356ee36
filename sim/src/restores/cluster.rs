//! The simulated cluster as the coordinator of a restore sees it. Steps are lost, delayed and delivered again seconds
//! later, and the backup location fails. The job is kept in memory, in place of placement.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_backup::{ClusterMetadata, Locations, MemoryTarget};
use nokv_proto::nokvpb::{RestoreJob, RestoreStepRequest, RestoreStepResponse};
use nokv_raftstore::Role;
use nokv_server::restore::{Cluster, RestoreError, RestoreSteps};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::random::Random;
use crate::world::World;

#[derive(Debug)]
pub(super) struct SimCluster {
    pub(super) world: Arc<World>,
    pub(super) target: MemoryTarget,
    pub(super) job: Mutex<RestoreJob>,
    pub(super) random: Mutex<Random>,
}

impl SimCluster {
    /// Delivers a step after `delay` to the store that leads `key` then.
    fn send(&self, key: &[u8], request: RestoreStepRequest, delay: Duration) -> oneshot::Receiver<RestoreStepResponse> {
        let (world, key, locations) = (self.world.clone(), key.to_vec(), Locations::in_memory(self.target.clone()));
        let ((answer, receiver), batch_bytes) = (oneshot::channel(), self.random.lock().index(2_000));
        tokio::spawn(async move {
            sleep(delay).await;
            let leaders = world.nodes().into_iter().filter_map(|node| {
                let state = node.handle.region_at(&key)?.state;
                (state.role == Role::Leader).then_some((state.term, node))
            });
            let Some((_, node)) = leaders.max_by_key(|(term, _)| *term) else { return };
            let steps = RestoreSteps::new(node.executor.clone(), locations).simulated(batch_bytes);
            node.spawn(&world, async move { drop(answer.send(steps.step(&request).await)) });
        });
        receiver
    }
}

impl Cluster for SimCluster {
    async fn step(
        &self,
        key: &[u8],
        _: usize,
        request: RestoreStepRequest,
    ) -> Result<RestoreStepResponse, RestoreError> {
        let mut random = self.random.lock().fork();
        if random.chance(300) {
            drop(self.send(key, request.clone(), random.millis(0, 6_000)));
        }
        if random.chance(30) {
            self.target.fail_next(1);
        }
        let response = timeout(Duration::from_secs(5), self.send(key, request, random.millis(0, 600))).await;
        Ok(response.ok().and_then(Result::ok).filter(|_| random.chance(900)).unwrap_or_default())
    }

    async fn save(&self, expected: &RestoreJob, job: &RestoreJob) -> Result<(), RestoreError> {
        assert_eq!(std::mem::replace(&mut *self.job.lock(), job.clone()), *expected);
        self.world.note(format_args!("restore {}: {:?}, {} files done", job.id, job.phase(), job.files_done));
        Ok(())
    }

    /// No client of these scenarios has written to the restored ranges.
    async fn resolve_locks(&self, _: &RestoreJob) -> Result<(), RestoreError> {
        Ok(())
    }

    async fn advance_clock(&self, _: u64) -> Result<(), RestoreError> {
        Ok(())
    }

    async fn split(&self, _: Vec<Bytes>) {}

    async fn install(&self, job: &RestoreJob, _: &ClusterMetadata) -> Result<(), RestoreError> {
        // The restore that is to be aborted must not complete.
        if job.id == super::ABORTED { Err(RestoreError::Unavailable("placement is down".to_owned())) } else { Ok(()) }
    }
}
