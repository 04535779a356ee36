//! Stands in for a raft loop's thread: the same steps in the same order, with time, hold-ups and death in between.
//! The production code is `RaftLoop::run`; the two must be kept alike.

use std::sync::Arc;

use nokv_proto::raft_serverpb::RaftMessage;
use nokv_raftstore::message::{Mailbox, MailboxReceiver};
use nokv_raftstore::ready_batch::ReadyBatch;
use nokv_raftstore::snapshot::SnapshotSender;
use nokv_raftstore::store::Store;
use nokv_raftstore::{Clock as _, StoreError};
use nokv_transport::StoreId;
use nokv_transport::memory::MemoryEndpoint;

use super::apply_task::ApplyQueue;
use super::{Node, World};
use crate::random::Random;

/// Iterations at one virtual instant after which a loop is taken to spin. Without disk time, every message may take
/// one.
const ITERATIONS_AT_ONCE_MAX: u32 = 20_000;

/// A raft loop.
pub(super) struct RaftTask {
    pub(super) world: Arc<World>,
    pub(super) node: Arc<Node>,
    pub(super) store: Store,
    pub(super) receiver: MailboxReceiver,
    pub(super) mailbox: Mailbox,
    pub(super) endpoint: Arc<MemoryEndpoint>,
    pub(super) queue: Arc<ApplyQueue>,
    pub(super) random: Random,
}

impl RaftTask {
    /// Runs until the node dies.
    pub(super) async fn run(mut self) -> Result<(), StoreError> {
        let mut batch = ReadyBatch::default();
        let (mut instant, mut iterations) = (self.world.now(), 0);
        loop {
            self.wait().await;
            iterations = if instant == self.world.now() { iterations + 1 } else { 0 };
            instant = self.world.now();
            if iterations > ITERATIONS_AT_ONCE_MAX {
                self.world.violate("loops come to rest", format!("the raft loop of store {} spins", self.node.store));
                return std::future::pending().await;
            }
            self.step().await;
            self.take_in()?;
            self.store.collect(self.node.clock.now(), &mut batch)?;
            if !batch.is_empty() {
                self.execute(&mut batch).await?;
            }
            batch.clear();
            self.world.check_after_iteration(&self.node, &self.store, self.receiver.waiting());
        }
    }

    /// Waits until there is something to do.
    async fn wait(&mut self) {
        while !self.store.has_work() && self.receiver.waiting() == 0 {
            let wait = self.node.clock.until(self.store.next_tick());
            if wait.is_zero() {
                return;
            }
            tokio::select! {
                biased;
                () = self.node.process.woken.notified() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    fn take_in(&mut self) -> Result<(), StoreError> {
        let now = self.node.clock.now();
        self.store.compare_clocks(self.node.clock.as_ref(), now);
        self.store.tick(now);
        self.receiver.next_batch().try_for_each(|message| self.store.handle(message, now))
    }

    async fn execute(&mut self, batch: &mut ReadyBatch) -> Result<(), StoreError> {
        self.send(&mut batch.first_messages);
        self.step().await;
        self.queue.add(batch.apply_first.drain(..));
        self.step().await;
        if !batch.log.is_empty() {
            self.disk_time(batch.sync).await;
            if let Some(slot) = self.world.slot(self.node.store) {
                self.world.invariants.last_logs.note_removals(slot, &batch.log);
            }
            self.node.log.write_presynced(&batch.log, batch.sync)?;
            self.world.note(format_args!(
                "store {} writes {} changes of its logs, synced: {}",
                self.node.store,
                batch.log.ops.len(),
                batch.sync
            ));
            self.disk_time(batch.sync).await;
        }
        self.step().await;
        self.store.persisted(batch);
        self.send(&mut batch.last_messages);
        self.send_snapshots(&mut batch.snapshots);
        self.step().await;
        self.queue.add(batch.apply.drain(..));
        Ok(())
    }

    fn send(&mut self, messages: &mut Vec<(StoreId, RaftMessage)>) {
        if messages.is_empty() {
            return;
        }
        // The network only knows the time that it is given, and delays count from there.
        self.world.move_network();
        self.store.send(self.endpoint.as_ref(), messages);
        self.world.network_was_used();
    }

    fn send_snapshots(&mut self, snapshots: &mut Vec<SnapshotSender>) {
        if snapshots.is_empty() {
            return;
        }
        self.world.move_network();
        for snapshot in snapshots.drain(..) {
            snapshot.send(self.endpoint.as_ref(), &self.mailbox);
        }
        self.world.network_was_used();
    }

    async fn step(&mut self) {
        let Self { world, node, random, .. } = self;
        node.step(world, random).await;
    }

    /// Half of a write's time passes before it is done, half after: a kill in the one loses it, in the other not.
    async fn disk_time(&mut self, sync: bool) {
        let Some(slot) = self.world.slot(self.node.store) else { return };
        let delay = slot.disk.delay(sync, &mut self.random) / 2;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }
}
