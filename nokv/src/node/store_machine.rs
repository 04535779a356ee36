//! What a store's heartbeats report of the machine that it runs on: the free space of its disk, and its CPU figures.
//! The simulator has a machine of its own.

use std::path::Path;
use std::time::Instant;

use nokv_engine::RocksEngine;
use nokv_placement::schedule::CpuReport;
use nokv_server::disk_space::disk_space;
use nokv_server::pd_client::StoreMachine;
use parking_lot::Mutex;

use super::cpu_load::CpuLoad;
use super::disk_watch::Reserve;

/// The machine that this process runs on.
#[derive(Debug)]
pub(super) struct ThisMachine {
    reserve: Reserve,
    cpu: Mutex<CpuLoad>,
}

impl ThisMachine {
    pub(super) fn new(reserve_bytes: Option<u64>) -> Self {
        Self { reserve: Reserve(reserve_bytes), cpu: Mutex::default() }
    }
}

impl StoreMachine<RocksEngine> for ThisMachine {
    fn disk_space(&self, workdir: &Path) -> (u64, u64) {
        self.reserve.deduct(disk_space(workdir))
    }

    fn cpu(&self) -> Option<CpuReport> {
        self.cpu.lock().sample(Path::new("/"), Instant::now())
    }
}
