//! A transactional key-value store that runs inside your program and keeps its data in a directory. The store needs no
//! server, network or async runtime.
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
//! The first build compiles RocksDB, which takes ten minutes or more. The API uses the names and semantics of
//! `nokv-client`. To move a program to a cluster, begin its transactions with a client and add `.await`.
//!
//! - A transaction reads a snapshot and its own writes. If concurrent transactions write the same key, the first commit
//!   succeeds and the others fail with [`Error::Conflict`]. [`Isolation::Serializable`] also validates reads.
//! - Readers never block writers. A reader waits only for the sync of a commit that wrote the requested keys.
//! - [`Durability`] is set for the store or for a single commit.
//! - A space ([`Db::space`]) has its own keys, and its entries can have a time to live.
//! - A cache of newest versions speeds up repeated reads and does not affect isolation. The default size is 16 MiB
//!   ([`Builder::newest_versions_bytes`]).
//! - A background thread removes the old versions that no transaction or snapshot needs. [`Builder::snapshot_age_max`]
//!   limits how long a snapshot can retain old versions.
//! - Only one process can open a directory. Clone the [`Db`] handle to share the store between threads. Network file
//!   systems are not supported.
//! - Calls block, so async code should make them inside `spawn_blocking`.
//!
//! The store has no typed tables, merge operators or custom key order.
//!
//! # Invariants
//!
//! 1. The commits that survive a crash are a prefix of the commit order, and each commit is atomic. With
//!    [`Durability::Sync`], every acknowledged commit survives.
//! 2. Timestamps increase strictly, even if the system clock moves backwards. A timestamp is never durable without a
//!    recorded upper bound above it.
//! 3. The safe point never passes an active reader, and is recorded before any version below it is removed.
//! 4. The data has the same format as the data of a cluster, and contains no transaction locks.
//! 5. All reads of a snapshot agree on which entries have expired. An expired entry does not reappear when the system
//!    clock moves backwards.
//!
//! # Where new code belongs
//!
//! - A new operation is a method of [`Db`], [`Transaction`] or [`Snapshot`], named as in `nokv-client`. The operation
//!   also needs a row in `tests/store/growth/operations.rs`.
//! - A new option goes in [`Builder`], a new commit check in `commit.rs`, and a new background job in `keeper.rs`.
//! - MVCC rules belong in `nokv-percolator`, and the formats of spaces belong in `nokv-spaces`.
//!
#![doc = include_str!("../COSTS.md")]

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
mod set;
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
