//! The RocksDB engine. A node has one database, with one RocksDB column family per [`Cf`](crate::Cf) and a single
//! write-ahead log. No type of the `rocksdb` crate appears in the public interface.
//!
//! ```text
//!   write(batch, sync) ─► one RocksDB batch ─► WAL ─(sync)─► disk
//!              │                             └► write buffers ─► tables, blob files     (background)
//!              └► locks, apply states: write-back buffer, written to RocksDB later
//!   view() ─► snapshot ─► get: a pinned slice, copied once;  cursor: iterator with bounds
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `engine.rs` | the handle on an open database |
//! | `options.rs`, `families.rs` | what can be set, and the same in RocksDB's terms |
//! | `growth.rs`, `commit_levels.rs` | sizes of tables, write buffers and levels, which follow the data |
//! | `open.rs` | opening, or saying why not |
//! | `synced.rs`, `inspect.rs` | the watermark; the checks for lost data that come before an opening |
//! | `manifest_size.rs` | how much of the manifest RocksDB has synced |
//! | `verify.rs` | reading everything, to find damaged tables and blob files |
//! | `salvage/` | reading what is left of a damaged database |
//! | `short_disk.rs` | the same on a disk that is full |
//! | `write.rs`, `error.rs` | batches; RocksDB's errors as ours |
//! | `write_back.rs` | the write-back buffer: what is in memory, and when RocksDB gets it |
//! | `view.rs`, `cursor.rs` | reading |
//! | `kept_iterator.rs` | one iterator for point reads in a row |
//! | `statistics.rs` | figures for status pages and metrics |
//! | `pressure.rs` | how close a write stall is |
//! | `layout.rs`, `cache_counts.rs` | its files and background work; hits and misses of the block cache |
//! | `import.rs`, `table_writer.rs`, `clear.rs` | bulk data: prepared as tables, taken in; ranges that go |
//! | `block_cache.rs` | resizing the block cache |
//! | `flusher.rs` | flushing on a thread of its own |
//! | `compact.rs`, `tables.rs` | manual compaction; where it is worth it |
//! | `reclaimer.rs`, `blob_garbage.rs` | returning the space of deleted data; of large values also under load |
//! | `summary_file.rs` | saving and loading the range summaries |
//! | `checkpoint.rs` | a copy as of one moment |
//! | `close.rs` | flushing, closing |

mod blob_garbage;
mod block_cache;
mod cache_counts;
mod checkpoint;
mod clear;
mod close;
mod commit_levels;
mod compact;
mod cursor;
mod engine;
mod error;
mod families;
mod flusher;
mod growth;
mod import;
mod inspect;
mod kept_iterator;
mod layout;
mod manifest_size;
mod open;
mod options;
mod pressure;
mod reclaimer;
mod salvage;
mod short_disk;
mod statistics;
mod summary_file;
mod synced;
mod table_writer;
mod tables;
mod verify;
mod view;
mod write;
mod write_back;

pub(crate) use cache_counts::tombstones_passed;
pub use cursor::RocksCursor;
pub use engine::RocksEngine;
pub use inspect::is_wal;
pub(crate) use kept_iterator::reading_together;
pub use layout::{BlobFile, RocksActivity, TableFile};
pub use options::RocksOptions;
pub use salvage::{DamagedDatabase, Loss};
pub use statistics::{CfStatistics, RocksStatistics};
pub use view::RocksView;
