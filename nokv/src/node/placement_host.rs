//! Placement's directory on this node: a small RocksDB of its own beside the store's data, and the threads that run its
//! region. What is decided there is in `placement/`.

use std::path::Path;
use std::sync::Arc;

use nokv_client::PlacementLink;
use nokv_engine::{RocksEngine, RocksOptions, SharedRaftLog};
use nokv_proto::metapb::{Region, Store};
use nokv_raftstore::{
    Clock, Config, OpenStore, RunningStore, StoreError, StoreIdent, StoreInbox, bootstrap, load_regions, open,
};
use nokv_server::boot_clock::BootClock;
use nokv_server::fence::DiskParts;
use nokv_server::node::PlacementHalf;
use nokv_server::placement::{Deciding, Machine, Placement, PlacementOptions, region_of};
use nokv_transport::{AddressBook, Network, StoreId};
use slog::Logger;

use super::NodeError;

/// Where it is, within the store's directory.
pub(super) const DIRECTORY: &str = "placement";
/// Placement's memory is small: its records are, and the map is held decoded.
const CACHE_BYTES: usize = 8 << 20;

/// Placement on this node, and its Raft loops.
pub type RunningPlacement = (Placement<RocksEngine>, RunningStore);

/// Placement before its threads run.
pub struct PlacementHost {
    /// Its handle.
    pub placement: Placement<RocksEngine>,
    pub(super) disk: DiskParts<RocksEngine>,
    opened: OpenStore<RocksEngine>,
    deciding: Deciding<RocksEngine>,
}

/// Opens or makes placement's database within `workdir`.
pub(super) fn open_database(workdir: &Path) -> Result<DiskParts<RocksEngine>, NodeError> {
    let small = RocksOptions {
        block_cache_bytes: CACHE_BYTES,
        write_buffer_bytes: CACHE_BYTES,
        write_buffers_total_bytes: 4 * CACHE_BYTES,
        open_files_max: 64,
        ..RocksOptions::default()
    };
    let engine = RocksEngine::open_nested(workdir.join(DIRECTORY), &small)?;
    Ok((engine.clone(), Arc::new(SharedRaftLog::new(engine))))
}

impl PlacementHost {
    /// Opens or makes the directory within `workdir`. `store` is this store, as others should know it.
    ///
    /// # Errors
    /// [`NodeError`]; each text says what to do.
    pub fn open(
        workdir: &Path,
        store: Store,
        options: PlacementOptions,
        (book, link): (AddressBook, PlacementLink),
        log: &Logger,
        raft_log: &Logger,
    ) -> Result<Self, NodeError> {
        let (engine, entries) = open_database(workdir)?;
        let disk = (engine.clone(), entries.clone());
        let kept: Vec<Region> = load_regions(&engine)?.into_values().map(|record| record.region).collect();
        // One that was a member and is none any more must not begin once more.
        let begins = StoreIdent::load(&engine)?.is_none() && !options.members.is_empty();
        let regions = if begins { vec![region_of(&options.members)] } else { kept };
        let id = StoreId(store.id);
        bootstrap(&engine, entries.as_ref(), id, &regions)?;
        let config = Config { seed: rand::random(), ..Config::default() };
        let clock: Arc<dyn Clock> = Arc::new(BootClock);
        let opened = open(engine, entries, id, config, clock, raft_log)?;
        let (placement, deciding) =
            Placement::over(opened.handle.clone(), store, options, (book, link), Machine::real(), log.clone());
        Ok(Self { placement, disk, opened, deciding })
    }

    /// For the network.
    pub fn inbox(&self) -> StoreInbox {
        self.opened.inbox.clone()
    }

    /// Gives it its threads, and returns what its tasks need.
    ///
    /// # Errors
    /// If the system gives no thread.
    pub fn start(
        self,
        network: &Arc<dyn Network>,
        on_failure: &Arc<dyn Fn(StoreError) + Send + Sync>,
    ) -> std::io::Result<(RunningPlacement, PlacementHalf<RocksEngine>)> {
        let running = self.opened.start(network, on_failure)?;
        Ok(((self.placement, running), PlacementHalf { deciding: self.deciding, on_failure: on_failure.clone() }))
    }
}
