//! Commit timestamps that the store chooses, in one-phase commit and async commit. The prewrite locks its keys in
//! memory, chooses a timestamp above `max_ts`, and keeps the in-memory locks until its batch is applied.
//!
//! A chosen timestamp is never ahead of the cluster's clock. So if another region falls back to two-phase commit, the
//! commit timestamp that the client then allocates is above every timestamp that the stores have chosen.
//!
//! A *blind write* is a one-phase transaction that has read nothing. A newer commit of its keys is not a write
//! conflict; the blind write commits above that commit instead.

use nokv_engine::Engine;
use nokv_engine::failpoint::{self, SERVE_FUTURE_READS};
use nokv_percolator::{InMemoryLockGuard, Key, KeyGuard, Prewrite, Timestamp};
use nokv_raftstore::{Leadership, Raftstore, RegionError};
use nokv_transport::RegionId;
use tokio::time::Instant;

use super::{CommitOrder, ReadTag};

/// The number of timestamps that are allocated at once for blind writes (one-phase commits that have read nothing).
/// Each blind write of a key needs its own timestamp, and one request to the oracle should serve all waiting writes.
const BLIND_WRITE_TIMESTAMPS: u32 = 512;

/// What a command needs from the oracle before it can run.
#[derive(Clone, Copy, Debug)]
pub(in crate::executor) enum OracleRequest {
    /// A timestamp that is allocated after this store became the leader, to bound the reads of earlier leaders.
    LeaderTs,
    /// As `LeaderTs`, and a confirmation that the cluster's clock has reached the given timestamp.
    Clock(Timestamp),
    /// As `LeaderTs`, and a batch of timestamps, to advance the oracle to the commit timestamp of a blind write.
    AboveRecords(Timestamp),
}

impl CommitOrder {
    /// Takes the in-memory locks of `command`, so that later reads at [`Timestamp::MAX`] wait for the prewrite. To
    /// order the commit after earlier reads of its keys at `Timestamp::MAX`, raises `max_ts` to a timestamp that was
    /// allocated after those reads. Returns `None` if the oracle fails to provide that timestamp.
    pub(in crate::executor) async fn announce(
        &self,
        region: RegionId,
        command: &Prewrite,
    ) -> Option<InMemoryLockGuard> {
        let announced = self.in_memory_locks.announce(command);
        let round = self.reads.of(region, command.keys().map(Key::as_encoded), ReadTag::default()).round;
        self.in_memory_locks.raise(self.oracle.timestamp_after(round).await?);
        Some(announced)
    }

    /// The oracle request, if any, that must complete before the store may choose the commit timestamp of `command`.
    pub(in crate::executor) fn missing_for_choice(
        &self,
        leadership: Leadership,
        command: &Prewrite,
    ) -> Option<OracleRequest> {
        let lowest = self.max_ts().max(command.start_ts).max(command.for_update_ts).max(command.min_commit_ts);
        // Do not trust the estimated clock while the oracle is unavailable: the next oracle may be behind the estimate.
        let is_known = self.leader_ts(leadership).is_some()
            && !self.oracle.is_unavailable()
            && (self.clock().has_reached(lowest) || failpoint::is_on(SERVE_FUTURE_READS));
        (!is_known).then_some(OracleRequest::Clock(lowest))
    }

    /// Raises `min_commit_ts` of a blind write above the newest commit or rollback record of its keys, to avoid a write
    /// conflict. Only the records that this store wrote matter, because those of earlier leaders are below `max_ts`.
    /// Changes nothing if the value is high enough already, or would exceed `max_commit_ts`.
    ///
    /// If the new value may be ahead of the oracle, changes nothing and returns the request to send first. Otherwise a
    /// read at [`Timestamp::MAX`] could see the commit, and a transaction that starts later could miss it.
    pub(in crate::executor) fn raise_above_records(
        &self,
        command: &mut Prewrite,
        max_commit_ts: Timestamp,
    ) -> Option<OracleRequest> {
        let above = command.keys().map(|key| self.newest_records.newest(key)).max().unwrap_or_default().next();
        if above <= command.min_commit_ts || !max_commit_ts.is_zero() && above > max_commit_ts {
            return None;
        }
        if above > self.max_ts().next() && !self.clock().has_passed(above, Instant::now()) {
            return Some(OracleRequest::AboveRecords(above));
        }
        command.min_commit_ts = above;
        None
    }

    /// Sends `request` to the oracle. Returns false if repeating the request would not help. `leadership` must have
    /// begun before this call, because the response is recorded as an upper bound on the reads of earlier leaders.
    pub(in crate::executor) async fn fetch<E: Engine>(
        &self,
        raftstore: &Raftstore<E>,
        leadership: Leadership,
        request: OracleRequest,
    ) -> bool {
        if self.leader_ts(leadership).is_none() || self.oracle.is_unavailable() {
            let Some(timestamp) = self.allocate().await else { return false };
            self.record_leader_ts(raftstore, leadership, timestamp);
        }
        match request {
            OracleRequest::LeaderTs => true,
            OracleRequest::Clock(ts) => {
                self.clock().has_reached(ts) || self.await_clock(ts).await.is_ok() && !self.oracle.is_unavailable()
            }
            OracleRequest::AboveRecords(above) => {
                let _only_request = self.oracle.blind_writes.lock().await;
                self.clock().has_passed(above, Instant::now())
                    || self.oracle.allocate(BLIND_WRITE_TIMESTAMPS).await.is_some()
            }
        }
    }

    /// Waits until the oracle is above the newest commit of the keys that `command` prewrote without a conflict check
    /// ([`KeyGuard::OtherKey`]). If the store chose that commit's timestamp (one-phase or async commit), the oracle
    /// could otherwise allocate the same timestamp for the commit of `command`.
    pub(super) async fn pass_unchecked_records(&self, command: &Prewrite) -> Result<(), RegionError> {
        let unchecked = command.mutations.iter().filter(|mutation| mutation.guard == KeyGuard::OtherKey);
        let newest = unchecked.map(|mutation| self.newest_records.newest(&mutation.key)).max();
        match newest.filter(|newest| *newest >= command.start_ts && self.clock().has_reached(*newest)) {
            Some(newest) => Box::pin(self.wait_until_passed(newest.next())).await,
            None => Ok(()),
        }
    }
}
