//! Writes an apply batch, and runs the engine operations that do not fit in a batch: generating and applying snapshots,
//! and clearing data. An action runs after all earlier entries are written. If a crash interrupts an action that
//! changes a replica, the next start repeats the action from the region record.
//!
//! Actions that ingest or delete files may run in the background, in order, while other regions apply entries. Nothing
//! else touches their key ranges meanwhile: `admission.rs` reserves the ranges, and a peer holds its later entries back
//! until its snapshot is ingested.

use nokv_engine::failpoint::{self, COMPACT_LOG_BEFORE_SYNC, DIGEST_AFTER_BATCH};
use nokv_engine::{Engine, KeyRange, LogBatch, LogOp, RaftLog, WriteBatch};
use nokv_proto::metapb::Region;
use nokv_transport::RegionId;
use raft::eraftpb::HardState;

use super::{Applied, ApplyContext, Change};
use crate::message::StoreMessage;
use crate::notifier::Notifier;
use crate::records::{ApplyRecord, Arrival, Liveness, RegionRecord, delete_applied, encode_hard_state};
use crate::snapshot::RegionSnapshot;
use crate::{RegionExt, RegionSize, StoreError};

/// An engine operation that runs after the write batch.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Generate a snapshot of the region at its applied index.
    MakeSnapshot(RegionId),
    /// Ingest a received snapshot. The region record is already in the `Applying` state.
    TakeIn(Region, Arrival),
    /// Delete the import (the files of a received snapshot) with this name, which is no longer needed.
    Discard(String),
    /// Delete the data of a removed replica. The region record is already in the `Removing` state.
    Clear(RegionRecord),
}

impl ApplyContext {
    /// Writes the batch, notifies the waiters, runs the action, and returns the reports for the raft loop. The write is
    /// synced only if it allows the log to be compacted. Otherwise the entries can be replayed from the Raft log.
    ///
    /// # Errors
    /// If the disk fails or stored data is corrupt. If the batch cannot be written, no waiter is notified.
    pub fn execute<E: Engine>(mut self, engine: &E, notifier: &dyn Notifier) -> Result<Vec<StoreMessage>, StoreError> {
        if !self.batch.is_empty() {
            self.write(engine)?;
        }
        self.written(engine, notifier)
    }

    /// The first step of [`ApplyContext::execute`]: writes the batch. The batch is split after each consistency check
    /// entry, because the check needs a view of the data exactly as of that entry.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write<E: Engine>(&mut self, engine: &E) -> Result<(), StoreError> {
        let sync = std::mem::take(&mut self.outcomes.hooks.needs_sync) && !failpoint::is_on(COMPACT_LOG_BEFORE_SYNC);
        if self.outcomes.hooks.digests.is_empty() {
            return Ok(engine.write(&self.batch, sync)?);
        }
        let (batch, mut start) = (self.batch.as_slice(), 0);
        let mut write_up_to = |end: usize, sync: bool| {
            let mut part = WriteBatch::new();
            part.append_encoded(batch.get(std::mem::replace(&mut start, end)..end).unwrap_or_default())?;
            if part.is_empty() && !sync { Ok(()) } else { engine.write(&part, sync) }
        };
        for digest in self.outcomes.hooks.digests.drain(..) {
            write_up_to(if failpoint::is_on(DIGEST_AFTER_BATCH) { batch.len() } else { digest.batch_bytes }, false)?;
            digest.queue(engine.view());
        }
        Ok(write_up_to(batch.len(), sync)?)
    }

    /// Like [`ApplyContext::execute`], but never blocks. Returns the unchanged context as `Ok(Err(_))` if the write
    /// would stall in the engine or needs a sync, or if the context has an action or a consistency check.
    ///
    /// # Errors
    /// As [`ApplyContext::execute`].
    pub fn try_execute<E: Engine>(
        self,
        engine: &E,
        notifier: &dyn Notifier,
    ) -> Result<Result<Vec<StoreMessage>, ApplyContext>, StoreError> {
        let hooks = &self.outcomes.hooks;
        if self.action.is_some() || hooks.needs_sync || !hooks.digests.is_empty() || !engine.try_write(&self.batch)? {
            return Ok(Err(self));
        }
        self.written(engine, notifier).map(Ok)
    }

    /// Removes the action if it may run in the background. The caller must run it after [`ApplyContext::execute`], and
    /// after the actions that this function has returned earlier.
    #[doc(hidden)]
    pub fn take_background_action(&mut self) -> Option<Action> {
        // A snapshot must show the region exactly as of its applied index.
        self.action.take_if(|action| !matches!(action, Action::MakeSnapshot(_)))
    }

    /// The steps after the batch is written: notifies the observers and the waiters, runs the action, and returns the
    /// reports for the raft loop.
    fn written<E: Engine>(mut self, engine: &E, notifier: &dyn Notifier) -> Result<Vec<StoreMessage>, StoreError> {
        self.publish();
        if !self.outcomes.is_empty() {
            notifier.notify(self.outcomes);
        }
        let mut reports = self.reports;
        if !self.applied.is_empty() {
            reports.push(StoreMessage::Applied(self.applied));
        }
        if let Some(action) = self.action {
            reports.extend(action.execute(engine)?);
        }
        Ok(reports)
    }
}

impl Action {
    /// Runs the action, and returns its report for the raft loop.
    ///
    /// # Errors
    /// If the disk fails or stored data is corrupt.
    #[doc(hidden)]
    pub fn execute<E: Engine>(self, engine: &E) -> Result<Option<StoreMessage>, StoreError> {
        Ok(match self {
            Action::MakeSnapshot(region) => {
                Some(StoreMessage::SnapshotMade { region, snapshot: Some(RegionSnapshot::make(engine, region)?) })
            }
            Action::TakeIn(region, arrival) => {
                take_in(engine, &region, &arrival)?;
                let (index, term) = (arrival.apply.applied_index, arrival.apply.applied_term);
                let region_id = region.region_id();
                let applied = Applied {
                    region_id,
                    index,
                    term,
                    bytes: 0,
                    written_index: index,
                    changes: vec![Change::Snapshot],
                    written: RegionSize::default(),
                };
                Some(StoreMessage::Applied(vec![applied]))
            }
            Action::Discard(import) => {
                engine.discard_import(&import)?;
                None
            }
            Action::Clear(record) => {
                clear(engine, &record)?;
                Some(StoreMessage::Cleared(record.region.region_id()))
            }
        })
    }
}

/// Ingests a snapshot's files and sets the region record to `Normal`. The record is synced before the files are
/// deleted, because a restart that still found `Applying` would need the files.
fn take_in<E: Engine>(engine: &E, region: &Region, arrival: &Arrival) -> Result<(), StoreError> {
    let clear: Vec<_> = arrival.clear.iter().map(|(start, end)| KeyRange::new(start, end)).collect();
    engine.ingest(&arrival.import, &clear)?;
    let mut batch = WriteBatch::new();
    RegionRecord { liveness: Liveness::Normal, region: region.clone() }.put(&mut batch);
    arrival.apply.put(region.region_id(), &mut batch);
    engine.write(&batch, true)?;
    Ok(engine.discard_import(&arrival.import)?)
}

/// Clears a removed replica's data and leaves its tombstone.
fn clear<E: Engine>(engine: &E, record: &RegionRecord) -> Result<(), StoreError> {
    engine.clear_range(record.region.range())?;
    let mut batch = WriteBatch::new();
    RegionRecord { liveness: Liveness::Tombstone, region: record.region.clone() }.put(&mut batch);
    Ok(engine.write(&batch, false)?)
}

/// Finishes the snapshot or removal that the region record shows as interrupted by the last shutdown. Returns the
/// updated record.
///
/// # Errors
/// If the disk fails.
pub(crate) fn resume<E: Engine>(
    engine: &E,
    log: &dyn RaftLog,
    record: RegionRecord,
) -> Result<RegionRecord, StoreError> {
    let region = record.region.clone();
    match &record.liveness {
        Liveness::Normal | Liveness::Merging(_) | Liveness::Tombstone => Ok(record),
        Liveness::Merged(_) => {
            // The data now belongs to the merge target, so only the rest of the log is removed.
            if log.bounds(region.id)?.is_some() || log.state(region.id)?.is_some() {
                log.write(&LogBatch { ops: vec![remove_log(log, &region)?], ..LogBatch::default() }, false)?;
            }
            Ok(record)
        }
        Liveness::Applying(arrival) => {
            begin_log_anew(log, &region, arrival.apply)?;
            take_in(engine, &region, arrival)?;
            Ok(RegionRecord { liveness: Liveness::Normal, region })
        }
        Liveness::Removing => {
            let mut batch = WriteBatch::new();
            delete_applied(region.region_id(), &mut batch);
            engine.write(&batch, false)?;
            log.write(&LogBatch { ops: vec![remove_log(log, &region)?], ..LogBatch::default() }, false)?;
            clear(engine, &record)?;
            Ok(RegionRecord { liveness: Liveness::Tombstone, region })
        }
    }
}

fn remove_log(log: &dyn RaftLog, region: &Region) -> Result<LogOp, StoreError> {
    let (first, last) = log.bounds(region.id)?.unwrap_or_default();
    Ok(LogOp::Remove { group: region.id, first, last })
}

/// Removes the log that precedes a snapshot, if a crash has left it behind. That can happen with a separate log engine,
/// which is written after the region record that announces the snapshot. The stored hard state is kept: the peer sent
/// no vote or acknowledgement between the two writes.
fn begin_log_anew(log: &dyn RaftLog, region: &Region, apply: ApplyRecord) -> Result<(), StoreError> {
    let is_old = match log.bounds(region.id)? {
        Some((first, _)) => first <= apply.applied_index,
        None => log.state(region.id)?.is_none(),
    };
    if !is_old {
        return Ok(());
    }
    let first_state = HardState { term: apply.applied_term, commit: apply.applied_index, ..HardState::default() };
    let state = log.state(region.id)?.unwrap_or_else(|| encode_hard_state(&first_state));
    let ops = vec![remove_log(log, region)?, LogOp::State { group: region.id, state }];
    Ok(log.write(&LogBatch { ops, ..LogBatch::default() }, true)?)
}
