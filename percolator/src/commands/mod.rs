//! The transaction commands, one per file. A read command takes a view and returns a reply. A write command takes a
//! view and returns an [`Outcome`](crate::Outcome): a batch to replicate, and the reply to send after the batch is
//! applied.
//!
//! | file | what |
//! | --- | --- |
//! | `get.rs`, `batch_get.rs` | reads of keys that are known |
//! | `scan.rs`, `scan_cursors.rs`, `large_values.rs` | reads of a range: its bounds, and the movement of the cursors |
//! | `scan_records.rs` | the cursor over records, which skips the history that earlier scans have passed |
//! | `scan_visit.rs` | the same without copies, for a visitor |
//! | `prewrite.rs`, `commit.rs` | the two phases |
//! | `commit_at_least.rs` | the second phase for a caller that knows only a lower bound of the commit timestamp |
//! | `pessimistic_lock.rs`, `pessimistic_rollback.rs` | locking keys before their values are known; releasing them |
//! | `batch_rollback.rs`, `cleanup.rs` | rolling a transaction back; the same if its lock has expired |
//! | `check_txn_status.rs`, `txn_heart_beat.rs` | status of a transaction, from its primary; extending its lock |
//! | `check_secondary_locks.rs` | status of an async-commit transaction, from its secondaries |
//! | `resolve_lock.rs`, `scan_lock.rs` | resolving its remaining locks; listing old ones |
//! | `gc.rs`, `gc_gaps.rs` | removing obsolete records; telling scans to skip them |
//! | `mvcc_by_key.rs` | all records of one key |

mod batch_get;
mod batch_rollback;
mod check_secondary_locks;
mod check_txn_status;
mod cleanup;
mod commit;
mod commit_at_least;
mod gc;
mod gc_gaps;
mod get;
mod large_values;
mod mvcc_by_key;
mod pessimistic_lock;
mod pessimistic_rollback;
mod prewrite;
mod prewrite_options;
mod resolve_lock;
mod scan;
mod scan_cursors;
mod scan_lock;
mod scan_records;
mod scan_visit;
mod txn_heart_beat;

pub use batch_get::{BatchGet, BatchGetReply};
pub use batch_rollback::BatchRollback;
pub use check_secondary_locks::{CheckSecondaryLocks, SecondaryLocks};
pub use check_txn_status::{CheckTxnStatus, CheckTxnStatusReply, StatusAction, TxnStatus};
pub use cleanup::Cleanup;
pub use commit::Commit;
#[doc(hidden)]
pub use commit_at_least::{CommitAtLeast, Committing};
pub use gc::{GcCommand, GcPosition, GcReply};
pub use get::Get;
pub use large_values::LargeValues;
pub use mvcc_by_key::{MvccByKey, MvccInfo, MvccWrite};
pub use pessimistic_lock::{CloseSharedLocks, LockMode, PessimisticLock};
pub use pessimistic_rollback::PessimisticRollback;
pub use prewrite::{CommitBy, Prewrite, PrewriteReply};
pub use prewrite_options::{InlineValues, LockConstraints, PrewriteOptions};
pub use resolve_lock::{FindTxnLocks, FindTxnLocksReply, ResolveLock};
pub use scan::{OpenScan, Pair, Scan, ScanReply};
pub use scan_lock::{ScanLock, ScanLockReply};
pub use scan_visit::Visited;
pub use txn_heart_beat::TxnHeartBeat;
