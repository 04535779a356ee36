//! Percolator transactions over a multi-version key space, with the extensions of TiKV and TinyKV. Commands are pure
//! functions: each takes a read view, and returns a reply and, if it writes, a write batch. The crate does not depend
//! on regions, replication, clocks, threads or sockets.
//!
//! ```text
//!            keys                                    command
//!             │                                         │
//!   executor: ▼                                         ▼
//!        ┌─────────┐  guard   ┌──────┐  view  ┌───────────────────┐   Outcome   ┌───────────┐
//!        │ Latches │ ───────▶ │ view │ ─────▶ │ command.execute() │ ──────────▶ │ replicate │ ─▶ reply, guard dropped
//!        └─────────┘          └──────┘        └───────────────────┘ batch+reply └───────────┘
//!                                reads ─────▶ Get, BatchGet, Scan: no latch, no batch
//!
//!   one key's records       Cf::Lock      user key              → the lock's transaction and its pending change
//!                           Cf::Write     user key, timestamp ↓ → commits (at commit_ts), rollbacks (at start_ts)
//!                           Cf::Default   user key, start_ts  ↓ → values too long to store inline
//! ```
//!
//! A client prewrites all keys of a transaction, commits the primary key, and then commits the secondary keys. The
//! commit of the primary decides the transaction. A client that encounters a lock checks the transaction's status at
//! the primary, and then resolves the lock.
//!
//! # Example
//! A reader sees the newest version that was committed at or below its timestamp:
//!
//! ```text
//!   transaction     start_ts  commit_ts   a          b         c
//!   T1              10        11          put a1     put b1    put c1
//!   T2              20        25          put a2     delete
//!   T3              28        not yet                          lock (put c3)
//!
//!   reader at 22                          a1         b1        c1       T2 committed after 22; T3 started after 22
//!   reader at 30                          a2         no value  Locked   T3 may still commit at or below 30
//! ```
//!
//! # Invariants
//! 1. A commit timestamp is greater than its transaction's start timestamp. [`Commit`] and [`ResolveLock`] check this.
//! 2. A transaction is never both committed and rolled back on a key, and neither outcome is ever reversed.
//! 3. A rollback record (or "rollback mark") rejects every later prewrite of its transaction. Rollback records are
//!    never collapsed. If a rollback has the timestamp of another transaction's commit, one record stores both. A
//!    rollback record is removed only below the safe point, where all prewrites are rejected.
//! 4. A value in `Cf::Default` belongs to exactly one lock or put record.
//! 5. A rejected command writes nothing. Repeating a command changes nothing.
//! 6. Write records of kind `Rollback` and `Lock` never hide an older value from a reader.
//! 7. The caller holds the latches of all keys of a write command, from before it takes the view until the batch is
//!    visible to the next command. The invariants above depend on this.
//! 8. A record with an unknown format or field is an [`Error`]. It is never skipped or partly interpreted.
//! 9. No transaction commits at or below the timestamp of a read that missed its writes. A commit timestamp is either
//!    allocated after all prewrites, or chosen by [`InMemoryLocks`], to which every read reports its timestamp before
//!    it takes a view.
//! 10. Only the holder of a pessimistic lock can change the key. Its prewrite converts the lock to an ordinary lock or,
//!     if the lock was lost, verifies that the key has not changed.
//! 11. The `min_commit_ts` of an async-commit lock is fixed. Readers, heartbeats and expiry do not change it.
//! 12. Only a prewritten lock is certain to name its transaction's final primary. A status check never rolls back a
//!     prewritten secondary.
//! 13. A key has either one exclusive lock or one or more shared locks. A shared lock changes no value, and its
//!     transaction uses two-phase commit.
//!
//! `tests/scripts` demonstrates each rule with a trace. `tests/model` compares all commands with a naive model.
//!
//! # Where new code belongs
//! - A new command is a struct with an `execute` method, in its own file under `commands/`. It reads write records
//!   through `versions.rs` and changes locks through `effects.rs`. Add a script and a model case for it.
//! - A new field of a lock or write record needs a new tag. Older releases reject unknown tags, so the caller must not
//!   write the field until the cluster version enables it.
//! - Code that needs a clock, I/O or a region belongs in the server's executor. The caller also checks the region, its
//!   epoch and key range, and limits the number of keys.
//! - Raw keys are not transactional and do not belong in this crate.

mod commands;
mod effects;
mod error;
mod field_codec;
mod garbage;
mod holders;
mod in_memory_locks;
mod key;
mod key_error;
mod latches;
mod lock;
mod lock_walk;
mod mutation;
mod newest_records;
mod outcome;
mod own_writes;
mod read_point;
mod timestamp;
mod versions;
mod wait_for;
mod write_record;

pub use commands::*;
pub use error::{Error, Result};
pub use garbage::{Judge, Verdict};
pub use holders::Holders;
pub use in_memory_locks::{Blocked, InMemoryLockGuard, InMemoryLocks};
pub use key::Key;
pub use key_error::{ConflictReason, KeyError, Reply};
pub use latches::{Acquire, LatchGuard, Latches};
pub use lock::{Lock, LockInfo, LockKind};
pub use mutation::{Assertion, AssertionLevel, KeyGuard, Mutation, MutationOp};
pub use newest_records::{KnownRecords, NewestRecords};
pub use nokv_engine::{ShownKey, as_key, without_marks};
#[doc(hidden)]
pub use nokv_engine::{fail_point, failpoint};
pub use outcome::Outcome;
pub use own_writes::{OwnWrite, OwnWrites, OwnWritesView, Span};
#[doc(hidden)]
pub use read_point::failpoints as read_failpoints;
pub use read_point::{Isolation, ReadPoint};
pub use timestamp::Timestamp;
#[doc(hidden)]
pub use versions::last_write;
pub use versions::{Found, cached_value, newest_commit};
pub use wait_for::WaitFor;
pub use write_record::{WriteKind, WriteRecord};

/// Values up to this size are always kept within lock and write records. Releases before 0.4 read no longer ones there.
pub const SHORT_VALUE_BYTES_MAX: usize = 255;

/// The longest value that a lock or write record can hold; larger ones are always in `Cf::Default`.
pub const INLINE_VALUE_BYTES_MAX: usize = 2 << 10;
