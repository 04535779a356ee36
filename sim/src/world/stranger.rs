//! Another directory at the address of a store that is down: the machine was emptied, or belongs to another cluster by
//! now, or runs with a copy of another store's directory. It runs the production raftstore, on a disk that takes no
//! time.
//!
//! The production code (`nokv_server::admin::StoreHandshake`) decides which stores it may talk to, once for each life
//! of either end in reality and for each message here. The rule that one process at a time speaks for a store is
//! applied here, as `transport/src/grpc/speakers.rs` does.

use std::sync::{Arc, Weak};

use nokv_engine::{Cf, Cursor as _, Engine as _, KeyRange, MemoryEngine, RaftLog, ReadView as _, WriteBatch};
use nokv_engine::{SeparateRaftLog, SharedRaftLog};
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_raftstore::apply::{ApplyContext, ApplyTask};
use nokv_raftstore::message::StoreMessage;
use nokv_raftstore::ready_batch::ReadyBatch;
use nokv_raftstore::{
    Clock as _, Config, LoopParts, NotifyInline, StoreError, StoreIdent, StoreInbox, bootstrap_as, open,
};
use nokv_server::admin::StoreHandshake;
use nokv_transport::memory::MemoryEndpoint;
use nokv_transport::{
    AddressBook, Doorkeeper as _, Inbox, Network, OutgoingSnapshot, SendRefused, SnapshotSink, StoreId,
};

use super::{Loss, Process, SimClock, Slot, Standing, World};

/// Another cluster than that of the run, whose id is odd.
const THEIRS: u64 = 8;

/// Directory at the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directory {
    /// An empty one, begun by the store's old flags.
    Emptied,
    /// One of another cluster, with the same ids.
    Foreign,
    /// A copy of this store's, as it is now.
    CopyOf(StoreId),
}

/// Identity of a store of a run.
pub(crate) fn ident_of(world: &World, store: StoreId) -> StoreIdent {
    StoreIdent { cluster: world.cluster_id(), is_known: true, ..StoreIdent::new(store, 1_000 + store.0) }
}

impl World {
    /// All nodes that are up make their handshakes, as they do within a second.
    pub fn acquaint(&self) {
        let nodes = self.nodes();
        for from in &nodes {
            for to in nodes.iter().filter(|to| to.store != from.store) {
                if let (Ok(from), Ok(judge)) = (handshake(&from.engine), handshake(&to.engine)) {
                    let _ = from.introduce(to.store).and_then(|hello| judge.admit(&hello));
                }
            }
        }
    }

    /// Takes `store` down and puts another directory at its address, until [`World::send_away`].
    pub fn stand_in(self: &Arc<Self>, store: StoreId, directory: Directory, seed: u64) {
        self.kill(store, Loss::Nothing, None);
        let Some(slot) = self.slot(store).filter(|slot| slot.standing() == Standing::Used) else { return };
        slot.set_standing(Standing::Taken);
        let process = Arc::new(Process::default());
        self.strangers.lock().insert(store, process.clone());
        match Stranger::begin(self, slot, directory, (process.clone(), seed)) {
            Ok(stranger) => {
                let world = self.clone();
                let on_panic = move |text| world.violate("nothing panics", format!("{directory:?} at {store}: {text}"));
                process.spawn(false, stranger.run(), on_panic);
            }
            Err(error) => self.violate("a directory opens", format!("{directory:?} at store {store}: {error}")),
        }
    }

    /// The store is back at its address.
    pub fn send_away(self: &Arc<Self>, store: StoreId) {
        let Some(process) = self.strangers.lock().remove(&store) else { return };
        process.kill();
        self.network.crash(store);
        self.slot(store).into_iter().for_each(|slot| slot.set_standing(Standing::Used));
        self.start(store);
    }

    /// All are back.
    pub fn send_all_away(self: &Arc<Self>) {
        let stores: Vec<StoreId> = self.strangers.lock().keys().copied().collect();
        stores.into_iter().for_each(|store| self.send_away(store));
    }
}

struct Stranger {
    parts: LoopParts,
    engine: MemoryEngine,
    log: Arc<dyn RaftLog>,
    clock: Arc<SimClock>,
    process: Arc<Process>,
    door: Arc<Door>,
}

/// Its network.
#[derive(Debug)]
struct Door {
    world: Weak<World>,
    /// The store whose address it has.
    at: StoreId,
    me: StoreHandshake<MemoryEngine>,
    endpoint: Arc<MemoryEndpoint>,
    inbox: StoreInbox,
    process: Arc<Process>,
}

impl Stranger {
    fn begin(
        world: &Arc<World>,
        slot: &Slot,
        directory: Directory,
        (process, seed): (Arc<Process>, u64),
    ) -> Result<Stranger, StoreError> {
        let (engine, log, ident) = drives(world, slot.store, directory, seed)?;
        bootstrap_as(&engine, log.as_ref(), &ident, &world.options.regions)?;
        let config = Config { seed, ..world.options.config.clone() };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let opened = open(engine.clone(), log.clone(), ident.store, config, slot.clock.clone(), &logger)?;
        let door = Arc::new(Door {
            world: Arc::downgrade(world),
            at: slot.store,
            me: handshake(&engine)?,
            endpoint: world.network.endpoint(slot.store),
            inbox: opened.inbox,
            process: process.clone(),
        });
        world.network.attach(slot.store, door.clone());
        let parts = opened.loops.into_iter().next().ok_or(StoreError::Mismatch("no raft loop".to_owned()))?;
        Ok(Stranger { parts, engine, log, clock: slot.clock.clone(), process, door })
    }

    /// Runs until it is sent away, or cannot go on.
    async fn run(mut self) {
        while self.work().is_ok() {
            let wait = self.clock.until(self.parts.store.next_tick());
            tokio::select! {
                biased;
                () = self.process.woken.notified() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Iterations as the production loops have them, one behind the other, until there is nothing to do.
    fn work(&mut self) -> Result<(), StoreError> {
        loop {
            let now = self.clock.now();
            self.parts.store.tick(now);
            while let Some(message) = self.parts.receiver.try_next() {
                self.parts.store.handle(message, now)?;
            }
            if !self.parts.store.has_work() {
                return Ok(());
            }
            let mut batch = ReadyBatch::default();
            self.parts.store.collect(now, &mut batch)?;
            self.parts.store.send(self.door.as_ref(), &mut batch.first_messages);
            let first = std::mem::take(&mut batch.apply_first);
            let reports = self.apply(first)?;
            if !batch.log.is_empty() {
                self.log.write_presynced(&batch.log, batch.sync)?;
            }
            self.parts.store.persisted(&mut batch);
            self.parts.store.send(self.door.as_ref(), &mut batch.last_messages);
            for snapshot in batch.snapshots.drain(..) {
                snapshot.send(self.door.as_ref(), &self.parts.mailbox);
            }
            let rest = std::mem::take(&mut batch.apply);
            let rest = self.apply(rest)?;
            for report in reports.into_iter().chain(rest) {
                self.parts.store.handle(report, now)?;
            }
        }
    }

    fn apply(&mut self, tasks: Vec<ApplyTask>) -> Result<Vec<StoreMessage>, StoreError> {
        let (mut context, mut reports) = (ApplyContext::default(), Vec::new());
        for task in tasks {
            self.parts.applier.apply(task, &mut context)?;
            if context.action.is_some() {
                reports.extend(std::mem::take(&mut context).execute(&self.engine, &NotifyInline)?);
            }
        }
        reports.extend(context.execute(&self.engine, &NotifyInline)?);
        Ok(reports)
    }
}

impl Door {
    /// True if the node at `other`'s address and this one accept messages from each other: `judge` from `speaker`.
    fn is_open(&self, other: StoreId, inwards: bool) -> bool {
        let Some(world) = self.world.upgrade() else { return false };
        let Some(node) = world.slot(other).and_then(Slot::node) else { return false };
        let Ok(theirs) = handshake(&node.engine) else { return false };
        if inwards {
            return theirs.introduce(self.at).and_then(|hello| self.me.admit(&hello)).is_ok();
        }
        let speaks_already = world.slot(self.me.ident().store).is_some_and(|slot| slot.node().is_some());
        !speaks_already && self.me.introduce(other).and_then(|hello| theirs.admit(&hello)).is_ok()
    }
}

impl Network for Door {
    fn send(&self, to: StoreId, message: RaftMessage) -> Result<(), SendRefused> {
        if !self.is_open(to, false) {
            return Err(SendRefused::Disconnected);
        }
        let world = self.world.upgrade().ok_or(SendRefused::Disconnected)?;
        world.move_network();
        let sent = self.endpoint.send(to, message);
        world.network_was_used();
        sent
    }

    fn send_snapshot(&self, to: StoreId, message: RaftMessage, snapshot: OutgoingSnapshot) {
        if self.is_open(to, false) {
            self.endpoint.send_snapshot(to, message, snapshot);
        }
    }
}

impl Inbox for Door {
    fn raft_message(&self, message: RaftMessage) {
        let from = message.from_peer.map_or(0, |peer| peer.store_id);
        if self.is_open(StoreId(from), true) {
            self.inbox.raft_message(message);
            self.process.woken.notify_one();
        }
    }

    fn unreachable(&self, store: StoreId) {
        self.inbox.unreachable(store);
        self.process.woken.notify_one();
    }

    fn snapshot(&self, _: RaftMessage) -> Result<Box<dyn SnapshotSink>, String> {
        Err("it is not who it was".to_owned())
    }
}

fn handshake(engine: &MemoryEngine) -> Result<StoreHandshake<MemoryEngine>, StoreError> {
    StoreHandshake::new(engine.clone(), AddressBook::new())
}

type Drives = (MemoryEngine, Arc<dyn RaftLog>, StoreIdent);

fn drives(world: &World, at: StoreId, directory: Directory, seed: u64) -> Result<Drives, StoreError> {
    let empty = |cluster| {
        let engine = MemoryEngine::new();
        let log: Arc<dyn RaftLog> = Arc::new(SharedRaftLog::new(engine.clone()));
        (engine, log, StoreIdent { cluster, ..StoreIdent::new(at, seed | 1) })
    };
    match directory {
        Directory::Emptied => Ok(empty(0)),
        Directory::Foreign => Ok(empty(THEIRS)),
        Directory::CopyOf(store) => {
            let Some(slot) = world.slot(store) else { return Ok(empty(0)) };
            let (data, log) = slot.drives_now();
            let data = copy(&data)?;
            let log: Arc<dyn RaftLog> = match log {
                Some(log) => Arc::new(SeparateRaftLog::new(copy(&log)?, data.clone())),
                None => Arc::new(SharedRaftLog::new(data.clone())),
            };
            Ok((data, log, ident_of(world, store)))
        }
    }
}

pub(super) fn copy(drive: &MemoryEngine) -> Result<MemoryEngine, StoreError> {
    let (view, mut all) = (drive.view(), WriteBatch::new());
    for cf in Cf::ALL {
        let mut cursor = view.cursor(cf, KeyRange::ALL)?;
        cursor.seek_to_first()?;
        while let (Some(key), Some(value)) = (cursor.key(), cursor.value()) {
            all.put(cf, key, value);
            cursor.next()?;
        }
    }
    let copy = MemoryEngine::new();
    copy.write(&all, true)?;
    Ok(copy)
}
