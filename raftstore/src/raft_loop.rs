//! A raft loop's thread. Each iteration takes everything that has arrived, writes all regions' logs with one sync, and
//! sends what had to wait for it. Whatever arrives during the sync belongs to the next iteration.

use std::sync::Arc;

use nokv_engine::{Engine, RaftLog};
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::{Network, Poller, StoreId};

use crate::apply::{ApplyDispatcher, ApplyTask};
use crate::message::{Mailbox, MailboxReceiver, StoreMessage};
use crate::metrics::RaftMetrics;
use crate::ready_batch::ReadyBatch;
use crate::request::Waiter;
use crate::store::Store;
use crate::write_times::LogWrites;
use crate::{Clock, StoreError};

/// Most messages taken in by one iteration: bounds the time between two syncs.
const MESSAGES_PER_ITERATION_MAX: usize = 4_096;

/// Parts of a raft loop.
#[derive(Debug)]
pub struct RaftLoop<E> {
    /// Its regions.
    pub store: Store,
    /// The messages to it.
    pub mailbox: MailboxReceiver,
    /// Sleeps until there is one, and reads from the network.
    pub(crate) poller: Box<dyn Poller>,
    /// The sending end of that, for those who report to it.
    pub reports: Mailbox,
    /// The store's raft log.
    pub log: Arc<dyn RaftLog>,
    /// The way to other stores.
    pub network: Arc<dyn Network>,
    /// Queue of entries to be applied.
    pub(crate) apply: ApplyDispatcher<E>,
    /// Bytes in that queue beyond which incoming entries are dropped.
    pub(crate) apply_queue_bytes_max: usize,
    /// The time.
    pub clock: Arc<dyn Clock>,
    /// Metrics, which all raft loops share.
    pub metrics: Arc<RaftMetrics>,
    /// Time spent on log writes, which is attributed to the proposals that wait meanwhile.
    pub(crate) log_writes: LogWrites,
}

impl<E: Engine> RaftLoop<E> {
    /// Runs until it is stopped.
    ///
    /// # Errors
    /// If the disk fails or a peer's state is broken: the node must stop.
    pub fn run(mut self) -> Result<(), StoreError> {
        self.mailbox.connect_waker(self.poller.as_ref());
        let mut batch = ReadyBatch::default();
        while self.take_in()? {
            self.store.collect(self.clock.now(), &mut batch)?;
            if !batch.is_empty() {
                self.execute(&mut batch)?;
            }
            batch.clear();
        }
        Ok(())
    }

    /// Waits for something to do, and takes in everything that has arrived. False = stop.
    fn take_in(&mut self) -> Result<bool, StoreError> {
        let now = self.clock.now();
        let idle = if self.store.has_work() { std::time::Duration::ZERO } else { self.store.next_tick().since(now) };
        let mut next = self.mailbox.next_within(self.poller.as_mut(), idle);
        let now = self.clock.now();
        self.store.compare_clocks(self.clock.as_ref(), now);
        self.store.tick(now);
        let mut taken = 0;
        while let Some(mut message) = next {
            if matches!(message, StoreMessage::Stop) {
                return Ok(false);
            }
            if let StoreMessage::Propose(_, waiter) = &mut message
                && let Some(stopwatch) = waiter.stopwatch()
            {
                stopwatch.taken_in(&self.log_writes);
            }
            if self.apply.sheds(&message, self.apply_queue_bytes_max) {
                self.metrics.appends_dropped.inc();
            } else {
                self.store.handle(message, now)?;
            }
            taken += 1;
            if taken >= MESSAGES_PER_ITERATION_MAX {
                break;
            }
            next = self.mailbox.try_next();
        }
        if taken > 0 {
            self.metrics.observe_ready_messages(taken);
        }
        Ok(true)
    }

    fn execute(&mut self, batch: &mut ReadyBatch) -> Result<(), StoreError> {
        self.send(&mut batch.first_messages);
        self.note_committed(&mut batch.apply_first);
        let mut reports = self.apply.enqueue(&mut batch.apply_first)?;
        if !batch.log.is_empty() {
            let started = self.clock.now();
            self.log.write(&batch.log, batch.sync)?;
            let ended = self.clock.now();
            self.log_writes.add(started, ended);
            self.metrics.log_write(batch.sync).observe(ended.since(started).as_secs_f64());
        }
        self.store.persisted(batch);
        self.send(&mut batch.last_messages);
        for snapshot in batch.snapshots.drain(..) {
            snapshot.send(self.network.as_ref(), &self.reports);
        }
        self.note_committed(&mut batch.apply);
        reports.append(&mut self.apply.enqueue(&mut batch.apply)?);
        if !reports.is_empty() {
            let now = self.clock.now();
            reports.into_iter().try_for_each(|report| self.store.handle(report, now))?;
        }
        Ok(())
    }

    /// Stamps the writes whose entries go to apply now.
    fn note_committed(&self, tasks: &mut [ApplyTask]) {
        let mut now = None;
        for task in tasks {
            let ApplyTask::Entries(entries) = task else { continue };
            let waiters = entries.in_flight.iter_mut().flat_map(|entry| &mut entry.waiters);
            for stopwatch in waiters.filter_map(Waiter::stopwatch) {
                stopwatch.committed(*now.get_or_insert_with(|| self.clock.now()), &self.log_writes);
            }
        }
    }

    fn send(&mut self, messages: &mut Vec<(StoreId, RaftMessage)>) {
        let refused = self.store.send(self.network.as_ref(), messages);
        self.metrics.messages_refused.inc_by(refused);
    }
}
