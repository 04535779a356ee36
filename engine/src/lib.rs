//! The disk of one node: column families, atomic write batches, read views, cursors and the raft log, behind small
//! traits that RocksDB and an in-memory engine answer alike.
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
//!          │                             │                   │ keys of `raft_keys`, one batch a write
//!          └─ one store, six column families: default lock write raw raw_v2 raft ◄┘
//! ```
//!
//! # Map
//! | file | what |
//! | --- | --- |
//! | `cf.rs`, `batch.rs`, `error.rs` | column families, the encoded write batch, errors by what the caller must do |
//! | `deferred.rs` | what an engine may bring to disk later |
//! | `engine.rs` | the traits [`Engine`], [`ReadView`], [`Cursor`], and [`KeyRange`] |
//! | `import.rs` | the trait [`Importer`]: data that comes in bulk |
//! | `read_cache/` | [`ReadCache`]: newest versions, and the gaps that scans skip |
//! | `summaries/` | [`SkippingCursor`]: reading only the ranges that have changes or garbage |
//! | `prefix.rs` | the user key at the head of a record's key |
//! | `raft_log.rs` | the trait [`RaftLog`] |
//! | `shared_raft_log.rs`, `separate_raft_log.rs` | the log in the data engine, and in one of its own |
//! | `file_log/` | [`FileRaftLog`]: the log in files that are written directly and used again |
//! | `marker.rs`, `failure.rs` | whose directory it is; the first failure, which ends all writing |
//! | `watermark.rs` | how much was synced: the difference between a damaged log and a power cut |
//! | `failpoint.rs` | [`failpoint`]: mistakes for the simulator to find; not compiled in otherwise |
//! | `coverage.rs` | marks by which a test shows that it reached a branch; likewise |
//! | `raft_keys.rs` | every key of [`Cf::Raft`] |
//! | `embedded_record.rs` | what a directory remembers that was written to without a server |
//! | `memory/` | [`MemoryEngine`]: persistent maps, a journal of what is not synced, faults on demand |
//! | `shown_key.rs` | keys in texts for people, and logs without them |
//! | `steps.rs` | [`steps`]: the work of a thread's reads, for the growth suite |
//! | `rocks/` | `RocksEngine`: options, opening, writing, views, cursors, `import`, `clear`, statistics |
//! | `rocks_manifest.rs` | RocksDB's manifest, as salvage reads and edits it |
//! | `tests/contract/` | one suite of promises, run on every implementation |
//!
//! # Invariants
//! 1. A batch is applied whole or not at all, in the order of its operations, over all column families.
//! 2. What survives a crash is a prefix of the batches in the order in which they were written, and holds at least
//!    everything up to the last synced write. The shared raft log writes through the same engine, so log and data
//!    are one order. Only locks and apply states may be older (`deferred.rs`).
//! 3. A view never changes. A cursor never shows a key outside its range, and never ends early without an error.
//! 4. After a failed write or sync the engine takes no further write: what is on disk is then unknown, and an
//!    acknowledgement on top of it could be lost.
//! 5. An import that was finished is there after any crash, whole, until it is discarded; taking it in, and clearing a
//!    range, may be interrupted and are then repeated by the caller.
//! 6. Column family tags, batch bytes and the keys of `raft_keys.rs` are the on-disk format.
//! 7. An opening that finds synced data missing is refused before it has changed any file.
//!
//! # Deliberately absent
//! Transactions and regions (the cores' business; the read cache knows only the order and kind of records);
//! merge operators and time-to-live (every replica must compute the same bytes); reads that fail on demand in the
//! in-memory engine (views are plain memory there); any clock of ours.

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
