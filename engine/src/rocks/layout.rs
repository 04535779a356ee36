//! The files of a database and the background work that made them, for `nokv stats`, `nokv manifest` and `nokv vlog`.
//! Unlike the figures of `statistics.rs`, these take time in proportion to the number of files.

use std::path::Path;
use std::sync::atomic::Ordering;

use rocksdb::properties;

use super::engine::{RocksEngine, Shared};
use super::error::from_rocks;
use crate::{Cf, Result};

/// Size of a blob file's header and footer together.
const BLOB_FRAME_BYTES: u64 = 30 + 32;

/// A table file in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableFile {
    /// The number in its name.
    pub number: u64,
    /// Its column family.
    pub cf: Cf,
    /// Its level in the LSM tree.
    pub level: u32,
    /// Its size on disk.
    pub bytes: u64,
}

/// A blob file in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobFile {
    /// The number in its name.
    pub number: u64,
    /// Its column family.
    pub cf: Cf,
    /// Its size on disk.
    pub bytes: u64,
    /// The values in it, garbage included.
    pub values: u64,
    /// Size of the values that compaction has found to be overwritten or deleted.
    pub garbage_bytes: u64,
}

impl BlobFile {
    /// Its name in the directory.
    pub fn name(&self) -> String {
        format!("{:06}.blob", self.number)
    }
}

/// What a database has done since it was opened, and has yet to do.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RocksActivity {
    /// Flushes completed.
    pub flushes: u64,
    /// Full write buffers that are not flushed yet.
    pub flushes_pending: u64,
    /// Compactions completed.
    pub compactions: u64,
    /// Column families that need a compaction.
    pub compactions_pending: u64,
    /// The highest compaction score of a level; a level is compacted from 1 on.
    pub score_max: f64,
    /// Blocks that reads found in the block cache.
    pub cache_hits: u64,
    /// Blocks that reads took from a file.
    pub cache_misses: u64,
}

impl RocksEngine {
    /// Its directory.
    pub fn directory(&self) -> &Path {
        self.shared.db.path()
    }

    /// The table files in use, by number.
    ///
    /// # Errors
    /// None in practice; RocksDB's interface allows for one.
    pub fn table_files(&self) -> Result<Vec<TableFile>> {
        let live = self.shared.db.live_files().map_err(from_rocks)?;
        let files = live.iter().filter_map(|file| {
            Some(TableFile {
                number: file.name.trim_start_matches('/').strip_suffix(".sst")?.parse().ok()?,
                cf: Cf::ALL.into_iter().find(|cf| cf.name() == file.column_family_name)?,
                level: file.level.try_into().ok()?,
                bytes: file.size as u64,
            })
        });
        let mut files: Vec<_> = files.collect();
        files.sort_by_key(|file| file.number);
        Ok(files)
    }

    /// The blob files in use, by number.
    ///
    /// # Errors
    /// None in practice; RocksDB's interface allows for one.
    pub fn blob_files(&self) -> Result<Vec<BlobFile>> {
        self.shared.blob_files()
    }

    /// Its flushes, compactions and use of the block cache.
    ///
    /// # Errors
    /// None in practice; RocksDB's interface allows for one.
    pub fn activity(&self) -> Result<RocksActivity> {
        let counts = &self.shared.cache_counts;
        let mut activity = RocksActivity {
            cache_hits: counts.hits.load(Ordering::Relaxed),
            cache_misses: counts.misses.load(Ordering::Relaxed),
            ..RocksActivity::default()
        };
        for cf in Cf::ALL {
            activity.flushes_pending += self.property(cf, properties::NUM_IMMUTABLE_MEM_TABLE)?;
            activity.compactions_pending += self.property(cf, properties::COMPACTION_PENDING)?;
            let text = self.text_property(cf, "rocksdb.cfstats-no-file-histogram")?.unwrap_or_default();
            for (row, count) in column::<u64>(&text, "Priority", "Comp(cnt)") {
                // The rows are thread pools. "User" is the thread that opens the database.
                match row {
                    "High" => activity.flushes += count,
                    "Low" | "Bottom" => activity.compactions += count,
                    _ => {}
                }
            }
            let scores = column::<f64>(&text, "Level", "Score").map(|(_, score)| score);
            activity.score_max = scores.fold(activity.score_max, f64::max);
        }
        Ok(activity)
    }
}

impl Shared {
    /// RocksDB lists blob files only in its description of a column family.
    pub(super) fn blob_files(&self) -> Result<Vec<BlobFile>> {
        let mut files = Vec::new();
        for cf in Cf::ALL {
            let Some(family) = self.family_if_any(cf) else { continue };
            let text = self.db.property_value_cf(family, properties::SSTABLES).map_err(from_rocks)?;
            files.extend(text.unwrap_or_default().lines().filter_map(|line| blob_file(cf, line)));
        }
        files.sort_by_key(|file| file.number);
        Ok(files)
    }
}

fn blob_file(cf: Cf, line: &str) -> Option<BlobFile> {
    let first_number = |text: &str| text.split(' ').next()?.parse::<u64>().ok();
    let field = |name: &str| first_number(line.split_once(name)?.1);
    Some(BlobFile {
        number: first_number(line.strip_prefix("blob_file_number: ")?)?,
        cf,
        bytes: field("total_blob_bytes: ")? + BLOB_FRAME_BYTES,
        values: field("total_blob_count: ")?,
        garbage_bytes: field("garbage_blob_bytes: ")?,
    })
}

/// One column of a table in RocksDB's text, with the name of each row. `table` is the heading of the first column.
fn column<'a, T: std::str::FromStr>(text: &'a str, table: &str, name: &str) -> impl Iterator<Item = (&'a str, T)> {
    let mut lines = text.lines().skip_while(move |line| !line.starts_with(table));
    // Counted from the right: a size near the left edge is two words.
    let place = lines.next().and_then(|heading| heading.split_whitespace().rev().position(|word| word == name));
    lines.take_while(|line| !line.is_empty()).filter_map(move |line| {
        let mut words = line.split_whitespace();
        Some((words.next()?, words.nth_back(place?)?.parse().ok()?))
    })
}
