//! Nodes go up and down: started on their disks, killed with the loss of unsynced writes, and stopped by failures of
//! their disks. Each start is a new life on the remaining contents of the disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nokv_engine::Error as EngineError;
use nokv_raftstore::StoreError;
use nokv_transport::StoreId;

use super::{Node, Slot, Standing, World};

/// Loss of unsynced writes at a kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Nothing: the process dies, its operating system lives on and writes everything out.
    Nothing,
    /// Everything: a power failure at its worst.
    Everything,
    /// All but the first so many per mille of the unsynced writes.
    AllBut(u64),
}

impl World {
    /// Starts a store that is down.
    pub fn start(self: &Arc<Self>, store: StoreId) {
        let Some(slot) = self.slot(store) else { return };
        if slot.node.lock().is_some() || slot.standing() != Standing::Used {
            return;
        }
        let life = slot.lives.fetch_add(1, Ordering::Relaxed) + 1;
        self.note(format_args!("store {store} starts, life {life}"));
        slot.clock.go_on();
        match Node::start(self, slot, life) {
            Ok(node) => {
                *slot.node.lock() = Some(node.clone());
                node.run(self);
                self.check_after_start(slot);
            }
            // Its disk may fail while it starts; whoever mends disks starts it again.
            Err(error) => self.store_failed(store, &error),
        }
    }

    /// Starts every store that is down.
    pub fn start_all(self: &Arc<Self>) {
        for slot in self.slots() {
            self.start(slot.store);
        }
    }

    /// Kills a store; it comes back by itself after `downtime`, if that is given.
    pub fn kill(self: &Arc<Self>, store: StoreId, loss: Loss, downtime: Option<Duration>) {
        let Some(slot) = self.slot(store) else { return };
        let Some(node) = slot.node.lock().take() else { return };
        node.process.kill();
        node.link.die();
        self.invariants.same_state.stopped(&node);
        self.network.crash(store);
        self.crash_disk(slot, loss);
        self.counts.kills.fetch_add(1, Ordering::Relaxed);
        if let Some(downtime) = downtime {
            self.start_later(store, downtime);
        }
    }

    /// Starts a store after a while, if nobody does so earlier.
    pub fn start_later(self: &Arc<Self>, store: StoreId, downtime: Duration) {
        let world = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(downtime).await;
            world.start(store);
        });
    }

    fn crash_disk(&self, slot: &Slot, loss: Loss) {
        let kept = slot.crash(loss, &mut self.random.lock());
        self.note(format_args!("store {} is down; {kept}", slot.store));
    }

    /// A store's machine is gone for good, and its disk with it. The first spare one takes its place, as another store,
    /// which nobody knows yet.
    pub fn lose(self: &Arc<Self>, store: StoreId) {
        self.retire(store);
        self.add_store();
    }

    /// A store's machine is gone for good, without a successor.
    pub(crate) fn retire(self: &Arc<Self>, store: StoreId) {
        self.kill(store, Loss::Everything, None);
        self.slot(store).into_iter().for_each(|slot| slot.set_standing(Standing::Lost));
        self.note(format_args!("store {store} is lost"));
    }

    /// The store that [`World::add_store`] starts next.
    pub(crate) fn next_spare(&self) -> Option<&Slot> {
        self.slots.iter().find(|slot| slot.standing() == Standing::Spare)
    }

    /// Starts the first spare machine, if one is left.
    pub(crate) fn add_store(self: &Arc<Self>) {
        if let Some(spare) = self.next_spare() {
            spare.set_standing(Standing::Used);
            self.start(spare.store);
        }
    }

    /// A lost store starts again, on its disk.
    pub fn bring_back(self: &Arc<Self>, store: StoreId) {
        self.returned.lock().insert(store);
        self.slot(store).into_iter().for_each(|slot| slot.set_standing(Standing::Used));
        self.start(store);
    }

    /// Ends all nodes, and frees their memory.
    pub fn end(&self) {
        for slot in &self.slots {
            if let Some(node) = slot.node.lock().take() {
                node.process.kill();
            }
            // What is on its way holds on to the network, which holds on to it.
            self.network.crash(slot.store);
        }
    }

    /// Handles a node's own fatal error. That is right if its disk was made to fail, and a defect otherwise.
    pub(super) fn store_failed(self: &Arc<Self>, store: StoreId, error: &StoreError) {
        match error {
            StoreError::Engine(EngineError::Closed) => {}
            StoreError::Engine(EngineError::Disk(reason)) => {
                self.note(format_args!("store {store} stops: {reason}"));
                self.counts.disk_failures.fetch_add(1, Ordering::Relaxed);
                let (permille, downtime) = {
                    let mut random = self.random.lock();
                    (random.below(1_001), random.millis(100, 4_000))
                };
                match self.slot(store).filter(|slot| slot.node().is_none()) {
                    // It failed while it started. A process that ends takes the failure of its disk with it.
                    Some(slot) => self.crash_disk(slot, Loss::AllBut(permille)),
                    None => self.kill(store, Loss::AllBut(permille), None),
                }
                self.mend_and_start_later(store, downtime);
            }
            // What a recovered store tells it about merges need not fit its own logs.
            StoreError::SourceLost { .. } if self.returned.lock().contains(&store) => {
                self.kill(store, Loss::Nothing, None)
            }
            other => self.violate("a node only stops for its disk", format!("store {store}: {other}")),
        }
    }

    fn mend_and_start_later(self: &Arc<Self>, store: StoreId, downtime: Duration) {
        let world = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(downtime).await;
            if let Some(slot) = world.slot(store) {
                slot.set_faults(nokv_engine::FaultPlan::default(), None);
            }
            world.start(store);
        });
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::FaultPlan;

    use super::*;

    /// Otherwise a disk failure during recovery would keep the node down after the faults have ended.
    #[tokio::test(start_paused = true)]
    async fn a_node_whose_disk_fails_at_its_start_is_started_again() {
        let world = crate::run::test_world();
        let slot = world.slot(StoreId(1)).unwrap();
        slot.set_faults(FaultPlan { fail_write: Some(1), ..FaultPlan::default() }, None);
        world.start(slot.store);
        assert!(slot.node().is_none());
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(slot.node().is_some());
        assert_eq!(world.violation(), None);
        world.end();
    }
}
