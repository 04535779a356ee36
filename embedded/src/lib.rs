//! A transactional key-value store in a directory, within your program: no server, no network, no async runtime.
//!
//! ```
//! # fn main() -> nokv_embedded::Result<()> {
//! # let folder = tempfile::tempdir().unwrap();
//! # let path = folder.path().join("data");
//! use nokv_embedded::Db;
//!
//! let db = Db::open(&path)?;
//! db.put("apple", "1")?;
//! assert_eq!(db.get("apple")?.as_deref(), Some(&b"1"[..]));
//!
//! // Run again, from its first read on, if another thread was first.
//! let visits = db.update(|txn| {
//!     let visits = txn.get_for_update("visits")?.map_or(0, |value| value.len()) + 1;
//!     txn.put("visits", vec![b'|'; visits])?;
//!     Ok(visits)
//! })?;
//! assert_eq!(visits, 1);
//!
//! for pair in db.snapshot().range("a".."w").rev() {
//!     let (key, value) = pair?;
//!     println!("{} = {}", key.escape_ascii(), value.escape_ascii());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! It compiles RocksDB, which takes ten minutes and more, once. Names and meanings are those of `nokv-client`: a
//! program moves to a cluster by beginning its transactions there, and adding `.await`.
//!
//! - **Transactions** see one moment and their own writes; the first to commit a key wins, and the other gets
//!   [`Error::Conflict`]. [`Isolation::Serializable`] also checks what they have read.
//! - **Readers** wait only for the sync of a commit whose keys they read, and nobody waits for them.
//! - **Durability** is chosen for the store or for each commit: [`Durability`].
//! - **Spaces** have keys of their own, and entries that may have a time to live: [`Db::space`].
//! - **Reading** a key again is fast while it is in a cache of newest versions, of 16 MiB unless
//!   [`Builder::newest_versions_bytes`] says otherwise. It never shows what a moment does not hold.
//! - **Old versions** are removed by a thread in the background, as soon as no transaction or snapshot needs them; a
//!   forgotten one can be ended ([`Builder::snapshot_age_max`]).
//! - **One process** has the directory open; within it, clone the handle. Not for network file systems.
//! - **In async code** call it within `spawn_blocking`.
//!
//! ```text
//!   Db ─ begin ─► Transaction ─ commit ─► check ─► timestamps ─► write ─► published │ shared sync
//!    └─ snapshot ─► Snapshot ─► Range                              │
//!                                                                  ▼
//!                       keeper: syncs, collects            engine (RocksDB, memory)
//! ```
//!
//! # Map
//! | file | what |
//! | --- | --- |
//! | `db.rs`, `builder.rs` | the handle; options, durability, opening |
//! | `transaction.rs`, `savepoint.rs`, `run.rs` | a transaction; taking writes back; repeating it after a conflict |
//! | `snapshot.rs`, `range.rs`, `kept_scan.rs` | the store as of one moment; its pairs in order, page by page |
//! | `store.rs` | what all handles share |
//! | `commit.rs`, `syncs.rs` | committing, one at a time; bringing many commits to disk at once |
//! | `recent_commits.rs` | the check of what serializable transactions have read |
//! | `readers.rs`, `collect.rs` | who reads what is old, and removing what nobody does |
//! | `keeper.rs`, `close.rs` | the thread in the background; the end |
//! | `export.rs`, `load.rs` | pairs as a stream, and back; as finished tables, where nothing is yet |
//! | `spool.rs` | the temporary copy of an export that is being verified |
//! | `salvage/` | copying what is left of a damaged directory |
//! | `compact.rs` | giving disk space back, at once or while the store is idle |
//! | `space.rs`, `space_views.rs` | spaces: parts of the store with keys of their own, and times to live |
//! | `shards.rs` | ranges over the shards of a space, in the order of its keys |
//! | `spaces.rs`, `expiries.rs`, `sweep.rs` | the time by which entries expire; where one may have; removing them |
//! | `newest_commits.rs` | a bound for the newest commit of each key, in memory |
//! | `hot_keys.rs`, `written_sample.rs` | a limit on the commits of one key; the keys that are written most |
//! | `limits.rs`, `error.rs`, `stats.rs` | bounds, errors, figures |
//!
//! # Invariants
//! 1. What survives a crash is a prefix of the commits in their order, each whole; with [`Durability::Sync`], all that
//!    were acknowledged.
//! 2. No timestamp is given out twice, or below an earlier one, whatever the system's clock does: none survives without
//!    the recorded bound above it.
//! 3. The safe point lies above no reader, and is recorded before anything below it is removed.
//! 4. The data is a cluster's, byte by byte. There are no locks in it.
//! 5. One snapshot always gives the same answer about what has expired, and no clock that is set back brings it back.
//!
//! # Deliberately absent
//! Writing from several processes, typed tables, merge operators, an order of keys of your own.

mod builder;
mod close;
mod collect;
mod commit;
mod compact;
mod db;
mod error;
mod expiries;
mod export;
mod hot_keys;
mod keeper;
mod kept_scan;
mod limits;
mod load;
mod newest_commits;
mod range;
mod readers;
mod recent_commits;
mod run;
mod salvage;
mod savepoint;
mod shards;
mod snapshot;
mod space;
mod space_views;
mod spaces;
mod spool;
mod stats;
mod store;
mod sweep;
mod syncs;
mod transaction;
mod written_sample;

pub use builder::{Builder, Durability, Isolation};
pub use bytes::Bytes;
pub use db::Db;
pub use error::{Error, InvalidInput, Result};
pub use export::ExportWriter;
pub use limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
pub use nokv_engine::{Engine, MemoryEngine, RocksEngine, RocksOptions};
pub use nokv_percolator::Timestamp;
pub use nokv_spaces::{Damage, InvalidTtl, ShardBy, ShardFunction, Sharding, ShardingError};
pub use range::{Keys, Range};
pub use salvage::{Affected, Finding, Salvage, SalvageReport, salvage};
pub use savepoint::Savepoint;
pub use snapshot::{Moment, Snapshot};
pub use space::{Space, WithTtl};
pub use space_views::{SpaceRange, SpaceSnapshot, SpaceTransaction};
pub use stats::Stats;
pub use transaction::Transaction;

#[cfg(test)]
mod isolation_tests;

/// The programs in the manual must compile.
#[cfg(doctest)]
#[doc = include_str!("../../docs/embedded.md")]
struct Manual;
