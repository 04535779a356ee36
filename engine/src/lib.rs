//! The local storage of one node: column families, atomic write batches, read views (snapshots), cursors and the Raft
//! log. RocksDB and an in-memory engine implement the same traits, with the same guarantees.
//!
//! ```text
//!   percolator: reads a view,         raftstore: writes log and data,      sim: crashes machines,
//!   returns a WriteBatch              scans its own records                fills and breaks disks
//!          │                                 │            │                        │
//!          ▼                                 ▼            ▼                        ▼
//!   ┌────────────────────── trait Engine ──────────┐ ┌ trait RaftLog ┐   MemoryEngine::{crash, set_faults}
//!   │ view() → ReadView → Cursor  get write import │ │ write entries │
//!   └──────┬─────────────────────────────┬─────────┘ └───────┬───────┘
//!          │                             │                   │
//!     RocksEngine (feature `rocksdb`)  MemoryEngine    SharedRaftLog<E: Engine>      or FileRaftLog, in files
//!          │                             │                   │ keys of `raft_keys`, one batch per write
//!          └─ one store, six column families: default lock write raw raw_v2 raft ◄┘
//! ```
//!
//! # Invariants
//! 1. A batch is applied atomically across all column families, in the order of its operations.
//! 2. A crash preserves a prefix of the batches in write order, which includes at least the last synced write. Only
//!    locks and apply states may be older than that prefix (see [`Engine::write`]). [`SharedRaftLog`] writes through
//!    the same engine, so its entries and the data have a single write order.
//! 3. A view never changes. A cursor never returns a key outside its range, and never ends early without an error.
//! 4. After a failed write or sync, the engine rejects all further writes. The state of the disk is then unknown, so a
//!    later acknowledged write could be lost.
//! 5. A finished import survives any crash intact, until it is discarded. A crash may interrupt ingesting an import or
//!    clearing a range, and the caller must then repeat the operation.
//! 6. The column family tags, the batch encoding and the keys in [`raft_keys`] are part of the on-disk format.
//! 7. If synced data is missing, opening a directory fails before any file is modified.
//!
//! # Where new code belongs
//! - A new storage operation goes into [`Engine`], [`ReadView`] or [`RaftLog`]. Every implementation must provide it,
//!   and `tests/contract/` must test it, because that suite runs on all implementations.
//! - Code that uses the `rocksdb` crate goes under `rocks/`. No RocksDB type appears in the public interface.
//! - A new key in [`Cf::Raft`] goes into [`raft_keys`]. A new injected bug for the simulator goes into
//!   [`failpoint`].
//! - Transaction logic belongs in `percolator`, and region logic in `raftstore`. The read cache knows only the order
//!   and the kinds of write records.
//!
//! The engine has no merge operators, no time-to-live and no clock, because every replica must compute the same bytes.
//! The in-memory engine cannot inject read errors, because its views are plain memory.

mod batch;
mod cf;
mod deferred;
mod embedded_record;
mod engine;
mod error;
mod failure;
mod file_log;
mod import;
mod marker;
mod memory;
mod prefix;
mod pressure;
mod raft_log;
mod read_cache;
mod separate_raft_log;
mod shared_raft_log;
mod shown_key;
mod steps;
mod summaries;
mod watermark;

#[doc(hidden)]
pub mod coverage;
pub mod failpoint;
pub mod raft_keys;
#[doc(hidden)]
pub mod rocks_manifest;

#[cfg(feature = "rocksdb")]
mod rocks;

pub use batch::{WriteBatch, WriteOp, WriteOps};
pub use cf::Cf;
pub use embedded_record::EmbeddedRecord;
pub use engine::{Cursor, Engine, KeyRange, RangeEstimate, ReadView, reading_together};
pub use error::{Error, Result, is_out_of_files};
pub use file_log::{FileLogOptions, FileRaftLog, RecoveredLog, raft_log_file, salvage_raft_log};
pub use import::Importer;
pub use memory::{FaultPlan, MemoryCursor, MemoryEngine, MemoryView};
pub use pressure::{PressureCause, WritePressure};
pub use raft_log::{LogBatch, LogEntry, LogOp, RaftLog};
pub use read_cache::{
    CacheView, Change, Gap, Lookup, ReadCache, ReadCacheOptions, ReadCacheStatistics, is_change, tombstones_passed,
};
pub use separate_raft_log::SeparateRaftLog;
pub use shared_raft_log::SharedRaftLog;
pub use shown_key::{KeysInTexts, ShownKey, as_key, for_log, without_keys, without_marks};
pub use steps::steps;
pub use summaries::{Run, SkippingCursor, SummaryView, Wanted, recode_summaries, summarize};
pub use watermark::{decode as decode_watermark, encode as encode_watermark};

#[cfg(feature = "rocksdb")]
#[doc(hidden)]
pub use rocks::is_wal;
#[cfg(feature = "rocksdb")]
pub use rocks::{
    BlobFile, CfStatistics, DamagedDatabase, Loss, RocksActivity, RocksCursor, RocksEngine, RocksOptions,
    RocksStatistics, RocksView, TableFile,
};
