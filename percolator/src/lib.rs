//! Transactions over a multi-version key space, as the Percolator paper has them and TiKV and TinyKV refined them.
//! This crate is pure: a read view and a command go in, a write batch and a reply come out. It knows nothing of
//! regions, of replication, of clocks, threads or sockets.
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
//!   one key's records       Cf::Lock      user key              → who holds it, and what will become of it
//!                           Cf::Write     user key, timestamp ↓ → commits (at commit_ts), rollback marks (at start_ts)
//!                           Cf::Default   user key, start_ts  ↓ → values too long for the records
//! ```
//!
//! A transaction is prewritten on all its keys, then committed on its primary, which decides, then on the others.
//! A client that meets its lock asks for its status at the primary, and resolves.
//!
//! # Map
//! | file | what it holds |
//! | --- | --- |
//! | `timestamp.rs`, `key.rs` | time, and keys as the engine orders them |
//! | `lock.rs`, `write_record.rs`, `field_codec.rs` | the records and their bytes |
//! | `holders.rs` | the locks on one key: one exclusive lock, or shared ones |
//! | `mutation.rs`, `read_point.rs` | a client's changes; timestamp and isolation of a read |
//! | `commands/` | the commands, one file each |
//! | `versions.rs` | reading one key's records: the visible value, the outcome of a transaction |
//! | `effects.rs` | writing them: claim, commit, roll back |
//! | `newest_records.rs` | records that need no lookup |
//! | `garbage.rs` | the garbage among the records of a key |
//! | `lock_walk.rs` | walking a range's locks, a bounded number at a time |
//! | `outcome.rs`, `key_error.rs`, `error.rs` | results: effects, refusals, failures |
//! | `own_writes.rs` | a transaction's buffered writes, and how its scans see them |
//! | `wait_for.rs` | transactions that wait for each other |
//! | `latches/` | order of commands on the same keys |
//! | `in_memory_locks.rs` | locks that are not records yet; the largest timestamp of a read on this store |
//!
//! # Invariants
//! 1. A commit lies above its transaction's start. (Checked by [`Commit`] and [`ResolveLock`].)
//! 2. On one key a transaction is committed, or rolled back, or neither; never both, and never differently later.
//! 3. A rollback mark forbids its transaction's prewrite for ever. None is collapsed, and where one falls on another
//!    transaction's commit, that record carries both. It goes only below the safe point, where no prewrite is let in.
//! 4. A value in `Cf::Default` belongs to exactly one lock or put record.
//! 5. A command that refuses writes nothing at all; one that comes twice changes nothing the second time.
//! 6. Rollback marks and Lock records hide nothing from a reader.
//! 7. Latches on all keys of a writing command are held from before its view until the next command's view shows
//!    its batch; without them none of the above holds.
//! 8. A record that this version does not wholly understand is an [`Error`], never a guess.
//! 9. No transaction commits at or below a timestamp at which its keys were read without it: one whose timestamp is not
//!    drawn after its prewrites gets it from [`InMemoryLocks`], to which every read reports its version before its
//!    view.
//! 10. A key with a pessimistic lock is changed by its transaction alone; its prewrite turns the lock into an ordinary
//!     one, or finds that it was lost and nobody has changed the key.
//! 11. A lock that commits asynchronously keeps its bound: no push, no heartbeat, no age changes it.
//! 12. Only a prewritten lock names its transaction's final primary. No status check rolls back a prewritten secondary.
//! 13. A key has one exclusive lock or several shared ones. A shared lock changes no value, and commits in two
//!     phases.
//!
//! `tests/scripts` shows each rule as a trace; `tests/model` holds all commands against a naive map of versions.
//!
//! # Deliberately absent
//! Raw keys: they are no transaction's business.
//! Checks of region, epoch and range, and bounds on the number of keys: the caller's.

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
