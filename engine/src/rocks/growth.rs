//! Tables, blocks and write buffers grow with the data of their column family. Small ones suit a small store: a table
//! is synced quickly, and a cold read decompresses little. On a large store, they need too many open files, too much
//! memory for indexes, and too many compactions of level 0.

use rocksdb::{DB, properties};

use super::commit_levels::CommitLevels;
use super::families::{TABLE_BYTES, flush_bytes};
use super::options::RocksOptions;
use crate::Cf;

/// The bytes in tables at which the sizes double. They double again at four times as much, and shrink only at a start.
const DOUBLED_AT_BYTES: u64 = 16 << 30;
/// RocksDB's default block size.
const BLOCK_BYTES: u64 = 4 << 10;

/// The sizes that a database has.
#[derive(Debug)]
pub(super) struct Growth {
    options: RocksOptions,
    doubled_at_bytes: u64,
    /// The column families that grow, each with its current factor.
    factors: [(Cf, u64); 4],
    commit_levels: CommitLevels,
}

impl Growth {
    pub(super) fn new(options: &RocksOptions) -> Self {
        Self {
            options: options.clone(),
            doubled_at_bytes: DOUBLED_AT_BYTES,
            factors: [Cf::Default, Cf::Write, Cf::Raw, Cf::RawV2].map(|cf| (cf, 1)),
            commit_levels: CommitLevels::new(),
        }
    }

    /// Gives `db` the sizes that suit its data. Existing tables keep their sizes until they are compacted.
    pub(super) fn adjust(&mut self, db: &DB) {
        for (cf, factor) in &mut self.factors {
            let Some(family) = db.cf_handle(cf.name()) else { continue };
            let bytes = db.property_int_value_cf(family, properties::LIVE_SST_FILES_SIZE).ok().flatten().unwrap_or(0);
            let wanted = match bytes / self.doubled_at_bytes {
                0 => 1,
                1..4 => 2,
                4.. => 4,
            };
            if wanted > *factor {
                *factor = wanted;
                let (table, buffer) = (TABLE_BYTES * wanted, buffer_bytes(*cf, &self.options, wanted));
                let values =
                    [table.to_string(), buffer.to_string(), format!("{{block_size={}}}", BLOCK_BYTES * wanted)];
                let names = ["target_file_size_base", "write_buffer_size", "block_based_table_factory"];
                let options: Vec<_> = names.into_iter().zip(values.iter().map(String::as_str)).collect();
                // It fails if the file `OPTIONS` cannot be written, which is never read.
                let _ = db.set_options_cf(family, &options);
            }
        }
        let is_grown = self.factors.iter().any(|(cf, factor)| *cf == Cf::Write && *factor > 1);
        self.commit_levels.adjust(db, is_grown);
    }
}

/// A buffer grows to at most a quarter of the memory for all buffers, and half of the write-ahead log.
fn buffer_bytes(cf: Cf, options: &RocksOptions, factor: u64) -> usize {
    let room = (options.write_buffers_total_bytes as u64 / 4).min(options.wal_bytes_max / 2);
    let factor = factor.min(room / (options.write_buffer_bytes as u64).max(1)).max(1);
    flush_bytes(cf, options) * factor as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Engine as _, RocksEngine, WriteBatch};

    /// The value of an option of `Cf::Raw` in the file that RocksDB has written last.
    fn recorded(engine: &RocksEngine, name: &str) -> u64 {
        let files = std::fs::read_dir(engine.shared.db.path()).unwrap().map(|file| file.unwrap().path());
        let newest = files.filter(|path| path.to_str().unwrap().contains("/OPTIONS-")).max().unwrap();
        let text = std::fs::read_to_string(newest).unwrap();
        let (_, options) = text.split_once("[CFOptions \"raw\"]").unwrap();
        options.split_once(&format!(" {name}=")).unwrap().1.lines().next().unwrap().parse().unwrap()
    }

    #[test]
    fn tables_buffers_and_blocks_grow_with_the_data() {
        let (directory, options) = (tempfile::tempdir().unwrap(), RocksOptions::default());
        let engine = RocksEngine::open(directory.path(), &options).unwrap();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, b"key", b"value");
        engine.write(&batch, false).unwrap();
        engine.flush().unwrap();
        let (bytes, mut growth) = (engine.cf_statistics(Cf::Raw).unwrap().table_bytes, Growth::new(&options));
        let sizes_kib = [bytes + 1, bytes, bytes / 4].map(|doubled_at_bytes| {
            growth.doubled_at_bytes = doubled_at_bytes;
            growth.adjust(&engine.shared.db);
            ["target_file_size_base", "write_buffer_size", "block_size"]
                .map(|name| (recorded(&engine, name) + 512) >> 10)
        });
        assert_eq!(sizes_kib, [[16_384, 16_384, 4], [32_768, 32_768, 8], [65_536, 49_152, 16]]);
        assert_eq!(recorded(&engine, "format_version"), 5, "the other table options stay");
    }
}
