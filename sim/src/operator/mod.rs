//! An operator runs random commands on two or three clusters and two backup locations, while gateways, readers of
//! feeds, replicators, schedules and logs keep running. After each step, all clusters are compared with a model.
//!
//! 1. What was restorable stays so, until retention or a deletion says otherwise.
//! 2. After a success, the data equals the model.
//! 3. A refusal or a dry run changes nothing.
//! 4. Nobody reads another's keys.
//! 5. A reader of a feed has the true state, or has been told.
//! 6. No update is lost.
//! 7. Old disks open no standby or fenced cluster, and a standby shows nothing from them.
//!
//! | file | what |
//! | --- | --- |
//! | `model.rs`, `audit.rs`, `promises.rs` | the model; clusters against it; locations against it |
//! | `cluster.rs`, `tenants.rs`, `reader.rs` | a cluster, its users, and the readers of its feeds |
//! | `attempts.rs`, `tally.rs` | missing rights, dry runs and interruptions; counts of the outcomes |
//! | `backups.rs`, `restores.rs`, `replication.rs`, `repairs.rs`, `two_way.rs` | the commands |
//! | `disasters.rs` | lost clusters, old disks, recovery |
//! | `old_stores.rs`, `lost_placement.rs`, `salvage.rs` | old disks of stores alone; commands on a stopped node |
//! | `updates.rs` | transactions that stay open across steps |
//! | `plots.rs` | sequences of steps that chance would rarely produce |
//! | `histories.rs` | the calls that release 0.3 lacks |

mod attempts;
mod audit;
mod backups;
mod cluster;
mod disasters;
mod histories;
mod lost_placement;
mod model;
mod old_stores;
mod plots;
mod promises;
mod reader;
mod repairs;
mod replication;
mod restores;
mod salvage;
mod tally;
mod tenants;
mod two_way;
mod updates;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::replication_record::Role;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::cluster::Cluster;
pub(crate) use self::cluster::settings;
use self::model::{Tenant, Timeline};
use self::promises::Location;
pub use self::tally::Tally;
use crate::random::Random;
use crate::run::{Report, RunOptions};
use crate::scenario::{QUIET, Scenario};
use crate::world::World;

/// The scenario. A run has two steps for each of its `seconds`.
pub const OPERATOR: Scenario = Scenario { name: "operator", regions: 2, placement: true, ..QUIET };
/// In so many seeds, every command has to succeed and to be refused.
pub const SEEDS_FOR_ALL: u64 = 200;
/// Virtual time within which a step ends.
const STEP_MAX: Duration = Duration::from_secs(600);

/// Each run has about half of these groups.
const TENANTS: [&[Tenant]; 7] = [
    &[Tenant::Prefix("b/"), Tenant::Prefix("q/")],
    &[Tenant::Space("orders"), Tenant::Space("scratch")],
    &[Tenant::Redis(0), Tenant::Redis(1)],
    &[Tenant::Account("shop"), Tenant::Account("bank")],
    &[Tenant::Tokens],
    &[Tenant::Keyspaces],
    &[Tenant::Raw],
];

/// The error is the rule that was broken.
type Fallible<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Steps that belong together. Each run has some of them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Theme {
    Always,
    Backups,
    Standby,
    TwoWay,
    Losses,
    OldDisks,
}

/// The cluster that a careful operator gives as `--addr`.
#[derive(Clone, Copy)]
enum Aim {
    Any,
    /// The first that is no standby.
    Production,
    Primary,
    Standby,
    Promoted,
}

#[derive(Clone, Copy)]
struct Step {
    name: &'static str,
    theme: Theme,
    weight: usize,
    aim: Aim,
    run: Action,
}

type Action = fn(&mut Story) -> LocalBoxFuture<'_, Fallible>;

const fn step(name: &'static str, theme: Theme, weight: usize, aim: Aim, run: Action) -> Step {
    Step { name, theme, weight, aim, run }
}

const WRITE: Step = step("write", Theme::Always, 12, Aim::Production, |it| Box::pin(it.write()));
const REST: Step = step("rest", Theme::Always, 5, Aim::Any, |it| Box::pin(it.rest()));
const RESTORE: Step = step("nokv restore", Theme::Backups, 2, Aim::Any, |it| Box::pin(it.restore_all()));
const UPDATE: Step = step("a long transaction", Theme::Always, 2, Aim::Production, |it| Box::pin(it.begin_update()));
const RECOVER_PLACEMENT: Step =
    step("nokv recover placement", Theme::Losses, 1, Aim::Any, |it| Box::pin(it.lose_placement()));

const STEPS: [Step; 30] = [
    WRITE,
    UPDATE,
    REST,
    step("split", Theme::Always, 2, Aim::Any, |it| Box::pin(it.split())),
    step("replace a cluster", Theme::Losses, 1, Aim::Any, |it| Box::pin(it.replace())),
    step("return from old disks", Theme::OldDisks, 5, Aim::Production, |it| Box::pin(it.rewind())),
    step("old disks of stores", Theme::OldDisks, 3, Aim::Any, |it| Box::pin(it.rewind_stores())),
    step("salvage", Theme::Losses, 1, Aim::Any, |it| Box::pin(it.salvage())),
    step("lose a backup file", Theme::Losses, 1, Aim::Any, |it| Box::pin(it.harm_a_file(true))),
    step("damage a backup file", Theme::Losses, 2, Aim::Any, |it| Box::pin(it.harm_a_file(false))),
    step("nokv recover", Theme::Losses, 4, Aim::Any, |it| Box::pin(it.recover())),
    RECOVER_PLACEMENT,
    step("nokv recover rewound", Theme::OldDisks, 1, Aim::Any, |it| Box::pin(it.declare_rewound())),
    step("nokv backup create", Theme::Backups, 5, Aim::Production, |it| Box::pin(it.back_up())),
    step("nokv backup delete", Theme::Backups, 2, Aim::Production, |it| Box::pin(it.delete_backup())),
    step("nokv backup schedule", Theme::Backups, 2, Aim::Production, |it| Box::pin(it.schedule())),
    step("nokv backup log", Theme::Backups, 4, Aim::Production, |it| Box::pin(it.log())),
    step("nokv backup log start --from", Theme::Backups, 1, Aim::Production, |it| Box::pin(it.log_again())),
    RESTORE,
    step("nokv restore, a part", Theme::Backups, 4, Aim::Production, |it| Box::pin(it.restore_part())),
    step("nokv replication start", Theme::Standby, 4, Aim::Production, |it| Box::pin(it.start(false))),
    step("nokv replication start --overwrite", Theme::Standby, 4, Aim::Production, |it| Box::pin(it.start(true))),
    step("nokv replication promote", Theme::Standby, 3, Aim::Standby, |it| Box::pin(it.promote(false))),
    step("nokv replication promote --drill", Theme::Standby, 1, Aim::Standby, |it| Box::pin(it.promote(true))),
    step("nokv replication rejoin", Theme::Standby, 8, Aim::Promoted, |it| Box::pin(it.rejoin())),
    step("nokv replication switchover", Theme::Standby, 4, Aim::Standby, |it| Box::pin(it.switch_over())),
    step("nokv replication stop", Theme::Standby, 2, Aim::Primary, |it| Box::pin(it.stop())),
    step("nokv replication verify", Theme::Standby, 2, Aim::Primary, |it| Box::pin(it.verify())),
    step("nokv replication verify --repair", Theme::Standby, 3, Aim::Primary, |it| Box::pin(it.repair())),
    step("nokv replication two-way", Theme::TwoWay, 6, Aim::Production, |it| Box::pin(it.two_way())),
];

impl Step {
    fn has_peer(&self) -> bool {
        matches!(self.theme, Theme::Standby | Theme::TwoWay)
    }
}

impl Scenario {
    /// True for [`OPERATOR`].
    pub fn has_operator(&self) -> bool {
        self.name == OPERATOR.name
    }
}

struct Story {
    options: RunOptions,
    random: Random,
    tenants: Vec<Tenant>,
    has_feeds: bool,
    clusters: Vec<Cluster>,
    /// Those of lost clusters too.
    worlds: Vec<Arc<World>>,
    /// By cluster id.
    timelines: BTreeMap<u64, Timeline>,
    locations: Vec<Location>,
    replicators: BTreeMap<[usize; 2], JoinSet<()>>,
    /// The clusters that were promoted in a drill, with their links. After old disks, both ends can be promoted.
    drills: BTreeSet<(usize, u64)>,
    /// The keys of the two-way space that any site has deleted.
    deleted: BTreeSet<String>,
    /// Those that must stay deleted, by the ids of a cluster that has lost nothing since, and of its peer.
    buried: BTreeMap<(u64, u64), BTreeSet<String>>,
    /// The next steps with their addresses, if they are not drawn one by one.
    plot: VecDeque<(Step, (usize, usize))>,
    /// Until a recovery or a repair has ended, the keys are unreadable or wrong.
    is_recovering: bool,
    tally: Tally,
    /// The present step, with the indexes of `--addr` and `--peer`, and of its location.
    step: Step,
    at: (usize, usize),
    location: usize,
    /// Draws the step's flags, and the same ones if it is repeated.
    choice: Random,
}

/// Runs one seed.
///
/// # Panics
/// As [`crate::run::run`].
pub fn run(options: &RunOptions) -> (Report, Tally) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime of one thread without I/O needs nothing that could be missing");
    crate::gateways::make_deterministic(options.seed);
    let (report, tally, over) = runtime.block_on(async {
        let mut story = Story::new(options);
        let broken = Box::pin(story.tell()).await.err().map(|broken| broken.to_string());
        let mut violation = story.violation().or(broken).map(|it| format!("{it}\n  in the step: {}", story.step.name));
        let mut reports = story.worlds.iter().map(|world| Report::of(options, world, violation.take()));
        let mut report = reports.next().expect("a run begins with a cluster");
        reports.for_each(|other| report.add(other));
        (report, story.tally, Vec::from_iter(story.worlds.iter().map(Arc::downgrade)))
    });
    drop(runtime);
    assert!(over.iter().all(|world| world.strong_count() == 0), "something holds on to a world that is over");
    (report, tally)
}

impl Story {
    fn new(options: &RunOptions) -> Self {
        let mut random = Random::new(options.seed, OPERATOR.name);
        let certain = random.index(4);
        let groups = TENANTS.iter().enumerate().filter(|(index, _)| *index == certain || random.chance(300));
        Story {
            options: options.clone(),
            tenants: groups.flat_map(|(_, group)| group.iter().copied()).collect(),
            has_feeds: random.chance(500),
            clusters: Vec::new(),
            worlds: Vec::new(),
            timelines: BTreeMap::new(),
            locations: ["file:///near", "file:///far"].map(Location::new).into(),
            replicators: BTreeMap::new(),
            drills: BTreeSet::new(),
            deleted: BTreeSet::new(),
            buried: BTreeMap::new(),
            plot: VecDeque::new(),
            is_recovering: false,
            tally: Tally::default(),
            step: WRITE,
            at: (0, 1),
            location: 0,
            choice: random.fork(),
            random,
        }
    }

    async fn tell(&mut self) -> Fallible {
        for name in ["east", "west", "north"].into_iter().take(2 + usize::from(self.random.chance(300))) {
            let cluster = self.found(name, None).await?;
            self.clusters.push(cluster);
        }
        let mut themes = vec![Theme::Always, if self.random.chance(500) { Theme::Backups } else { Theme::Standby }];
        let more = [
            (Theme::Backups, 300),
            (Theme::Standby, 300),
            (Theme::TwoWay, 200),
            (Theme::Losses, 600),
            (Theme::OldDisks, 350),
        ];
        themes.extend(more.into_iter().filter(|(_, permille)| self.random.chance(*permille)).map(|(theme, _)| theme));
        let steps = STEPS.iter().filter(|step| themes.contains(&step.theme));
        let steps = Vec::from_iter(steps.flat_map(|step| std::iter::repeat_n(*step, step.weight)));
        let mut earlier = Vec::new();
        for _ in 0..self.options.seconds * 2 {
            earlier.push((self.step, self.at, self.location, self.choice.clone()));
            self.take_step().await?;
            if self.plot.is_empty() {
                self.draw_plot(&themes).await?;
            }
            if let Some((step, at)) = self.plot.pop_front() {
                (self.step, self.at, self.choice) = (step, at, self.random.fork());
                continue;
            }
            // The last line of the shell's history, or any.
            let again = if self.random.chance(500) { earlier.last() } else { self.random.pick(&earlier) };
            match again.filter(|_| self.random.chance(120)) {
                Some(again) => (self.step, self.at, self.location, self.choice) = again.clone(),
                None => self.choose(&steps).await?,
            }
        }
        for last in [REST, RESTORE] {
            self.step = last;
            self.take_step().await?;
        }
        Ok(())
    }

    /// Chooses the next step and its addresses: mostly the right ones, otherwise exchanged or any.
    async fn choose(&mut self, steps: &[Step]) -> Fallible {
        let mut records = Vec::new();
        for cluster in &self.clusters {
            records.push(cluster.replication().await?);
        }
        let (random, count) = (&mut self.random, records.len());
        let addr = loop {
            self.step = random.pick(steps).copied().unwrap_or(WRITE);
            let fits = |record: &ReplicationRecord| match self.step.aim {
                Aim::Any => false,
                Aim::Production => audit::is_open(record),
                Aim::Primary => record.role() == Role::Primary,
                Aim::Standby => record.role() == Role::Standby,
                Aim::Promoted => record.forced,
            };
            if matches!(self.step.aim, Aim::Any) || random.chance(100) {
                break random.index(count);
            }
            if let Some(index) = records.iter().position(fits) {
                break index;
            }
        };
        let peer =
            self.clusters.iter().position(|it| records.get(addr).is_some_and(|own| own.peer_cluster_id == it.id));
        let peer = peer.filter(|_| self.step.theme != Theme::TwoWay && random.chance(900));
        let peer = peer.unwrap_or_else(|| (addr + 1 + random.index(count - 1)) % count);
        self.at = if random.chance(150) { (peer, addr) } else { (addr, peer) };
        (self.location, self.choice) = (usize::from(random.chance(200)), random.fork());
        Ok(())
    }

    async fn take_step(&mut self) -> Fallible {
        self.note(format_args!("{} --addr {} --peer {}", self.step.name, self.addr().name, self.peer().name));
        timeout(STEP_MAX, (self.step.run)(self)).await.map_err(|_| "every command ends")??;
        self.audit().await?;
        if self.addr().update.is_some() && self.random.chance(500) {
            Box::pin(self.commit_update()).await?;
            self.audit().await?;
        }
        self.violation().map_or(Ok(()), |violation| Err(violation.into()))
    }

    fn violation(&self) -> Option<String> {
        self.worlds.iter().flat_map(|world| world.options.placement.iter().chain([world])).find_map(|it| it.violation())
    }

    fn note(&self, what: fmt::Arguments<'_>) {
        self.worlds.iter().take(1).for_each(|world| world.trace.note(world.now(), format_args!("$ {what}")));
    }

    fn cluster(&self, index: usize) -> &Cluster {
        self.clusters.get(index).expect("indexes are drawn from the clusters")
    }

    fn cluster_mut(&mut self, index: usize) -> &mut Cluster {
        self.clusters.get_mut(index).expect("indexes are drawn from the clusters")
    }

    fn addr(&self) -> &Cluster {
        self.cluster(self.at.0)
    }

    fn peer(&self) -> &Cluster {
        self.cluster(self.at.1)
    }

    fn location_mut(&mut self) -> &mut Location {
        self.locations.get_mut(self.location).expect("there are two locations")
    }
}
