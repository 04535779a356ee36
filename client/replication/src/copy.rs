//! Makes ranges of the standby equal to the primary's at one timestamp: the initial copy, and the repair after a range
//! deletion, a restore or a loss of changes. Readers see nothing of it until the resolved timestamp reaches the copy's.

use std::time::Duration;

use bytes::Bytes;
use nokv_client::Timestamp;
use nokv_client::jobs::Walk;
use nokv_percolator::Key;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::standby_step_request::{State, Step};
use nokv_proto::nokvpb::{ReplicationRecord, StandbyStepRequest};
use tokio::time::Instant;

use crate::error::{Error, Result};
use crate::ranges::Range;
use crate::run::{Event, Session};
use crate::site::Side;

/// How often the progress is stored.
const CHECKPOINT: Duration = Duration::from_secs(2);

/// The size of a page that was copied.
struct Page {
    keys: u64,
    bytes: u64,
}

impl Side<'_> {
    /// Stores that this standby has all changes up to `copy_ts` except in `ranges`. The new epoch fences changes and
    /// pages that are still on their way, which could bring deleted keys back.
    pub(crate) async fn begin_copy(&mut self, primary: &Side<'_>, copy_ts: u64, ranges: Vec<Range>) -> Result<()> {
        let receipt = primary.receipt().await?;
        let edit = |record: &mut ReplicationRecord| {
            if record.source_history == primary.lineage.current() {
                record.source_receipt = receipt;
            }
            record.repair_ranges.clear();
            (record.copy_ts, record.copy_ranges) = (copy_ts, ranges.clone());
            (record.copied_keys, record.copied_bytes) = (0, 0);
            record.set_phase(if record.readable_from_ts == 0 { Phase::Copying } else { Phase::Syncing });
            record.epoch += 1;
        };
        self.change(edit).await
    }

    /// The same for all keys, as they are now.
    pub(crate) async fn begin_full_copy(&mut self, primary: &Side<'_>) -> Result<()> {
        self.begin_copy(primary, primary.hold_for_copy().await?, vec![Range::default()]).await
    }

    /// Makes this primary hold garbage collection for a copy of all keys, and returns the timestamp of the copy.
    pub(crate) async fn hold_for_copy(&self) -> Result<u64> {
        let copy_ts = self.site.timestamp().await?.0;
        self.clone().change(|record| record.copy_ts = record.copy_ts.max(copy_ts)).await.map(|()| copy_ts)
    }
}

impl Session<'_> {
    /// Copies the ranges that the standby's record lists, several of the primary's regions at once.
    pub(crate) async fn copy(&self) -> Result<()> {
        let mut standby = self.standby.clone();
        let ReplicationRecord { copy_ts, copy_ranges, copied_keys: mut keys, copied_bytes: mut bytes, .. } =
            standby.record.clone();
        // A running session has passed the timestamp before it was stored. The trims would remove resolved changes.
        if standby.is_complete() && copy_ts < standby.record.resolved_ts {
            return standby.begin_full_copy(&self.primary).await.and(Err(Error::Superseded));
        }
        // A recovery may have left regions without the mark.
        standby.mark(State::Standby, 0).await?;
        self.copy_metadata().await?;
        let walk = Walk::new(copy_ranges, standby.site.options.in_flight, |part, first| self.copy_page(part, first));
        let (mut walk, mut stored) = (walk.divided_by(|key| self.primary.site.behind_region(key)), Instant::now());
        while let Some(page) = walk.next().await? {
            (keys, bytes) = (keys + page.keys, bytes + page.bytes);
            let left = walk.left();
            if stored.elapsed() >= CHECKPOINT && !left.is_empty() {
                let receipt = self.primary.receipt().await?;
                standby.change(|record| set_progress(record, &left, keys, bytes, receipt)).await?;
                (self.report)(Event::Copying { at: Timestamp(copy_ts), keys, bytes });
                stored = Instant::now();
            }
        }
        // The new epoch fences another replicator's trims, which would remove the changes that follow.
        let (is_complete, receipt) = (standby.is_complete(), self.primary.receipt().await?);
        let finish = |record: &mut ReplicationRecord| {
            set_progress(record, &[], keys, bytes, receipt);
            // Waiting for the feed, as the initial copy does, would never end while ranges keep being deleted.
            if is_complete {
                (record.resolved_ts, record.readable_from_ts) = (copy_ts, copy_ts);
            }
        };
        standby.enter(Role::Standby, if is_complete { Phase::Streaming } else { Phase::Copying }, finish).await?;
        if is_complete {
            self.primary.clone().advance(copy_ts, 0).await?;
        }
        (self.report)(Event::Copying { at: Timestamp(copy_ts), keys, bytes });
        Ok(())
    }

    async fn copy_page(&self, part: Range, is_first: bool) -> Result<(Page, Option<Bytes>)> {
        let (primary, standby, copy_ts) = (&self.primary, &self.standby, self.standby.record.copy_ts);
        if is_first {
            if !standby.is_complete() && !part.end_key.is_empty() {
                // If this fails, the standby splits its regions as they grow.
                let _ = standby.site.control.split(vec![Key::encode(&part.end_key).into_encoded()]).await;
            }
            // A range deletion may have destroyed later changes that were applied. The feed repeats the others.
            standby.step(standby.request(Step::Trim, part.clone(), copy_ts)).await?;
        }
        let export = primary.request(Step::Export, part.clone(), copy_ts);
        let page = loop {
            let page = primary.step_once(&export).await?;
            if page.locks.is_empty() {
                break page;
            }
            primary.site.client().finish_locks(page.locks).await.map_err(|error| primary.site.error(error))?;
        };
        let (changes, resume_key) = (page.changes, page.resume_key);
        let keys = changes.len() as u64;
        let bytes = changes.iter().map(|change| (change.key.len() + change.value.len()) as u64).sum();
        let range = Range { end_key: resume_key.clone().unwrap_or_else(|| part.end_key.clone()), ..part.clone() };
        let after_ts = if standby.is_complete() { standby.record.resolved_ts } else { 0 };
        standby.step(StandbyStepRequest { changes, after_ts, ..standby.request(Step::Sync, range, copy_ts) }).await?;
        Ok((Page { keys, bytes }, resume_key))
    }
}

fn set_progress(record: &mut ReplicationRecord, left: &[Range], keys: u64, bytes: u64, receipt: u64) {
    record.source_receipt = receipt;
    (record.copy_ranges, record.copied_keys, record.copied_bytes) = (left.to_vec(), keys, bytes);
}
