//! The thread of a raft loop. Each iteration processes the queued messages, writes the logs of all its regions with one
//! sync, and then sends the messages that depend on that write. Messages that arrive during the sync are processed in
//! the next iteration.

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

/// A raft loop and the resources that it uses.
#[derive(Debug)]
pub struct RaftLoop<E> {
    /// The peers that this loop owns.
    pub store: Store,
    /// The receiving end of the loop's mailbox.
    pub mailbox: MailboxReceiver,
    /// Reads from the network, and blocks the thread while there is no message.
    pub(crate) poller: Box<dyn Poller>,
    /// The sending end of the loop's mailbox, through which snapshot transfers report their results.
    pub reports: Mailbox,
    /// The store's raft log.
    pub log: Arc<dyn RaftLog>,
    /// Sends messages to other stores.
    pub network: Arc<dyn Network>,
    /// Queue of entries to be applied.
    pub(crate) apply: ApplyDispatcher<E>,
    /// Incoming appends are dropped while the apply queue holds more than this many bytes.
    pub(crate) apply_queue_bytes_max: usize,
    /// The node's clock.
    pub clock: Arc<dyn Clock>,
    /// Metrics, which all raft loops share.
    pub metrics: Arc<RaftMetrics>,
    /// The time spent on log writes, from which each proposal's stopwatch computes its wait for the disk.
    pub(crate) log_writes: LogWrites,
}

impl<E: Engine> RaftLoop<E> {
    /// Runs the loop until it receives [`StoreMessage::Stop`].
    ///
    /// # Errors
    /// If the disk fails or a peer's state is corrupt. The node must then stop.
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

    /// Waits for a message or a timer, then processes the queued messages. Returns false if the loop must stop.
    fn take_in(&mut self) -> Result<bool, StoreError> {
        let now = self.clock.now();
        let idle = if self.store.has_work() { std::time::Duration::ZERO } else { self.store.next_tick().since(now) };
        let first = self.mailbox.next_within(self.poller.as_mut(), idle);
        let now = self.clock.now();
        self.store.compare_clocks(self.clock.as_ref(), now);
        self.store.tick(now);
        let mut taken = 0;
        for mut message in first.into_iter().chain(self.mailbox.next_batch()) {
            if matches!(message, StoreMessage::Stop) {
                return Ok(false);
            }
            if let StoreMessage::Propose(_, waiter) = &mut message
                && let Some(stopwatch) = waiter.stopwatch()
            {
                stopwatch.taken_in(&self.log_writes);
            }
            if self.apply.should_drop(&message, self.apply_queue_bytes_max) {
                self.metrics.appends_dropped.inc();
            } else {
                self.store.handle(message, now)?;
            }
            taken += 1;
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
            self.log.write_presynced(&batch.log, batch.sync)?;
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

    /// Records the commit time in the stopwatch of each write in `tasks`.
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
