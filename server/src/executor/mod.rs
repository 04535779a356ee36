//! Where the two cores meet: transactions decide, replication carries the effects. No gRPC and no threads in here, and
//! of tokio only its time and its yielding, so that the simulator runs it as the node does.
//!
//! ```text
//!   read:   admit ──► in-memory locks? wait ──► view ──► command ──► answer
//!           (a follower: the leader's read index ──► applied here? ──► view)
//!   write:  admit ──► budget ──► latches ──► view + pending writes ──► command ──► empty batch? those applied: answer
//!                                                       └──► propose, release the latches ──► applied ──► answer
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `admit.rs` | is this request for this peer; the order of region errors |
//! | `authorized.rs`, `unrestricted.rs` | the executor on behalf of a caller: [`Authorized`]; and of its owner |
//! | `read.rs` | get, batch get, scan |
//! | `own_keys.rs` | the keys of spaces, which do not exist for the clients of TiKV and TinyKV |
//! | `changed_keys.rs` | the keys that have changed since a timestamp |
//! | `steps.rs` | scans, whose later steps run in the read pool |
//! | `coprocessor/` | filters and aggregates over the rows of a region |
//! | `export.rs` | the view from which a backup reads |
//! | `replica.rs` | reads where this store follows: [`Leaders`] |
//! | `resolved_ts.rs` | stale reads, which ask nobody: [`ResolvedTs`] |
//! | `confirmation.rs` | commits that wait for a semi-synchronous standby |
//! | `read_timestamps.rs`, `turns.rs`, `read_bounds.rs` | how far each key has been read |
//! | `later_commit.rs` | commits above those reads, for callers that bring their commit timestamp |
//! | `commit_floors.rs`, `prewrite_order.rs` | commit timestamps that are refused, or that invalidate copies |
//! | `commit_failpoints.rs` | mistakes in that order, for tests |
//! | `sequence.rs` | the write sequence, from the latches to the reply |
//! | `pending_writes.rs`, `pending_view.rs` | writes that are not applied yet, and a view that shows them |
//! | `write.rs` | the commands that it runs: [`WriteCommand`] |
//! | `prewrite.rs` | prewrites that choose their own commit timestamp |
//! | `lock_waits.rs`, `deadlocks.rs` | pessimistic locks: who waits for whom, and wakes whom; circles over stores |
//! | `locked_values.rs` | replies to pessimistic locks: the limit on their values, and the holders in the way |
//! | `txn_status.rs` | status checks, which count as reads; async commits that client-rust cannot decide |
//! | `foreign_locks.rs` | locks that the user may not change |
//! | `forgotten_locks.rs` | a failpoint: locks that a new leader does not know |
//! | `max_ts_sync.rs` | whether it is known how far earlier leaders read |
//! | `history.rs` | whether a request belongs to the cluster's current history |
//! | `cluster_clock.rs` | whether a version can have been given out yet |
//! | `resolve_lock.rs` | a whole region's locks of one transaction, in bounded batches |
//! | `scan_lock.rs` | the locks of old transactions |
//! | `safe_point.rs` | raising it as far as the cluster agrees, and refusing what comes from below it |
//! | `gc.rs` | a region's garbage, a turn at a time |
//! | `delete_range.rs`, `destroy_range.rs` | whole ranges at once: of one region, of all that are here |
//! | `range_latches.rs`, `erasure.rs` | their order with commands; what stays of the transactions in them |
//! | `range_failpoints.rs` | mistakes in deleting them, for tests |
//! | `coverage.rs` | names of the branches that regression tests must reach |
//! | `marks.rs` | writes that raise the history number, and the steps of a restore |
//! | `disk_check.rs` | whether the disk is an old copy |
//! | `lost_marks.rs` | the standby marks that such a disk lacks |
//! | `restored_keys.rs` | reads from before a restore or a range deletion; write conflicts with a restore or a loss |
//! | `standby.rs`, `standby_steps.rs` | what a standby refuses, and where it reads; the steps of a replicator |
//! | `fenced_reads.rs` | the reads that a former primary refuses |
//! | `raw.rs`, `raw_batch.rs`, `raw_cas.rs` | raw keys: one or a range, many at once, compare-and-swap |
//! | `raw_checksum.rs` | a number for a range of them |
//! | `raw_slots.rs` | the order of compare-and-swap with other raw writes |
//! | `raw_space.rs` | where they are kept, by the API's version |
//! | `raw_ttl/` | expiry of those that have a time to live |
//! | `budget.rs` | how much may be under way |
//! | `memory_pressure.rs` | what is rejected near the memory limit |
//! | `activity.rs` | hot keys, counters of transactions, and the limit on writes per key |
//! | `error.rs` | why there is no answer |
//! | `tests/` | a store in memory: `order`, `bounds`, `latches`, `in_memory_locks`, `gc`, `counted`, |
//! | | `delete_range`, `destroy_range`, `full_disk`, `known_records`, `lock_waits`, `marks`, `raw_endings`, |
//! | | `safe_point`, `unlocked_reads`, `activity`, `stages`, `long_reads`, `memory_pressure`, `inline_values`, |
//! | | `commit_order`, `held_commits`, `hidden`, `hot_keys`, `pending_view`, `standby`, `standby_model` |
//!
//! What was read or is about to be written is counted at its region (`nokv_raftstore::RegionLoad`), right where it is.
//!
//! Invariants: a command sees every earlier write of its keys, applied or pending, and neither takes effect nor is
//! answered without them; a transactional read raises `max_ts` to its version before its view; a
//! batch is proposed under the term and epoch of its view; a failure of this machine is reported to the node before
//! anybody is answered.

mod activity;
mod admit;
mod authorized;
mod budget;
mod changed_keys;
mod cluster_clock;
#[doc(hidden)]
pub mod commit_failpoints;
mod commit_floors;
mod confirmation;
mod coprocessor;
#[doc(hidden)]
pub mod coverage;
mod deadlocks;
mod delete_range;
mod destroy_range;
pub(crate) mod disk_check;
mod erasure;
mod error;
mod export;
mod fenced_reads;
mod foreign_locks;
mod forgotten_locks;
mod gc;
mod history;
mod later_commit;
mod lock_waits;
mod locked_values;
mod lost_marks;
mod marks;
mod max_ts_sync;
mod memory_pressure;
mod own_keys;
mod pending_view;
mod pending_writes;
mod prewrite;
mod prewrite_order;
#[doc(hidden)]
pub mod range_failpoints;
mod range_latches;
mod raw;
mod raw_batch;
mod raw_cas;
mod raw_checksum;
mod raw_slots;
mod raw_space;
mod raw_ttl;
mod read;
mod read_bounds;
mod read_timestamps;
mod replica;
mod resolve_lock;
mod resolved_ts;
mod restored_keys;
mod safe_point;
mod scan_lock;
mod sequence;
mod standby;
mod standby_steps;
mod steps;
#[cfg(test)]
pub(crate) mod tests;
mod turns;
mod txn_status;
mod unrestricted;
mod write;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nokv_client::{Client, Confirmations, TimestampOracle};
use nokv_engine::{Engine, Error as EngineError};
use nokv_percolator::{Error as MvccError, InMemoryLocks, KnownRecords, Latches, NewestRecords};
use nokv_raftstore::{Raftstore, RegionId};
use slog::Logger;

use self::activity::Activity;
pub use self::activity::{ActivityTotals, TxnProgress};
pub use self::authorized::Authorized;
pub(crate) use self::authorized::{Caller, WritableKeys};
use self::budget::Budget;
pub(crate) use self::commit_floors::CommitRefusal;
use self::confirmation::SemiSync;
pub(crate) use self::confirmation::StandbyWait;
pub use self::coprocessor::{Coprocess, CoprocessError, failpoints as coprocessor_failpoints};
pub use self::deadlocks::DeadlockDetector;
pub use self::delete_range::{DoomedRange, RangeKind};
pub(crate) use self::erasure::delete_all;
pub use self::error::ExecuteError;
pub(crate) use self::fenced_reads::ReadPurpose;
pub use self::gc::{GcTurn, GcTurnResult};
pub(crate) use self::later_commit::NotCommitted;
pub(crate) use self::lock_waits::LockRequest;
use self::lock_waits::LockWaits;
pub(crate) use self::locked_values::LockRefusal;
use self::max_ts_sync::{Drawn, MaxTsSync};
use self::pending_writes::PendingWrites;
pub(crate) use self::prewrite::PrewriteTerms;
pub use self::raw::{RawPair, RawRange};
pub use self::raw_batch::RawWrite;
pub use self::raw_checksum::{RawChecksum, crc64};
pub use self::raw_space::{RawSpace, RawValue};
use self::raw_ttl::schedule::RawEndings;
pub use self::raw_ttl::sweep::{RawEndedResult, RawEndedTurn};
pub use self::read::RegionScan;
pub(crate) use self::read_timestamps::ReadTag;
use self::read_timestamps::ReadTimestamps;
pub use self::replica::Leaders;
pub use self::resolve_lock::ResolveRegion;
use self::resolved_ts::ResolvedTimestamps;
pub use self::resolved_ts::{Claim, ResolvedTs};
pub use self::safe_point::{OVERLOOK_IDLE_LOCKS, SafePointKeeper, SafePointRefusal};
pub use self::scan_lock::RegionLocks;
pub use self::write::WriteCommand;
use crate::read_pool::ReadPool;
use crate::response_memory::CONTENT_BYTES_MAX;

/// Called when this machine, and not a command, has failed: the node must stop at once, answering nobody.
pub type OnFailure = Arc<dyn Fn(&MvccError) + Send + Sync>;

/// The wall clock, in milliseconds since 1970.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Bounds of the executor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExecutorOptions {
    /// Slots of the latch table; many times `write_commands_max`, so that different keys seldom share one.
    pub latch_slots: usize,
    /// Writes under way, those that wait for latches included; beyond it: `server_is_busy`.
    pub write_commands_max: usize,
    /// Bytes of their keys and values; beyond it: `server_is_busy`.
    pub write_bytes_max: usize,
    /// How long a write waits for other commands on its keys before `server_is_busy`.
    pub latch_wait_max: Duration,
    /// How long a read waits for writes that chose their commit timestamp before it came, and are not applied yet.
    pub in_memory_lock_wait_max: Duration,
    /// How long a replica that follows may take to apply what a read needs, before `server_is_busy`.
    pub replica_wait_max: Duration,
    /// How long a proposed write is waited for before `stale_command`. A leader without a quorum steps down long
    /// before; this is what is left if even that fails.
    pub write_wait_max: Duration,
    /// How long regions that move are asked to let go of their part of a range before the caller gets the error that
    /// some is left.
    pub destroy_wait_max: Duration,
    /// Keys, values and locks of one answer, in bytes. A read that finds more is refused, never cut short: an answer
    /// cannot say that there is more, and clients take a scan with fewer pairs than they asked for as the region's end.
    pub answer_bytes_max: usize,
    /// A read lets other tasks of its thread run after so many bytes.
    pub read_step_bytes: usize,
    /// How far a timestamp may lie ahead of the oracle's clock, by whoever made it up: records of an earlier leader are
    /// expected up to there. Ahead of that, one may be overlooked by whoever should conflict with it and began at a
    /// timestamp of the oracle's.
    pub ahead_of_clock_max: Duration,
    /// Keys of one batch of resolved locks.
    pub resolve_keys_max: usize,
    /// Bytes of those keys.
    pub resolve_bytes_max: usize,
}

impl Default for ExecutorOptions {
    fn default() -> Self {
        Self {
            latch_slots: 1 << 16,
            write_commands_max: 8_192,
            write_bytes_max: 256 << 20,
            latch_wait_max: Duration::from_secs(5),
            in_memory_lock_wait_max: Duration::from_secs(1),
            replica_wait_max: Duration::from_secs(2),
            write_wait_max: Duration::from_secs(10),
            destroy_wait_max: Duration::from_secs(10),
            answer_bytes_max: CONTENT_BYTES_MAX,
            read_step_bytes: 256 << 10,
            ahead_of_clock_max: Duration::from_secs(10),
            resolve_keys_max: 256,
            resolve_bytes_max: 1 << 20,
        }
    }
}

/// Runs commands against the regions of this store. Cheap to clone; clones share latches and budget.
pub struct Executor<E: Engine> {
    raftstore: Raftstore<E>,
    latches: Latches,
    range_latches: Arc<range_latches::RangeLatches>,
    pending_writes: Arc<PendingWrites>,
    in_memory_locks: InMemoryLocks,
    newest_records: Arc<NewestRecords>,
    max_ts_sync: Arc<MaxTsSync>,
    read_timestamps: Arc<ReadTimestamps>,
    client: Option<Client>,
    /// As it was last read; `None` without placement.
    lineage: Option<Arc<parking_lot::Mutex<nokv_proto::history::Lineage>>>,
    pub(crate) disk_check: Arc<disk_check::DiskCheck>,
    allows_later_commits: bool,
    lock_waits: Arc<LockWaits>,
    budget: Arc<Budget>,
    read_pool: ReadPool,
    options: ExecutorOptions,
    leaders: Option<Arc<dyn Leaders>>,
    resolved: Arc<ResolvedTimestamps>,
    standby: Arc<standby::Standby>,
    semi_sync: Arc<SemiSync>,
    commit_floors: Arc<commit_floors::CommitFloors>,
    safe_point_keeper: Option<Arc<dyn SafePointKeeper>>,
    deadlock_detector: Option<Arc<dyn DeadlockDetector>>,
    raw_endings: Arc<RawEndings>,
    raw_slots: Arc<raw_slots::RawSlots>,
    activity: Arc<Activity>,
    wall_clock_ms: WallClock,
    on_failure: OnFailure,
    log: Logger,
}

impl<E: Engine> Executor<E> {
    /// An executor on the regions of `raftstore`. There must be one only for a store: latches are its own.
    pub fn new(raftstore: Raftstore<E>, options: ExecutorOptions, on_failure: OnFailure) -> Self {
        let budget = Arc::new(Budget::new(options.write_commands_max, options.write_bytes_max));
        Self {
            raftstore,
            latches: Latches::new(options.latch_slots),
            range_latches: Arc::default(),
            pending_writes: Arc::default(),
            in_memory_locks: InMemoryLocks::default(),
            newest_records: Arc::new(NewestRecords::new(options.latch_slots)),
            max_ts_sync: Arc::new(MaxTsSync::new(None)),
            read_timestamps: Arc::new(ReadTimestamps::new(options.latch_slots)),
            client: None,
            lineage: None,
            disk_check: Arc::new(disk_check::DiskCheck::new(false)),
            allows_later_commits: false,
            lock_waits: Arc::default(),
            budget,
            read_pool: ReadPool::default(),
            options,
            leaders: None,
            resolved: Arc::default(),
            standby: Arc::default(),
            semi_sync: Arc::default(),
            commit_floors: Arc::default(),
            safe_point_keeper: None,
            deadlock_detector: None,
            raw_endings: Arc::default(),
            raw_slots: Arc::default(),
            activity: Arc::default(),
            wall_clock_ms: Arc::new(unix_ms),
            on_failure,
            log: Logger::root(slog::Discard, slog::o!()),
        }
    }

    /// Transactions may choose their own commit timestamp, where this store has learned from `oracle` how far it was
    /// read before it led.
    pub fn with_oracle(self, oracle: Arc<dyn TimestampOracle>) -> Self {
        let semi_sync = Arc::new(SemiSync::new(oracle.confirmation_source().map(Confirmations::new)));
        Self { max_ts_sync: Arc::new(MaxTsSync::new(Some(oracle))), semi_sync, ..self }
    }

    /// The same, able to reach the other keys of a transaction: `client` is one of this cluster, with all permissions.
    #[doc(hidden)]
    #[must_use]
    pub fn with_client(self, client: Client) -> Self {
        Self { client: Some(client), ..self }
    }

    pub(crate) fn client(&self) -> Option<&Client> {
        self.client.as_ref()
    }

    /// The same, with a log for failures that no response reports.
    pub(crate) fn with_log(self, log: Logger) -> Self {
        Self { log, ..self }
    }

    pub(crate) fn log(&self) -> &Logger {
        &self.log
    }

    /// The same, able to serve reads also where it follows: `leaders` asks those that lead.
    pub fn with_leaders(self, leaders: Arc<dyn Leaders>) -> Self {
        Self { leaders: Some(leaders), ..self }
    }

    /// The same, raising the safe point on a client's word only as far as `keeper` agrees.
    pub fn with_safe_point_keeper(self, keeper: Arc<dyn SafePointKeeper>) -> Self {
        Self { safe_point_keeper: Some(keeper), ..self }
    }

    /// The same, able to find deadlocks that lead over other stores.
    pub fn with_deadlock_detector(self, detector: Arc<dyn DeadlockDetector>) -> Self {
        Self { deadlock_detector: Some(detector), ..self }
    }

    /// The same, with long reads in `read_pool` instead of on the tasks of their requests.
    pub fn with_read_pool(self, read_pool: ReadPool) -> Self {
        Self { read_pool, ..self }
    }

    /// Where its long reads run.
    pub fn read_pool(&self) -> &ReadPool {
        &self.read_pool
    }

    /// The same, by another wall clock: raw keys end by it.
    pub fn with_wall_clock(self, wall_clock_ms: WallClock) -> Self {
        Self { wall_clock_ms, ..self }
    }

    /// The regions that it works on.
    pub fn raftstore(&self) -> &Raftstore<E> {
        &self.raftstore
    }

    /// Writes under way, and their bytes.
    pub fn writes_under_way(&self) -> (usize, usize) {
        self.budget.in_use()
    }

    /// What is known of the records in a view without looking, if a timestamp was `drawn` for its leadership: the clock
    /// had passed those of other leaders when this store came to lead the keys, and its own were noted when proposed.
    fn known_records(&self, drawn: Option<Drawn>) -> KnownRecords<'_> {
        let Some(Drawn { timestamp, at, since_origin, .. }) = drawn else { return KnownRecords::NONE };
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let ahead_ms = ms(self.options.ahead_of_clock_max);
        self.newest_records.known(since_origin.later(ahead_ms), timestamp.later(ahead_ms).later(ms(at.elapsed()) + 1))
    }

    /// Passes a command's result on, and notifies the node first if this machine has failed.
    pub(crate) fn checked<T>(&self, result: nokv_percolator::Result<T>) -> Result<T, ExecuteError> {
        result.map_err(|error| {
            // A closed engine is a node that is stopping, not one that has failed. A value may be missing on all
            // replicas, and would stop one leader after the other.
            if !matches!(error, MvccError::Engine(EngineError::Closed)) && !error.is_missing_value() {
                (self.on_failure)(&error);
            }
            ExecuteError::Machine(error)
        })
    }

    /// Passes on the result of a command that reads values, and has `region` reported if one is missing.
    pub(crate) fn noted<T>(&self, region: RegionId, result: Result<T, ExecuteError>) -> Result<T, ExecuteError> {
        if matches!(&result, Err(ExecuteError::Machine(error)) if error.is_missing_value()) {
            self.raftstore.digests().set_missing_values(region, true);
        }
        result
    }
}

fn unix_ms() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

impl<E: Engine> Clone for Executor<E> {
    fn clone(&self) -> Self {
        Self {
            raftstore: self.raftstore.clone(),
            latches: self.latches.clone(),
            range_latches: self.range_latches.clone(),
            pending_writes: self.pending_writes.clone(),
            in_memory_locks: self.in_memory_locks.clone(),
            newest_records: self.newest_records.clone(),
            max_ts_sync: self.max_ts_sync.clone(),
            read_timestamps: self.read_timestamps.clone(),
            client: self.client.clone(),
            lineage: self.lineage.clone(),
            disk_check: self.disk_check.clone(),
            allows_later_commits: self.allows_later_commits,
            lock_waits: self.lock_waits.clone(),
            budget: self.budget.clone(),
            read_pool: self.read_pool.clone(),
            options: self.options,
            leaders: self.leaders.clone(),
            resolved: self.resolved.clone(),
            standby: self.standby.clone(),
            semi_sync: self.semi_sync.clone(),
            commit_floors: self.commit_floors.clone(),
            safe_point_keeper: self.safe_point_keeper.clone(),
            deadlock_detector: self.deadlock_detector.clone(),
            raw_endings: self.raw_endings.clone(),
            raw_slots: self.raw_slots.clone(),
            activity: self.activity.clone(),
            wall_clock_ms: self.wall_clock_ms.clone(),
            on_failure: self.on_failure.clone(),
            log: self.log.clone(),
        }
    }
}

impl<E: Engine> fmt::Debug for Executor<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Executor").field("store", &self.raftstore.store_id()).finish_non_exhaustive()
    }
}
