//! A copy of all disks of a cluster at one instant, as a hypervisor's snapshot is, and the return to it.
//! Terms and timestamps may repeat afterwards, so the invariants forget them.

use std::sync::Arc;
use std::time::Duration;

use nokv_engine::MemoryEngine;
use nokv_raftstore::StoreError;
use nokv_transport::StoreId;

use super::stranger::copy;
use super::{Loss, World};

/// The drives of each store and each node of placement.
pub(crate) struct DiskCopy(Vec<(Arc<World>, StoreId, MemoryEngine, Option<MemoryEngine>)>);

impl DiskCopy {
    pub(crate) fn of(cluster: &Arc<World>) -> Result<Self, StoreError> {
        let mut drives = Vec::new();
        for world in cluster.options.placement.iter().chain([cluster]) {
            for slot in world.slots() {
                let (data, log) = slot.drives_now();
                drives.push((world.clone(), slot.store, copy(&data)?, log.as_ref().map(copy).transpose()?));
            }
        }
        Ok(Self(drives))
    }

    /// Stops all stores, and starts them after `downtime`, the `old` ones on the copy. Placement keeps running, but
    /// their calls to it are held up for `silence`.
    pub(crate) async fn put_back_stores(
        &self,
        old: &[StoreId],
        downtime: Duration,
        silence: Duration,
    ) -> Result<(), StoreError> {
        let mut drives = Vec::new();
        for (world, store, data, log) in &self.0 {
            if world.options.hosts.is_none() && old.contains(store) {
                drives.push((world.clone(), *store, copy(data)?, log.as_ref().map(copy).transpose()?));
            }
        }
        let Some(world) = drives.first().map(|(world, ..)| world.clone()) else { return Ok(()) };
        world.slots().iter().for_each(|slot| world.kill(slot.store, Loss::Nothing, None));
        Self(drives).put_back(downtime).await;
        world.start_all();
        world.nodes().iter().for_each(|node| node.link.stand_still(silence));
        Ok(())
    }

    /// Stops the cluster, and starts it on the copy after `downtime`.
    pub(crate) async fn put_back(self, downtime: Duration) {
        for (world, store, ..) in &self.0 {
            world.abandon_history();
            world.kill(*store, Loss::Nothing, None);
        }
        tokio::time::sleep(downtime).await;
        for (world, store, data, log) in self.0 {
            world.invariants.one_leader.forget();
            world.invariants.timestamps.forget();
            if let Some(slot) = world.slot(store) {
                slot.set_drives(data, log);
            }
            world.start(store);
        }
    }
}
