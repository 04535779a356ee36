//! Brings a store up: reads its regions, builds their peers and appliers, one set for each raft loop. The node then
//! gives each set a thread (`start`); the simulator drives the sets itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_engine::{Engine, RaftLog, WriteBatch};
use nokv_transport::{Network, PeerId, Poller, RegionId, StoreId};

use crate::apply::{Applier, ApplyDispatcher, resume, run_apply_loop, run_snapshot_loop};
use crate::bootstrap::load_regions;
use crate::handle::Raftstore;
use crate::ident::StoreIdent;
use crate::inbox::StoreInbox;
use crate::mailboxes::Mailboxes;
use crate::message::{Mailbox, MailboxReceiver, mailbox};
use crate::metrics::RaftMetrics;
use crate::notifier::{Notifier, NotifyInline};
use crate::peer::Peer;
use crate::peer_context::PeerContext;
use crate::raft_loop::RaftLoop;
use crate::read_delegate::ReadDelegates;
use crate::records::{ApplyRecord, Liveness, RegionRecord, load_snapshot_epoch};
use crate::recovery::Retirement;
use crate::safe_point::SafePoint;
use crate::snapshot::EngineReceiver;
use crate::store::Store;
use crate::time::WallLead;
use crate::waker::ParkedPoller;
use crate::write_times::LogWrites;
use crate::{Clock, ClusterVersion, Config, StoreError};

/// A store that is ready to run.
#[derive(Debug)]
pub struct OpenStore<E: Engine> {
    /// For the threads that serve requests.
    pub handle: Raftstore<E>,
    /// For the network.
    pub inbox: StoreInbox,
    /// One for each raft loop.
    pub loops: Vec<LoopParts>,
    log: Arc<dyn RaftLog>,
    clock: Arc<dyn Clock>,
    notifier: Arc<dyn Notifier>,
    poller: Option<Box<dyn Poller>>,
}

/// Parts of one raft loop and its apply loop.
#[derive(Debug)]
pub struct LoopParts {
    /// The regions' peers.
    pub store: Store,
    /// The regions' appliers.
    pub applier: Applier,
    /// The messages to the loop.
    pub receiver: MailboxReceiver,
    /// The sending end of that.
    pub mailbox: Mailbox,
}

/// The regions of one raft loop, and what its peers are made with.
type RegionSet = (PeerContext, Vec<Peer>, Applier);

/// Opens the store that `engine` and `log` hold. It must have been given its identity by [`crate::bootstrap`].
///
/// # Errors
/// If a record is missing, unreadable or does not fit the others, or `config` does not hold together.
pub fn open<E: Engine>(
    engine: E,
    log: Arc<dyn RaftLog>,
    store: StoreId,
    config: Config,
    clock: Arc<dyn Clock>,
    logger: &slog::Logger,
) -> Result<OpenStore<E>, StoreError> {
    config.check().map_err(StoreError::Mismatch)?;
    let config = Arc::new(config);
    let now = clock.now();
    let delegates = Arc::new(delegates_of(&engine, store)?);
    let (boxes, receivers): (Vec<_>, Vec<_>) =
        (0..config.raft_loops).map(|_| mailbox(config.mailbox_messages_max)).unzip();
    let mailboxes = Arc::new(Mailboxes::new(delegates.clone(), boxes.clone()));
    let context = PeerContext {
        config: config.clone(),
        log: log.clone(),
        delegates: delegates.clone(),
        mailboxes: mailboxes.clone(),
        slot: 0,
        wall_lead: Arc::default(),
        logger: logger.clone(),
    };
    let set = |slot| {
        let context = PeerContext { slot, wall_lead: Arc::new(WallLead::of(clock.as_ref())), ..context.clone() };
        (context, Vec::new(), applier_of(&delegates))
    };
    let mut sets: Vec<RegionSet> = (0..config.raft_loops).map(set).collect();
    let regions = finish_what_was_begun(&engine, log.as_ref(), &delegates)?;
    let view = engine.view();
    for (id, record) in regions {
        let prepared = match record.liveness {
            Liveness::Tombstone => {
                delegates.add_merged_tombstone(&record.region, store, None);
                continue;
            }
            Liveness::Merged(successor) => {
                delegates.add_merged_tombstone(&record.region, store, Some(successor));
                continue;
            }
            Liveness::Merging(prepared) => Some(prepared),
            Liveness::Normal | Liveness::Applying(_) | Liveness::Removing => None,
        };
        let apply = ApplyRecord::load(&view, id)?;
        if let Some((context, peers, applier)) = sets.get_mut(id.shard(config.raft_loops)) {
            let mut peer = Peer::load(context, record.region, &apply, now)?;
            peer.delegate().set_known_since(load_snapshot_epoch(&view, id)?);
            delegates.marks().load(&view, id)?;
            applier.insert(peer.region().clone(), apply);
            prepared.iter().for_each(|prepared| applier.resume_merge(id, prepared.clone()));
            prepared.into_iter().for_each(|prepared| peer.resume_merge(prepared));
            peers.push(peer);
        }
    }
    drop(view);
    let with_mailbox = |((context, peers, applier), (mailbox, receiver)): (RegionSet, _)| LoopParts {
        store: Store::new(context, peers, now),
        applier,
        receiver,
        mailbox,
    };
    let loops = sets.into_iter().zip(boxes.into_iter().zip(receivers)).map(with_mailbox).collect();
    let metrics = Arc::new(RaftMetrics::default());
    let receiver = EngineReceiver::new(engine.clone(), store, mailboxes.clone(), delegates.disks(), &config);
    let inbox = StoreInbox::new(mailboxes.clone(), Arc::new(receiver));
    let handle = Raftstore::new(config, engine, delegates, mailboxes, clock.clone(), metrics);
    Ok(OpenStore { handle, inbox, loops, log, clock, notifier: Arc::new(NotifyInline), poller: None })
}

fn applier_of(delegates: &ReadDelegates) -> Applier {
    let applier = Applier::new(delegates.store(), delegates.safe_point().clone());
    applier
        .with_marks(delegates.marks().clone())
        .with_digests(delegates.digests())
        .with_observers(delegates.observers().clone())
}

/// No delegates yet; the peers of an earlier directory are known.
fn delegates_of<E: Engine>(engine: &E, store: StoreId) -> Result<ReadDelegates, StoreError> {
    let delegates = ReadDelegates::with_safe_point(store, SafePoint::load(&engine.view())?);
    delegates.set_tombstone_floor(StoreIdent::load(engine)?.map_or(PeerId(0), |ident| ident.peer_floor));
    let version = ClusterVersion::stored(engine)?;
    // Refuses a version that this program does not fit, and repairs a marker that was restored from an older copy.
    ClusterVersion::fence(engine, version)?;
    delegates.cluster_version().assume(version);
    delegates.digests().load(&engine.view())?;
    for (region, retirement) in Retirement::load_all(&engine.view())? {
        delegates.retirements().set(region, retirement);
    }
    Ok(delegates)
}

/// Applies the snapshots and clears the data that the records name, discards all other imports, and syncs. Returns the
/// regions as they are then, and notes where their logs end.
fn finish_what_was_begun<E: Engine>(
    engine: &E,
    log: &dyn RaftLog,
    delegates: &ReadDelegates,
) -> Result<BTreeMap<RegionId, RegionRecord>, StoreError> {
    let mut regions = BTreeMap::new();
    for (id, record) in load_regions(engine)? {
        regions.insert(id, resume(engine, log, record)?);
        delegates.digests().skip_up_to(id, log.bounds(id.0)?.map_or(0, |(_, last)| last));
    }
    for import in engine.imports()? {
        engine.discard_import(&import)?;
    }
    // The peers will compact their logs up to the stored truncated indexes, which a killed process may not have synced.
    engine.write(&WriteBatch::new(), true)?;
    Ok(regions)
}

/// The threads of a running store.
#[derive(Debug)]
pub struct RunningStore {
    threads: Vec<std::thread::JoinHandle<()>>,
}

impl RunningStore {
    /// Waits for all threads to end, after [`Raftstore::stop`] or a failure.
    pub fn join(self) {
        for thread in self.threads {
            // A thread that panicked has said so on its own.
            let _ = thread.join();
        }
    }
}

impl<E: Engine> OpenStore<E> {
    /// Notifies those who wait for proposals through `notifier`, instead of on the thread that decides.
    #[must_use]
    pub fn with_notifier(self, notifier: Arc<dyn Notifier>) -> Self {
        Self { notifier, ..self }
    }

    /// Has the first raft loop sleep in `poller`, and so read what arrives there for all of them.
    #[must_use]
    pub fn with_poller(self, poller: Box<dyn Poller>) -> Self {
        Self { poller: Some(poller), ..self }
    }

    /// Gives every loop its threads. `on_failure` is called, possibly more than once, when the store cannot go on: the
    /// node must then stop at once, without answering anybody.
    ///
    /// # Errors
    /// If the system gives no thread.
    pub fn start(
        mut self,
        network: &Arc<dyn Network>,
        on_failure: &Arc<dyn Fn(StoreError) + Send + Sync>,
    ) -> std::io::Result<RunningStore> {
        self.handle.set_network(network);
        let mut threads = Vec::new();
        for (number, parts) in self.loops.into_iter().enumerate() {
            let (engine, mailbox) = (self.handle.engine().clone(), parts.mailbox.clone());
            let inline_bytes_max = self.handle.config().apply_inline_bytes_max;
            let (apply, shared, works) =
                ApplyDispatcher::new(parts.applier, engine.clone(), inline_bytes_max, self.notifier.clone());
            let raft_loop = RaftLoop {
                store: parts.store,
                mailbox: parts.receiver,
                poller: self.poller.take().unwrap_or_else(|| Box::new(ParkedPoller)),
                reports: parts.mailbox,
                log: self.log.clone(),
                network: network.clone(),
                apply,
                apply_queue_bytes_max: self.handle.config().apply_backlog_bytes_max / 2,
                clock: self.clock.clone(),
                metrics: self.handle.metrics().clone(),
                log_writes: LogWrites::default(),
            };
            threads.push(spawn(format!("raft-{number}"), on_failure, move || raft_loop.run())?);
            let ((queue, actions), data, reports) = (crossbeam_channel::unbounded(), engine.clone(), mailbox.clone());
            let run = move || run_snapshot_loop(&data, &actions, &reports);
            threads.push(spawn(format!("snapshot-{number}"), on_failure, run)?);
            let notifier = self.notifier.clone();
            let run = move || run_apply_loop(&shared, &engine, &works, (&mailbox, &queue), notifier.as_ref());
            threads.push(spawn(format!("apply-{number}"), on_failure, run)?);
        }
        Ok(RunningStore { threads })
    }
}

fn spawn(
    name: String,
    on_failure: &Arc<dyn Fn(StoreError) + Send + Sync>,
    run: impl FnOnce() -> Result<(), StoreError> + Send + 'static,
) -> std::io::Result<std::thread::JoinHandle<()>> {
    let on_failure = on_failure.clone();
    std::thread::Builder::new().name(name).spawn(move || {
        if let Err(error) = run() {
            on_failure(error);
        }
    })
}
