//! The apply loop's thread: takes what waits, writes it as one batch without a sync (the log can replay it), and only
//! then notifies the waiters and the raft loop.

use std::sync::atomic::Ordering;

use crossbeam_channel::Receiver;
use nokv_engine::Engine;

use super::ApplyContext;
use super::dispatcher::{Shared, Work};
use crate::StoreError;
use crate::message::Mailbox;
use crate::notifier::Notifier;

/// Entries of about this size are put into one batch before it is written.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Applies until the raft loop is gone.
///
/// # Errors
/// If the disk fails or an entry cannot be read; no waiter is notified then.
pub(crate) fn run_apply_loop<E: Engine>(
    shared: &Shared,
    engine: &E,
    works: &Receiver<Work>,
    raft_loop: &Mailbox,
    notifier: &dyn Notifier,
) -> Result<(), StoreError> {
    while let Ok(first) = works.recv() {
        let mut context = ApplyContext::default();
        let (mut taken, mut bytes) = (0, 0);
        let mut next = Some(first);
        while let Some(work) = next {
            (taken, bytes) = (taken + 1, bytes + work.bytes());
            match work {
                Work::Task(task) => shared.applier.lock().apply(task, &mut context)?,
                Work::Decided(decided) => context.append(decided),
            }
            let goes_on = context.action.is_none() && context.batch.encoded_bytes() < BATCH_BYTES_MAX;
            next = goes_on.then(|| works.try_recv().ok()).flatten();
        }
        for report in context.execute(engine, notifier)? {
            if raft_loop.push(report).is_err() {
                return Ok(());
            }
        }
        shared.unfinished_bytes.fetch_sub(bytes, Ordering::Relaxed);
        // Only now may the raft loop apply by itself again: what it sees then includes all of this.
        shared.unfinished.fetch_sub(taken, Ordering::Release);
    }
    Ok(())
}
