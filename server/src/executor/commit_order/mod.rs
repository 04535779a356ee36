//! Enforces commit order: no transaction commits at or below a timestamp at which one of its keys was already read. See
//! `docs/design/transactions.md`. In the executor, only this module calls the timestamp oracle (TSO).
//!
//! In identifiers, a *copy* is a read of a whole region by a change feed, a backup or a standby. A *counter* is a
//! client-generated timestamp (not from the oracle), which cannot be compared with the oracle's timestamps. A
//! *leadership* is the period in which a store leads a region under one Raft term and one key range.
//!
//! | caller | calls |
//! | --- | --- |
//! | a read, before it takes its read view | `wait_for_clock`, then `record_read` or `record_scan` |
//! | a change feed or a backup | `record_copy` |
//! | a one-phase or async prewrite | `announce`, `missing_for_choice` and `fetch` |
//! | a two-phase prewrite | `bound_on_arrival`, `record_locks` and `finish_prewrite` |
//! | a client that picks its commit timestamp before the prewrite | `min_commit_ts` or `commit_at_least` |
//! | a commit at a given timestamp | `check_commit` |
//!
//! Invariant: a command never waits for the oracle while it holds a latch. If a command needs the oracle, it returns an
//! [`OracleRequest`]. The write sequence then releases the latches, calls the oracle, and restarts the command.

mod chosen_commit;
mod clock;
mod later_commit;
mod lower_bounds;
mod oracle;
mod prewrite_order;
mod read_timestamps;
mod rounds;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nokv_client::TimestampOracle;
use nokv_client::failpoints::VALIDATE_WITHOUT_TIMESTAMP;
use nokv_engine::{Engine, KeyRange, WriteBatch, failpoint};
use nokv_percolator::{
    Blocked, InMemoryLocks, KeyError, KnownRecords, LockInfo, NewestRecords, Prewrite, ReadPoint, Reply, Timestamp,
};
use nokv_raftstore::{Leadership, Raftstore, RequestContext};
use nokv_transport::RegionId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

pub(super) use self::chosen_commit::OracleRequest;
use self::clock::ClusterClock;
pub(crate) use self::later_commit::NotCommitted;
pub(crate) use self::lower_bounds::CommitRejection;
use self::lower_bounds::LowerBounds;
pub(super) use self::lower_bounds::PendingBound;
use self::oracle::{BACKOFF, Oracle};
pub(crate) use self::read_timestamps::ReadTag;
use self::read_timestamps::{ReadTimestamps, Reads};
use super::commit_failpoints::{IGNORE_NEWEST_READS, INHERIT_ANY_BOUND};
use super::{Executor, ExecutorOptions};

/// How far a write's timestamp may be ahead of the cluster's clock. Such a write blocks its keys until that time.
const WRITE_AHEAD_MAX_MS: u64 = 5_000;
/// A transaction below this age is recent; see [`CommitOrder::is_recent`].
const RECENT_MS: u64 = 1_000;

/// One store's record of reads, its in-memory locks, and its access to the oracle. Clones share this state.
#[derive(Clone)]
pub(super) struct CommitOrder {
    oracle: Arc<Oracle>,
    /// For each region, the timestamp that this store allocated after it last became the leader.
    leader_timestamps: Arc<Mutex<BTreeMap<RegionId, (Leadership, LeaderTs)>>>,
    /// Also holds `max_ts`, the highest timestamp of any read on this store.
    in_memory_locks: InMemoryLocks,
    reads: Arc<ReadTimestamps>,
    newest_records: Arc<NewestRecords>,
    lower_bounds: Arc<LowerBounds>,
    /// See [`ExecutorOptions::ahead_of_clock_max`].
    ahead_of_clock_max: Duration,
    /// See [`Executor::with_later_commits`].
    allows_later_commits: bool,
}

/// A timestamp allocated after this store became a region's leader, as in TiKV's max timestamp sync. All reads that
/// earlier leaders served are at or below this timestamp.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderTs {
    pub(super) timestamp: Timestamp,
    allocated_at: Instant,
    /// The earliest term and key range since which no other store has led these keys; see [`Leadership::origin`].
    origin: Leadership,
    /// The first timestamp that was allocated after this store became the leader under `origin`. Every commit and
    /// rollback record that another store wrote is at or below this timestamp.
    since_origin: Timestamp,
}

impl CommitOrder {
    pub(super) fn new(options: &ExecutorOptions) -> Self {
        Self {
            oracle: Arc::new(Oracle::new(None)),
            leader_timestamps: Arc::default(),
            in_memory_locks: InMemoryLocks::default(),
            reads: Arc::new(ReadTimestamps::new(options.latch_slots)),
            newest_records: Arc::new(NewestRecords::new(options.latch_slots)),
            lower_bounds: Arc::default(),
            ahead_of_clock_max: options.ahead_of_clock_max,
            allows_later_commits: false,
        }
    }

    pub(super) fn with_oracle(self, source: Arc<dyn TimestampOracle>) -> Self {
        Self { oracle: Arc::new(Oracle::new(Some(source))), leader_timestamps: Arc::default(), ..self }
    }

    /// True if the store has an oracle, whether or not the oracle responds.
    pub(super) fn has_oracle(&self) -> bool {
        self.oracle.source.is_some()
    }

    /// True if the store has an oracle, and `ts` is on the oracle's time scale rather than client-generated.
    pub(super) fn is_cluster_ts(&self, ts: Timestamp) -> bool {
        self.has_oracle() && !ts.is_counter()
    }

    /// Allocates a timestamp. Returns `None` if the oracle does not respond, and during the backoff after a failure.
    pub(super) async fn allocate(&self) -> Option<Timestamp> {
        self.oracle.allocate(1).await
    }

    /// Like [`CommitOrder::allocate`], but calls the oracle even during a backoff, and starts no backoff on failure.
    pub(super) async fn allocate_despite_backoff(&self) -> Option<Timestamp> {
        self.oracle.request(1).await
    }

    /// See [`TimestampOracle::history`].
    pub(super) fn history(&self) -> u64 {
        self.oracle.source.as_ref().map_or(0, |source| source.history())
    }

    /// The highest timestamp of any read on this store.
    pub(super) fn max_ts(&self) -> Timestamp {
        self.in_memory_locks.max_ts()
    }

    /// Raises `max_ts`, so that this store chooses only commit timestamps above `ts`. `ts` must not be in the future.
    pub(super) fn raise_max_ts(&self, ts: Timestamp) {
        self.in_memory_locks.raise(ts);
    }

    /// This store's estimate of the cluster's clock.
    pub(super) fn clock(&self) -> &ClusterClock {
        &self.oracle.clock
    }

    /// Records a read of encoded keys. Returns the in-memory locks to wait for before the read view is taken.
    pub(super) fn record_read<'k, K: Iterator<Item = &'k [u8]>>(
        &self,
        keys: impl Fn() -> K,
        read: &ReadPoint,
        tag: ReadTag,
    ) -> nokv_percolator::Result<Vec<Blocked>> {
        let reads = self.reads_at(read.version);
        keys().for_each(|key| self.reads.record_key(key, reads, tag));
        self.in_memory_locks.before_get(read, keys())
    }

    /// Like [`CommitOrder::record_read`], for a range within `region`.
    pub(super) fn record_scan(
        &self,
        region: RegionId,
        range: KeyRange<'_>,
        read: &ReadPoint,
    ) -> nokv_percolator::Result<Vec<Blocked>> {
        self.record_range_change(region, range, read.version);
        self.in_memory_locks.before_scan(read, range)
    }

    /// Like [`CommitOrder::record_read`], for all keys of the store.
    pub(super) fn record_store_scan(&self, version: Timestamp) -> nokv_percolator::Result<Vec<Blocked>> {
        self.reads.record_store(version);
        self.begin_copy(version)
    }

    /// Records a read that is part of a write command. The read need not wait for in-memory locks, because latches
    /// already serialize the command with the prewrites that hold those locks.
    pub(super) async fn record_latched_read(&self, keys: impl Iterator<Item = &[u8]>, version: Timestamp) -> Reply<()> {
        self.wait_for_clock(version).await?;
        self.in_memory_locks.raise(version);
        let reads = self.reads_at(version);
        keys.for_each(|key| self.reads.record_key(key, reads, ReadTag::default()));
        Ok(())
    }

    /// Records a range deletion or a restore as a read of `range` at `at`, so that later writes commit above `at`.
    pub(super) fn record_range_change(&self, region: RegionId, range: KeyRange<'_>, at: Timestamp) {
        self.reads.record_range(region, range, self.reads_at(at));
        self.in_memory_locks.raise(at);
    }

    /// Begins a read at `version` for a change feed, a backup or a standby. Returns the in-memory locks that the caller
    /// must wait for before it calls `record_copy`.
    pub(super) fn begin_copy(&self, version: Timestamp) -> nokv_percolator::Result<Vec<Blocked>> {
        self.in_memory_locks.before_scan(&ReadPoint::snapshot(version), KeyRange::ALL)
    }

    /// Records that a change feed, a backup or a standby reads the whole region at `at`. Returns the timestamp up to
    /// which the caller may read: `at`, or less while the locks of a prewrite are still being replicated.
    pub(super) fn record_copy(&self, region: RegionId, at: Timestamp) -> Timestamp {
        self.reads.record_copy(region, at)
    }

    /// Records the commit and rollback records of a batch that is about to be proposed.
    pub(super) fn record_write(&self, batch: &WriteBatch) {
        self.newest_records.note(batch);
    }

    /// Forgets the reads of regions that have left this store. This is safe: if the store leads such a region again, it
    /// allocates a new [`LeaderTs`], which is above the forgotten reads.
    pub(super) fn retain(&self, is_here: impl Fn(RegionId) -> bool) {
        self.reads.retain(is_here);
    }

    fn reads_at(&self, version: Timestamp) -> Reads {
        match version {
            Timestamp::MAX if [IGNORE_NEWEST_READS, VALIDATE_WITHOUT_TIMESTAMP].into_iter().any(failpoint::is_on) => {
                Reads::default()
            }
            Timestamp::MAX => Reads { round: self.oracle.rounds.current(), ..Reads::default() },
            at => Reads::at(at),
        }
    }

    /// The timestamp that this store allocated after it became the leader, an upper bound on the reads that earlier
    /// leaders served. `None` until the oracle has responded.
    pub(super) fn leader_ts(&self, leadership: Leadership) -> Option<LeaderTs> {
        let known = self.leader_timestamps.lock();
        known.get(&leadership.region).filter(|(known, _)| *known == leadership).map(|(_, leader_ts)| *leader_ts)
    }

    /// Records `timestamp` as the upper bound on the reads that earlier leaders served. It must have been requested
    /// after `leadership` began. Only the first timestamp of a leadership is kept, because it is the tightest bound.
    fn record_leader_ts<E: Engine>(&self, raftstore: &Raftstore<E>, leadership: Leadership, timestamp: Timestamp) {
        self.in_memory_locks.raise(timestamp);
        let origin = leadership.origin(raftstore);
        let mut known = self.leader_timestamps.lock();
        if known.get(&leadership.region).is_none_or(|(known, _)| *known != leadership) {
            let mut earlier = [origin.region, leadership.region].into_iter().filter_map(|region| known.get(&region));
            let continued = earlier.find(|(_, it)| it.origin == origin || failpoint::is_on(INHERIT_ANY_BOUND));
            let since_origin = continued.map_or(timestamp, |(_, it)| it.since_origin);
            let leader_ts = LeaderTs { timestamp, allocated_at: Instant::now(), origin, since_origin };
            known.insert(leadership.region, (leadership, leader_ts));
        }
    }

    /// True if this store has led `region` since before `ts`.
    pub(super) fn has_led_since<E: Engine>(&self, raftstore: &Raftstore<E>, region: RegionId, ts: Timestamp) -> bool {
        Leadership::here(raftstore, region).and_then(|it| self.leader_ts(it)).is_some_and(|it| it.timestamp <= ts)
    }

    /// True if `start_ts` is less than a second old, and this store has led `region` since before `start_ts`.
    pub(super) fn is_recent<E: Engine>(&self, raftstore: &Raftstore<E>, region: RegionId, start_ts: Timestamp) -> bool {
        self.clock().now().is_some_and(|now| now <= start_ts.later(RECENT_MS))
            && self.has_led_since(raftstore, region, start_ts)
    }

    /// Upper bounds on the timestamps of each key's commit and rollback records, which let a command skip lookups in
    /// the write column family. `leader_ts` covers earlier leaders' records; `newest_records` covers this store's.
    pub(super) fn known_records(&self, leader_ts: Option<LeaderTs>) -> KnownRecords<'_> {
        let Some(LeaderTs { timestamp, allocated_at, since_origin, .. }) = leader_ts else { return KnownRecords::NONE };
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let ahead_ms = ms(self.ahead_of_clock_max);
        let now = timestamp.later(ms(allocated_at.elapsed()) + 1);
        self.newest_records.known(since_origin.later(ahead_ms), now.later(ahead_ms))
    }
}

impl<E: Engine> Executor<E> {
    /// Waits for the in-memory locks that block a read. The error is a lock that is still held at the deadline.
    pub(super) async fn wait_for_locks(&self, blocked: Vec<Blocked>) -> Result<(), Box<LockInfo>> {
        if blocked.is_empty() {
            return Ok(());
        }
        let deadline = Instant::now() + self.options.in_memory_lock_wait_max;
        // Boxed, so that the timer does not enlarge the future of every read.
        Box::pin(async move {
            for Blocked { lock, gone } in blocked {
                let _released = timeout_at(deadline, gone).await.map_err(|_| lock)?;
            }
            Ok(())
        })
        .await
    }

    /// Rejects a write whose timestamp is far ahead of the cluster's clock.
    pub(super) async fn check_not_ahead(&self, context: &RequestContext, ts: Timestamp) -> Reply<()> {
        let order = &self.commit_order;
        let earliest = Timestamp::compose(ts.physical_ms().saturating_sub(WRITE_AHEAD_MAX_MS), 0);
        let is_plausible =
            earliest <= order.max_ts() || !order.is_cluster_ts(ts) || order.clock().has_reached(earliest);
        // Skip the check on a standby, whose oracle lags behind the clock and would make the check fail. Admission
        // rejects all writes on a standby anyway, with a more useful error.
        if is_plausible || self.is_standby(context.region_id) {
            return Ok(());
        }
        Box::pin(order.check_against_oracle(ts, (self.wall_clock_ms)())).await
    }

    /// Rejects a prewrite whose timestamps are far in the future. If a mutation requires that its key does not exist,
    /// also records the prewrite's keys as read at `start_ts`.
    pub(super) async fn check_prewrite(&self, context: &RequestContext, command: &Prewrite) -> Result<(), KeyError> {
        self.check_not_ahead(context, command.start_ts.max(command.for_update_ts)).await?;
        if command.mutations.iter().any(|mutation| mutation.op.wants_absence()) {
            self.commit_order.record_latched_read(command.keys().map(|key| key.as_encoded()), command.start_ts).await?;
        }
        Ok(())
    }

    /// Allocates a timestamp, if the oracle responds.
    pub(crate) async fn new_timestamp(&self) -> Option<Timestamp> {
        self.commit_order.allocate().await
    }

    /// Allocates a timestamp, unless this store has allocated one since its last read at [`Timestamp::MAX`]. Such reads
    /// count as reads at that timestamp, so they are below any commit timestamp that a client allocates afterwards.
    pub(crate) async fn timestamp_reads(&self) {
        let oracle = &self.commit_order.oracle;
        oracle.timestamp_after(oracle.rounds.last_used()).await;
    }

    /// Refreshes this store's estimate of the cluster's clock, if a request has used the estimate or has read at
    /// [`Timestamp::MAX`] since the last call.
    pub async fn look_at_clock(&self) {
        if self.commit_order.clock().was_in_use() {
            self.commit_order.allocate().await;
        }
        self.timestamp_reads().await;
    }

    /// A background task that allocates a timestamp whenever this store becomes a region's leader (TiKV's max timestamp
    /// sync). Allocating at the first write would be too late: the result would be above a commit timestamp that the
    /// write's client already holds. Returns only if there is no oracle.
    pub(crate) async fn timestamp_leaderships(&self) {
        let (order, raftstore) = (&self.commit_order, &self.raftstore);
        while order.has_oracle() {
            let regions = raftstore.new_leaders().await.into_iter();
            let led = regions.filter_map(|region| Leadership::here(raftstore, region));
            let new: Vec<_> = led.filter(|leadership| order.leader_ts(*leadership).is_none()).collect();
            // Skip regions that are closed to writes, as on a standby. They accept no new locks, and a standby's oracle
            // returns its resolved timestamp instead of a new timestamp.
            let open = || new.iter().filter(|leadership| self.is_open(leadership.region));
            while open().next().is_some() {
                if let Some(now) = order.allocate_despite_backoff().await {
                    open().for_each(|leadership| order.record_leader_ts(raftstore, *leadership, now));
                    break;
                }
                sleep(BACKOFF).await;
            }
        }
    }
}
