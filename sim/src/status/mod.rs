//! The status under test, in every run with placement. While it shows no problem, no result of `results.rs` may fail
//! for 30 virtual seconds on end. Once the faults have healed, it must show none, and every result must hold.

mod results;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nokv_engine::{Engine as _, MemoryEngine};
use nokv_placement::state::{Command, State};
use nokv_proto::nokvpb::{Job, Problem};
use nokv_server::placement::{PLACEMENT_REGION, Placement};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use self::results::Results;
pub(crate) use self::results::{closed_keys, copy_of_location};
use crate::faults::collections::on;
use crate::world::{Node, Standing, World};

/// How long a result may fail while the status shows no problem.
const UNREPORTED_MAX: Duration = Duration::from_secs(30);
/// Damage that lasts this long is certain to be judged.
pub(crate) const LASTING: Duration = Duration::from_secs(45);
/// Virtual time within which the status is clear after the faults.
const CLEAR_WITHIN: Duration = Duration::from_secs(90);
/// Intervals at which the status is read, and at which the results are tried.
const LOOK: Duration = Duration::from_secs(1);
const TRY_EVERY: Duration = Duration::from_secs(5);

/// Watches the status of one cluster until it is dropped.
#[derive(Debug)]
pub(crate) struct StatusWatch {
    results: Arc<Results>,
    task: JoinHandle<()>,
}

impl StatusWatch {
    /// `peer` is the cluster that may become its standby. `None` without placement.
    pub(crate) fn begin(world: &Arc<World>, peer: Option<&Arc<World>>) -> Option<Self> {
        world.options.placement.as_ref()?;
        let results = Arc::new(Results::new(world, peer));
        Some(Self { task: tokio::spawn(watch(results.clone())), results })
    }

    /// After the faults: removes the stores that are lost, and waits until nothing is shown or wrong.
    pub(crate) async fn expect_clear(&self) -> Result<(), String> {
        let (world, began) = (&self.results.world, Instant::now());
        loop {
            for store in world.all_slots().iter().filter(|it| it.standing() == Standing::Lost).map(|it| it.store) {
                ask(world, move |it| async move { it.decide(Command::RemoveStore(store)).await }).await;
            }
            let is_shown = problems(world).await.is_none_or(|problems| !problems.is_empty());
            let failing = if is_shown { BTreeMap::new() } else { self.results.failing().await };
            if !is_shown && failing.is_empty() {
                return Ok(());
            }
            if began.elapsed() > CLEAR_WITHIN {
                return Err(format!("the status is clear after the faults: {failing:?}{}", describe(world).await));
            }
            sleep(LOOK / 2).await;
        }
    }
}

impl Drop for StatusWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn watch(results: Arc<Results>) {
    let (world, mut shown) = (&results.world, None);
    loop {
        sleep(LOOK).await;
        if !is_clear(world, &mut shown).await {
            continue;
        }
        let until_shown = async {
            while is_clear(world, &mut shown).await {
                sleep(LOOK).await;
            }
        };
        let failure = tokio::select! {
            biased;
            () = until_shown => continue,
            failure = lasting_failure(&results) => failure,
        };
        let what = format!("{failure}{}", describe(world).await);
        return world.violate("the status shows what does not work", what);
    }
}

/// Reads the status, and traces it if other checks fail than were `shown`. No response is a problem too.
async fn is_clear(world: &World, shown: &mut Option<Vec<String>>) -> bool {
    let problems = problems(world).await;
    let checks = problems.as_ref().map(|problems| problems.iter().map(|it| it.check.clone()).collect());
    if std::mem::replace(shown, checks) != *shown {
        world.note(format_args!("status: {problems:?}"));
    }
    problems.is_some_and(|problems| problems.is_empty())
}

/// Returns when one result has failed at every try for [`UNREPORTED_MAX`].
async fn lasting_failure(results: &Results) -> String {
    let (mut since, mut tried) = (BTreeMap::new(), Instant::now());
    loop {
        tokio::time::sleep_until(tried + TRY_EVERY).await;
        tried = Instant::now();
        let failing = results.failing().await;
        since.retain(|result, _| failing.contains_key(result));
        for (result, why) in failing {
            results.world.note(format_args!("not shown yet: {result}: {why}"));
            if tried - *since.entry(result.clone()).or_insert(tried) >= UNREPORTED_MAX {
                return format!("{result}: {why}");
            }
        }
    }
}

/// The node that leads the placement of `world`, and has applied most.
pub(crate) fn leader(world: &World) -> Option<Arc<Node>> {
    let nodes = world.options.placement.as_ref()?.nodes().into_iter();
    let leaders = nodes.filter(|node| node.placement.as_ref().is_some_and(Placement::leads));
    leaders.max_by_key(|node| node.applied.lock().get(&PLACEMENT_REGION).copied())
}

/// Placement's records, as its leader has applied them.
pub(crate) fn records(world: &World) -> Option<State> {
    State::load(&leader(world)?.engine.view()).ok()
}

/// Calls placement's leader, without a link that could fail.
pub(crate) async fn ask<T, E, F>(world: &World, call: impl FnOnce(Placement<MemoryEngine>) -> F) -> Option<T>
where
    T: Send + 'static,
    E: Send + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let (hosts, node) = (world.options.placement.as_ref()?, leader(world)?);
    let called = call(node.placement.clone()?);
    timeout(TRY_EVERY, on(hosts, &node, |_| called)).await.ok()??.ok()
}

/// What the status shows; `None` if placement does not respond.
pub(crate) async fn problems(world: &World) -> Option<Vec<Problem>> {
    ask(world, |it| async move { it.problems().await }).await
}

/// A job in one line.
pub(crate) fn job_line(job: &Job) -> String {
    let Job { id, object_id, owner, epoch, holds, error, unrestorable, .. } = job;
    let (kind, state) = (job.kind_name(), job.state_name());
    format!("job {id} {kind} {state}: {object_id}, {owner:?} at epoch {epoch}, {holds:?} {error} {unrestorable}")
}

/// Problems, jobs and holds, as further lines of a violation.
pub(crate) async fn describe(world: &World) -> String {
    let mut text = format!("\n  problems at {}: {:?}", world.site.get().unwrap_or(&"the end"), problems(world).await);
    if let Some(state) = records(world) {
        text.extend(state.jobs().map(|job| format!("\n  {} {}", job_line(job), job.progress)));
        let (restore, log) = (state.restore().phase(), state.log_backup());
        text += &format!("\n  safe point {}, {:?}, restore {restore:?}, {log:?}", state.safe_point(), state.holders());
    }
    text
}
