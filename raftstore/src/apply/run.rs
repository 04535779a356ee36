//! The two threads behind a raft loop. The apply loop writes the effects of the queued tasks as one batch, and only
//! then notifies the waiters and the raft loop. Most writes are not synced, because the entries can be replayed from
//! the Raft log. The snapshot loop ingests snapshots and clears removed replicas, which can take seconds.

use std::sync::atomic::Ordering;

use crossbeam_channel::{Receiver, Sender};
use nokv_engine::Engine;

use super::dispatcher::{Shared, Work};
use super::{Action, ApplyContext};
use crate::StoreError;
use crate::message::Mailbox;
use crate::notifier::Notifier;

/// A batch is written when it reaches this size, even if more tasks are queued.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Applies tasks until the raft loop exits.
///
/// # Errors
/// If the disk fails or an entry cannot be decoded. No waiter of that batch is notified.
pub(crate) fn run_apply_loop<E: Engine>(
    shared: &Shared,
    engine: &E,
    works: &Receiver<Work>,
    (raft_loop, snapshot_loop): (&Mailbox, &Sender<Action>),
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
        let action = context.take_background_action();
        for report in context.execute(engine, notifier)? {
            if raft_loop.push(report).is_err() {
                return Ok(());
            }
        }
        if action.is_some_and(|action| snapshot_loop.send(action).is_err()) {
            return Ok(());
        }
        shared.unfinished_bytes.fetch_sub(bytes, Ordering::Relaxed);
        // Decrement `unfinished` last. Once the count is zero, the raft loop may apply entries on its own thread again,
        // and those entries must follow the write and the reports above.
        shared.unfinished.fetch_sub(taken, Ordering::Release);
    }
    Ok(())
}

/// Runs background actions until the apply loop exits.
///
/// # Errors
/// If the disk fails or a snapshot's files are corrupt.
pub(crate) fn run_snapshot_loop<E: Engine>(
    engine: &E,
    actions: &Receiver<Action>,
    raft_loop: &Mailbox,
) -> Result<(), StoreError> {
    for action in actions {
        if action.execute(engine)?.is_some_and(|report| raft_loop.push(report).is_err()) {
            break;
        }
    }
    Ok(())
}
