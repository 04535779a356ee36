//! `nokv recover plan` and `apply` in a cluster with placement, over the nodes' real services and with the faults of
//! `cluster.rs`. A run that fails must leave its error in the job, and one that succeeds must end the job.

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use nokv_client::PlacementLink;
use nokv_placement::recovery::{Cluster, Outcome};
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::jobs_client::JobsClient;
use nokv_proto::nokvpb::{ListJobsRequest, RecoveryRange, RecoveryStep, StoreReport};
use nokv_server::maintenance::{Calls, Coordinator, Error, Situation};
use tokio::time::sleep;

use super::cluster::SimCluster;
use crate::coverage::{SURVIVOR_IS_UNREGISTERED, hit};
use crate::random::Random;
use crate::status::records;
use crate::world::{Node, World};

/// Runs the commands until the recovery is complete.
pub(super) async fn recover(
    sim: &SimCluster,
    link: PlacementLink,
    lost: &[u64],
    random: &mut Random,
) -> Result<Outcome, String> {
    let coordinator = Coordinator {
        link,
        named_addresses: Vec::new(),
        timeout: Duration::from_secs(10),
        is_occupied: |_| Box::pin(async { false }),
        range_text: |range| format!("{range:?}"),
    };
    let mut lost = lost.to_vec();
    loop {
        if has_unknown_survivor(&sim.world) {
            hit(SURVIVOR_IS_UNREGISTERED);
        }
        let is_fenced = Cell::new(false);
        let attempt = async {
            let planned = Situation::find(&coordinator, &lost, &[]).await?;
            if planned.is_healthy() {
                return Ok(Outcome::default());
            }
            let accept_loss = !planned.plan.lost_ranges.is_empty();
            let situation = coordinator.check(&planned.plan, accept_loss).await?;
            let on_step = |step: &RecoveryStep| sim.world.note(format_args!("recovery has executed {step:?}"));
            let cluster = Served { sim, calls: Calls { situation: &situation, on_step: &on_step } };
            situation.apply(&cluster, accept_loss, random.number(), || is_fenced.set(true), pending()).await
        };
        let outcome: Result<Outcome, Error> = Box::pin(attempt).await;
        if is_fenced.get() {
            judge_job(&coordinator.link, outcome.as_ref().err()).await?;
        }
        match outcome {
            Ok(outcome) => return Ok(outcome),
            Err(error) => {
                sim.world.note(format_args!("the recovery is interrupted: {error}"));
                lost.retain(|store| !is_rightly_unknown(sim, *store, &error));
            }
        }
        sim.count(|seen| seen.interruptions += 1);
        sleep(random.millis(10, 1_000)).await;
    }
}

/// True if only placement's map shows that a running store has replicas. The recovery must wait for that store.
fn has_unknown_survivor(world: &World) -> bool {
    let (Some(state), nodes) = (records(world), world.nodes()) else { return false };
    let is_member = |node: &Node, store: u64| {
        node.handle.regions().iter().any(|it| it.state.region.peers.iter().any(|peer| peer.store_id == store))
    };
    nodes
        .iter()
        .filter(|node| state.store(node.store).is_none())
        .any(|unknown| nodes.iter().all(|node| is_member(node, unknown.store.0) == (node.store == unknown.store)))
}

/// A simulated store has its replicas before it registers. If it is lost by then and no survivor has it as a member,
/// the command takes its id for a mistake, and advises to leave it out.
fn is_rightly_unknown(sim: &SimCluster, store: u64, error: &Error) -> bool {
    let mut replicas = sim.world.nodes().into_iter().flat_map(|node| node.handle.regions());
    error.to_string().ends_with(&format!("store {store} not found"))
        && !replicas.any(|it| it.state.region.peers.iter().any(|peer| peer.store_id == store))
}

async fn judge_job(link: &PlacementLink, error: Option<&Error>) -> Result<(), String> {
    let asked = link.ask(|leader| async move {
        JobsClient::new(leader.channel()).list_jobs(ListJobsRequest { cluster_id: leader.cluster_id }).await
    });
    let Ok(listed) = asked.await else { return Ok(()) };
    match (listed.jobs.iter().find(|job| job.kind() == Kind::Recovery && !job.has_ended()), error) {
        (None, None) => Ok(()),
        (Some(job), Some(_)) if !job.error.is_empty() => Ok(()),
        (job, _) => Err(format!("the job shows how the recovery ended: {job:?} after {error:?}")),
    }
}

struct Served<'a> {
    sim: &'a SimCluster,
    calls: Calls<'a>,
}

impl Cluster for Served<'_> {
    type Error = String;

    async fn claim(&self, store: u64) -> Result<u64, String> {
        self.calls.claim(store).await
    }

    async fn report(&self, store: u64) -> Result<StoreReport, String> {
        self.calls.report(store).await
    }

    async fn execute(&self, step: RecoveryStep) -> Result<(), String> {
        self.sim.execute_by(step, async |step| self.calls.execute(step).await).await
    }

    async fn newest_commit(&self, store: u64, range: RecoveryRange) -> Result<u64, String> {
        self.calls.newest_commit(store, range).await
    }

    async fn allocate_id(&self) -> Result<u64, String> {
        self.calls.allocate_id().await
    }

    async fn timestamp(&self) -> Result<u64, String> {
        self.calls.timestamp().await
    }

    async fn placement_regions(&self) -> Result<Vec<Region>, String> {
        self.calls.placement_regions().await
    }

    fn recovery_number(&self) -> u64 {
        self.calls.recovery_number()
    }

    async fn pause(&self) {
        self.calls.pause().await;
    }

    fn progress(&self, step: &RecoveryStep) {
        self.calls.progress(step);
    }
}
