//! Observers of applied writes, for the change feed. An observer receives its region's changes to locks, commit records
//! and `Cf::Raft` records, in log order, after the changes are written to the engine.
//!
//! Apply never waits for an observer. An observer is closed if its own queue exceeds its limit. If all queues together
//! exceed the store's limit, the observers with the oldest batches are closed. Without observers, a batch costs one
//! atomic load.
//!
//! A new observer misses no batch, because observers are looked up after the batch is written. Every batch is in a view
//! taken after [`Raftstore::observe`] returns, or is delivered to the observer, or both.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Poll, Waker};

use nokv_engine::{Cf, Engine, WriteBatch, WriteOp, failpoint, raft_keys};
use nokv_transport::RegionId;
use parking_lot::Mutex;

use super::{Applied, ApplyContext, Change};
use crate::Raftstore;
use crate::records::ApplyRecord;

/// The maximum number of bytes queued for all observers of a store together.
const STORE_BYTES_MAX: usize = 256 << 20;
/// The estimated memory that a queued batch uses in addition to its operations.
const OVERHEAD_BYTES: usize = 128;

/// A failpoint that injects a bug for tests to detect: an observer is not told that its batches were dropped to keep
/// the store within its limit.
#[doc(hidden)]
pub const EVICT_OBSERVERS_SILENTLY: &str = "feed: evict observers silently";

/// The effects of consecutive entries of one region.
#[derive(Debug)]
pub struct Observed {
    /// The index of the last entry.
    pub index: u64,
    /// The entries' operations on `Cf::Lock`, `Cf::Write` and `Cf::Raft`.
    pub batch: WriteBatch,
    /// Whether one of the entries belongs to a split or a merge, and so may change the region's range.
    pub changes_range: bool,
}

/// The observer fell too far behind, and batches were dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lagged;

/// The observers of a store. Clones refer to the same set of observers.
#[derive(Clone, Debug, Default)]
pub struct Observers(Arc<Registry>);

#[derive(Debug, Default)]
struct Registry {
    count: AtomicUsize,
    queued_bytes: Arc<AtomicUsize>,
    /// The sequence number of the next queued batch. `make_room` uses these numbers to find the oldest batches.
    published: AtomicU64,
    /// The number of bytes by which the node's memory limit lowers `STORE_BYTES_MAX`.
    withheld_bytes: AtomicUsize,
    queues: Mutex<BTreeMap<RegionId, Vec<Arc<Mutex<Queue>>>>>,
}

/// A batch that the queues of one region share. Its size counts once towards the store's limit, until the last queue
/// releases the batch.
#[derive(Debug)]
struct Queued {
    observed: Arc<Observed>,
    number: u64,
    queued_bytes: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct Queue {
    batches: VecDeque<Arc<Queued>>,
    bytes: usize,
    bytes_max: usize,
    has_lagged: bool,
    waker: Option<Waker>,
}

/// A subscription to the applied batches of one region. Dropping the observer ends the subscription.
#[derive(Debug)]
pub struct Observer {
    registry: Arc<Registry>,
    region: RegionId,
    queue: Arc<Mutex<Queue>>,
}

impl<E: Engine> Raftstore<E> {
    /// Returns an observer that queues up to `bytes_max` bytes of the batches that `region` applies from now on. The
    /// data of a Raft snapshot is not delivered. Only followers apply snapshots, so the caller must check that the peer
    /// has remained the leader.
    pub fn observe(&self, region: RegionId, bytes_max: usize) -> Observer {
        self.delegates().observers().register(region, bytes_max)
    }

    /// Lowers the bytes that may be queued for all observers together.
    pub fn limit_observers(&self, bytes_max: usize) {
        let registry = &self.delegates().observers().0;
        registry.withheld_bytes.store(STORE_BYTES_MAX.saturating_sub(bytes_max), Ordering::Relaxed);
    }

    /// The bytes that may be queued for all observers together.
    #[doc(hidden)]
    pub fn observer_bytes_max(&self) -> usize {
        self.delegates().observers().0.bytes_max()
    }

    /// The number of observers, and the bytes queued for them.
    pub fn observer_load(&self) -> (usize, usize) {
        let registry = &self.delegates().observers().0;
        (registry.count.load(Ordering::Relaxed), registry.queued_bytes.load(Ordering::Relaxed))
    }
}

impl ApplyContext {
    /// Passes the batch to the observers of its regions. Call this only after the batch is written to the engine.
    /// Further calls do nothing.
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
            self.0.make_room();
            self.0.queued_bytes.fetch_add(observed.bytes(), Ordering::Relaxed);
            let number = self.0.published.fetch_add(1, Ordering::Relaxed);
            let queued = Arc::new(Queued { observed, number, queued_bytes: self.0.queued_bytes.clone() });
            queues.iter().for_each(|queue| queue.lock().push(&queued));
        }
    }
}

impl Registry {
    fn bytes_max(&self) -> usize {
        STORE_BYTES_MAX - self.withheld_bytes.load(Ordering::Relaxed)
    }

    /// If the store's limit is exceeded, closes the queues with the oldest batches. Usage is reduced to three quarters
    /// of the limit, so that this scan of all queues is rare.
    fn make_room(&self) {
        let bytes_max = self.bytes_max();
        let exceeds = |bytes: usize| self.queued_bytes.load(Ordering::Relaxed) > bytes;
        if !exceeds(bytes_max) {
            return;
        }
        let mut queues: Vec<_> = self.queues.lock().values().flatten().cloned().collect();
        queues.retain(|queue| !queue.lock().batches.is_empty());
        queues.sort_by_cached_key(|queue| queue.lock().batches.front().map_or(u64::MAX, |queued| queued.number));
        for queue in queues.iter().take_while(|_| exceeds(bytes_max / 4 * 3)) {
            let mut queue = queue.lock();
            queue.close();
            queue.has_lagged = !failpoint::is_on(EVICT_OBSERVERS_SILENTLY);
        }
    }
}

/// Whether `op` is the last operation of the entries that `applied` reports, which is the write of their apply record.
/// The index is compared too, because a `Digest` entry among them writes an earlier apply record.
fn is_last(op: &WriteOp<'_>, applied: &Applied) -> bool {
    let WriteOp::Put { cf: Cf::Raft, key, value } = op else { return false };
    **key == raft_keys::apply_state_key(applied.region_id.0)
        && ApplyRecord::decode(value).is_some_and(|record| record.applied_index == applied.index)
}

/// Copies the operations that observers need. In particular, large values (`Cf::Default`) and raw keys are left out.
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

impl Drop for Queued {
    fn drop(&mut self) {
        self.queued_bytes.fetch_sub(self.observed.bytes(), Ordering::Relaxed);
    }
}

impl Queue {
    fn push(&mut self, queued: &Arc<Queued>) {
        if self.has_lagged {
            return;
        }
        self.bytes += queued.observed.bytes();
        self.batches.push_back(queued.clone());
        // A single batch may exceed the limit, so that one large batch does not close an observer that keeps up.
        if self.batches.len() > 1 && self.bytes > self.bytes_max {
            self.close();
        }
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    fn close(&mut self) {
        (self.batches, self.bytes, self.has_lagged) = (VecDeque::new(), 0, true);
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

impl Observer {
    /// The next batch, if one is queued.
    ///
    /// # Errors
    /// [`Lagged`] if batches were dropped. Every later call returns the same error.
    pub fn take(&self) -> Result<Option<Arc<Observed>>, Lagged> {
        let mut queue = self.queue.lock();
        if queue.has_lagged {
            return Err(Lagged);
        }
        let Some(queued) = queue.batches.pop_front() else { return Ok(None) };
        queue.bytes -= queued.observed.bytes();
        Ok(Some(queued.observed.clone()))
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
        self.queue.lock().close();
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
    fn many_short_queues_stay_within_the_limit_of_the_store_and_close_none_that_keeps_up() {
        const LIMIT: usize = 10_000;
        let observers = Observers::default();
        observers.0.withheld_bytes.store(STORE_BYTES_MAX - LIMIT, Ordering::Relaxed);
        let stalled = Vec::from_iter((2..500).map(|region| observers.register(RegionId(region), usize::MAX)));
        let reading = Vec::from_iter((0..100).map(|_| observers.register(RegionId(1), usize::MAX)));
        for region in 2..500 {
            let mut batch = WriteBatch::new();
            let applied = [write(&mut batch, 1, region, "a"), write(&mut batch, region, 6, "b")];
            observers.publish(&batch, &applied);
            assert!(observers.0.queued_bytes.load(Ordering::Relaxed) < LIMIT + 4 * OVERHEAD_BYTES);
            reading.iter().for_each(|observer| assert_eq!(keys(observer), "a"));
        }
        assert_eq!(stalled.first().unwrap().take().err(), Some(Lagged), "batches are missing");
        assert_eq!(keys(stalled.last().unwrap()), "b");
    }

    #[cfg(feature = "failpoints")]
    #[test]
    #[should_panic(expected = "batches are missing")]
    fn a_silent_eviction_is_found() {
        failpoint::set(Some(EVICT_OBSERVERS_SILENTLY));
        many_short_queues_stay_within_the_limit_of_the_store_and_close_none_that_keeps_up();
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
