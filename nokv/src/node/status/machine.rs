//! Metrics of the process, its disk and its clock. They are read when somebody asks, except for the oldest lock, which
//! takes a scan. What the system does not report is left out.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use nix::sys::resource::{Resource, getrlimit};
use nix::time::{ClockId, clock_gettime};
use nokv_engine::{Engine as _, RocksEngine};
use nokv_server::disk_space::disk_space;
use nokv_server::oldest_lock::oldest_lock;

use super::Pages;
use super::metrics::Figures;
use crate::logging::dropped_records;
use crate::node::memory::available::resident_bytes;
use crate::node::tasks::Tasks;

/// Pause between two scans of the locks.
const LOCKS_EVERY: Duration = Duration::from_secs(15);

/// What is known of the machine between two requests. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Machine {
    workdir: PathBuf,
    started: Duration,
    /// At the last scan.
    oldest_lock_age_ms: Arc<AtomicU64>,
}

fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl Pages<RocksEngine> {
    /// Also shows the metrics of the machine, for a node that starts now in `workdir`.
    pub(in crate::node) fn with_machine(mut self, workdir: &Path, tasks: &mut Tasks) -> Self {
        self.machine = Machine { workdir: workdir.to_owned(), started: unix_time(), ..Machine::default() };
        tasks.spawn(self.machine.clone().watch_locks(self.executor.raftstore().engine().clone()));
        self
    }
}

impl Machine {
    /// Scans the locks until the task is cancelled.
    async fn watch_locks(self, engine: RocksEngine) {
        loop {
            let (engine, now_ms) = (engine.clone(), u64::try_from(unix_time().as_millis()).unwrap_or(u64::MAX));
            // A failure of the disk is reported by the requests that meet it.
            if let Ok(Ok(oldest)) = tokio::task::spawn_blocking(move || oldest_lock(&engine.view())).await {
                let age_ms = oldest.map_or(0, |start_ts| now_ms.saturating_sub(start_ts.physical_ms()));
                self.oldest_lock_age_ms.store(age_ms, Ordering::Relaxed);
            }
            tokio::time::sleep(LOCKS_EVERY).await;
        }
    }
}

impl Figures {
    pub(super) fn machine(&mut self, pages: &Pages<RocksEngine>) {
        let Machine { workdir, started, oldest_lock_age_ms } = &pages.machine;
        self.add("build_info", &[("version", env!("CARGO_PKG_VERSION").to_owned())], 1);
        self.add("clock_unix_seconds", &[], unix_time().as_secs_f64());
        self.add("log_dropped_total", &[], dropped_records());
        let connections = nokv_transport::connections::counts();
        self.add("connection_slots", &[], connections.max);
        self.add("connection_slots_used", &[], connections.open);
        for (reason, count) in connections.dropped {
            self.add("connections_dropped_total", &[("reason", reason.to_owned())], count);
        }
        self.add("ready", &[], u8::from(pages.is_ready()));
        self.add("stalled_seconds", &[], pages.stall.stalled_for().unwrap_or_default().as_secs_f64());
        self.add("oldest_lock_age_seconds", &[], oldest_lock_age_ms.load(Ordering::Relaxed) as f64 / 1_000.0);
        self.add("disk_low", &[], u8::from(pages.executor.raftstore().is_disk_low()));
        if let (total @ 1.., free) = disk_space(workdir) {
            self.add("disk_bytes", &[("kind", "free".to_owned())], free);
            self.add("disk_bytes", &[("kind", "total".to_owned())], total);
        }
        self.add_named("process_start_time_seconds", &[], started.as_secs_f64());
        if let Ok(used) = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID) {
            self.add_named("process_cpu_seconds_total", &[], Duration::from(used).as_secs_f64());
        }
        if let Some(bytes) = resident_bytes(Path::new("/")) {
            self.add_named("process_resident_memory_bytes", &[], bytes);
        }
        if let Ok(files) = fs::read_dir("/proc/self/fd") {
            self.add_named("process_open_fds", &[], files.count());
        }
        if let Ok((limit, _)) = getrlimit(Resource::RLIMIT_NOFILE) {
            self.add_named("process_max_fds", &[], limit);
        }
    }
}
