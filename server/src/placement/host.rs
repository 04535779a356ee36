//! Placement on this node: one region that holds every key of it, on a raftstore of its own, and the handle by which
//! the services reach it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nokv_client::{Client, PlacementLink};
use nokv_engine::Engine;
use nokv_placement::clock::ClockReading;
use nokv_placement::state::{Command, Reply, Settings, State};
use nokv_proto::accesspb::AccessTable;
use nokv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch, Store};
use nokv_raftstore::{PLACEMENT_REGION, Raftstore, RegionExt as _, RequestContext, Role, StoreError};
use nokv_transport::{AddressBook, StoreId};
use parking_lot::Mutex;
use slog::Logger;
use tokio::sync::{mpsc, oneshot};

use super::PlacementError;
use super::leader::clock::Clock;
use super::leader::confirmation::ConfirmationHost;
use super::leader::deadlocks::Deadlocks;
use super::leader::health::StoreHealth;
use super::leader::leader_loop::{Job, LeaderLoop};
use super::leader::leader_state::LeaderState;
use super::leader::pushes::Pushes;
use super::machine::Machine;
use super::metrics::TimestampMetrics;
use crate::admin::StoreHandshake;
use crate::jobs::JobHost;
use crate::stall_watch::StallWatch;

/// A store whose last word is older has something the matter with it, in milliseconds.
const HEARD_MS: u64 = 10_000;
/// Requests that may wait to be decided.
const JOBS_MAX: usize = 16_384;

/// A flag that describes a new cluster, and how it shows its value among the settings.
pub type StatedSetting = (&'static str, fn(&Settings) -> String);

/// How placement begins on this node.
#[derive(Clone, Debug)]
pub struct PlacementOptions {
    /// The stores whose nodes host it, this one among them; looked at only when the directory is bootstrapped. None:
    /// this node waits until the others give it a part.
    pub members: BTreeSet<StoreId>,
    /// The region with which a new cluster begins: every key, and with this store's peer.
    pub first_region: Region,
    /// The highest id that a region or a peer has at the bootstrap: new ones begin above, whoever is heard of first.
    pub highest_id: u64,
    /// The id with which a new cluster begins; 0 = one is drawn then.
    pub cluster_id: u64,
    /// The number that this store's directory keeps.
    pub directory: u64,
    /// How scheduling is to work in a new cluster.
    pub settings: Settings,
    /// What of them an administrator has asked for: a cluster that has begun ignores it, and the log says so.
    pub stated: Vec<StatedSetting>,
    /// Timestamps begin here, in milliseconds: all before were handed out by the program whose directory this was.
    pub timestamps_from_ms: u64,
}

/// Placement's handle; clones share one.
#[derive(Debug)]
pub struct Placement<E: Engine> {
    pub(super) inner: Arc<Inner<E>>,
}

impl<E: Engine> Clone for Placement<E> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

#[derive(Debug)]
pub(super) struct Inner<E: Engine> {
    pub(super) raftstore: Raftstore<E>,
    /// Where the other stores listen.
    pub(super) book: AddressBook,
    /// This store, as others should know it.
    pub(super) store: Store,
    pub(super) options: PlacementOptions,
    /// What this node's reporter knows of the members, for those who ask it while it is none.
    pub(super) link: PlacementLink,
    /// What this node knows while it leads.
    pub(super) leader_state: Mutex<Option<LeaderState>>,
    /// There is one exactly while there is a `leader_state`.
    pub(super) clock: Mutex<Option<Clock>>,
    pub(super) jobs: mpsc::Sender<Job>,
    /// The ways to regions' leaders.
    pub(super) pushes: Pushes,
    pub(super) deadlocks: Deadlocks,
    pub(super) confirmation: ConfirmationHost,
    pub(super) timestamp_metrics: TimestampMetrics,
    /// Locked while a user's hold of the safe point is counted and decided.
    pub(super) user_holds: tokio::sync::Mutex<()>,
    pub(super) job_host: JobHost,
    pub(super) access_followers: super::grpc::access::Followers,
    /// Reads the directory of spaces, once the node has started.
    pub(super) directory_reader: OnceLock<Client>,
    /// When a client last polled the safe point here.
    pub(super) safe_point_polled: Mutex<Option<tokio::time::Instant>>,
    /// Locked after `leader_state` where both are needed.
    pub(super) health: Mutex<StoreHealth>,
    /// Of placement's own raft loop.
    pub(super) stall: StallWatch,
    pub(super) log: Logger,
    pub(super) machine: Machine,
    /// See [`Placement::assume_one_release`].
    pub(super) has_one_release: AtomicBool,
    /// Set by the gRPC server when it shuts down.
    pub(super) stopping: tokio::sync::watch::Sender<bool>,
    /// This node's identity, once the node is assembled.
    pub(super) handshake: OnceLock<StoreHandshake<E>>,
    /// See [`Placement::begin_with_access`].
    pub(super) first_access: OnceLock<AccessTable>,
    first_store: OnceLock<Store>,
    cluster_id: AtomicU64,
    started: ClockReading,
}

/// The task that decides, before it runs.
pub struct Deciding<E: Engine> {
    placement: Placement<E>,
    jobs: mpsc::Receiver<Job>,
}

impl<E: Engine> Deciding<E> {
    /// Runs until the last handle is gone, which is when the node ends. `on_failure` hears of a state that cannot be
    /// read: the node must stop then.
    pub async fn run(self, on_failure: Arc<dyn Fn(StoreError) + Send + Sync>) {
        LeaderLoop::new(self.placement, on_failure).run(self.jobs).await;
    }
}

/// Placement's region as it is bootstrapped.
pub fn region_of(members: &BTreeSet<StoreId>) -> Region {
    let peers = members.iter().map(|store| Peer { id: store.0, store_id: store.0, ..Peer::default() });
    Region {
        id: PLACEMENT_REGION.0,
        region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
        peers: peers.collect(),
        ..Region::default()
    }
}

/// Where requests of placement's region go.
pub(super) fn context() -> RequestContext {
    RequestContext { region_id: PLACEMENT_REGION, ..RequestContext::default() }
}

impl<E: Engine> Placement<E> {
    /// Placement over a raftstore that holds its region. `store` is this store, as others should know it.
    pub fn over(
        raftstore: Raftstore<E>,
        store: Store,
        options: PlacementOptions,
        (book, link): (AddressBook, PlacementLink),
        machine: Machine,
        log: Logger,
    ) -> (Self, Deciding<E>) {
        let (sender, jobs) = mpsc::channel(JOBS_MAX);
        let started = (machine.reading)();
        let inner = Inner {
            raftstore,
            book,
            store,
            options,
            link,
            leader_state: Mutex::new(None),
            clock: Mutex::new(None),
            jobs: sender,
            pushes: Pushes::default(),
            deadlocks: Deadlocks::default(),
            confirmation: ConfirmationHost::default(),
            timestamp_metrics: TimestampMetrics::default(),
            user_holds: tokio::sync::Mutex::default(),
            job_host: JobHost::default(),
            access_followers: Default::default(),
            directory_reader: OnceLock::new(),
            safe_point_polled: Mutex::default(),
            health: Mutex::default(),
            stall: StallWatch::default(),
            log,
            machine,
            stopping: Default::default(),
            has_one_release: AtomicBool::new(false),
            handshake: OnceLock::new(),
            first_access: OnceLock::new(),
            first_store: OnceLock::new(),
            cluster_id: AtomicU64::new(0),
            started,
        };
        let placement = Self { inner: Arc::new(inner) };
        (placement.clone(), Deciding { placement, jobs })
    }

    /// Has a new cluster begin with `store`. For simulations, in which placement's nodes hold no data.
    #[doc(hidden)]
    pub fn begin_with(&self, store: Store) {
        self.inner.first_store.get_or_init(|| store);
    }

    /// Has a new cluster begin with these users, in the batch that creates it. An existing cluster ignores them.
    #[doc(hidden)]
    pub fn begin_with_access(&self, table: AccessTable) {
        self.inner.first_access.get_or_init(|| table);
    }

    /// Adds what this node's handshakes find to the cluster's problems.
    pub(crate) fn report_problems_of(&self, handshake: &StoreHandshake<E>) {
        self.inner.handshake.get_or_init(|| handshake.clone());
    }

    /// The store with which a new cluster begins.
    pub(super) fn first_store(&self) -> Store {
        self.inner.first_store.get().unwrap_or(&self.inner.store).clone()
    }

    /// A time for all that is decided here: it begins at the wall clock's and never goes back.
    pub(super) fn now_ms(&self) -> u64 {
        let ClockReading { wall_ms, steady_ms } = self.inner.started;
        wall_ms + self.reading().steady_ms.saturating_sub(steady_ms)
    }

    /// Finds whoever leads, from this node.
    pub(crate) fn link(&self) -> PlacementLink {
        self.inner.link.clone()
    }

    /// What the machine's clocks show, for timestamps.
    pub(super) fn reading(&self) -> ClockReading {
        (self.inner.machine.reading)()
    }

    /// Decides a command, and answers when it is applied.
    ///
    /// # Errors
    /// [`PlacementError`]; after [`PlacementError::Region`] with a stale command it may have taken effect.
    pub async fn decide(&self, command: Command) -> Result<Reply, PlacementError> {
        let (answer, receiver) = oneshot::channel();
        self.inner.jobs.send(Job::Decide(Box::new(command), answer)).await.map_err(|_| PlacementError::Stopping)?;
        receiver.await.unwrap_or(Err(PlacementError::Stopping))
    }

    /// Looks at the state that this node decides on, if it leads.
    ///
    /// # Errors
    /// [`PlacementError::NotLeader`].
    pub(super) fn look<R>(&self, look: impl FnOnce(&mut LeaderState) -> R) -> Result<R, PlacementError> {
        self.inner.leader_state.lock().as_mut().map(look).ok_or(PlacementError::NotLeader)
    }

    /// The cluster's id as far as this node has heard of it; 0 until the cluster is initialized.
    pub fn cluster_id(&self) -> u64 {
        let known = self.inner.cluster_id.load(Ordering::Relaxed);
        if known != 0 {
            return known;
        }
        let read = State::cluster_id_in(&self.inner.raftstore.engine().view()).unwrap_or(0);
        self.inner.cluster_id.store(read, Ordering::Relaxed);
        read
    }

    /// The members of placement's region that decide, and which of them leads. New ones count when the change is over:
    /// until then the old ones are needed as well, and cannot be spared.
    pub fn members(&self) -> (Vec<StoreId>, Option<StoreId>) {
        let Some(status) = self.inner.raftstore.region(PLACEMENT_REGION) else { return (Vec::new(), None) };
        let decides = |peer: &&Peer| matches!(peer.role(), PeerRole::Voter | PeerRole::DemotingVoter);
        let stores = status.state.region.peers.iter().filter(decides).map(|peer| StoreId(peer.store_id)).collect();
        let leader = status.state.leader.map(|peer| StoreId(peer.store_id));
        // A leader that has not read the state yet can answer nobody.
        let is_ready = |store: &StoreId| store.0 != self.inner.store.id || self.inner.leader_state.lock().is_some();
        (stores, leader.filter(is_ready))
    }

    /// Whether this node leads placement, by its own last word.
    pub fn leads(&self) -> bool {
        let status = self.inner.raftstore.region(PLACEMENT_REGION);
        status.is_some_and(|status| status.state.role == Role::Leader)
    }

    /// Whether a store was heard of lately, as far as this node knows: only the leader hears of them.
    pub(super) fn hears(&self, store: u64) -> bool {
        let now_ms = self.now_ms();
        let age_ms = self.look(|leader| leader.scheduler.last_word(StoreId(store), now_ms).map(|(_, age_ms)| age_ms));
        age_ms.is_ok_and(|age_ms| age_ms.is_some_and(|age_ms| age_ms < HEARD_MS))
    }

    /// Where a store listens, this one included.
    pub fn address(&self, store: StoreId) -> Option<String> {
        if store.0 == self.inner.store.id {
            return Some(self.inner.store.address.clone());
        }
        self.inner.book.get(store).map(|address| address.to_string())
    }

    /// Placement's region, for status pages and an orderly stop.
    pub fn raftstore(&self) -> &Raftstore<E> {
        &self.inner.raftstore
    }

    pub(super) fn region_epoch(&self) -> RegionEpoch {
        self.inner.raftstore.region(PLACEMENT_REGION).map(|status| status.state.region.epoch()).unwrap_or_default()
    }
}
