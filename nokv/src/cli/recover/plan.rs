//! `nokv recover plan`, and the file that it writes.
//! The file records what the operator has seen. `apply` plans again from new reports, and compares.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use nokv_client::PlacementLink;
use nokv_percolator::Key;
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::change_recovery_request::Step;
use nokv_proto::nokvpb::recovery_fence_client::RecoveryFenceClient;
use nokv_proto::nokvpb::replica_report::State as ReplicaState;
use nokv_proto::nokvpb::{ChangeRecoveryRequest, ChangeRecoveryResponse, Fence, RecoveryRange, StoreReport};
use nokv_server::fence::next_fence;
use nokv_topology::KeyText;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::command::PlanArgs;
use super::survey::{Survey, add_stores, stores_text};
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Failure};
use crate::cli::find_args::unreached;
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

const PAUSE: Duration = Duration::from_millis(100);
/// How long regions that have a majority get to elect a leader: several election timeouts.
const ELECTIONS_MAX: Duration = Duration::from_secs(20);
const ELECTION_PAUSE: Duration = Duration::from_millis(500);
const RECOVER_PLACEMENT: &str =
    "if placement has lost its majority, run `nokv recover status`, then `nokv recover placement`";

/// The plan file.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Plan {
    /// As text: JSON numbers lose precision in many tools.
    pub(super) cluster_id: String,
    pub(super) recovery_number: u64,
    pub(super) lost_store_ids: Vec<u64>,
    pub(super) surviving_store_ids: Vec<u64>,
    /// The value of `--reassigned`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) reassigned_addresses: Vec<String>,
    pub(super) healthy_regions: usize,
    pub(super) regions: Vec<PlannedRegion>,
    pub(super) lost_ranges: Vec<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PlannedRegion {
    region_id: u64,
    /// Empty if newer regions cover all of it.
    ranges: Vec<String>,
    survivor_store_id: u64,
    retired_store_ids: Vec<u64>,
}

/// The cluster as it is now.
pub(super) struct Situation {
    pub(super) plan: Plan,
    pub(super) fence: Fence,
    pub(super) survey: Survey,
    /// Placement has begun a recovery and not finished it.
    pub(super) in_progress: bool,
    /// Placement has recorded `fence`.
    pub(super) is_recorded: bool,
    /// A replica has been changed by a recovery.
    pub(super) has_changed_replicas: bool,
    /// If nothing else is to be done, the regions that elect no leader: their majority may be only apparent.
    leaderless: BTreeSet<u64>,
    /// Why each store is lost, a line for each.
    losses: String,
}

fn bound_text(encoded: &[u8]) -> String {
    KeyText::from_bytes(Key::decode_encoded(encoded).unwrap_or_else(|_| encoded.to_vec())).to_string()
}

pub(super) fn range_text(range: &RecoveryRange) -> String {
    format!("{} .. {}", bound_text(&range.start_key), bound_text(&range.end_key))
}

pub(super) fn region_text(region: &Region) -> String {
    range_text(&RecoveryRange { start_key: region.start_key.clone(), end_key: region.end_key.clone() })
}

/// Has the placement leader execute a step. Each step has the whole timeout.
pub(super) async fn change(
    cluster: &ClusterArgs,
    step: Step,
    fence: Option<&Fence>,
) -> Result<ChangeRecoveryResponse, Failure> {
    let (link, deadline) = (cluster.find.link(cluster.stores.scope.into())?, cluster.deadline());
    loop {
        let asked = link.ask(|leader| {
            let request = ChangeRecoveryRequest { step: step.into(), fence: fence.cloned(), id_count: 1 };
            async move { RecoveryFenceClient::new(leader.channel()).change_recovery(request).await }
        });
        let status = match asked.await {
            Ok(response) => return Ok(response),
            Err(status) => status,
        };
        match status.code() {
            Code::FailedPrecondition | Code::InvalidArgument => return Err(Failure::refused(status.message())),
            code if code == Code::Unimplemented || PlacementLink::is_refused(&status) => {
                return Err(unreached(&status));
            }
            _ if Instant::now() >= deadline => return Err(unreached(&status).with_advice(RECOVER_PLACEMENT)),
            _ => sleep(PAUSE).await,
        }
    }
}

/// Those of `regions` that have no leader in any of the `reports` that are taken within [`ELECTIONS_MAX`].
async fn await_leaders(
    mut regions: BTreeSet<u64>,
    reports: impl AsyncFn() -> Result<Vec<StoreReport>, Failure>,
) -> Result<BTreeSet<u64>, Failure> {
    let deadline = Instant::now() + ELECTIONS_MAX;
    loop {
        for replica in reports().await?.into_iter().flat_map(|report| report.replicas).filter(|it| it.is_serving) {
            regions.remove(&replica.region.map_or(0, |region| region.id));
        }
        if regions.is_empty() || Instant::now() >= deadline {
            return Ok(regions);
        }
        sleep(ELECTION_PAUSE).await;
    }
}

/// The refusal to recover from the loss of a minority.
pub(super) fn nothing_to_recover() -> Failure {
    let failure = Failure::refused("no region has lost its majority");
    failure.with_advice("add new nodes, and remove the lost stores with `nokv store remove`")
}

impl Situation {
    /// Asks placement and all stores. It changes nothing.
    pub(super) async fn find(cluster: &ClusterArgs, lost: &[u64], reassigned: &[String]) -> Result<Self, Failure> {
        let read = change(cluster, Step::Read, None).await?;
        let record = read.record.unwrap_or_default();
        let (last, mut stores) = (record.fence.unwrap_or_default(), read.stores);
        if lost.is_empty() && !record.in_progress {
            return Err(Failure::usage("no recovery is in progress; name the lost stores with --lost"));
        }
        let lost: Vec<u64> = lost.iter().copied().chain(last.lost.iter().map(|it| it.store_id)).collect();
        stores.extend(last.lost.iter().cloned());
        let addresses = stores.iter().map(|store| store.address.clone()).collect();
        let survey = Survey::take(addresses, reassigned, last.cluster_id, cluster.find.tls()?.as_ref()).await?;
        let members = survey.running.values().flat_map(|it| it.inspection.member_store_ids.clone());
        add_stores(&mut stores, members.filter(|id| !read.removed_store_ids.contains(id)));
        let lost = survey.account_for(&stores, &lost, &last)?;
        let fence = next_fence(&last, &lost, survey.running.keys().copied().collect());

        let report_all = async || try_join_all(survey.running.values().map(|store| store.replicas())).await;
        let reports = report_all().await?;
        let lost_store_ids: Vec<u64> = fence.lost.iter().map(|it| it.store_id).collect();
        let gone = [&lost_store_ids[..], &read.removed_store_ids].concat();
        let mut planned =
            nokv_placement::recovery::plan(&reports, &gone).map_err(|it| Failure::refused(it.to_string()))?;
        planned.regions.sort_by_key(|it| it.region.as_ref().map(|region| region.start_key.clone()));
        let regions = planned.regions.into_iter().map(|it| PlannedRegion {
            region_id: it.region.map_or(0, |region| region.id),
            ranges: it.kept_ranges.iter().map(range_text).collect(),
            survivor_store_id: it.survivor_store_id,
            retired_store_ids: it.retired_store_ids,
        });
        let plan = Plan {
            cluster_id: fence.cluster_id.to_string(),
            recovery_number: fence.number,
            lost_store_ids,
            surviving_store_ids: survey.running.keys().copied().collect(),
            reassigned_addresses: reassigned.to_vec(),
            healthy_regions: planned.healthy_region_ids.len(),
            regions: regions.collect(),
            lost_ranges: planned.lost_ranges.iter().map(range_text).collect(),
        };
        let mut leaderless = BTreeSet::new();
        if !record.in_progress && plan.regions.is_empty() && plan.lost_ranges.is_empty() {
            leaderless = await_leaders(planned.healthy_region_ids.into_iter().collect(), report_all).await?;
        }
        let mut replicas = reports.iter().flat_map(|report| &report.replicas);
        let has_changed_replicas = replicas.any(|it| it.is_recovered || it.state() == ReplicaState::Retired);
        Ok(Self {
            plan,
            is_recorded: fence == last,
            losses: survey.explain_losses(&fence, &last),
            fence,
            survey,
            in_progress: record.in_progress,
            has_changed_replicas,
            leaderless,
        })
    }

    /// True if there is nothing to recover and nothing to finish.
    pub(super) fn is_healthy(&self) -> bool {
        let Self { plan, leaderless, .. } = self;
        !self.in_progress && leaderless.is_empty() && plan.regions.is_empty() && plan.lost_ranges.is_empty()
    }
}

impl Plan {
    fn text(&self) -> String {
        let (lost, surviving) = (self.lost_store_ids.clone(), self.surviving_store_ids.clone());
        let mut text = format!(
            "recovery {}; lost: {}; surviving: {}\nregions that have a majority: {}\nregions to recover: {}\n",
            self.recovery_number,
            stores_text(lost),
            stores_text(surviving),
            self.healthy_regions,
            self.regions.len()
        );
        let mut table = Table::new(&["REGION", "RANGE", "SURVIVOR", "RETIRED"]);
        for it in &self.regions {
            let ranges = if it.ranges.is_empty() { "(superseded)".to_owned() } else { it.ranges.join(", ") };
            let retired = it.retired_store_ids.iter().copied();
            let retired = if it.retired_store_ids.is_empty() { "-".to_owned() } else { stores_text(retired) };
            table.row([it.region_id.to_string(), ranges, stores_text([it.survivor_store_id]), retired]);
        }
        if !self.regions.is_empty() {
            text.push_str(&table.render());
        }
        self.lost_ranges.iter().for_each(|range| text.push_str(&format!("no replica is left of {range}\n")));
        text
    }
}

pub(super) async fn run(args: &PlanArgs) -> Result<Answer, Failure> {
    let situation = Situation::find(&args.cluster, &args.lost, &args.reassigned).await?;
    if situation.is_healthy() {
        return Err(nothing_to_recover());
    }
    let (plan, path) = (situation.plan, args.out.display());
    let value = serde_json::to_value(&plan).map_err(|error| Failure::error(error.to_string()))?;
    let written = std::fs::write(&args.out, format!("{value:#}\n"));
    written.map_err(|error| Failure::error(format!("failed to write {path}: {error}")))?;
    let accept = if plan.lost_ranges.is_empty() { "" } else { " --accept-loss" };
    let leaderless: String = situation.leaderless.iter().map(|id| format!("region {id} elects no leader\n")).collect();
    let text = format!(
        "{}{}{leaderless}Writes that only the lost stores had will be lost. Nothing has been changed.\n\
         To continue, run `nokv recover apply {path} --lost-are-off{accept}`.",
        situation.losses,
        plan.text()
    );
    Ok(said(args.cluster.output.json, text, &value))
}

#[cfg(test)]
mod tests {
    use nokv_proto::nokvpb::ReplicaReport;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_region_between_leaders_is_not_taken_for_leaderless() {
        let start = Instant::now();
        // Regions 1 and 2 never have a leader at the same time, and region 3 has none.
        let reports = async || {
            let id = 1 + u64::from(start.elapsed() > ELECTIONS_MAX / 2);
            let region = Some(Region { id, ..Region::default() });
            let replicas = vec![ReplicaReport { region, is_serving: true, ..ReplicaReport::default() }];
            Ok(vec![StoreReport { replicas, ..StoreReport::default() }])
        };
        assert_eq!(await_leaders([1, 2, 3].into(), reports).await, Ok([3].into()));
    }
}
