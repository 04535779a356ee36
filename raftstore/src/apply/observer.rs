//! Observers of applied writes, for the change feed. An observer gets what its region applies to locks, commit records
//! and marks, in log order, after the engine has it.
//!
//! Applying never waits for an observer: one that lags too far is closed. Without observers a batch costs one atomic
//! load. Who is observing is looked up after the batch is written, so a batch is either in a view taken after
//! [`Raftstore::observe`] returns, or is delivered, or both.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, Waker};

use nokv_engine::{Cf, Engine, WriteBatch, WriteOp, raft_keys};
use nokv_transport::RegionId;
use parking_lot::Mutex;

use super::{Applied, ApplyContext, Change};
use crate::Raftstore;
use crate::records::ApplyRecord;

/// Most bytes queued for all observers of a store together.
const STORE_BYTES_MAX: usize = 256 << 20;
/// A queue of at most this many bytes is not closed for the limit of the store.
const KEEPS_UP_BYTES: usize = 1 << 20;
/// Memory of a queued batch besides its operations.
const OVERHEAD_BYTES: usize = 128;

/// The effects of consecutive entries of one region.
#[derive(Debug)]
pub struct Observed {
    /// The last of the entries.
    pub index: u64,
    /// Their operations on `Cf::Lock`, `Cf::Write` and `Cf::Raft`.
    pub batch: WriteBatch,
    /// One of them split, merged or froze the region.
    pub changes_range: bool,
}

/// The observer fell too far behind, and batches were dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lagged;

/// The observers of a store. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Observers(Arc<Registry>);

#[derive(Debug, Default)]
struct Registry {
    count: AtomicUsize,
    queued_bytes: AtomicUsize,
    /// How much a memory limit takes away from `STORE_BYTES_MAX`.
    withheld_bytes: AtomicUsize,
    queues: Mutex<BTreeMap<RegionId, Vec<Arc<Mutex<Queue>>>>>,
}

#[derive(Debug, Default)]
struct Queue {
    batches: VecDeque<Arc<Observed>>,
    bytes: usize,
    bytes_max: usize,
    has_lagged: bool,
    waker: Option<Waker>,
}

/// A registration for the batches of one region. Dropping it unregisters.
#[derive(Debug)]
pub struct Observer {
    registry: Arc<Registry>,
    region: RegionId,
    queue: Arc<Mutex<Queue>>,
}

impl<E: Engine> Raftstore<E> {
    /// Starts to queue what `region` applies, up to `bytes_max`. Raft snapshots are not observed: the caller checks
    /// that the peer has been the leader all the time.
    pub fn observe(&self, region: RegionId, bytes_max: usize) -> Observer {
        self.delegates().observers().register(region, bytes_max)
    }

    /// Lowers the bytes that may be queued for all observers together.
    pub fn limit_observers(&self, bytes_max: usize) {
        let registry = &self.delegates().observers().0;
        registry.withheld_bytes.store(STORE_BYTES_MAX.saturating_sub(bytes_max), Ordering::Relaxed);
    }

    /// The number of observers, and the bytes queued for them.
    pub fn observer_load(&self) -> (usize, usize) {
        let registry = &self.delegates().observers().0;
        (registry.count.load(Ordering::Relaxed), registry.queued_bytes.load(Ordering::Relaxed))
    }
}

impl ApplyContext {
    /// Passes the batch to the observers of its regions, once. The batch must be written.
    pub fn publish(&mut self) {
        if let Some(observers) = self.outcomes.hooks.observers.take() {
            observers.publish(&self.batch, &self.applied);
        }
    }
}

impl Observers {
    fn register(&self, region: RegionId, bytes_max: usize) -> Observer {
        let queue = Arc::new(Mutex::new(Queue { bytes_max, ..Queue::default() }));
        self.0.queues.lock().entry(region).or_default().push(queue.clone());
        self.0.count.fetch_add(1, Ordering::SeqCst);
        Observer { registry: self.0.clone(), region, queue }
    }

    fn publish(&self, batch: &WriteBatch, applied: &[Applied]) {
        if self.0.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let mut ops = batch.ops().flatten();
        for applied in applied {
            let own = ops.by_ref().take_while(|op| !is_last(op, applied));
            let Some(queues) = self.0.queues.lock().get(&applied.region_id).cloned() else {
                own.for_each(drop);
                continue;
            };
            let keeps_range = |change: &Change| matches!(change, Change::CompactLog { .. } | Change::Members { .. });
            let changes_range = !applied.changes.iter().all(keeps_range);
            let observed = Arc::new(Observed { index: applied.index, batch: without_values(own), changes_range });
            queues.iter().for_each(|queue| queue.lock().push(&observed, &self.0));
        }
    }
}

/// The operations of `applied` end with the apply record of its index. A `Digest` entry puts earlier ones.
fn is_last(op: &WriteOp<'_>, applied: &Applied) -> bool {
    let WriteOp::Put { cf: Cf::Raft, key, value } = op else { return false };
    **key == raft_keys::apply_state_key(applied.region_id.0)
        && ApplyRecord::decode(value).is_some_and(|record| record.applied_index == applied.index)
}

/// Leaves out large values and raw keys.
fn without_values<'a>(ops: impl Iterator<Item = WriteOp<'a>>) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for op in ops {
        match op {
            WriteOp::Put { cf: cf @ (Cf::Lock | Cf::Write | Cf::Raft), key, value } => batch.put(cf, key, value),
            WriteOp::Delete { cf: Cf::Lock, key } => batch.delete(Cf::Lock, key),
            WriteOp::DeleteRange { cf: cf @ (Cf::Lock | Cf::Write), start, end } => batch.delete_range(cf, start, end),
            _ => {}
        }
    }
    batch
}

impl Observed {
    fn bytes(&self) -> usize {
        self.batch.encoded_bytes() + OVERHEAD_BYTES
    }
}

impl Queue {
    fn push(&mut self, observed: &Arc<Observed>, registry: &Registry) {
        if self.has_lagged {
            return;
        }
        let bytes = observed.bytes();
        let store_bytes = registry.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        self.bytes += bytes;
        self.batches.push_back(observed.clone());
        // An observer that keeps up is closed neither for one large batch nor for the lag of others.
        let store_bytes_max = STORE_BYTES_MAX - registry.withheld_bytes.load(Ordering::Relaxed);
        let exceeds_store = store_bytes > store_bytes_max && self.bytes > KEEPS_UP_BYTES;
        if self.batches.len() > 1 && (self.bytes > self.bytes_max || exceeds_store) {
            self.close(registry);
        }
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    fn close(&mut self, registry: &Registry) {
        registry.queued_bytes.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
        (self.batches, self.has_lagged) = (VecDeque::new(), true);
    }
}

impl Observer {
    /// The next batch, if one is queued.
    ///
    /// # Errors
    /// [`Lagged`], from then on.
    pub fn take(&self) -> Result<Option<Arc<Observed>>, Lagged> {
        let mut queue = self.queue.lock();
        if queue.has_lagged {
            return Err(Lagged);
        }
        let Some(observed) = queue.batches.pop_front() else { return Ok(None) };
        queue.bytes -= observed.bytes();
        self.registry.queued_bytes.fetch_sub(observed.bytes(), Ordering::Relaxed);
        Ok(Some(observed))
    }

    /// Resolves when [`Observer::take`] has a batch or an error.
    pub async fn ready(&self) {
        poll_fn(|context| {
            let mut queue = self.queue.lock();
            if queue.has_lagged || !queue.batches.is_empty() {
                return Poll::Ready(());
            }
            queue.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.queue.lock().close(&self.registry);
        let mut queues = self.registry.queues.lock();
        let others = queues.entry(self.region).or_default();
        others.retain(|other| !Arc::ptr_eq(other, &self.queue));
        if others.is_empty() {
            queues.remove(&self.region);
        }
        self.registry.count.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RegionSize;

    /// Adds an entry that writes one commit record, and an apply record behind it.
    fn write(batch: &mut WriteBatch, region: u64, index: u64, key: &str) -> Applied {
        batch.put(Cf::Write, key.as_bytes(), b"");
        ApplyRecord::at(index, 1).put(RegionId(region), batch);
        let (changes, written) = (Vec::new(), RegionSize::default());
        Applied { region_id: RegionId(region), index, term: 1, bytes: 0, written_index: index, changes, written }
    }

    fn keys(observer: &Observer) -> String {
        let observed = observer.take().unwrap().unwrap();
        let key = |op| if let WriteOp::Put { cf: Cf::Write, key, .. } = op { key.to_vec() } else { Vec::new() };
        String::from_utf8(observed.batch.ops().flatten().flat_map(key).collect()).unwrap()
    }

    #[test]
    fn each_region_gets_all_its_writes_also_behind_a_digest() {
        let (observers, mut batch) = (Observers::default(), WriteBatch::new());
        let [one, two] = [1, 2].map(|region| observers.register(RegionId(region), usize::MAX));
        write(&mut batch, 1, 6, "a");
        let applied = [write(&mut batch, 1, 7, "b"), write(&mut batch, 3, 9, "x"), write(&mut batch, 2, 7, "c")];
        observers.publish(&batch, &applied);
        assert_eq!([keys(&one), keys(&two)], ["ab", "c"]);
    }

    #[test]
    fn a_short_queue_stays_open_when_others_use_up_the_limit_of_the_store() {
        let (observers, mut batch) = (Observers::default(), WriteBatch::new());
        let observer = observers.register(RegionId(1), usize::MAX);
        observers.0.queued_bytes.store(STORE_BYTES_MAX, Ordering::Relaxed);
        let applied = [write(&mut batch, 1, 6, "a")];
        (0..2).for_each(|_| observers.publish(&batch, &applied));
        assert_eq!([keys(&observer), keys(&observer)], ["a", "a"]);
        (0..KEEPS_UP_BYTES / OVERHEAD_BYTES + 1).for_each(|_| observers.publish(&batch, &applied));
        assert_eq!(observer.take().err(), Some(Lagged));
    }

    #[test]
    fn an_observer_that_lags_is_closed_and_frees_its_memory() {
        let (observers, mut batch) = (Observers::default(), WriteBatch::new());
        let [slow, fast] = [(); 2].map(|()| observers.register(RegionId(1), 1));
        let applied = [write(&mut batch, 1, 6, "a")];
        for _ in 0..3 {
            observers.publish(&batch, &applied);
            assert_eq!(keys(&fast), "a");
        }
        assert_eq!((slow.take().err(), observers.0.queued_bytes.load(Ordering::Relaxed)), (Some(Lagged), 0));
        drop([slow, fast]);
        assert!(observers.0.queues.lock().is_empty());
    }
}
