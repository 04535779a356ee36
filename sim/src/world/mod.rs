//! The world of one run: nodes on their disks and clocks, the network between them, the links of clients, and the first
//! violation. Everything in it is decided by the seed and moves with tokio's paused time.

mod admin_requests;
mod apply_task;
mod assembly;
mod atlas;
mod calls;
mod clock;
mod directory;
mod disk;
mod disk_copy;
mod distance;
mod feed_link;
mod link;
mod network_task;
mod node;
mod oracle;
mod placement_way;
mod power;
mod process;
mod raft_task;
mod slot;
mod store_link;
mod stranger;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use nokv_backup::MemoryTarget;
use nokv_percolator::Timestamp;
use nokv_proto::metapb::Region;
use nokv_raftstore::Config;
use nokv_server::placement::PlacementOptions;
use nokv_transport::StoreId;
use nokv_transport::memory::{LinkFaults, MemoryNetwork, MemoryOptions};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::checkers::Moment;
use crate::invariants::Invariants;
use crate::random::Random;
use crate::trace::{Sink, Trace};
use crate::zones::Layout;

pub use assembly::Tuning;
pub(crate) use assembly::described;
pub use atlas::{Atlas, Merge, have_same_members, is_quorum, merge_of};
pub use clock::SimClock;
pub use directory::NodesDirectory;
pub use disk::{Disk, DiskSpeed, DurablePart};
pub(crate) use disk_copy::DiskCopy;
pub use distance::{Distance, FAR_CLIENTS};
pub use link::ClientLink;
pub use node::Node;
pub use oracle::{OracleLink, SimOracle};
pub use placement_way::PlacementWay;
pub use power::Loss;
pub use process::Process;
pub use slot::{Slot, Standing};
pub use store_link::StoreLink;
pub use stranger::Directory;
pub(crate) use stranger::ident_of;

/// Ids of regions and peers that come later begin here.
const FIRST_NEW_ID: u64 = 1_000;

/// The id of a cluster without placement.
const CLUSTER_ID: u64 = 7;

/// The rules of [`World::expect`] that hold across a recovery.
const RULES_WITHOUT_HISTORY: [&str; 3] =
    ["one leader a term", "queues keep their bounds", "timestamps are unique and rise"];

/// Options of a world.
#[derive(Clone, Debug)]
pub struct WorldOptions {
    /// Seed of every choice.
    pub seed: u64,
    /// Number of stores at first.
    pub stores: u64,
    /// Number of stores that may come later, for those that are lost.
    pub spares: u64,
    /// True if raft logs are on drives of their own.
    pub separate_log: bool,
    /// The regions at first.
    pub regions: Vec<Region>,
    /// Settings of replication; each store gets a seed of its own.
    pub config: Config,
    /// Maximum drift of clocks, in millionths, either way.
    pub drift_ppm_max: u64,
    /// Destination of the trace's text.
    pub sink: Sink,
    /// The world in which placement runs, on nodes and a network of its own; without it, an oracle gives timestamps.
    pub placement: Option<Arc<World>>,
    /// This is placement's world, and each of its nodes hosts it.
    pub hosts: Option<PlacementOptions>,
}

/// Rates of small faults for all nodes and clients at the moment.
#[derive(Clone, Debug, Default)]
pub struct Weather {
    /// Steps of a node, of a thousand, between which it is held up for a moment.
    pub hold_up_permille: u64,
    /// Links between clients and stores, and between clients and the oracle.
    pub client_links: LinkFaults,
    /// Requests of a thousand that arrive seconds late.
    pub late_permille: u64,
    /// Requests for a region's place, of a thousand, that are answered with an old one.
    pub old_maps_permille: u64,
    /// Pairs of client and store that cannot talk: requests are lost.
    pub client_partitions: BTreeSet<(u64, u64)>,
    /// Pairs of a store and a node of placement that the store cannot call.
    pub placement_partitions: BTreeSet<(u64, u64)>,
}

/// All parts of a run.
#[derive(Debug)]
pub struct World {
    /// Its options.
    pub options: WorldOptions,
    /// Its trace.
    pub trace: Trace,
    /// The network between the nodes.
    pub network: MemoryNetwork,
    /// Current rates of small faults.
    pub weather: Mutex<Weather>,
    /// The way to this cluster from the other site.
    pub distance: Mutex<Distance>,
    /// The name of its site, in a run with two clusters.
    pub site: OnceLock<&'static str>,
    /// The cluster's source of timestamps.
    pub oracle: SimOracle,
    /// The invariants at every moment.
    pub invariants: Invariants,
    /// The regions, as their logs have them.
    pub atlas: Atlas,
    /// Counters.
    pub counts: Counts,
    /// The state of the consistency checks.
    pub checks: crate::replica_checks::ReplicaChecks,
    /// Lock of changes of members, also held to prevent them.
    pub members_change: tokio::sync::Mutex<()>,
    /// Options of the nodes that start from now on, those of placement included.
    pub tuning: Mutex<Tuning>,
    backup_target: MemoryTarget,
    /// In placement's world, that of the data.
    pub(crate) data: OnceLock<Weak<World>>,
    /// Requests to merge that are not known to be refused, by what they ask for.
    merges_open: Mutex<BTreeMap<Merge, u64>>,
    ids: AtomicU64,
    layout: Mutex<Option<Layout>>,
    /// The highest safe point that somebody wanted.
    safe_point: AtomicU64,
    /// Lost stores that have started again.
    returned: Mutex<BTreeSet<StoreId>>,
    is_history_abandoned: AtomicBool,
    is_scheduling_paused: AtomicBool,
    begin: Instant,
    network_changed: Notify,
    moments: AtomicU64,
    slots: Vec<Slot>,
    /// Processes at the addresses of stores whose place is taken.
    strangers: Mutex<BTreeMap<StoreId, Arc<Process>>>,
    violation: Mutex<Option<String>>,
    violated: Notify,
    random: Mutex<Random>,
}

/// Counters of a run, for its report.
#[derive(Debug, Default)]
pub struct Counts {
    /// Nodes killed or lost.
    pub kills: AtomicU64,
    /// Nodes that stopped by themselves because their disk failed.
    pub disk_failures: AtomicU64,
    /// Other faults begun.
    pub faults: AtomicU64,
    /// Snapshots applied.
    pub snapshots: AtomicU64,
    /// Operator steps that stores executed.
    pub steps: AtomicU64,
    /// Operations of clients that ended.
    pub operations: AtomicU64,
    /// Of these, with an outcome that is not known.
    pub unknown: AtomicU64,
    /// Of these, without success.
    pub refused: AtomicU64,
}

impl World {
    /// A world whose stores are all down. Must be called within the run's runtime.
    pub fn new(options: WorldOptions) -> Arc<World> {
        let begin = Instant::now();
        let mut random = Random::new(options.seed, "world");
        let drift = i64::try_from(options.drift_ppm_max).unwrap_or(0);
        let slots = (1..=options.stores + options.spares).map(|store| {
            let drift_ppm = i64::try_from(random.between(0, options.drift_ppm_max * 2)).unwrap_or(0) - drift;
            let offset = random.millis(1, 100_000_000);
            let standing = if store <= options.stores { Standing::Used } else { Standing::Spare };
            Slot::new(StoreId(store), Arc::new(SimClock::new(begin, offset, drift_ppm)), options.separate_log, standing)
        });
        let slots = slots.collect();
        let network = MemoryNetwork::new(MemoryOptions {
            seed: options.seed,
            faults: LinkFaults::delay(Duration::from_micros(200), Duration::from_millis(1)),
            ..MemoryOptions::default()
        });
        nokv_server::blocking::run_inline();
        let backup_target = MemoryTarget::default();
        let world = Arc::new(World {
            tuning: Mutex::new(Tuning::new(&backup_target, options.seed)),
            backup_target,
            data: OnceLock::new(),
            trace: Trace::new(options.sink.clone()),
            network,
            weather: Mutex::default(),
            distance: Mutex::default(),
            site: OnceLock::new(),
            oracle: SimOracle::new(random.fork(), begin),
            invariants: Invariants::default(),
            atlas: Atlas::new(&options.regions),
            members_change: tokio::sync::Mutex::default(),
            merges_open: Mutex::default(),
            ids: AtomicU64::new(FIRST_NEW_ID),
            layout: Mutex::default(),
            safe_point: AtomicU64::new(0),
            returned: Mutex::default(),
            is_history_abandoned: AtomicBool::new(false),
            is_scheduling_paused: AtomicBool::new(false),
            counts: Counts::default(),
            checks: Default::default(),
            begin,
            network_changed: Notify::new(),
            moments: AtomicU64::new(0),
            slots,
            strangers: Mutex::default(),
            violation: Mutex::default(),
            violated: Notify::new(),
            random: Mutex::new(random),
            options,
        });
        if let Some(placement) = &world.options.placement {
            placement.data.get_or_init(|| Arc::downgrade(&world));
        }
        world
    }

    /// The id of the cluster.
    pub fn cluster_id(&self) -> u64 {
        let placement = self.options.placement.as_deref().unwrap_or(self);
        placement.options.hosts.as_ref().map_or(CLUSTER_ID, |hosts| hosts.cluster_id)
    }

    /// The files at the nodes' backup location, `file:///backups`.
    pub fn backup_target(&self) -> MemoryTarget {
        self.backup_target.clone()
    }

    /// Puts the stores into zones; to be called before they start.
    pub fn set_layout(&self, layout: Option<Layout>) {
        *self.layout.lock() = layout;
    }

    /// The zones of the stores, if they have any.
    pub fn layout(&self) -> Option<Layout> {
        *self.layout.lock()
    }

    /// Virtual time since the run began.
    pub fn now(&self) -> Duration {
        self.begin.elapsed()
    }

    /// The number of the next event.
    pub fn moment(&self) -> Moment {
        self.moments.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Adds a line to the trace.
    pub fn note(&self, what: std::fmt::Arguments<'_>) {
        let whose = if self.options.hosts.is_some() { "placement: " } else { "" };
        match self.site.get() {
            Some(site) => self.trace.note(self.now(), format_args!("{site}: {whose}{what}")),
            None => self.trace.note(self.now(), format_args!("{whose}{what}")),
        }
    }

    /// The places that have a store, up or down, by id.
    pub fn slots(&self) -> Vec<&Slot> {
        self.slots.iter().filter(|slot| slot.standing() == Standing::Used).collect()
    }

    /// All places: those of stores to come and of stores that are lost, too.
    pub fn all_slots(&self) -> &[Slot] {
        &self.slots
    }

    /// State of the place of such a store, if there is one.
    pub fn standing(&self, store: StoreId) -> Option<Standing> {
        self.slot(store).map(Slot::standing)
    }

    /// The place of `store`.
    pub fn slot(&self, store: StoreId) -> Option<&Slot> {
        self.slots.iter().find(|slot| slot.store == store)
    }

    /// The nodes that are up, by store.
    pub fn nodes(&self) -> Vec<Arc<Node>> {
        self.slots.iter().filter_map(Slot::node).collect()
    }

    /// Older transactions may have been ended by garbage collection.
    pub fn safe_point(&self) -> Timestamp {
        Timestamp(self.safe_point.load(Ordering::Relaxed))
    }

    /// The safe point is to rise.
    pub fn raise_safe_point(&self, to: Timestamp) {
        self.safe_point.fetch_max(to.0, Ordering::Relaxed);
    }

    /// A new stream of random numbers.
    pub fn random(&self) -> Random {
        self.random.lock().fork()
    }

    /// Records a violation. The first one ends the run.
    pub fn violate(&self, rule: &str, what: String) {
        self.note(format_args!("VIOLATION {rule}: {what}"));
        let mut violation = self.violation.lock();
        if violation.is_none() {
            *violation = Some(format!("{rule}: {what}"));
            self.violated.notify_one();
        }
    }

    /// As [`World::violate`], if there is an error.
    pub fn expect(&self, rule: &str, held: Result<(), String>) {
        if let Err(what) = held
            && (!self.is_history_abandoned() || RULES_WITHOUT_HISTORY.contains(&rule))
        {
            self.violate(rule, what);
        }
    }

    /// A majority is about to be lost, and committed entries with it: the rules that compare replicas with the history
    /// of their regions do not apply from here on.
    pub fn abandon_history(&self) {
        self.is_history_abandoned.store(true, Ordering::Relaxed);
    }

    /// True after [`World::abandon_history`].
    pub fn is_history_abandoned(&self) -> bool {
        self.is_history_abandoned.load(Ordering::Relaxed)
    }

    /// Has the stores ignore placement's operator steps, or execute them again.
    pub fn pause_scheduling(&self, is_paused: bool) {
        self.is_scheduling_paused.store(is_paused, Ordering::Relaxed);
    }

    /// The first violation.
    pub fn violation(&self) -> Option<String> {
        self.violation.lock().clone()
    }

    /// Resolves at the first violation.
    pub async fn violated(&self) -> String {
        loop {
            if let Some(violation) = self.violation() {
                return violation;
            }
            self.violated.notified().await;
        }
    }
}
