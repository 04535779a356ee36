//! The executor connects Percolator, which computes the writes of a command, with raftstore, which replicates them. It
//! has no gRPC code and no threads, so the simulator runs it exactly as a node does. A *view* (read view) is an engine
//! snapshot of a region. A *pending write* is proposed but not applied yet.
//!
//! ```text
//!   read:   admit ──► record the read ──► wait for in-memory locks ──► view ──► check ──► Percolator ──► response
//!   write:  admit ──► latches ──► view + pending writes ──► check ──► Percolator ──► propose ──► applied ──► response
//! ```
//!
//! | to add | change |
//! | --- | --- |
//! | a check of all writes | `admit_write` in `admission/mod.rs` |
//! | a state in which a region rejects requests | the two functions in `admission/rules.rs`, and a `Rejection` |
//! | a rule about timestamps, or a call to the oracle | `commit_order/` |
//! | a transactional command | a [`WriteCommand`] in `command.rs`; `write.rs` runs it |
//! | a read | a method that takes its view from `admission/reads.rs` |
//!
//! Each new call also needs a row in `tests/requests.rs`, so that its response is tested in every state of a region.
//!
//! Invariants:
//! 1. A command sees every earlier write of its keys, applied or pending. If a pending write fails, the command
//!    fails too: it takes effect and responds only after the writes that it has seen are applied.
//! 2. A transactional read records its timestamp before it takes its view.
//! 3. A batch is proposed under the term and the epoch of its view.
//! 4. No command waits for placement while it holds the latch of a key.
//! 5. A failure of the local storage is reported to the node before any response is sent.

mod activity;
mod admission;
mod budget;
mod changed_keys;
mod cold_reads;
mod command;
#[doc(hidden)]
pub mod commit_failpoints;
mod commit_order;
mod confirmation;
mod coprocessor;
#[doc(hidden)]
pub mod coverage;
mod deadlocks;
mod delete_range;
mod destroy_range;
mod erasure;
mod error;
mod forgotten_locks;
mod gc;
mod lock_waits;
mod locked_values;
mod own_keys;
mod pending_view;
mod pending_writes;
mod prewrite;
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
mod request;
mod resolve_lock;
mod resolved_ts;
mod safe_point;
mod scan_lock;
mod steps;
#[cfg(test)]
pub(crate) mod tests;
mod txn_status;
mod unrestricted;
mod write;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nokv_client::{Client, Confirmations, TimestampOracle};
use nokv_engine::{Engine, Error as EngineError};
use nokv_percolator::{Error as MvccError, Latches};
use nokv_raftstore::{Raftstore, RegionId};
use slog::Logger;

use self::activity::Activity;
pub use self::activity::{ActivityTotals, TxnProgress};
use self::admission::Admission;
pub use self::admission::Leaders;
pub(crate) use self::admission::disk_check::{DiskCheck, Hold};
use self::budget::Budget;
pub use self::command::WriteCommand;
use self::commit_order::CommitOrder;
pub(crate) use self::commit_order::{CommitRejection, NotCommitted, ReadTag};
use self::confirmation::SemiSync;
pub(crate) use self::confirmation::StandbyWait;
pub use self::coprocessor::{Coprocess, CoprocessError, failpoints as coprocessor_failpoints};
pub use self::deadlocks::DeadlockDetector;
pub use self::delete_range::{DoomedRange, RangeKind};
pub(crate) use self::erasure::delete_all;
pub use self::error::ExecuteError;
pub(crate) use self::error::Rejection;
pub(crate) use self::gc::GcEffort;
pub use self::gc::{GcTurn, GcTurnResult};
pub(crate) use self::lock_waits::LockRequest;
use self::lock_waits::LockWaits;
pub(crate) use self::locked_values::LockRefusal;
use self::pending_writes::PendingWrites;
pub(crate) use self::prewrite::PrewriteTerms;
pub use self::raw::{RawPair, RawRange};
pub use self::raw_batch::RawWrite;
pub use self::raw_checksum::{RawChecksum, crc64};
pub use self::raw_space::{RawSpace, RawValue};
use self::raw_ttl::schedule::RawEndings;
pub use self::raw_ttl::sweep::{RawEndedResult, RawEndedTurn};
pub use self::read::RegionScan;
pub use self::request::Authorized;
pub(crate) use self::request::{Caller, ClientKind, RequestInfo, WritableKeys};
pub use self::resolve_lock::ResolveRegion;
use self::resolved_ts::ResolvedTimestamps;
pub use self::resolved_ts::{Claim, ResolvedTs};
pub use self::safe_point::{OVERLOOK_IDLE_LOCKS, SafePointKeeper, SafePointRefusal};
pub use self::scan_lock::RegionLocks;
use crate::read_pool::ReadPool;
use crate::response_memory::CONTENT_BYTES_MAX;

/// Called when the storage of this machine has failed. The node must stop immediately, and send no more responses.
pub type OnFailure = Arc<dyn Fn(&MvccError) + Send + Sync>;

/// The wall clock, in milliseconds since 1970.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The limits of the executor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExecutorOptions {
    /// The number of latch slots. It is much larger than `write_commands_max`, so that keys rarely share a slot.
    pub latch_slots: usize,
    /// The maximum number of writes in flight, including writes that wait for latches. More get `server_is_busy`.
    pub write_commands_max: usize,
    /// The maximum total size of the keys and values of the writes in flight, in bytes.
    pub write_bytes_max: usize,
    /// How long a write waits for other commands on its keys before it gets `server_is_busy`.
    pub latch_wait_max: Duration,
    /// How long a read waits for earlier one-phase and async prewrites to be applied.
    pub in_memory_lock_wait_max: Duration,
    /// How long a follower read waits for the follower to catch up before it gets `server_is_busy`.
    pub replica_wait_max: Duration,
    /// How long a proposed write waits before it gets `stale_command`. This timeout is a last resort, because a leader
    /// without a quorum steps down much earlier.
    pub write_wait_max: Duration,
    /// How long `UnsafeDestroyRange` retries regions that are moving, before it reports that keys may remain.
    pub destroy_wait_max: Duration,
    /// The maximum size of the keys, values and locks in one response, in bytes. A larger read is rejected and never
    /// truncated, because clients take a short scan for the end of the region.
    pub answer_bytes_max: usize,
    /// A read yields to the other tasks of its thread after this number of bytes.
    pub read_step_bytes: usize,
    /// How far a timestamp that a client has chosen itself may be ahead of the oracle's clock. Conflict checks rely on
    /// this limit to skip lookups, and may miss a record that an earlier leader wrote further ahead.
    pub ahead_of_clock_max: Duration,
    /// The maximum number of keys in one batch of resolved locks.
    pub resolve_keys_max: usize,
    /// The maximum total size of the keys in one batch of resolved locks, in bytes.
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
    admission: Admission,
    budget: Arc<Budget>,
    commit_order: CommitOrder,
    latches: Latches,
    range_latches: Arc<range_latches::RangeLatches>,
    pending_writes: Arc<PendingWrites>,
    lock_waits: Arc<LockWaits>,
    resolved: Arc<ResolvedTimestamps>,
    semi_sync: Arc<SemiSync>,
    raw_endings: Arc<RawEndings>,
    raw_slots: Arc<raw_slots::RawSlots>,
    cluster: Cluster,
    read_pool: ReadPool,
    cold_reads: Arc<cold_reads::ColdReads>,
    options: ExecutorOptions,
    activity: Arc<Activity>,
    wall_clock_ms: WallClock,
    on_failure: OnFailure,
    log: Logger,
}

/// The connections to other stores and to placement. A store that runs alone has none.
#[derive(Clone, Default)]
struct Cluster {
    client: Option<Client>,
    leaders: Option<Arc<dyn Leaders>>,
    safe_point_keeper: Option<Arc<dyn SafePointKeeper>>,
    deadlock_detector: Option<Arc<dyn DeadlockDetector>>,
}

impl<E: Engine> Executor<E> {
    /// Creates the executor of a store. A store must have only one executor, because the executor owns the latches.
    pub fn new(raftstore: Raftstore<E>, options: ExecutorOptions, on_failure: OnFailure) -> Self {
        Self {
            raftstore,
            admission: Admission::new(false),
            budget: Arc::new(Budget::new(options.write_commands_max, options.write_bytes_max)),
            commit_order: CommitOrder::new(&options),
            latches: Latches::new(options.latch_slots),
            range_latches: Arc::default(),
            pending_writes: Arc::default(),
            lock_waits: Arc::default(),
            resolved: Arc::default(),
            semi_sync: Arc::default(),
            raw_endings: Arc::default(),
            raw_slots: Arc::default(),
            cluster: Cluster::default(),
            read_pool: ReadPool::default(),
            cold_reads: Arc::default(),
            options,
            activity: Arc::default(),
            wall_clock_ms: Arc::new(unix_ms),
            on_failure,
            log: Logger::root(slog::Discard, slog::o!()),
        }
    }

    /// Sets the timestamp oracle, which enables one-phase commit and async commit.
    pub fn with_oracle(self, oracle: Arc<dyn TimestampOracle>) -> Self {
        let semi_sync = Arc::new(SemiSync::new(oracle.confirmation_source().map(Confirmations::new)));
        Self { commit_order: self.commit_order.with_oracle(oracle), semi_sync, ..self }
    }

    /// Sets the client with which the executor accesses keys in other regions. The client needs all permissions.
    #[doc(hidden)]
    #[must_use]
    pub fn with_client(mut self, client: Client) -> Self {
        self.cluster.client = Some(client);
        self
    }

    pub(crate) fn client(&self) -> Option<&Client> {
        self.cluster.client.as_ref()
    }

    /// Sets the logger for failures that are not reported in a response.
    pub(crate) fn with_log(self, log: Logger) -> Self {
        Self { log, ..self }
    }

    pub(crate) fn log(&self) -> &Logger {
        &self.log
    }

    /// Sets the connection to the leaders on other stores, which enables follower reads.
    pub fn with_leaders(mut self, leaders: Arc<dyn Leaders>) -> Self {
        self.cluster.leaders = Some(leaders);
        self
    }

    /// Sets the authority that must approve a client's request to raise the safe point.
    pub fn with_safe_point_keeper(mut self, keeper: Arc<dyn SafePointKeeper>) -> Self {
        self.cluster.safe_point_keeper = Some(keeper);
        self
    }

    /// Sets the detector of deadlocks that involve other stores.
    pub fn with_deadlock_detector(mut self, detector: Arc<dyn DeadlockDetector>) -> Self {
        self.cluster.deadlock_detector = Some(detector);
        self
    }

    /// Runs long reads in `read_pool`, instead of on the tasks of their requests.
    pub fn with_read_pool(self, read_pool: ReadPool) -> Self {
        Self { read_pool, ..self }
    }

    /// The pool in which long reads run.
    pub fn read_pool(&self) -> &ReadPool {
        &self.read_pool
    }

    /// Sets the wall clock by which raw keys expire.
    pub fn with_wall_clock(self, wall_clock_ms: WallClock) -> Self {
        Self { wall_clock_ms, ..self }
    }

    /// The regions of this store.
    pub fn raftstore(&self) -> &Raftstore<E> {
        &self.raftstore
    }

    /// The number of writes in flight, and their bytes.
    pub fn writes_under_way(&self) -> (usize, usize) {
        self.budget.in_use()
    }

    /// Converts a Percolator error. If the local storage has failed, first calls `on_failure`, which stops the node.
    pub(crate) fn checked<T>(&self, result: nokv_percolator::Result<T>) -> Result<T, ExecuteError> {
        result.map_err(|error| {
            // Two errors do not stop the node. A closed engine means that the node is already stopping. A record's
            // value may be missing on all replicas, and would then stop one leader after another.
            if !matches!(error, MvccError::Engine(EngineError::Closed)) && !error.is_missing_value() {
                (self.on_failure)(&error);
            }
            ExecuteError::Machine(error)
        })
    }

    /// Returns `result` unchanged. If the error is a missing value, also reports `region` to placement as damaged.
    pub(crate) fn report_missing_value<T>(
        &self,
        region: RegionId,
        result: Result<T, ExecuteError>,
    ) -> Result<T, ExecuteError> {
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
            admission: self.admission.clone(),
            budget: self.budget.clone(),
            commit_order: self.commit_order.clone(),
            latches: self.latches.clone(),
            range_latches: self.range_latches.clone(),
            pending_writes: self.pending_writes.clone(),
            lock_waits: self.lock_waits.clone(),
            resolved: self.resolved.clone(),
            semi_sync: self.semi_sync.clone(),
            raw_endings: self.raw_endings.clone(),
            raw_slots: self.raw_slots.clone(),
            cluster: self.cluster.clone(),
            read_pool: self.read_pool.clone(),
            cold_reads: self.cold_reads.clone(),
            options: self.options,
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
