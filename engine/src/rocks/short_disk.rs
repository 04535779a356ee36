//! Opening where hardly any room is left. RocksDB writes what its log holds into tables whenever it is opened, and
//! gives up if they do not fit: then nothing could be read, nor deleted to make room. So it keeps them in memory there,
//! and the log on disk, until there is room.

use std::fs;
use std::io;
use std::path::Path;

use super::inspect::is_wal;
use super::options::RocksOptions;

/// Room that an opening needs beside its tables, with a margin for everybody else on the disk.
const SPARE_BYTES: u64 = 64 << 20;

/// Options with which the write buffers take all that the log holds; `None` if there is room for its tables.
pub(super) fn options_without_room(directory: &Path, options: &RocksOptions) -> Option<RocksOptions> {
    let log_bytes = log_bytes(directory);
    let free = nix::sys::statvfs::statvfs(directory).ok()?;
    let free_bytes = free.blocks_available().saturating_mul(free.fragment_size());
    (log_bytes > 0 && free_bytes < log_bytes + SPARE_BYTES).then(|| holding(log_bytes, options))
}

/// Options with write buffers for a log of that size.
fn holding(log_bytes: u64, options: &RocksOptions) -> RocksOptions {
    // What is in memory is larger than its log, by the nodes of its lists.
    let needed = usize::try_from(log_bytes.saturating_mul(2)).unwrap_or(usize::MAX);
    RocksOptions {
        write_buffer_bytes: options.write_buffer_bytes.max(needed),
        write_buffer_percent: 100,
        write_buffers_total_bytes: options.write_buffers_total_bytes.saturating_add(needed.saturating_mul(2)),
        ..options.clone()
    }
}

/// Syncs the write-ahead log that an earlier process left. RocksDB keeps those files when it does not flush them, but
/// never syncs them, so later syncs would vouch for records that are only in the page cache.
pub(super) fn sync_logs(directory: &Path) -> io::Result<()> {
    logs(directory).try_for_each(|log| fs::File::open(log.path())?.sync_data())
}

/// Size of the write-ahead log.
fn log_bytes(directory: &Path) -> u64 {
    logs(directory).filter_map(|log| Some(log.metadata().ok()?.len())).sum()
}

fn logs(directory: &Path) -> impl Iterator<Item = fs::DirEntry> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter(|file| is_wal(&file.file_name().to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cf, Engine as _, RocksEngine, WriteBatch};

    fn tables(directory: &Path) -> usize {
        let files = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
        files.filter(|file| file.extension().is_some_and(|it| it == "sst" || it == "blob")).count()
    }

    #[test]
    fn what_the_log_holds_stays_there_if_there_is_no_room_for_tables() {
        let dir = tempfile::tempdir().unwrap();
        let options = RocksOptions { write_buffer_bytes: 1 << 20, ..RocksOptions::default() };
        let written = |engine: &RocksEngine| (0..40u8).all(|n| engine.get(Cf::Raw, &[n]).unwrap().is_some());
        let engine = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
        for n in 0..40u8 {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Raw, &[n], &vec![n; 100_000]);
            engine.write(&batch, true).unwrap();
        }
        drop(engine);
        let before = (tables(dir.path()), log_bytes(dir.path()));
        assert!(before.1 > 4_000_000, "{before:?}");
        for _ in 0..2 {
            let short = holding(log_bytes(dir.path()), &options);
            let engine = RocksEngine::open_without_room(dir.path(), &short).unwrap();
            assert!(written(&engine));
            assert_eq!(tables(dir.path()), before.0, "nothing was written for it");
            let mut batch = WriteBatch::new();
            batch.put(Cf::Raw, b"more", b"1");
            engine.write(&batch, true).unwrap();
        }
        let engine = RocksEngine::open(dir.path(), &options).unwrap();
        assert!(written(&engine) && engine.get(Cf::Raw, b"more").unwrap().is_some());
        assert!(tables(dir.path()) > before.0, "there is room, and it is used");
    }
}
