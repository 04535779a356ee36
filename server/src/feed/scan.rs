//! The start of a stream: the locks of its range, and the commit records above its start, from one view.
//! Records are read backwards, which is the order of commits within each key. Ranges whose summaries show no such
//! record are skipped.

use nokv_engine::{Cf, Cursor as _, KeyRange, ReadView, Wanted, summarize};
use nokv_percolator::Key;
use nokv_proto::nokvpb::feed_event::Kind;
use nokv_raftstore::marks::{Span, Stage};
use tonic::Status;

use super::End;
use super::lock_table::{LockMemory, LockTable};
use super::outbox::Outbox;

/// Records that are read before other tasks of the thread get a turn.
const STEP_RECORDS: usize = 1_024;

pub(super) async fn load_locks(
    view: &impl ReadView,
    range: KeyRange<'_>,
    memory: &LockMemory,
) -> Result<LockTable, End> {
    let (mut locks, mut records) = (LockTable::new(memory.clone()), 0);
    let mut cursor = view.cursor(Cf::Lock, range)?;
    cursor.seek_to_first()?;
    while let Some((key, record)) = cursor.item() {
        locks.put(key, record)?;
        cursor.next()?;
        records += 1;
        if records % STEP_RECORDS == 0 {
            tokio::task::yield_now().await;
        }
    }
    Ok(locks)
}

/// Sends what has happened in `span` since the resolved timestamp. If it is invalidated, a missing value belongs to a
/// commit that raced with a range deletion, and is skipped.
pub(super) async fn send_changes(view: &impl ReadView, span: &Span, outbox: &mut Outbox) -> Result<(), End> {
    let (is_invalidated, is_hidden) = (span.history > outbox.resolved().0, span.stage == Stage::Hidden);
    if is_invalidated {
        // A hidden range is empty, and cannot be read again.
        outbox.add_range(if is_hidden { Kind::RangeDeleted } else { Kind::Invalidated }, span.range(), span.history);
    }
    if is_hidden {
        return Ok(());
    }
    let mut next = Some(span.range().start.to_vec());
    while let Some(start) = next {
        (_, next) = summarize(view, KeyRange::new(&start, span.range().end), STEP_RECORDS as u64)?;
        if next.is_some() {
            outbox.next_step().await?;
        }
    }
    let runs: Vec<_> = Wanted::After(outbox.resolved().0).runs(view, span.range()).collect();
    let mut records = 0;
    for run in runs.into_iter().rev() {
        let mut cursor = view.cursor(Cf::Write, run.range())?;
        cursor.seek_to_last()?;
        while let Some((key, record)) = cursor.item() {
            let is_restored = span.stage == Stage::Restored && Key::split_ts(key)?.1.0 <= span.history;
            if !is_restored && outbox.add_record(view, key, record)?.is_err() && !is_invalidated {
                return Err(Status::data_loss("a commit record has no value; run `nokv region check`").into());
            }
            cursor.prev()?;
            records += 1;
            if outbox.is_full() || records % STEP_RECORDS == 0 {
                outbox.next_step().await?;
            }
        }
    }
    Ok(())
}
