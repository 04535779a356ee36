//! Looks at the disk once a second. When it is nearly full, the store takes nothing more that adds data, and the other
//! stores hear of it: what is left is for deleting, for ending what was begun, and for a restart.
//!
//! RocksDB waits by itself for space where a compaction has found none, and lets its writers wait meanwhile, without an
//! end. A node that stands so would go on leading and answer nobody: it stops instead.
//!
//! A node also stops if its directory was deleted or replaced, because no restart would find its writes.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nokv_engine::{RocksEngine, RocksStatistics};
use nokv_raftstore::Raftstore;
use nokv_server::disk_space::{RESERVE_BYTES_MIN, default_reserve, disk_space};
use slog::{Logger, info, warn};
use tokio::time::sleep;

use super::{NodeError, NodeOptions, OnFatal};

const POLL: Duration = Duration::from_secs(1);
/// Looks in a row at which no write gets through, before the node gives up: as long as a write is waited for.
const HELD_LOOKS_MAX: u32 = 10;

/// The reserve, if one was specified. Placement assumes the default, so what exceeds that is not reported as free.
#[derive(Debug)]
pub(super) struct Reserve(pub(super) Option<u64>);

impl Reserve {
    pub(super) fn deduct(&self, (disk_bytes, free_bytes): (u64, u64)) -> (u64, u64) {
        (disk_bytes, free_bytes.saturating_sub(self.0.unwrap_or(0).saturating_sub(default_reserve(disk_bytes))))
    }
}

/// Bytes that snapshots may take before the larger replicas that they replace are freed. The rest is for compaction.
fn room_to_shrink(free_bytes: u64, reserve_bytes: u64) -> u64 {
    free_bytes.saturating_sub((reserve_bytes / 2).min(RESERVE_BYTES_MIN))
}

/// The limit for all Raft logs, so that the entries kept for an absent node cannot fill a small disk. The log's files
/// take up to three times as much. A file system that does not report its size gets no lower limit.
fn log_limit(disk_bytes: u64) -> u64 {
    if disk_bytes == 0 { u64::MAX } else { disk_bytes / 16 }
}

/// An open file of the data directory, which shows whether the directory's path still leads to the open database.
#[derive(Debug)]
pub(super) struct Anchor {
    file: File,
    workdir: PathBuf,
}

impl Anchor {
    /// RocksDB never replaces this file. The directory itself remains if it is a mount point.
    const FILE: &str = "IDENTITY";

    pub(super) fn open(workdir: &Path) -> io::Result<Self> {
        Ok(Self { file: File::open(workdir.join(Self::FILE))?, workdir: workdir.to_owned() })
    }

    /// Fails if the path certainly no longer names the open file.
    pub(super) fn check(&self) -> Result<(), NodeError> {
        let is_there = match (self.file.metadata(), self.workdir.join(Self::FILE).metadata()) {
            (Ok(open), Ok(named)) => (open.dev(), open.ino()) == (named.dev(), named.ino()),
            (_, named) => !named.is_err_and(|error| error.kind() == ErrorKind::NotFound),
        };
        let reason = "the directory was deleted, emptied or moved".to_owned();
        if is_there { Ok(()) } else { Err(NodeError::Workdir { path: self.workdir.display().to_string(), reason }) }
    }
}

/// What is looked at, and what was seen.
#[derive(Debug)]
pub(super) struct DiskWatch {
    workdir: PathBuf,
    reserve_bytes: Option<u64>,
    is_low: bool,
    held_looks: u32,
}

impl DiskWatch {
    pub(super) fn of(options: &NodeOptions) -> Self {
        let (workdir, reserve_bytes) = (options.workdir.clone(), options.disk_reserve_bytes);
        Self { workdir, reserve_bytes, is_low: false, held_looks: 0 }
    }

    /// Looks until the task is given up.
    pub(super) async fn run(
        mut self,
        anchor: Anchor,
        raftstore: Raftstore<RocksEngine>,
        on_fatal: OnFatal,
        log: Logger,
    ) {
        loop {
            if let Err(error) = anchor.check() {
                return on_fatal(&error.to_string());
            }
            let (disk_bytes, free_bytes) = disk_space(&self.workdir);
            let reserve_bytes = self.reserve_bytes.unwrap_or_else(|| default_reserve(disk_bytes));
            raftstore.limit_logs(log_limit(disk_bytes));
            raftstore.note_room(room_to_shrink(free_bytes, reserve_bytes));
            if self.changes(disk_bytes, free_bytes, reserve_bytes) {
                raftstore.note_disk(self.is_low);
                let (free_mib, reserve_mib) = (free_bytes >> 20, reserve_bytes >> 20);
                if self.is_low {
                    warn!(log, "disk is nearly full; rejecting writes that add data until space is freed";
                          "free_mib" => free_mib, "wanted_mib" => reserve_mib);
                } else {
                    info!(log, "disk space is available again; accepting writes"; "free_mib" => free_mib);
                }
            }
            if raftstore.engine().statistics().is_ok_and(|figures| self.is_stuck(&figures, free_bytes)) {
                on_fatal(&format!(
                    "RocksDB has stalled all writes for {HELD_LOOKS_MAX} s after a failed compaction or flush, with {} \
                     MiB free on the disk of {}; free disk space and restart the node (see RocksDB's LOG file for \
                     details)",
                    free_bytes >> 20,
                    self.workdir.display()
                ));
                return;
            }
            sleep(POLL).await;
        }
    }

    /// Takes in how much is free. Whether the disk came to be low, or has room again: an eighth more, so that it does
    /// not go back and forth.
    fn changes(&mut self, disk_bytes: u64, free_bytes: u64, reserve_bytes: u64) -> bool {
        let wanted = if self.is_low { reserve_bytes.saturating_add(reserve_bytes / 8) } else { reserve_bytes };
        // A file system that does not report its size is not known to be full.
        let is_low = disk_bytes > 0 && free_bytes < wanted;
        std::mem::replace(&mut self.is_low, is_low) != is_low
    }

    /// Whether no write has got through for long because background work has found no space.
    fn is_stuck(&mut self, figures: &RocksStatistics, free_bytes: u64) -> bool {
        let is_held = figures.is_write_stopped && figures.background_errors > 0 && free_bytes < RESERVE_BYTES_MIN;
        self.held_looks = if is_held { self.held_looks + 1 } else { 0 };
        self.held_looks >= HELD_LOOKS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn a_large_reserve_is_not_reported_as_free() {
        let free =
            |reserve: Option<u64>| Reserve(reserve.map(|gib| gib * GIB)).deduct((1_000 * GIB, 300 * GIB)).1 / GIB;
        assert_eq!([None, Some(0), Some(204), Some(999)].map(free), [300, 300, 100, 0]);
    }

    #[test]
    fn snapshots_that_free_space_leave_a_part_of_the_reserve() {
        let mib = |(free, reserve): (u64, u64)| room_to_shrink(free << 20, reserve << 20) >> 20;
        assert_eq!([(92, 100), (40, 100), (4_000, 4_096), (100, 4_096)].map(mib), [42, 0, 3_744, 0]);
    }

    #[test]
    fn room_must_be_a_little_more_before_it_counts_again() {
        let mut watch = DiskWatch { workdir: PathBuf::new(), reserve_bytes: None, is_low: false, held_looks: 0 };
        let mut look = |free_bytes| (watch.changes(1_000, free_bytes, 80), watch.is_low);
        assert_eq!(
            [80, 79, 70, 89, 90, 80].map(&mut look),
            [(false, false), (true, true), (false, true), (false, true), (true, false), (false, false)]
        );
        assert!(!watch.changes(0, 0, 80), "a file system that does not report its size");
    }

    #[test]
    fn only_a_full_disk_that_holds_all_writes_back_for_long_ends_the_node() {
        let mut watch = DiskWatch { workdir: PathBuf::new(), reserve_bytes: None, is_low: false, held_looks: 0 };
        let held = RocksStatistics { is_write_stopped: true, background_errors: 1, ..RocksStatistics::default() };
        let behind = RocksStatistics { background_errors: 0, ..held };
        assert!((0..100).all(|_| !watch.is_stuck(&behind, 0) && !watch.is_stuck(&held, GIB)));
        assert!((1..HELD_LOOKS_MAX).all(|_| !watch.is_stuck(&held, 0)));
        assert!(!watch.is_stuck(&behind, 0) && !watch.is_stuck(&held, 0), "it got through in between");
        assert!((2..HELD_LOOKS_MAX).all(|_| !watch.is_stuck(&held, 0)) && watch.is_stuck(&held, 0));
    }
}
