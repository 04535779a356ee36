//! Decides on which thread committed entries are applied. Small entries are applied inline on the raft loop's thread,
//! which is cheaper than the two wake-ups of a handoff. Large entries, writes that would block in the engine, and all
//! tasks after them go to the apply loop, so that the raft loop never blocks on apply.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam_channel::{Receiver, Sender};
use nokv_engine::Engine;
use parking_lot::Mutex;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use super::{Applier, ApplyContext, ApplyTask};
use crate::StoreError;
use crate::message::StoreMessage;
use crate::notifier::Notifier;

/// Work for the apply loop.
#[derive(Debug)]
pub(crate) enum Work {
    /// A task that has not been applied yet.
    Task(ApplyTask),
    /// The output of tasks that the raft loop applied inline, but could not write without blocking. The apply loop
    /// writes the batch and reports the results.
    Decided(ApplyContext),
}

impl Work {
    /// The size of the work's entries or batch in memory.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Task(ApplyTask::Entries(entries)) => entries.bytes,
            Self::Task(_) => 0,
            Self::Decided(context) => context.batch.encoded_bytes(),
        }
    }
}

/// State that a raft loop and its apply loop share.
#[derive(Debug)]
pub(crate) struct Shared {
    /// Locked by the thread that is applying. Only one thread applies at a time, so the lock is never contended.
    pub(super) applier: Mutex<Applier>,
    /// The number of work items that the apply loop has not yet finished and reported.
    pub(super) unfinished: AtomicUsize,
    /// The size in bytes of the unfinished work. The raft loop drops incoming appends while the size is too high. That
    /// cannot deadlock, because the apply loop needs no Raft message to finish its work.
    pub(super) unfinished_bytes: AtomicUsize,
}

/// The raft loop's end of the apply queue.
#[derive(Debug)]
pub(crate) struct ApplyDispatcher<E> {
    shared: Arc<Shared>,
    engine: E,
    queue: Sender<Work>,
    /// The maximum number of entry bytes that one call applies inline.
    inline_bytes_max: usize,
    notifier: Arc<dyn Notifier>,
}

impl<E: Engine> ApplyDispatcher<E> {
    /// Returns the dispatcher, and the shared state and the queue for its apply loop.
    pub(crate) fn new(
        applier: Applier,
        engine: E,
        inline_bytes_max: usize,
        notifier: Arc<dyn Notifier>,
    ) -> (Self, Arc<Shared>, Receiver<Work>) {
        let (unfinished, unfinished_bytes) = Default::default();
        let shared = Arc::new(Shared { applier: Mutex::new(applier), unfinished, unfinished_bytes });
        let (queue, works) = crossbeam_channel::unbounded();
        (Self { shared: shared.clone(), engine, queue, inline_bytes_max, notifier }, shared, works)
    }

    /// Applies or queues the tasks, in order. Returns the reports of the tasks that were applied inline. The raft loop
    /// must not process these reports before `Store::persisted`, because a peer must not change while raft-rs has an
    /// outstanding `Ready` for it.
    ///
    /// # Errors
    /// If the disk fails or an entry cannot be decoded. No waiter of that batch is notified.
    pub(crate) fn enqueue(&self, tasks: &mut Vec<ApplyTask>) -> Result<Vec<StoreMessage>, StoreError> {
        if tasks.is_empty() {
            return Ok(Vec::new());
        }
        let inline = self.count_inline(tasks);
        let mut context = ApplyContext::default();
        let mut tasks = tasks.drain(..);
        if inline > 0 {
            let mut applier = self.shared.applier.lock();
            tasks.by_ref().take(inline).try_for_each(|task| applier.apply(task, &mut context))?;
        }
        let reports = match context.try_execute(&self.engine, self.notifier.as_ref())? {
            Ok(reports) => reports,
            Err(context) => {
                self.push_to_queue(Work::Decided(context));
                Vec::new()
            }
        };
        tasks.for_each(|task| self.push_to_queue(Work::Task(task)));
        Ok(reports)
    }

    /// Whether `message` is a non-empty append that must be dropped because the apply backlog exceeds
    /// `backlog_bytes_max`. A leader does not wait for a slow follower if the others form a quorum, and a limit per
    /// region would let the follower's backlog grow with the number of regions. The leader retransmits the dropped
    /// entries.
    pub(crate) fn should_drop(&self, message: &StoreMessage, backlog_bytes_max: usize) -> bool {
        let StoreMessage::Raft(envelope) = message else { return false };
        self.shared.unfinished_bytes.load(Ordering::Relaxed) > backlog_bytes_max
            && Message::parse_from_carllerche_bytes(&envelope.message)
                .is_ok_and(|message| message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty())
    }

    /// The number of leading tasks to apply inline. The number is zero while the apply loop has unfinished work, which
    /// an inline task must not overtake.
    fn count_inline(&self, tasks: &[ApplyTask]) -> usize {
        if self.shared.unfinished.load(Ordering::Acquire) > 0 {
            return 0;
        }
        let mut bytes = 0;
        let is_inline = |task: &&ApplyTask| match task {
            ApplyTask::Entries(entries) => {
                bytes += entries.bytes;
                entries.is_next && bytes <= self.inline_bytes_max
            }
            _ => false,
        };
        tasks.iter().take_while(is_inline).count()
    }

    fn push_to_queue(&self, work: Work) {
        self.shared.unfinished.fetch_add(1, Ordering::Relaxed);
        self.shared.unfinished_bytes.fetch_add(work.bytes(), Ordering::Relaxed);
        // The send fails only if the apply loop has exited with an error, which stops the node.
        let _ = self.queue.send(work);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_channel::oneshot::Receiver as ResultReceiver;
    use nokv_engine::{
        Cf, Importer, KeyRange, MemoryEngine, MemoryView, RangeEstimate, Result as EngineResult, WriteBatch,
    };
    use nokv_proto::metapb::{Peer, Region, RegionEpoch};
    use nokv_transport::{RegionId, StoreId};
    use raft::eraftpb::Entry;

    use super::*;
    use crate::RegionError;
    use crate::apply::{CommittedEntries, InFlight, run_apply_loop};
    use crate::entry::begin_write;
    use crate::message::mailbox;
    use crate::notifier::NotifyInline;
    use crate::records::ApplyRecord;
    use crate::request::Waiter;
    use crate::safe_point::SafePoint;

    const NOTHING: [u64; 0] = [];

    /// An engine that rejects every non-blocking write.
    #[derive(Clone, Debug)]
    struct Full(MemoryEngine);

    impl Engine for Full {
        type View = MemoryView;

        fn try_write(&self, _: &WriteBatch) -> EngineResult<bool> {
            Ok(false)
        }
        fn view(&self) -> MemoryView {
            self.0.view()
        }
        fn get(&self, cf: Cf, key: &[u8]) -> EngineResult<Option<Bytes>> {
            self.0.get(cf, key)
        }
        fn write(&self, batch: &WriteBatch, sync: bool) -> EngineResult<()> {
            self.0.write(batch, sync)
        }
        fn importer(&self, name: &str) -> EngineResult<Box<dyn Importer>> {
            self.0.importer(name)
        }
        fn ingest(&self, name: &str, clear: &[KeyRange<'_>]) -> EngineResult<()> {
            self.0.ingest(name, clear)
        }
        fn discard_import(&self, name: &str) -> EngineResult<()> {
            self.0.discard_import(name)
        }
        fn imports(&self) -> EngineResult<Vec<String>> {
            self.0.imports()
        }
        fn clear_range(&self, range: KeyRange<'_>) -> EngineResult<()> {
            self.0.clear_range(range)
        }
        fn estimate(&self, range: KeyRange<'_>) -> EngineResult<RangeEstimate> {
            self.0.estimate(range)
        }
    }

    /// An applier that has applied up to entry 5.
    fn applier() -> Applier {
        let region = Region {
            id: 1,
            region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
            peers: vec![Peer { id: 11, store_id: 1, ..Default::default() }],
            ..Default::default()
        };
        let mut applier = Applier::new(StoreId(1), SafePoint::default());
        let record = ApplyRecord { applied_index: 5, applied_term: 5, truncated_index: 5, truncated_term: 5 };
        applier.insert(Arc::new(region), record);
        applier
    }

    /// Returns a task that writes `index` under the key `index`, and the receiver of its result.
    fn put(index: u64, bytes: usize, is_next: bool) -> (Vec<ApplyTask>, ResultReceiver<Result<(), RegionError>>) {
        let mut data = Vec::new();
        begin_write(&mut data, RegionEpoch { conf_ver: 1, version: 1 });
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, &[index as u8], &[index as u8]);
        data.extend_from_slice(batch.as_slice());
        let entry = Entry { index, term: 5, data: data.into(), ..Default::default() };
        let (waiter, result) = Waiter::new(Box::new(()));
        let in_flight = vec![InFlight { index, term: 5, waiters: vec![waiter] }];
        let region_id = RegionId(1);
        let entries = CommittedEntries { region_id, entries: vec![entry], in_flight, bytes, is_next };
        (vec![ApplyTask::Entries(entries)], result)
    }

    fn applied(reports: Vec<StoreMessage>) -> Vec<u64> {
        let indexes = |report| match report {
            StoreMessage::Applied(reports) => reports.into_iter().map(|report| report.index),
            other => panic!("{other:?}"),
        };
        reports.into_iter().flat_map(indexes).collect()
    }

    /// Runs the apply loop until its queue is empty, and returns the applied indexes that it reported.
    fn finish<E: Engine>(dispatcher: ApplyDispatcher<E>, shared: &Shared, works: &Receiver<Work>) -> Vec<u64> {
        let engine = dispatcher.engine.clone();
        drop(dispatcher);
        let (mailbox, receiver) = mailbox(100);
        run_apply_loop(shared, &engine, works, (&mailbox, &crossbeam_channel::unbounded().0), &NotifyInline).unwrap();
        applied(std::iter::from_fn(|| receiver.try_next()).collect())
    }

    #[test]
    fn small_entries_are_applied_inline() {
        let engine = MemoryEngine::new();
        let (dispatcher, _, works) = ApplyDispatcher::new(applier(), engine.clone(), 100, Arc::new(NotifyInline));
        let (mut tasks, mut result) = put(6, 100, true);
        assert_eq!(applied(dispatcher.enqueue(&mut tasks).unwrap()), [6]);
        assert_eq!(result.try_recv(), Ok(Some(Ok(()))));
        assert!(engine.get(Cf::Raw, &[6]).unwrap().is_some() && tasks.is_empty() && works.is_empty());
    }

    #[test]
    fn small_entries_wait_until_earlier_large_entries_are_applied_and_reported() {
        let engine = MemoryEngine::new();
        let (dispatcher, shared, works) = ApplyDispatcher::new(applier(), engine.clone(), 100, Arc::new(NotifyInline));
        let (mut large, _result) = put(6, 101, true);
        let (mut small, mut result) = put(7, 1, true);
        assert_eq!(applied(dispatcher.enqueue(&mut large).unwrap()), NOTHING);
        assert_eq!(applied(dispatcher.enqueue(&mut small).unwrap()), NOTHING);
        assert_eq!((engine.get(Cf::Raw, &[7]).unwrap(), result.try_recv()), (None, Ok(None)));
        assert_eq!(finish(dispatcher, &shared, &works), [6, 7]);
        assert_eq!(result.try_recv(), Ok(Some(Ok(()))));

        // The apply loop is idle, but the raft loop has not processed its report, so `is_next` is false.
        let (dispatcher, ..) = ApplyDispatcher::new(applier(), engine, 100, Arc::new(NotifyInline));
        let (mut unreported, _result) = put(6, 1, false);
        assert_eq!(applied(dispatcher.enqueue(&mut unreported).unwrap()), NOTHING);
    }

    #[test]
    fn write_that_would_block_is_finished_by_the_apply_loop() {
        let engine = Full(MemoryEngine::new());
        let (dispatcher, shared, works) = ApplyDispatcher::new(applier(), engine.clone(), 100, Arc::new(NotifyInline));
        let ((mut first, mut result), (mut second, _result)) = (put(6, 1, true), put(7, 1, true));
        assert_eq!(applied(dispatcher.enqueue(&mut first).unwrap()), NOTHING);
        assert_eq!((engine.get(Cf::Raw, &[6]).unwrap(), result.try_recv()), (None, Ok(None)));
        assert_eq!(applied(dispatcher.enqueue(&mut second).unwrap()), NOTHING);
        assert_eq!(finish(dispatcher, &shared, &works), [6, 7]);
        assert_eq!(result.try_recv(), Ok(Some(Ok(()))));
    }
}
