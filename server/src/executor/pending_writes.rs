//! Writes that are proposed but not applied yet, by key. A small write stores its batch here and releases its latches,
//! so that the next command on a hot key can run immediately and share the write's Raft log entry.
//!
//! ```text
//!   key "k":   applied ◄── A ◄── B ◄── C          D latches k, reads A, B and C over its view, and depends on C
//! ```
//!
//! Invariants:
//! 1. A key's queue grows only under the key's latch, in proposal order, and within one term and epoch.
//! 2. A write is appended to the Raft log only if no write that it depends on has failed (`nokv_raftstore::Pipelined`).
//!    So if a write is applied, all earlier writes in its queues are applied too.
//! 3. A write leaves its queues after it is applied and before its response is sent. A command reads the queues before
//!    it takes its view, so every earlier write is in the queues, in the view, or in both.
//! 4. A command that writes nothing responds only after the pending writes that it has read are applied.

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

/// A write that exceeds `KEYS_MAX`, `BATCH_BYTES_MAX` or `QUEUE_MAX` keeps its latches until it is applied. Each
/// command reads all pending writes of its keys, and these limits bound that work.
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
    /// True if a write has failed, so the writes after it will fail too. No write is added until the queue is empty.
    is_broken: bool,
}

/// A proposed write.
#[derive(Debug)]
pub(super) struct PendingWrite {
    leadership: Leadership,
    /// Empty for a large write, which keeps its latches until it is applied, so that no command reads its batch.
    pub(super) batch: WriteBatch,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    state: State,
    /// These senders are dropped when the write is applied or has failed.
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

/// The pending writes of a command's keys at the time when the command acquired its latches.
#[derive(Debug, Default)]
pub(super) struct Predecessors {
    /// Sorted by encoded key, and then by proposal order. Keys without pending writes are omitted.
    pub(super) by_key: Vec<(Bytes, Vec<Arc<PendingWrite>>)>,
    is_broken: bool,
}

/// A write's entry in the queues of its keys. The entry exists until the write's outcome is known.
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

    /// Enqueues `batch`, which was computed on top of `predecessors`. The latches of `keys` must be held.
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
            // A large write keeps its latches, so no command reads it from a queue. It still joins the existing queues:
            // when it is applied, it must remove their older writes, which would otherwise hide its effects.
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
    /// Waits for the write's outcome. Returns true if the write is applied.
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

    /// True if a command may read these writes on top of a read view taken under `leadership`: no write in their queues
    /// has failed, and all were proposed under the same term and key range as the view.
    pub(super) fn continue_under(&self, leadership: Leadership) -> bool {
        !self.is_broken && self.newest().all(|write| write.leadership == leadership)
    }

    /// Waits for the outcome of each write. Returns true if all writes are applied.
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
    /// Keeps `pass`, which blocks range deletions, while this write is pending. Otherwise a range deletion could remove
    /// a key, and a later command could still read the key from this pending write.
    pub(super) fn holding(mut self, pass: Pass) -> Self {
        self.pass = Some(pass);
        self
    }

    /// True if later commands cannot read the write from the queues, and must wait until the write is applied.
    pub(super) fn keeps_latches(&self) -> bool {
        self.keeps_latches
    }

    fn leave(&self, queue: &mut Queue) {
        let Some(at) = queue.writes.iter().position(|write| Arc::ptr_eq(write, &self.write)) else { return };
        if self.is_applied {
            // Remove the older writes too. Their outcomes may arrive later, and until then they would hide this write.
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
        // Wake the waiters by dropping their senders, after the mutex is released.
        drop(before);
    }
}
