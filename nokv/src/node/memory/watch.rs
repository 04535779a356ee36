//! Measures the resident memory ten times a second, and carries out the governor's decisions.
//! Without a limit, nothing is measured.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use nokv_engine::RocksEngine;
use nokv_server::executor::Executor;
use prometheus::IntGauge;
use prometheus::core::Collector;
use slog::{Logger, info, warn};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep};

use super::available::resident_bytes;
use super::governor::{Cache, Governor};
use super::plan::queue_bytes;

const POLL: Duration = Duration::from_millis(100);
/// While writes are rejected the write buffers do not fill, so they are flushed at this interval instead.
const FLUSH_EVERY: Duration = Duration::from_secs(5);

static RELEASE: OnceLock<fn()> = OnceLock::new();

/// Sets the function that returns the allocators' free memory to the system. Only the program knows its allocators.
pub fn release_free_memory_with(release: fn()) {
    RELEASE.get_or_init(|| release);
}

/// Keeps a node within its memory limit.
#[derive(Clone, Debug)]
pub(in crate::node) struct MemoryWatch {
    limit: Option<usize>,
    pressure: IntGauge,
}

fn gauge(name: &str, help: &str) -> IntGauge {
    IntGauge::new(name, help).expect("the name is valid")
}

/// The resident memory; if it is high, what remains of it after the allocators have returned their free memory.
async fn measure(governor: &Governor) -> Option<u64> {
    let resident = resident_bytes(Path::new("/"))?;
    let Some(release) = RELEASE.get().filter(|_| governor.is_high(resident)) else { return Some(resident) };
    spawn_blocking(*release).await.ok()?;
    resident_bytes(Path::new("/"))
}

impl MemoryWatch {
    pub(in crate::node) fn new(limit: Option<usize>) -> Self {
        let help = "1 while the block cache is shrunk to stay within the memory limit, 2 while writes are rejected.";
        Self { limit, pressure: gauge("nokv_memory_pressure", help) }
    }

    pub(in crate::node) fn collectors(&self) -> [Box<dyn Collector>; 2] {
        let limit = gauge("nokv_memory_limit_bytes", "Memory limit of this node; 0 if it has none.");
        limit.set(i64::try_from(self.limit.unwrap_or_default()).unwrap_or(i64::MAX));
        [Box::new(limit), Box::new(self.pressure.clone())]
    }

    /// Runs until the task is cancelled.
    pub(in crate::node) async fn run(self, executor: Executor<RocksEngine>, log: Logger) {
        let Some(limit) = self.limit else { return };
        // The allocator asks for huge pages, which stay resident as a whole while a part of them is in use.
        if let Err(error) = nix::sys::prctl::set_thp_disable(true) {
            warn!(log, "cannot disable transparent huge pages; less memory is left for caches"; "error" => %error);
        }
        executor.raftstore().limit_observers(queue_bytes(limit));
        nokv_gateway::limit_memory(queue_bytes(limit));
        let (engine, mut governor) = (executor.raftstore().engine(), Governor::new(limit as u64));
        info!(log, "memory is limited"; "limit_mib" => limit >> 20,
              "block_cache_mib" => engine.block_cache_capacity() >> 20);
        let mut flush: Option<(Instant, JoinHandle<()>)> = None;
        loop {
            sleep(POLL).await;
            // For example, the process is out of file descriptors. The last decision stands.
            let Some(resident) = measure(&governor).await else { continue };
            let used = engine.statistics().map_or(0, |figures| figures.block_cache_bytes);
            let capacity = engine.block_cache_capacity();
            let decision = governor.decide(resident, Cache { capacity, used });
            self.pressure.set(governor.pressure().into());
            if decision.rejects != executor.is_memory_short() {
                executor.note_memory(decision.rejects);
                if decision.rejects {
                    warn!(log, "memory is nearly exhausted; rejecting writes and large reads";
                          "resident_mib" => resident >> 20, "limit_mib" => limit >> 20);
                } else {
                    info!(log, "memory is available again; accepting writes"; "resident_mib" => resident >> 20);
                }
            }
            if decision.cache_capacity != capacity {
                engine.set_block_cache_bytes(usize::try_from(decision.cache_capacity).unwrap_or(usize::MAX));
            }
            if decision.rejects && flush.as_ref().is_none_or(|(at, it)| it.is_finished() && at.elapsed() > FLUSH_EVERY)
            {
                // The next write reports a failed flush, and stops the node.
                let engine = engine.clone();
                flush = Some((Instant::now(), spawn_blocking(move || drop(engine.flush()))));
            }
        }
    }
}
