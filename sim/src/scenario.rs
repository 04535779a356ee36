//! The scenarios, as a table: TinyKV's course matrix (one client or many, unreliable links, partitions, crashes,
//! snapshots, changes of members, splits, in the combinations that its tests have), and what the course does not have:
//! disks, pauses, transfers, drift, merges, machines that are lost, and everything at once.

/// Scenario of a run. The rate of each kind of fault comes from the seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// Its name on the command line. Random numbers are drawn by it: under another name, a seed is another run.
    pub name: &'static str,
    /// Stores at first.
    pub stores: u64,
    /// Peers of each region at first, each on a store of its own.
    pub replicas: u64,
    /// Regions at first, up to four.
    pub regions: usize,
    /// Clients at work.
    pub clients: u64,
    /// Links lose, delay, repeat and reorder; clients die.
    pub unreliable: bool,
    /// The network falls apart now and then.
    pub partitions: bool,
    /// Nodes and the timestamp oracle die and come back.
    pub crashes: bool,
    /// Disks are slow and fail.
    pub disks: bool,
    /// Nodes stand still for a while.
    pub pauses: bool,
    /// Leaders are asked to hand over.
    pub transfers: bool,
    /// Clocks run at different speeds, as far apart as the lease allows.
    pub drift: bool,
    /// Logs are compacted so early that a lagging follower needs a snapshot.
    pub snapshots: bool,
    /// Members come and go.
    pub members: bool,
    /// Regions are split.
    pub splits: bool,
    /// Regions are merged.
    pub merges: bool,
    /// Other directories are at the addresses of stores now and then: emptied ones, copies, another cluster's.
    pub strangers: bool,
    /// Machines that may be lost for good, one after the other; each has a successor.
    pub spares: u64,
    /// Placement hands out the timestamps and schedules regions, on three nodes of its own, hurt as well.
    pub placement: bool,
    /// Most transfers lock their accounts first.
    pub locks: bool,
}

impl Scenario {
    /// Three stores, two regions, five clients, and nothing goes wrong.
    const fn new(name: &'static str) -> Self {
        Scenario {
            name,
            stores: 3,
            replicas: 3,
            regions: 2,
            clients: 5,
            unreliable: false,
            partitions: false,
            crashes: false,
            disks: false,
            pauses: false,
            transfers: false,
            drift: false,
            snapshots: false,
            members: false,
            splits: false,
            merges: false,
            strangers: false,
            spares: 0,
            placement: false,
            locks: false,
        }
    }

    const fn one_client(self) -> Self {
        Scenario { clients: 1, ..self }
    }

    const fn unreliable(self) -> Self {
        Scenario { unreliable: true, ..self }
    }

    const fn partitions(self) -> Self {
        Scenario { partitions: true, ..self }
    }

    const fn crashes(self) -> Self {
        Scenario { crashes: true, ..self }
    }

    const fn disks(self) -> Self {
        Scenario { disks: true, ..self }
    }

    const fn pauses(self) -> Self {
        Scenario { pauses: true, ..self }
    }

    const fn transfers(self) -> Self {
        Scenario { transfers: true, ..self }
    }

    const fn drift(self) -> Self {
        Scenario { drift: true, ..self }
    }

    pub(crate) const fn snapshots(self) -> Self {
        Scenario { snapshots: true, ..self }
    }

    /// Regions have three peers on five stores, so that there is somewhere to go.
    const fn members(self) -> Self {
        Scenario { members: true, stores: 5, ..self }
    }

    const fn splits(self) -> Self {
        Scenario { splits: true, ..self }
    }

    const fn merges(self) -> Self {
        Scenario { merges: true, ..self }
    }

    const fn strangers(self) -> Self {
        Scenario { strangers: true, ..self }
    }

    const fn losses(self) -> Self {
        Scenario { spares: 2, ..self }
    }

    /// Regions have three peers on five stores, which placement chooses.
    const fn placement(self) -> Self {
        Scenario { placement: true, stores: 5, regions: 4, ..self }
    }

    const fn locks(self) -> Self {
        Scenario { locks: true, ..self }
    }

    /// True if nothing goes wrong, and every region has one leader all the time.
    pub fn is_still(&self) -> bool {
        let Scenario { unreliable, partitions, crashes, disks, pauses, transfers, .. } = *self;
        let Scenario { members, splits, merges, strangers, spares, placement, .. } = *self;
        let hurts = unreliable || partitions || crashes || disks || pauses || transfers;
        !hurts && !members && !splits && !merges && !strangers && spares == 0 && !placement
    }

    /// All faults, while regions stay as they are.
    pub(crate) const fn everything_still(self) -> Self {
        self.unreliable().partitions().crashes().disks().pauses().transfers().drift()
    }
}

/// No requests and no faults: for measuring the cost of an idle cluster.
pub const QUIET: Scenario = Scenario { regions: 3, clients: 0, ..Scenario::new("quiet") };

/// All scenarios that are checked.
pub const SCENARIOS: [Scenario; 60] = [
    Scenario::new("one_client").one_client(),
    Scenario::new("one_client_unreliable").one_client().unreliable(),
    Scenario::new("one_client_partitions").one_client().partitions(),
    Scenario::new("one_client_crashes").one_client().crashes(),
    Scenario::new("one_client_unreliable_partitions").one_client().unreliable().partitions(),
    Scenario::new("one_client_unreliable_crashes").one_client().unreliable().crashes(),
    Scenario::new("one_client_partitions_crashes").one_client().partitions().crashes(),
    Scenario::new("one_client_unreliable_partitions_crashes").one_client().unreliable().partitions().crashes(),
    Scenario::new("many_clients"),
    Scenario::new("many_clients_unreliable").unreliable(),
    Scenario::new("many_clients_partitions").partitions(),
    Scenario::new("many_clients_crashes").crashes(),
    Scenario::new("many_clients_unreliable_partitions").unreliable().partitions(),
    Scenario::new("many_clients_unreliable_crashes").unreliable().crashes(),
    Scenario::new("many_clients_partitions_crashes").partitions().crashes(),
    Scenario::new("many_clients_unreliable_partitions_crashes").unreliable().partitions().crashes(),
    Scenario::new("disks").disks(),
    Scenario::new("disks_crashes").disks().crashes(),
    Scenario::new("pauses_drift").pauses().drift(),
    Scenario::new("pauses_partitions_drift").pauses().partitions().drift(),
    Scenario::new("transfers_unreliable_disks_drift").transfers().unreliable().disks().drift(),
    Scenario::new("everything").everything_still(),
    Scenario { regions: 4, clients: 8, ..Scenario::new("everything_many_regions").everything_still() },
    Scenario {
        stores: 5,
        replicas: 5,
        regions: 3,
        clients: 8,
        ..Scenario::new("everything_five_stores").everything_still()
    },
    Scenario::new("images_one_client_crashes").snapshots().one_client().crashes(),
    Scenario::new("images_crashes").snapshots().crashes(),
    Scenario::new("images_unreliable").snapshots().unreliable(),
    Scenario::new("images_unreliable_crashes").snapshots().unreliable().crashes(),
    Scenario::new("images_unreliable_crashes_partitions").snapshots().unreliable().crashes().partitions(),
    Scenario::new("images_disks_pauses_drift").snapshots().disks().pauses().drift(),
    Scenario::new("members_one_client").members().one_client(),
    Scenario::new("members_one_client_crashes").members().one_client().crashes(),
    Scenario::new("members_crashes").members().crashes(),
    Scenario::new("members_unreliable").members().unreliable(),
    Scenario::new("members_unreliable_crashes").members().unreliable().crashes(),
    Scenario::new("members_images_unreliable_crashes").members().snapshots().unreliable().crashes(),
    Scenario::new("members_images_unreliable_crashes_partitions")
        .members()
        .snapshots()
        .unreliable()
        .crashes()
        .partitions(),
    Scenario::new("members_losses_crashes").members().losses().crashes(),
    Scenario::new("members_transfers_pauses_drift").members().transfers().pauses().drift(),
    Scenario::new("splits_one_client").splits().one_client(),
    Scenario::new("splits_one_client_crashes").splits().one_client().crashes(),
    Scenario::new("splits_crashes").splits().crashes(),
    Scenario::new("splits_unreliable").splits().unreliable(),
    Scenario::new("splits_unreliable_crashes").splits().unreliable().crashes(),
    Scenario::new("splits_members_images_unreliable_crashes").splits().members().snapshots().unreliable().crashes(),
    Scenario::new("splits_members_images_unreliable_crashes_partitions")
        .splits()
        .members()
        .snapshots()
        .unreliable()
        .crashes()
        .partitions(),
    Scenario::new("changes_losses").splits().members().losses().snapshots(),
    Scenario {
        clients: 8,
        ..Scenario::new("everything_changes").everything_still().splits().members().losses().snapshots()
    },
    Scenario { regions: 4, ..Scenario::new("merges_one_client").merges().splits().one_client() },
    Scenario { regions: 4, ..Scenario::new("merges_one_client_crashes").merges().splits().one_client().crashes() },
    Scenario { regions: 4, ..Scenario::new("merges_crashes").merges().splits().crashes() },
    Scenario { regions: 4, ..Scenario::new("merges_unreliable").merges().splits().unreliable() },
    Scenario { regions: 4, ..Scenario::new("merges_unreliable_crashes").merges().splits().unreliable().crashes() },
    Scenario { regions: 4, ..Scenario::new("merges_partitions_crashes").merges().splits().partitions().crashes() },
    Scenario { regions: 4, ..Scenario::new("merges_transfers_drift").merges().splits().transfers().pauses().drift() },
    Scenario::new("merges_images_unreliable_crashes").merges().splits().snapshots().unreliable().crashes(),
    Scenario::new("merges_members").merges().splits().members(),
    Scenario::new("merges_members_images_unreliable_crashes")
        .merges()
        .splits()
        .members()
        .snapshots()
        .unreliable()
        .crashes(),
    Scenario::new("merges_changes_losses").merges().splits().members().losses().snapshots(),
    Scenario {
        clients: 8,
        ..Scenario::new("everything_merges").everything_still().merges().splits().members().losses().snapshots()
    },
];

/// Those in which placement runs.
pub const WITH_PLACEMENT: [Scenario; 8] = [
    Scenario::new("placement").placement(),
    Scenario::new("placement_crashes").placement().crashes(),
    Scenario::new("placement_unreliable").placement().unreliable(),
    Scenario::new("placement_partitions_crashes").placement().partitions().crashes(),
    Scenario::new("placement_pauses_drift").placement().pauses().drift(),
    Scenario::new("placement_losses_crashes").placement().losses().crashes(),
    Scenario::new("placement_merges_unreliable_crashes").placement().merges().unreliable().crashes(),
    Scenario { clients: 8, ..Scenario::new("placement_everything").placement().everything_still().merges().losses() },
];

/// Scenarios in which other nodes appear at the addresses of stores.
pub const STRANGE: [Scenario; 3] = [
    Scenario::new("strangers").strangers(),
    Scenario::new("strangers_crashes").strangers().crashes(),
    Scenario::new("strangers_images_unreliable_crashes").strangers().snapshots().unreliable().crashes(),
];

/// Scenarios in which transfers lock first. With one region, circles are seen at once; over several stores placement
/// sees them.
pub const LOCKING: [Scenario; 10] = [
    Scenario { regions: 1, ..Scenario::new("locks").locks() },
    Scenario { regions: 1, clients: 12, ..Scenario::new("locks_many_clients").locks() },
    Scenario::new("locks_transfers").locks().transfers(),
    Scenario::new("locks_crashes").locks().crashes(),
    Scenario::new("locks_unreliable").locks().unreliable(),
    Scenario::new("locks_splits_merges").locks().splits().merges().transfers(),
    Scenario::new("locks_pauses_drift").locks().pauses().drift(),
    Scenario::new("locks_placement").locks().placement(),
    Scenario::new("locks_placement_crashes").locks().placement().crashes(),
    Scenario { clients: 8, ..Scenario::new("locks_everything").locks().everything_still().splits().merges().members() },
];

/// Scenarios in which most transactions are those of client-go, or meet its locks.
pub const GO_CLIENTS: [Scenario; 10] = [
    Scenario { regions: 4, ..Scenario::new("go_clients") },
    Scenario { regions: 1, ..Scenario::new("go_clients_one_region") },
    Scenario { regions: 4, ..Scenario::new("go_clients_unreliable").unreliable() },
    Scenario::new("go_clients_unreliable_pauses_drift").unreliable().pauses().drift(),
    Scenario { regions: 4, ..Scenario::new("go_clients_transfers").transfers() },
    Scenario::new("go_clients_crashes").crashes(),
    Scenario::new("go_clients_partitions_crashes").partitions().crashes(),
    Scenario { regions: 4, ..Scenario::new("go_clients_splits_merges").splits().merges().transfers() },
    Scenario::new("go_clients_placement_crashes").placement().crashes(),
    Scenario { clients: 8, ..Scenario::new("go_clients_everything").everything_still().splits().merges().members() },
];

/// Those in which client-go's transactions also hold shared locks.
pub const SHARED_LOCKS: [Scenario; 6] = [
    Scenario { regions: 1, clients: 8, ..Scenario::new("shared_locks") },
    Scenario { regions: 4, ..Scenario::new("shared_locks_unreliable").unreliable() },
    Scenario::new("shared_locks_partitions_crashes").partitions().crashes(),
    Scenario { regions: 4, ..Scenario::new("shared_locks_splits_merges").splits().merges().transfers() },
    Scenario { clients: 8, ..Scenario::new("shared_locks_placement").placement() },
    Scenario { clients: 8, ..Scenario::new("shared_locks_everything").everything_still().splits().merges().members() },
];

/// Scenarios with subscribers of the change feed, a log backup, and range deletions.
pub const FEEDS: [Scenario; 6] = [
    Scenario::new("feeds"),
    Scenario::new("feeds_locks_transfers").locks().transfers().unreliable(),
    Scenario::new("feeds_crashes").crashes().partitions().snapshots(),
    Scenario { regions: 4, ..Scenario::new("feeds_splits_merges").splits().merges().transfers() },
    Scenario::new("feeds_placement").placement().merges().crashes(),
    Scenario::new("feeds_everything").everything_still().splits().merges().members().losses().snapshots(),
];

/// Of so many turns through all scenarios, the last is one of those with placement, and the one in the middle of those
/// with locks. One between them has client-go's transactions.
const TURNS: u64 = 8;
/// Seeds of the fifth turn that keep their scenario. The others have gateways.
const WITHOUT_GATEWAYS: u64 = 44;
/// Seeds of the sixth turn in which client-go takes no shared locks.
const WITHOUT_SHARED_LOCKS: u64 = 42;

impl Scenario {
    /// All of them.
    pub fn all() -> impl Iterator<Item = Scenario> {
        SCENARIOS
            .into_iter()
            .chain(WITH_PLACEMENT)
            .chain(STRANGE)
            .chain(LOCKING)
            .chain(GO_CLIENTS)
            .chain(SHARED_LOCKS)
            .chain(crate::backups::scenarios())
            .chain(FEEDS)
            .chain(crate::isolation::SERIALIZABLE)
            .chain(crate::gateways::GATEWAYS)
            .chain(crate::coprocessor::COPROCESSOR)
            .chain(crate::hot_keys::HOT_KEYS)
            .chain(crate::broken_link::BROKEN_LINK)
            .chain(crate::zones::scenarios())
            .chain(crate::moves::scenarios())
            .chain(crate::settings::scenarios())
            .chain(crate::replica_checks::scenarios())
            .chain(crate::jobs::JOBS)
            .chain(crate::sites::scenarios())
            .chain([crate::operator::OPERATOR])
    }

    /// True for those of [`FEEDS`].
    pub fn has_feeds(&self) -> bool {
        FEEDS.iter().any(|scenario| scenario.name == self.name)
    }

    /// True for those of [`GO_CLIENTS`] and [`SHARED_LOCKS`].
    pub fn has_go_clients(&self) -> bool {
        GO_CLIENTS.iter().any(|scenario| scenario.name == self.name)
            || self.name == "backups_go_clients"
            || self.has_shared_locks()
    }

    /// True for those of [`SHARED_LOCKS`].
    pub fn has_shared_locks(&self) -> bool {
        self.name.starts_with("shared_locks")
    }

    /// True for those of [`crate::backups::scenarios`].
    pub fn has_backups(&self) -> bool {
        self.name.starts_with("backups")
    }

    /// The scenario of this name.
    pub fn named(name: &str) -> Option<Scenario> {
        Self::all().chain([QUIET]).find(|scenario| scenario.name == name)
    }

    /// The scenario that a seed runs if none is named: all of them in turn.
    pub fn of_seed(seed: u64) -> Scenario {
        let turn = seed / SCENARIOS.len() as u64;
        match turn % TURNS {
            3 => Self::of(&LOCKING, seed),
            4 if seed % SCENARIOS.len() as u64 >= WITHOUT_GATEWAYS => Self::of(&crate::gateways::GATEWAYS, seed),
            5 if seed % SCENARIOS.len() as u64 >= WITHOUT_SHARED_LOCKS => Self::of(&SHARED_LOCKS, seed),
            5 => Self::of(&GO_CLIENTS, seed),
            7 => Self::of(&WITH_PLACEMENT, seed),
            _ => Self::of(&SCENARIOS, seed),
        }
    }

    /// One of `some`, which a seed runs if only these are run.
    pub fn of(some: &[Scenario], seed: u64) -> Scenario {
        let index = usize::try_from(seed % some.len().max(1) as u64).unwrap_or(0);
        some.get(index).copied().unwrap_or(QUIET)
    }
}
