//! Writes that are proposed and not applied yet, by key. A small write leaves its effects here and releases its
//! latches, so that the next command on a hot key is decided at once and can share its log entry.
//!
//! ```text
//!   key "k":   applied ◄── A ◄── B ◄── C          D latches k, reads A, B and C over its view, and rests on C
//! ```
//!
//! Invariants:
//! 1. A key's queue grows only under its latch, in the order of the proposals, within one term and epoch.
//! 2. A write is appended only if none that it rests on has failed (`nokv_raftstore::Pipelined`), so an applied write
//!    proves that all before it in its queues are applied.
//! 3. A write leaves its queues after it is applied and before it is answered. A command reads the queues before it
//!    takes its view, so every earlier write is in one of them, or in both.
//! 4. A command without effects is answered only once the writes that it has read are applied.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_channel::oneshot;
use nokv_engine::failpoint::{self, FOLLOW_FAILED_WRITES};
use nokv_engine::{WriteBatch, WriteOp};
use nokv_percolator::Key;
use nokv_raftstore::{Leadership, Pipelined};
use parking_lot::Mutex;

use super::range_latches::Pass;

/// A write with more keys or bytes, or behind a longer queue, keeps its latches until it is applied. Each command
/// reads all pending writes of its keys, and these bound that work.
pub(super) const KEYS_MAX: usize = 16;
const BATCH_BYTES_MAX: usize = 32 << 10;
pub(super) const QUEUE_MAX: usize = 256;

/// The pending writes of one store.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    queues: Mutex<BTreeMap<Bytes, Queue>>,
}

/// The pending writes of one key, oldest first; never empty.
#[derive(Debug, Default)]
struct Queue {
    writes: VecDeque<Arc<PendingWrite>>,
    /// A write has failed, and those behind it are going to. Nothing joins until the queue has ended.
    is_broken: bool,
}

/// A write that is proposed.
#[derive(Debug)]
pub(super) struct PendingWrite {
    leadership: Leadership,
    /// Empty if it keeps its latches.
    pub(super) batch: WriteBatch,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    state: State,
    /// Dropped when it is applied or has failed.
    waiting: Vec<oneshot::Sender<()>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Proposed,
    InDoubt,
    Applied,
    Failed,
}

/// The pending writes of a command's keys at the moment when it had latched them.
#[derive(Debug, Default)]
pub(super) struct Predecessors {
    /// In the order of the keys (encoded), and of the proposals. Keys without pending writes are left out.
    pub(super) by_key: Vec<(Bytes, Vec<Arc<PendingWrite>>)>,
    is_broken: bool,
}

/// A write's place in the queues of its keys, until its outcome is known.
pub(super) struct Place {
    table: Arc<PendingWrites>,
    write: Arc<PendingWrite>,
    keys: Vec<Bytes>,
    rests_on: Vec<Arc<PendingWrite>>,
    keeps_latches: bool,
    is_applied: bool,
    pass: Option<Pass>,
}

impl PendingWrites {
    /// The pending writes of `keys` (encoded), whose latches are held.
    pub(super) fn of<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Predecessors {
        let mut found = Predecessors::default();
        for key in keys {
            if let Some((key, queue)) = self.queues.lock().get_key_value(key) {
                found.is_broken |= queue.is_broken;
                found.by_key.push((key.clone(), queue.writes.iter().cloned().collect()));
            }
        }
        found.by_key.sort_by(|(a, _), (b, _)| a.cmp(b));
        found.by_key.dedup_by(|(a, _), (b, _)| a == b);
        found
    }

    /// Gives a place to `batch`, which was decided on `predecessors` under the latches of `keys`.
    pub(super) fn enter<'k>(
        self: &Arc<Self>,
        keys: impl Iterator<Item = &'k Key>,
        batch: &WriteBatch,
        leadership: Leadership,
        predecessors: &Predecessors,
    ) -> Place {
        let mut keys: Vec<Bytes> = keys.take(KEYS_MAX + 1).map(|key| key.clone().into_encoded()).collect();
        let is_small = keys.len() <= KEYS_MAX
            && batch.encoded_bytes() <= BATCH_BYTES_MAX
            && predecessors.by_key.iter().all(|(_, writes)| writes.len() < QUEUE_MAX)
            && !batch.ops().flatten().any(|op| matches!(op, WriteOp::DeleteRange { .. }));
        if !is_small {
            // Nobody reads its effects here, but it has to take older writes out of their queues when it is applied.
            keys = predecessors.by_key.iter().map(|(key, _)| key.clone()).collect();
        }
        keys.sort_unstable();
        keys.dedup();
        let batch = if is_small { batch.clone() } else { WriteBatch::new() };
        let write = Arc::new(PendingWrite { leadership, batch, progress: Mutex::default() });
        let mut queues = self.queues.lock();
        for key in &keys {
            queues.entry(key.clone()).or_default().writes.push_back(write.clone());
        }
        let rests_on = predecessors.newest().cloned().collect();
        Place { table: self.clone(), write, keys, rests_on, keeps_latches: !is_small, is_applied: false, pass: None }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.queues.lock().is_empty()
    }
}

impl PendingWrite {
    /// Waits for its outcome. True if it is applied.
    async fn outcome(&self) -> bool {
        let (ends, ended) = oneshot::channel();
        {
            let mut progress = self.progress.lock();
            match progress.state {
                State::Applied => return true,
                State::Failed => return false,
                State::Proposed | State::InDoubt => progress.waiting.push(ends),
            }
        }
        let _ = ended.await;
        self.progress.lock().state == State::Applied
    }
}

impl Predecessors {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// True if a command may be decided on them and on a view under `leadership`.
    pub(super) fn continue_under(&self, leadership: Leadership) -> bool {
        !self.is_broken && self.newest().all(|write| write.leadership == leadership)
    }

    /// Waits for the outcome of each. True if all are applied.
    pub(super) async fn outcome(&self) -> bool {
        let mut all_applied = true;
        for (_, writes) in &self.by_key {
            for write in writes.iter().rev() {
                if write.outcome().await {
                    break;
                }
                all_applied = false;
            }
        }
        all_applied
    }

    fn newest(&self) -> impl Iterator<Item = &Arc<PendingWrite>> {
        self.by_key.iter().filter_map(|(_, writes)| writes.last())
    }
}

impl Place {
    /// Keeps range deletions waiting until the write has left its queues, where it would hide them.
    pub(super) fn holding(mut self, pass: Pass) -> Self {
        self.pass = Some(pass);
        self
    }

    /// True if later commands do not find the write's effects, and have to wait until it is applied.
    pub(super) fn keeps_latches(&self) -> bool {
        self.keeps_latches
    }

    fn leave(&self, queue: &mut Queue) {
        let Some(at) = queue.writes.iter().position(|write| Arc::ptr_eq(write, &self.write)) else { return };
        if self.is_applied {
            // Outcomes may be delivered out of order. An older write that stayed would hide this one's effects.
            queue.writes.drain(..=at);
        } else {
            queue.writes.remove(at);
            queue.is_broken = true;
        }
    }
}

impl Pipelined for Place {
    fn may_append(&self) -> bool {
        let holds = |write: &Arc<PendingWrite>| matches!(write.progress.lock().state, State::Proposed | State::Applied);
        self.rests_on.iter().all(holds) || failpoint::is_on(FOLLOW_FAILED_WRITES)
    }

    fn is_in_doubt(&self) {
        self.write.progress.lock().state = State::InDoubt;
    }

    fn applied(&mut self) {
        self.is_applied = true;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut queues = self.table.queues.lock();
        for key in std::mem::take(&mut self.keys) {
            let Entry::Occupied(mut queue) = queues.entry(key) else { continue };
            self.leave(queue.get_mut());
            if queue.get().writes.is_empty() {
                queue.remove();
            }
        }
        drop(queues);
        let state = if self.is_applied { State::Applied } else { State::Failed };
        let before = std::mem::replace(&mut *self.write.progress.lock(), Progress { state, waiting: Vec::new() });
        // Dropping the senders wakes who waits, outside of the mutex.
        drop(before);
    }
}
