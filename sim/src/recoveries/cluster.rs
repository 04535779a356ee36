//! The calls of a recovery, in place of gRPC. A few of them meet a fault: the command dies before or after the step,
//! the store crashes or its disk fails in the step, or the step arrives seconds later.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use nokv_engine::{FaultPlan, KeyRange};
use nokv_placement::recovery::Cluster;
use nokv_placement::regions::RegionMap;
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::recovery_step::Action;
use nokv_proto::nokvpb::{RecoveryRange, RecoveryStep, StoreReport};
use nokv_raftstore::{RegionExt as _, RegionId};
use nokv_server::newest_commit::newest_commit;
use nokv_transport::StoreId;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::Seen;
use super::loss::pending_changes;
use crate::random::Random;
use crate::world::{Loss, Node, Slot, World};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct SimCluster {
    pub(super) world: Arc<World>,
    /// Placement's map, as if it had heard of everything that the lost stores did.
    pub(super) map: Mutex<RegionMap>,
    pub(super) seen: Mutex<Seen>,
    pub(super) recovery_number: Mutex<u64>,
    random: Mutex<Random>,
    faults_left: Mutex<u64>,
}

/// Runs `work` in the process of a store.
pub(super) async fn call<T: Send + 'static, E: ToString, F: Future<Output = Result<T, E>> + Send + 'static>(
    world: &Arc<World>,
    store: u64,
    work: impl FnOnce(Arc<Node>) -> F,
) -> Result<T, String> {
    let node = world.slot(StoreId(store)).and_then(Slot::node).ok_or(format!("store {store} is down"))?;
    let ((answer, answered), work) = (tokio::sync::oneshot::channel(), work(node.clone()));
    node.spawn(world, async move {
        // The caller may have given up.
        let _ = answer.send(work.await.map_err(|error| error.to_string()));
    });
    timeout(CALL_TIMEOUT, answered).await.ok().and_then(Result::ok).ok_or(format!("store {store} does not answer"))?
}

pub(super) async fn send(world: &Arc<World>, step: RecoveryStep) -> Result<(), String> {
    world.note(format_args!("recovery: {step:?}"));
    call(world, step.store_id, |node| async move { node.handle.execute_recovery_step(step).await }).await
}

impl SimCluster {
    pub(super) fn new(world: &Arc<World>, random: Random, seen: Seen) -> Self {
        Self {
            world: world.clone(),
            map: Mutex::default(),
            seen: seen.into(),
            recovery_number: Mutex::new(1),
            random: random.into(),
            faults_left: Mutex::new(0),
        }
    }

    pub(super) fn count(&self, change: impl FnOnce(&mut Seen)) {
        change(&mut self.seen.lock());
    }

    /// So many steps from now on may meet a fault.
    pub(super) fn set_faults(&self, count: u64) {
        *self.faults_left.lock() = count;
        self.world.slots().iter().for_each(|slot| slot.set_faults(FaultPlan::default(), None));
    }

    fn observe(&self, step: &RecoveryStep) {
        let Some(node) = self.world.slot(StoreId(step.store_id)).and_then(Slot::node) else { return };
        let region = RegionId(step.region_id);
        let mut seen = self.seen.lock();
        match &step.action {
            Some(Action::ApplyLog(_)) => {
                seen.pending.iter_mut().zip(pending_changes(&node, region)).for_each(|(sum, more)| *sum += more);
            }
            Some(Action::Rewrite(rewrite)) => {
                let old = node.delegate(region).map(|delegate| delegate.state().region.clone());
                seen.recovered += 1;
                seen.trimmed +=
                    u64::from(old.is_some_and(|old| rewrite.regions.iter().all(|it| it.range() != old.range())));
            }
            Some(Action::Create(_)) => seen.created += 1,
            _ => {}
        }
    }

    /// Sends a step with `deliver`, unless it meets a fault.
    pub(super) async fn execute_by(
        &self,
        step: RecoveryStep,
        deliver: impl AsyncFnOnce(RecoveryStep) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut random = self.random.lock().fork();
        sleep(random.millis(0, 10)).await;
        self.observe(&step);
        let is_retire = matches!(step.action, Some(Action::Retire(_)));
        if *self.faults_left.lock() == 0 || !random.chance(if is_retire { 100 } else { 300 }) {
            return deliver(step).await;
        }
        *self.faults_left.lock() -= 1;
        self.execute_with_fault(step, random).await
    }

    async fn execute_with_fault(&self, step: RecoveryStep, mut random: Random) -> Result<(), String> {
        let (world, store) = (self.world.clone(), StoreId(step.store_id));
        match random.below(4) {
            0 => {
                tokio::spawn(async move {
                    sleep(random.millis(0, 3_000)).await;
                    // Nobody waits for it.
                    let _ = send(&world, step).await;
                });
                Err("the step is delayed".to_owned())
            }
            1 => send(&world, step).await.and(Err("the command is killed".to_owned())),
            2 => {
                let done = send(&world, step).await;
                world.kill(store, Loss::Everything, Some(random.millis(0, 500)));
                done
            }
            _ => {
                let count = Some(random.between(1, 3));
                let plan = match random.chance(500) {
                    true => FaultPlan { fail_write: count, ..FaultPlan::default() },
                    false => FaultPlan { fail_sync: count, ..FaultPlan::default() },
                };
                let slot = world.slot(store).ok_or("the store exists")?;
                slot.set_faults(plan, Some(&mut random));
                let done = send(&world, step).await;
                slot.set_faults(FaultPlan::default(), None);
                done
            }
        }
    }
}

impl Cluster for SimCluster {
    type Error = String;

    async fn claim(&self, store: u64) -> Result<u64, String> {
        let claim = self.world.next_id();
        let set = |node: Arc<Node>| async move {
            node.handle.claim_for_recovery(claim);
            Ok::<_, String>(claim)
        };
        call(&self.world, store, set).await
    }

    async fn report(&self, store: u64) -> Result<StoreReport, String> {
        let delay = self.random.lock().millis(1, 20);
        sleep(delay).await;
        let report = call(&self.world, store, |node| async move { node.handle.report_replicas().await }).await?;
        self.world.trace.aside(self.world.now(), || format!("{report:?}"));
        Ok(report)
    }

    async fn execute(&self, step: RecoveryStep) -> Result<(), String> {
        self.execute_by(step, async |step| send(&self.world, step).await).await
    }

    async fn newest_commit(&self, store: u64, range: RecoveryRange) -> Result<u64, String> {
        let read = |node: Arc<Node>| async move {
            newest_commit(&node.engine, KeyRange::new(&range.start_key, &range.end_key))
        };
        call(&self.world, store, read).await
    }

    async fn allocate_id(&self) -> Result<u64, String> {
        Ok(self.world.next_id())
    }

    async fn timestamp(&self) -> Result<u64, String> {
        Ok(self.world.invariants.timestamps.highest().0)
    }

    async fn placement_regions(&self) -> Result<Vec<Region>, String> {
        Ok(self.map.lock().iter().map(|info| Region::clone(&info.region)).collect())
    }

    fn recovery_number(&self) -> u64 {
        *self.recovery_number.lock()
    }

    async fn pause(&self) {
        sleep(Duration::from_secs(1)).await;
    }
}
