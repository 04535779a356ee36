//! Follows the primary's change feed. Three loops run side by side, so that none waits for another's round trip: one
//! applies changes, one raises the standby's resolved timestamp, and one confirms that to the primary.
//!
//! Changes are applied as they arrive, many batches at once; the feed is not read while all of them are on their way.

use std::future::ready;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::try_join;
use futures_util::stream::FuturesOrdered;
use nokv_client::jobs::{Backoff, Owner};
use nokv_client::{Change, ChangeEvent, ScanRange, Timestamp};
use nokv_percolator::failpoint;
use nokv_proto::nokvpb::replication_record::Phase;
use nokv_proto::nokvpb::{ReplicationRecord, StandbyChange};
use tokio::sync::watch::{self, Receiver, Sender};
use tokio::time::timeout;

use crate::error::{Error, Result};
use crate::failpoints::{IGNORE_RANGE_EVENTS, RESOLVE_BEFORE_APPLY};
use crate::metadata::Follower;
use crate::ranges::{self, Range};
use crate::run::{Event, Session};

/// Each cluster is called at least this often, which shows if its record has changed.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Memory of a change besides its key and value.
const CHANGE_BYTES: usize = 100;

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// Every change up to it is applied.
    resolved: u64,
    /// The highest commit timestamp that the feed has delivered.
    highest: u64,
    /// The primary's receipt for the changes up to `resolved`.
    receipt: u64,
    /// The last change of users or keyspaces when that was issued.
    changed_ts: u64,
}

/// Changes, and the resolved timestamp that holds once they and all earlier ones are applied; 0 if none came.
#[derive(Default)]
struct Batch {
    changes: Vec<StandbyChange>,
    bytes: usize,
    resolved: u64,
}

/// Ranges that were deleted or restored, and the timestamp of the last such operation.
#[derive(Default)]
struct Outdated {
    ranges: Vec<Range>,
    since: u64,
    /// The first resolved timestamp that is not below it.
    copy_ts: Option<u64>,
}

impl Batch {
    fn push(&mut self, change: Change) {
        let (delete, value) = (change.value.is_none(), change.value.unwrap_or_default());
        self.bytes += change.key.len() + value.len() + CHANGE_BYTES;
        let (start_ts, commit_ts) = (change.start_ts.0, change.commit_ts.0);
        self.changes.push(StandbyChange { key: change.key, value, delete, start_ts, commit_ts });
    }

    fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.resolved == 0
    }
}

impl Session<'_> {
    /// Runs until a range has to be copied again, and stores that.
    pub(crate) async fn follow(&self, durable: &Sender<u64>) -> Result<()> {
        let (applied, to_raise) = watch::channel(Progress::default());
        let (copy_ts, ranges) = tokio::select! {
            biased;
            error = self.raise(to_raise, durable) => return Err(error),
            outdated = self.apply_changes(&applied) => outdated?,
        };
        (self.report)(Event::RangeChanged);
        self.standby.clone().begin_copy(&self.primary, copy_ts, ranges).await
    }

    /// Returns a timestamp up to which all changes are applied, and the ranges that they do not describe.
    async fn apply_changes(&self, applied: &Sender<Progress>) -> Result<(u64, Vec<Range>)> {
        let (primary, options) = (self.primary.site, self.standby.site.options);
        let mut feed =
            primary.client().changes(ScanRange::all(), Timestamp(self.standby.position())).failing_with_history();
        let (mut batch, mut running, mut outdated) = (Batch::default(), FuturesOrdered::new(), Outdated::default());
        if !self.standby.record.repair_ranges.is_empty() {
            (outdated.ranges, outdated.since) =
                (self.standby.record.repair_ranges.clone(), self.standby.position() + 1);
        }
        let mut highest = 0;
        loop {
            if let (Some(copy_ts), true) = (outdated.copy_ts, batch.is_empty() && running.is_empty()) {
                return Ok((copy_ts, outdated.ranges));
            }
            let event = tokio::select! {
                biased;
                Some(progress) = running.next(), if !running.is_empty() => {
                    publish(applied, Progress { highest, ..progress? });
                    continue;
                }
                event = feed.next(), if batch.bytes < options.batch_bytes && outdated.copy_ts.is_none() => event,
                () = ready(()), if !batch.is_empty() && running.len() < options.in_flight => {
                    running.push_back(self.deliver(std::mem::take(&mut batch)));
                    continue;
                }
            };
            match event {
                Ok(ChangeEvent::Change(change)) => {
                    highest = change.commit_ts.0.max(highest);
                    batch.push(change);
                }
                Ok(ChangeEvent::Resolved(Timestamp(resolved)))
                    if failpoint::is_on(RESOLVE_BEFORE_APPLY) && outdated.ranges.is_empty() =>
                {
                    publish(applied, Progress { resolved, highest, ..Progress::default() });
                }
                Ok(ChangeEvent::Resolved(resolved)) if outdated.ranges.is_empty() => batch.resolved = resolved.0,
                Ok(ChangeEvent::Resolved(resolved)) => {
                    outdated.copy_ts = Some(resolved.0).filter(|&ts| ts >= outdated.since)
                }
                Ok(ChangeEvent::RangeDeleted { range, timestamp } | ChangeEvent::Invalidated { range, timestamp }) => {
                    if !failpoint::is_on(IGNORE_RANGE_EVENTS) {
                        ranges::add(&mut outdated.ranges, Range { start_key: range.start, end_key: range.end });
                        outdated.since = outdated.since.max(timestamp.0);
                    }
                }
                Ok(_) => {
                    return Err(primary.error(nokv_client::Error::Protocol("change feed: unknown event".to_owned())));
                }
                // The other regions keep their streams.
                Err(error) if error.is_retryable() => (self.report)(Event::Retrying(primary.error(error))),
                Err(error) => return Err(primary.error(error)),
            }
        }
    }

    /// Applies a batch, and meanwhile gets the receipt for its resolved timestamp.
    async fn deliver(&self, batch: Batch) -> Result<Progress> {
        let resolves = batch.resolved != 0;
        let receipt = async { if resolves { self.primary.receipt_and_last_change().await } else { Ok((0, 0)) } };
        let (resolved, (receipt, changed_ts)) = try_join(self.apply_batch(batch), receipt).await?;
        Ok(Progress { resolved, receipt, changed_ts, highest: 0 })
    }

    /// Returns the batch's resolved timestamp. It outlasts an outage, since a new subscription reads all records again.
    async fn apply_batch(&self, mut batch: Batch) -> Result<u64> {
        batch.changes.sort_by(|a, b| a.key.cmp(&b.key));
        let mut backoff = Backoff::default();
        loop {
            match self.standby.apply(&batch.changes).await {
                Err(error @ Error::Cluster { .. }) if error.is_retryable() => (self.report)(Event::Retrying(error)),
                outcome => return outcome.map(|()| batch.resolved),
            }
            backoff.wait().await;
        }
    }

    /// Stores what is applied as the standby's resolved timestamp, until that fails.
    async fn raise(&self, mut applied: Receiver<Progress>, durable: &Sender<u64>) -> Error {
        let (mut standby, mut metadata, mut is_reported) = (self.standby.clone(), Follower::default(), false);
        loop {
            let _ = timeout(HEARTBEAT, applied.changed()).await;
            let Progress { resolved, highest, receipt, changed_ts } = *applied.borrow_and_update();
            if let Err(error) = metadata.reach(self, resolved, changed_ts).await {
                return error;
            }
            standby.record.source_receipt = receipt;
            let stored = if standby.phase() == Phase::Streaming {
                standby.advance(resolved, highest).await
            } else if resolved != 0 && resolved >= standby.record.allocated_ts {
                // The feed has shown that no range was deleted during the copy.
                let edit = |record: &mut ReplicationRecord| {
                    record.set_phase(Phase::Streaming);
                    (record.readable_from_ts, record.source_receipt) = (record.copy_ts, receipt);
                    record.resolved_ts = record.resolved_ts.max(resolved);
                    record.highest_ts = record.highest_ts.max(highest);
                };
                standby.change(edit).await
            } else {
                standby.advance(0, highest).await
            };
            if let Err(error) = stored {
                return error;
            }
            if standby.phase() == Phase::Streaming {
                let stored = standby.record.resolved_ts;
                if durable.send_if_modified(|known| std::mem::replace(known, stored) != stored) && resolved != 0 {
                    self.jobs.iter().for_each(Owner::clear_error);
                }
                if resolved != 0 && !std::mem::replace(&mut is_reported, true) {
                    let (primary, standby) = (self.primary.to_string(), standby.to_string());
                    (self.report)(Event::Streaming { primary, standby, resolved: Timestamp(stored) });
                }
            }
        }
    }

    /// Tells the primary what is durable on the standby, until that fails.
    pub(crate) async fn confirm(&self, mut durable: Receiver<u64>) -> Error {
        let mut primary = self.primary.clone();
        loop {
            let _ = timeout(HEARTBEAT, durable.changed()).await;
            let resolved = *durable.borrow_and_update();
            if let Err(error) = primary.advance(resolved, 0).await {
                return error;
            }
        }
    }
}

/// Only a new resolved timestamp is worth a call; the highest one goes with the next.
fn publish(applied: &Sender<Progress>, progress: Progress) {
    applied.send_if_modified(|known| {
        let has_risen = progress.resolved > known.resolved;
        *known = if has_risen { progress } else { Progress { highest: progress.highest, ..*known } };
        has_risen
    });
}
