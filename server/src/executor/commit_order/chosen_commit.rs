//! Commit timestamps that the store chooses, in one-phase commit and async commit. The prewrite locks its keys in
//! memory, chooses a timestamp above `max_ts`, and keeps the in-memory locks until its batch is applied.
//!
//! A chosen timestamp is never ahead of the cluster's clock. So if another region falls back to two-phase commit, the
//! timestamp that the client then allocates is above every chosen timestamp.
//!
//! A *blind write* has read nothing. In one-phase commit it commits above the newest record instead of conflicting.

use nokv_engine::Engine;
use nokv_engine::failpoint::{self, SERVE_FUTURE_READS};
use nokv_percolator::{InMemoryLockGuard, Key, KeyGuard, Prewrite, Timestamp};
use nokv_raftstore::{Leadership, Raftstore, RegionError};
use nokv_transport::RegionId;
use tokio::time::Instant;

use super::{CommitOrder, ReadTag};

/// The number of timestamps that are allocated together, so that each blind write in the queue of a key can take one.
const BLIND_WRITE_TIMESTAMPS: u32 = 512;

/// What a command needs from the oracle before it can be decided.
#[derive(Clone, Copy, Debug)]
pub(in crate::executor) enum OracleRequest {
    /// The timestamp of the leadership.
    LeaderTs,
    /// The timestamp of the leadership, and a confirmation that the clock has reached this timestamp.
    Clock(Timestamp),
    /// Also timestamps above this one, which follows the newest records of the command's keys.
    AboveRecords(Timestamp),
}

impl CommitOrder {
    /// Takes the in-memory locks of `command` when it arrives, so that later reads of the newest version wait. Earlier
    /// reads of the newest version raise `max_ts` now. Returns `None` if that needs the oracle, and the oracle fails.
    pub(in crate::executor) async fn announce(
        &self,
        region: RegionId,
        command: &Prewrite,
    ) -> Option<InMemoryLockGuard> {
        let announced = self.in_memory_locks.announce(command);
        let turn = self.reads.of(region, command.keys().map(Key::as_encoded), ReadTag::default()).turn;
        self.in_memory_locks.raise(self.oracle.timestamp_after(turn).await?);
        Some(announced)
    }

    /// The oracle request, if any, that must complete before the store may choose the commit timestamp of `command`.
    pub(in crate::executor) fn missing_for_choice(
        &self,
        leadership: Leadership,
        command: &Prewrite,
    ) -> Option<OracleRequest> {
        let lowest = self.max_ts().max(command.start_ts).max(command.for_update_ts).max(command.min_commit_ts);
        // The clock of an oracle that does not respond is only an estimate, and the next oracle may be behind it.
        let is_known = self.leader_ts(leadership).is_some()
            && !self.oracle.is_unavailable()
            && (self.clock().has_reached(lowest) || failpoint::is_on(SERVE_FUTURE_READS));
        (!is_known).then_some(OracleRequest::Clock(lowest))
    }

    /// Raises `min_commit_ts` of a blind write above the records that this store has written to its keys. Records of
    /// earlier leaders are below `max_ts`. The oracle must have passed the new value, because a reader of the newest
    /// version sees the commit before its client does. Until then, the conflict check sees the newest record.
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

    /// Sends `request` for a leadership that has begun. Returns false if repeating the request would not help.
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

    /// Waits until the oracle has passed the records of the keys that `command` has prewritten without a conflict
    /// check. A store may have chosen exactly the timestamp that the client would allocate next.
    pub(super) async fn pass_unchecked_records(&self, command: &Prewrite) -> Result<(), RegionError> {
        let unchecked = command.mutations.iter().filter(|mutation| mutation.guard == KeyGuard::OtherKey);
        let newest = unchecked.map(|mutation| self.newest_records.newest(&mutation.key)).max();
        match newest.filter(|newest| *newest >= command.start_ts && self.clock().has_reached(*newest)) {
            Some(newest) => Box::pin(self.wait_until_passed(newest.next())).await,
            None => Ok(()),
        }
    }
}
