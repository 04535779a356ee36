//! One store of the test cluster, driven by hand: the same steps as the two threads take, in the same order.
//! A test may stop between any two of them.

use std::sync::Arc;

use futures_channel::oneshot::Receiver;
use nokv_engine::{Cf, Engine, MemoryEngine, RaftLog, SharedRaftLog, WriteBatch};
use nokv_proto::metapb::Region;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_raftstore::apply::{ApplyContext, ApplyTask};
use nokv_raftstore::handle::RegionView;
use nokv_raftstore::message::StoreMessage;
use nokv_raftstore::read_delegate::DelegateState;
use nokv_raftstore::ready_batch::ReadyBatch;
use nokv_raftstore::request::{ReadRequest, Waiter};
use nokv_raftstore::{
    Config, LoopParts, MemberChange, MembersRequest, MergeRequest, MonotonicTime, NewRegion, NotifyInline, Proposal,
    Raftstore, RegionDigest, RegionError, RegionExt, RequestContext, Role, SplitRequest, StoreError, bootstrap, digest,
    open,
};
use nokv_transport::memory::{MemoryEndpoint, MemoryNetwork};
use nokv_transport::{PeerId, RegionId, SnapshotSource, StoreId};

use super::VirtualClock;

/// A store that is up.
pub struct Node {
    pub store: StoreId,
    /// Stopped, as by a signal: it does nothing until it is let go on.
    pub held: bool,
    /// Every snapshot that it sends has a bit flipped in its first chunk.
    pub flips_snapshots: bool,
    /// That snapshots were sent is reported late: when this is `None` again.
    pub late_reports: Option<Vec<StoreMessage>>,
    /// Its apply loop is stalled, and these tasks wait for it.
    pub stalled_tasks: Option<Vec<ApplyTask>>,
    /// Snapshots that it began to send.
    pub snapshots_begun: usize,
    /// Messages that the network did not take.
    pub refused: u64,
    pub counts: Counts,
    pub handle: Raftstore<MemoryEngine>,
    pub parts: LoopParts,
    pub engine: MemoryEngine,
    pub log: Arc<dyn RaftLog>,
    endpoint: Arc<MemoryEndpoint>,
    clock: Arc<VirtualClock>,
}

/// What a store has done since it started.
#[derive(Debug, Default)]
pub struct Counts {
    pub messages: u64,
    /// Messages to one store that leave together are one frame.
    pub frames: u64,
    pub syncs: u64,
    /// Iterations of the raft loop, each of which polls the network.
    pub iterations: u64,
    /// Times at which it had work after it had none.
    pub wake_ups: u64,
}

impl Node {
    pub fn start(
        store: StoreId,
        engine: MemoryEngine,
        network: &MemoryNetwork,
        clock: Arc<VirtualClock>,
        config: Config,
        regions: &[Region],
    ) -> Result<Self, StoreError> {
        let log: Arc<dyn RaftLog> = Arc::new(SharedRaftLog::new(engine.clone()));
        bootstrap(&engine, log.as_ref(), store, regions)?;
        let config = Config { seed: config.seed ^ store.0, ..config };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let opened = open(engine.clone(), log.clone(), store, config, clock.clone(), &logger)?;
        let endpoint = network.endpoint(store);
        network.attach(store, Arc::new(opened.inbox));
        // If there are several raft loops, only the loop with the most regions runs.
        let parts = opened.loops.into_iter().max_by_key(|it| it.store.peers().count()).expect("a raft loop");
        Ok(Self {
            store,
            held: false,
            flips_snapshots: false,
            late_reports: None,
            stalled_tasks: None,
            snapshots_begun: 0,
            refused: 0,
            counts: Counts::default(),
            handle: opened.handle,
            parts,
            engine,
            log,
            endpoint,
            clock,
        })
    }

    /// Takes in what arrived and runs loop iterations until there is nothing left to do.
    pub fn work(&mut self) -> Result<(), StoreError> {
        let mut was_asleep = true;
        loop {
            self.take_in()?;
            if !self.parts.store.has_work() && self.parts.receiver.waiting() == 0 {
                return Ok(());
            }
            self.counts.wake_ups += u64::from(std::mem::take(&mut was_asleep));
            self.finish_iteration()?;
        }
    }

    /// Runs the steps of an iteration that follow [`Node::take_in`].
    pub fn finish_iteration(&mut self) -> Result<(), StoreError> {
        self.counts.iterations += 1;
        let mut batch = self.collect()?;
        let first = std::mem::take(&mut batch.apply_first);
        let reports = self.apply(first)?;
        self.write(&batch)?;
        let tasks = self.finish(&mut batch);
        self.report(reports)?;
        let reports = self.apply(tasks)?;
        self.report(reports)
    }

    /// Messages and time, into the store.
    pub fn take_in(&mut self) -> Result<(), StoreError> {
        let now = self.now();
        self.parts.store.compare_clocks(self.clock.as_ref(), now);
        self.parts.store.tick(now);
        for message in self.parts.receiver.next_batch() {
            if let (StoreMessage::SnapshotSent { .. }, Some(late)) = (&message, &mut self.late_reports) {
                late.push(message);
                continue;
            }
            self.parts.store.handle(message, now)?;
        }
        Ok(())
    }

    /// Collects a ready batch; its first messages leave.
    pub fn collect(&mut self) -> Result<ReadyBatch, StoreError> {
        let mut batch = ReadyBatch::default();
        self.parts.store.collect(self.now(), &mut batch)?;
        self.transmit(&mut batch.first_messages);
        Ok(batch)
    }

    fn transmit(&mut self, messages: &mut Vec<(StoreId, RaftMessage)>) {
        let receivers = messages.iter().fold(0_u64, |bits, (to, _)| bits | 1 << to.0);
        self.counts.frames += u64::from(receivers.count_ones());
        self.counts.messages += messages.len() as u64;
        self.refused += self.parts.store.send(self.endpoint.as_ref(), messages);
    }

    /// The ready batch's log goes to disk.
    pub fn write(&mut self, batch: &ReadyBatch) -> Result<(), StoreError> {
        if !batch.log.is_empty() {
            self.log.write_presynced(&batch.log, batch.sync)?;
            self.counts.syncs += u64::from(batch.sync);
        }
        Ok(())
    }

    /// What had to wait for the disk leaves.
    pub fn finish(&mut self, batch: &mut ReadyBatch) -> Vec<ApplyTask> {
        self.parts.store.persisted(batch);
        self.transmit(&mut batch.last_messages);
        for mut snapshot in batch.snapshots.drain(..) {
            self.snapshots_begun += 1;
            if self.flips_snapshots {
                snapshot.source = Box::new(Flipping(Some(snapshot.source)));
            }
            snapshot.send(self.endpoint.as_ref(), &self.parts.mailbox);
        }
        std::mem::take(&mut batch.apply)
    }

    /// Committed entries and the other tasks of the apply loop take effect, as on its thread. What it reports must wait
    /// until the batch is finished.
    pub fn apply(&mut self, tasks: Vec<ApplyTask>) -> Result<Vec<StoreMessage>, StoreError> {
        if let Some(stalled) = &mut self.stalled_tasks {
            stalled.extend(tasks);
            return Ok(Vec::new());
        }
        let mut context = ApplyContext::default();
        let mut reports = Vec::new();
        for task in tasks {
            self.parts.applier.apply(task, &mut context)?;
            if context.action.is_some() {
                reports.extend(std::mem::take(&mut context).execute(&self.engine, &NotifyInline)?);
            }
        }
        reports.extend(context.execute(&self.engine, &NotifyInline)?);
        Ok(reports)
    }

    /// The raft loop takes reports in.
    pub fn report(&mut self, reports: Vec<StoreMessage>) -> Result<(), StoreError> {
        let now = self.now();
        reports.into_iter().try_for_each(|report| self.parts.store.handle(report, now))
    }

    /// Proposes to write `key` under the term and epoch that the delegate shows.
    pub fn put(&mut self, region: u64, key: &[u8], value: &[u8]) -> Receiver<Result<(), RegionError>> {
        let state = self.state(region);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, key, value);
        self.propose(region, state.term, state.region.epoch(), batch)
    }

    pub fn propose(
        &mut self,
        region: u64,
        term: u64,
        epoch: nokv_proto::metapb::RegionEpoch,
        batch: WriteBatch,
    ) -> Receiver<Result<(), RegionError>> {
        let (waiter, result) = Waiter::new(Box::new(()));
        let proposal = Proposal { region_id: RegionId(region), term, epoch, batch, held: Box::new(()) };
        self.send(StoreMessage::Propose(proposal, waiter));
        result
    }

    /// Proposes to split `region` at `key`; the new region's peers have ids made of its own and the store's.
    pub fn split(&mut self, region: u64, new: u64, key: &[u8]) -> Receiver<Result<(), RegionError>> {
        let (waiter, result) = Waiter::new(Box::new(()));
        let state = self.state(region);
        let peer_ids = state.region.peers.iter().map(|peer| PeerId(new * 10 + peer.store_id)).collect();
        let new = NewRegion { id: RegionId(new), start_key: key.to_vec().into(), peer_ids };
        let request = SplitRequest { region_id: RegionId(region), epoch: state.region.epoch(), new: vec![new] };
        self.send(StoreMessage::Split(request, waiter));
        result
    }

    /// Proposes to merge `source` into `target`, under the epochs that the delegates show.
    pub fn merge(&mut self, source: u64, target: u64) -> Receiver<Result<(), RegionError>> {
        let (waiter, result) = Waiter::new(Box::new(()));
        let epoch = |region| self.find(region).map(|status| status.state.region.epoch()).unwrap_or_default();
        let request = MergeRequest {
            source: RegionId(source),
            source_epoch: epoch(source),
            target: RegionId(target),
            target_epoch: epoch(target),
        };
        self.send(StoreMessage::Merge(request, waiter));
        result
    }

    /// Asks for a quorum's word, as a read without a lease does.
    pub fn quorum_read(&mut self, region: u64, deadline: MonotonicTime) -> Receiver<Result<u64, RegionError>> {
        let (done, result) = futures_channel::oneshot::channel();
        self.send(StoreMessage::Read(ReadRequest { region_id: RegionId(region), deadline, done }));
        result
    }

    /// A view, if it can be had without asking anybody.
    pub fn lease_view(&self, region: u64) -> Option<Result<RegionView<nokv_engine::MemoryView>, RegionError>> {
        let context = RequestContext { region_id: RegionId(region), ..Default::default() };
        at_once(self.handle.view(&context))
    }

    /// Applied index at which a replica shows what was written before now.
    ///
    /// # Errors
    /// The leader would have to ask its quorum.
    pub fn read_index(&self, region: u64) -> Result<Result<u64, RegionError>, &'static str> {
        let context = RequestContext { region_id: RegionId(region), ..Default::default() };
        at_once(self.handle.read_index(&context)).ok_or("the leader holds no lease")
    }

    pub fn send(&self, message: StoreMessage) {
        self.parts.mailbox.push(message).expect("the mailbox is open");
    }

    pub fn state(&self, region: u64) -> Arc<DelegateState> {
        self.status(region).state
    }

    pub fn status(&self, region: u64) -> nokv_raftstore::RegionStatus {
        self.find(region).expect("the region is here")
    }

    /// The region's status, if it is here.
    pub fn find(&self, region: u64) -> Option<nokv_raftstore::RegionStatus> {
        self.handle.regions().into_iter().find(|status| status.state.region.id == region)
    }

    /// The term that this node leads `region` in, if it does.
    pub fn leader_term(&self, region: u64) -> Option<u64> {
        let state = self.find(region)?.state;
        (state.role == Role::Leader).then_some(state.term)
    }

    /// Proposes to change the members of `region`.
    pub fn change_members(
        &mut self,
        region: u64,
        changes: Vec<MemberChange>,
        forced: bool,
    ) -> Receiver<Result<(), RegionError>> {
        let (waiter, result) = Waiter::new(Box::new(()));
        let epoch = self.state(region).region.epoch();
        let request = MembersRequest { region_id: RegionId(region), epoch, changes, forced };
        self.send(StoreMessage::ChangeMembers(request, waiter));
        result
    }

    /// Proposes to raise the safe point.
    pub fn raise_safe_point(&mut self, region: u64, number: u64) -> Receiver<Result<(), RegionError>> {
        let (waiter, result) = Waiter::new(Box::new(()));
        self.send(StoreMessage::RaiseSafePoint(RegionId(region), number, waiter));
        result
    }

    /// Digest of the store's replica of `region`.
    pub fn digest(&self, region: u64) -> Option<RegionDigest> {
        let region = self.find(region)?.state.region.clone();
        Some(digest(&self.engine.view(), &region).expect("a sound disk"))
    }

    /// Whether the leader's first own entry is applied.
    pub fn applied_own_term(&self, region: u64) -> bool {
        let status = self.status(region);
        status.state.role == Role::Leader && status.applied_index == status.last_index
    }

    pub fn value(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.engine.get(Cf::Raw, key).expect("a sound disk").map(|value| value.to_vec())
    }

    pub fn now(&self) -> MonotonicTime {
        nokv_raftstore::Clock::now(self.clock.as_ref())
    }
}

/// Result of a future that waits for nothing; `None` if it waits.
fn at_once<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = Box::pin(future);
    match future.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop())) {
        std::task::Poll::Ready(outcome) => Some(outcome),
        std::task::Poll::Pending => None,
    }
}

/// Flips a bit of the first chunk.
#[derive(Debug)]
struct Flipping(Option<Box<dyn SnapshotSource>>);

impl SnapshotSource for Flipping {
    fn next_chunk(&mut self) -> Result<Option<bytes::Bytes>, String> {
        let Some(mut source) = self.0.take() else { return Ok(None) };
        let chunk = source.next_chunk()?;
        Ok(chunk.map(|chunk| {
            let middle = chunk.len() / 2;
            chunk.iter().enumerate().map(|(at, byte)| if at == middle { byte ^ 1 } else { *byte }).collect()
        }))
    }
}
