//! Stands in for an apply loop's thread: takes the queued entries, writes them as one batch, notifies the waiters,
//! reports to the raft loop. Time, hold-ups and death come in between. The snapshot loop behind it runs on its own.

use std::collections::VecDeque;
use std::sync::Arc;

use nokv_raftstore::apply::{Action, Applier, ApplyContext, ApplyTask};
use nokv_raftstore::message::Mailbox;
use nokv_raftstore::records::INITIAL_INDEX;
use nokv_raftstore::{NotifyInline, RegionId, StoreError};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use super::{Node, World};
use crate::random::Random;

/// Entries of about this size are put into one batch, as in the production loop.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Committed entries on their way from the raft loop to the apply loop.
#[derive(Debug, Default)]
pub(super) struct ApplyQueue {
    tasks: Mutex<VecDeque<ApplyTask>>,
    filled: Notify,
}

impl ApplyQueue {
    /// Leaves tasks.
    pub(super) fn add(&self, tasks: impl Iterator<Item = ApplyTask>) {
        let mut queue = self.tasks.lock();
        queue.extend(tasks);
        if !queue.is_empty() {
            self.filled.notify_one();
        }
    }

    fn take(&self) -> Option<ApplyTask> {
        self.tasks.lock().pop_front()
    }
}

/// An apply loop.
pub(super) struct ApplyTaskLoop {
    pub(super) world: Arc<World>,
    pub(super) node: Arc<Node>,
    pub(super) applier: Applier,
    pub(super) mailbox: Mailbox,
    pub(super) queue: Arc<ApplyQueue>,
    pub(super) snapshot_loop: UnboundedSender<Action>,
    pub(super) random: Random,
}

/// Ingests snapshots and clears removed replicas, until the node dies.
pub(super) async fn run_snapshot_loop(
    (world, node): (Arc<World>, Arc<Node>),
    mut actions: UnboundedReceiver<Action>,
    mailbox: Mailbox,
    mut random: Random,
) -> Result<(), StoreError> {
    while let Some(action) = actions.recv().await {
        let duration_ms_max = if random.chance(100) { 1_000 } else { 20 };
        tokio::time::sleep(random.millis(0, duration_ms_max)).await;
        node.step(&world, &mut random).await;
        let Some(report) = action.execute(&node.engine)? else { continue };
        world.check_after_action(&node, &report);
        if mailbox.push(report).is_err() {
            break;
        }
    }
    Ok(())
}

impl ApplyTaskLoop {
    /// Runs until the node dies.
    pub(super) async fn run(mut self) -> Result<(), StoreError> {
        loop {
            let Some(first) = self.queue.take() else {
                self.queue.filled.notified().await;
                continue;
            };
            self.step().await;
            let mut context = ApplyContext::default();
            self.add(first, &mut context)?;
            while context.action.is_none() && context.batch.encoded_bytes() < BATCH_BYTES_MAX {
                let Some(next) = self.queue.take() else { break };
                self.add(next, &mut context)?;
            }
            self.disk_time().await;
            context.write(&self.node.engine)?;
            self.world.check_after_apply(&self.node, &context.applied);
            context.publish();
            context.batch.clear();
            self.disk_time().await;
            self.step().await;
            std::mem::take(&mut context.outcomes).notify();
            self.step().await;
            let action = context.take_background_action();
            for report in context.execute(&self.node.engine, &NotifyInline)? {
                if self.mailbox.push(report).is_err() {
                    return Ok(());
                }
            }
            if action.is_some_and(|action| self.snapshot_loop.send(action).is_err()) {
                return Ok(());
            }
        }
    }

    fn add(&mut self, task: ApplyTask, context: &mut ApplyContext) -> Result<(), StoreError> {
        self.world.check_before_apply(&self.node, &task);
        let region = match &task {
            ApplyTask::Entries(task) => Some(task.region_id),
            // It goes on with what waited behind the entry that took a source over.
            ApplyTask::PeerFrozen { target, .. } => Some(*target),
            _ => None,
        };
        let (written, reported) = (context.batch.encoded_bytes(), context.applied.len());
        let applied = |context: &ApplyContext, region| {
            context.applied.iter().rev().find(|applied| applied.region_id == region).map(|applied| applied.index)
        };
        let before = region.map(|region| applied(context, region).unwrap_or_else(|| self.applied(region)));
        self.applier.apply(task, context)?;
        if let (Some(region), Some(before)) = (region, before)
            && context.applied.len() > reported
        {
            let operations = context.batch.as_slice().get(written..).unwrap_or_default();
            let last = applied(context, region).unwrap_or(before);
            self.world.check_operations(region, before + 1, last, operations);
        }
        Ok(())
    }

    /// Applied index of the region after the batch before; a split child starts at its initial index.
    fn applied(&self, region: RegionId) -> u64 {
        self.node.applied.lock().get(&region).copied().unwrap_or(INITIAL_INDEX)
    }

    async fn step(&mut self) {
        let Self { world, node, random, .. } = self;
        node.step(world, random).await;
    }

    async fn disk_time(&mut self) {
        let Some(slot) = self.world.slot(self.node.store) else { return };
        let delay = slot.disk.delay(false, &mut self.random) / 2;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }
}
