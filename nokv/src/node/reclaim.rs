//! Deleted data takes space, and time to step over, until RocksDB rewrites its tables. While the store is idle, the
//! engine's own thread does that. On a busy store RocksDB rewrites a table with many deletions by itself, but a write
//! buffer may take days to fill. So it is flushed once many deletions wait in it and no more come; on a disk that is
//! nearly full, after any deletion. Each store looks at its own: followers delete, too.
//!
//! A full store is sent no deletions, but snapshots of regions that have shrunk. Their sizes are estimated from here.

use std::time::Duration;

use nokv_engine::{Cf, RocksEngine};
use nokv_raftstore::Raftstore;
use slog::{Logger, warn};
use tokio::time::sleep;

/// How often write buffers are looked at.
const POLL: Duration = Duration::from_secs(5);
/// Interval over which the engine judges whether the store is idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Fewer deletions are left to the next flush.
const DELETIONS_MIN: u64 = 10_000;

/// Looks at write buffers until the task is given up.
pub(super) async fn reclaim(raftstore: Raftstore<RocksEngine>, log: Logger) {
    let engine = raftstore.engine();
    if let Err(error) = engine.reclaim_when_idle(IDLE_INTERVAL) {
        warn!(log, "disk space of deleted data will be reclaimed only by later writes"; "error" => %error);
    }
    let mut last = [0; Cf::DATA.len()];
    loop {
        sleep(POLL).await;
        let measured = raftstore.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || measured.measure_replicas()).await {
            warn!(log, "failed to estimate a region's size"; "error" => %error);
        }
        for (cf, last) in Cf::DATA.into_iter().zip(&mut last) {
            let deletions = engine.deletions_in_write_buffer(cf).unwrap_or_default();
            let enough = if raftstore.is_disk_low() { 1 } else { DELETIONS_MIN };
            let is_over = deletions >= enough && deletions == *last;
            *last = deletions;
            if !is_over {
                continue;
            }
            let engine = engine.clone();
            let flushed = tokio::task::spawn_blocking(move || engine.flush_cf(cf)).await;
            if let Ok(Err(error)) = flushed {
                // Whoever writes next meets the same, and stops the node.
                warn!(log, "failed to flush a write buffer"; "cf" => cf.name(), "error" => %error);
            }
        }
    }
}
