//! Two kinds of job at a time, through the real services, beside a writer, splits and the garbage collection timer.
//! Callers, placement's leader and stores are killed while a job runs; it is paused, resumed and cancelled.
//!
//! | file | what |
//! | --- | --- |
//! | `operator.rs` | the calls of `nokv backup`, `nokv restore` and `nokv job` |
//! | `pairs.rs` | the kinds of job, and what happens to them |
//! | `leased.rs` | a job for which two processes compete |
//! | `slow_location.rs` | a backup location whose calls take time |
//! | `damage.rs` | lasting damage, which the status must show, and its remedies |
//! | `rules.rs` | what must hold of placement's records, the backups and the restored keys |

mod damage;
mod leased;
mod operator;
mod pairs;
mod rules;
mod slow_location;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join;
use nokv_client::{Client, Space};
use nokv_proto::nokvpb::control_job_request::Action;
use nokv_proto::nokvpb::job::Kind;
use nokv_transport::memory::LinkFaults;
use tokio::time::{sleep, timeout};

pub(crate) use self::operator::{Operator, eventually, last_of};
use self::rules::Rules;
pub(crate) use self::rules::judge_restore;
use crate::coverage::{JOB_BEGINS_WITHOUT_CALLER, hit, is_arranged};
use crate::faults::Faults;
use crate::gateways::clear_locks;
use crate::random::Random;
use crate::run::RunOptions;
use crate::scenario::{QUIET, Scenario};
use crate::status::{StatusWatch, describe, problems, records};
use crate::workloads::{Workloads, connect, value_of};
use crate::world::World;

/// Virtual seconds of faults in which several jobs of each kind run.
pub const SECONDS: u64 = 8;
/// The prefixes and the space that are written, and restored under other names.
const PREFIXES: [&str; 2] = ["b/", "h/"];
const SPACE: &str = "source";

const CALM: Scenario = Scenario { name: "jobs", regions: 2, clients: 1, placement: true, splits: true, ..QUIET };
const SLOW: Scenario = Scenario { name: "jobs_slow_location", ..CALM };
const DAMAGE: Scenario = Scenario { name: "jobs_damage", ..CALM };

/// The scenarios with jobs. In all but the last, owners are killed in addition to the scenario's faults.
pub const JOBS: [Scenario; 6] = [
    CALM,
    Scenario { name: "jobs_crashes", crashes: true, merges: true, ..CALM },
    Scenario { name: "jobs_unreliable", unreliable: true, pauses: true, ..CALM },
    Scenario { name: "jobs_everything", stores: 4, merges: true, ..CALM.everything_still().snapshots() },
    SLOW,
    DAMAGE,
];

impl Scenario {
    /// True for those of [`JOBS`].
    pub fn has_jobs(&self) -> bool {
        self.name.starts_with(CALM.name)
    }
}

struct Story {
    world: Arc<World>,
    client: Client,
    space: Space,
    operator: Operator,
    rules: Rules,
    status: StatusWatch,
}

/// To be called before the nodes start.
pub(crate) fn prepare(world: &World, scenario: &Scenario) {
    if *scenario == SLOW {
        slow_location::install(world);
    }
}

/// Runs a scenario on a cluster that is up.
pub(crate) async fn run(world: &Arc<World>, options: &RunOptions, random: &mut Random) -> Result<(), String> {
    *world.invariants.history.lock() = Some(Default::default());
    let (client, _) = connect(world, 1, random);
    let space = eventually("a space is created", async || client.space(SPACE).await).await?;
    let (operator, status) = (Operator::new(world)?, StatusWatch::begin(world, None).ok_or("no placement")?);
    let story = Story { world: world.clone(), client, space, operator, rules: Rules::new(world), status };
    let outcome = tokio::select! {
        biased;
        Err(broken) = story.rules.watch() => Err(broken),
        outcome = story.tell(options, random).boxed_local() => outcome,
    };
    match outcome {
        Err(broken) if !broken.contains('\n') => Err(broken + &describe(world).await),
        outcome => outcome,
    }
}

impl Story {
    async fn tell(&self, options: &RunOptions, random: &mut Random) -> Result<(), String> {
        let Self { world, operator, .. } = self;
        for _ in 0..6 {
            self.write(random).await;
        }
        if options.scenario == DAMAGE {
            tokio::select! {
                biased;
                never = self.keep_writing(10_000, world.random()) => match never {},
                suffered = self.suffer(options.seed, random).boxed_local() => suffered?,
            }
        } else {
            let pair = self.choose_pair(random).await?;
            // A job takes long enough to be hit.
            world.weather.lock().client_links = LinkFaults::delay(Duration::ZERO, random.millis(1, 20));
            let workloads = Workloads::new(world.clone(), options.scenario);
            let faults = Faults::begin(&workloads, &options.scenario, Vec::new(), random);
            let [first, second] = pair.map(|work| self.repeat(work, random.fork()).boxed_local());
            let all = join(join(first, second), self.keep_writing(600, random.fork()));
            let _ = timeout(Duration::from_secs(options.seconds), all).await;
            faults.end(world);
            world.backup_target().set_down(false);
            world.backup_target().fail_next(0);
            self.await_late_jobs().await;
        }
        self.settle(random).boxed_local().await?;
        // After a restore, the next automatic backup may be minutes away.
        if operator.running_log().is_some() {
            operator.complete_backup().await?;
            self.settle(random).boxed_local().await?;
        }
        self.status.expect_clear().await?;
        self.end(options.scenario == SLOW).boxed_local().await
    }

    /// A request whose caller has timed out may still be checking the location, and then create its job.
    async fn await_late_jobs(&self) {
        let newest_job = || records(&self.world).map(|state| state.jobs().map(|job| job.id).max());
        let mut newest = newest_job();
        // Each caller waits a little longer, until one times out just before its job is created.
        for ms in (1..200).filter(|_| is_arranged(JOB_BEGINS_WITHOUT_CALLER)) {
            let _ = timeout(Duration::from_millis(ms), self.operator.back_up(Default::default(), None)).await;
            newest = newest_job();
            sleep(Duration::from_millis(20)).await;
            if !self.operator.unfinished(Kind::Backup).is_empty() {
                break;
            }
        }
        sleep(Duration::from_secs(5)).await;
        let backups = self.operator.unfinished(Kind::Backup);
        if newest.is_some_and(|newest| backups.iter().any(|job| Some(job.id) > newest && !job.is_active())) {
            hit(JOB_BEGINS_WITHOUT_CALLER);
        }
    }

    /// One transaction. Whatever its outcome is, the model learns it from the replicas.
    async fn write(&self, random: &mut Random) {
        let written = async {
            let mut transaction = self.client.begin().await?;
            for prefix in PREFIXES {
                let key = format!("{prefix}{}", random.below(10));
                match random.chance(300) {
                    true => transaction.delete(key)?,
                    false => transaction.put(key, value_of(self.world.moment(), random))?,
                }
            }
            transaction.space(&self.space).put(random.below(6).to_string(), value_of(self.world.moment(), random))?;
            transaction.commit().await
        };
        let outcome = written.await;
        self.world.note(format_args!("write: {outcome:?}"));
        self.world.counts.operations.fetch_add(1, Ordering::Relaxed);
    }

    async fn keep_writing(&self, pause_ms_max: u64, mut random: Random) -> Infallible {
        loop {
            sleep(random.millis(1, pause_ms_max)).await;
            self.write(&mut random).await;
        }
    }

    /// Every job with a goal ends by itself, or is reported and then ends when it is resumed or cancelled.
    async fn settle(&self, random: &mut Random) -> Result<(), String> {
        let Self { world, client, operator, .. } = self;
        let now = eventually("timestamps are allocated", async || client.timestamp().await).await?;
        let logged = async || match operator.running_log() {
            Some(task) if task.checkpoint < now.0 => Err(format!("its checkpoint is below {now}")),
            _ => Ok(()),
        };
        eventually("no other job stops the log", logged).await?;
        let ended = async || {
            let (state, shown) = records(world).zip(problems(world).await).ok_or("placement does not respond")?;
            let kinds = [Kind::Backup, Kind::Restore, Kind::IndexBuild];
            let jobs: Vec<_> = kinds.into_iter().flat_map(|kind| state.unfinished_jobs(kind)).collect();
            for job in &jobs {
                if job.is_leased() {
                    self.own(random.number()).await;
                } else if !job.is_active() && shown.iter().any(|it| it.cause.contains(&format!("job {} ", job.id))) {
                    operator.control(job.id, if random.chance(600) { Action::Resume } else { Action::Cancel }).await;
                }
            }
            jobs.first().map_or(Ok(()), |job| Err(format!("a {} is {}", job.kind_name(), job.state_name())))
        };
        eventually("every job ends or is reported", ended).await
    }

    /// Cancels the jobs that never end, and judges what all have left.
    async fn end(&self, has_late_writes: bool) -> Result<(), String> {
        let Self { world, client, operator, rules, .. } = self;
        let cancelled = async || {
            let state = records(world).ok_or("placement does not respond")?;
            let Some(job) = state.jobs().find(|job| !job.has_ended() && job.kind() != Kind::Expiry) else {
                return Ok(());
            };
            operator.control(job.id, Action::Cancel).await;
            Err(format!("a {} is {}", job.kind_name(), job.state_name()))
        };
        eventually("a cancelled job ends", cancelled).await?;
        let healed = async || {
            clear_locks(world, client).await.map_err(|error| error.to_string())?;
            sleep(Duration::from_millis(100)).await;
            world.is_healed()
        };
        eventually("replicas are level and no lock is left", healed).await?;
        world.check_replicas();
        rules.judge(client, has_late_writes).await
    }
}
