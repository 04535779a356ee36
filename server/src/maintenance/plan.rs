//! The plan of a recovery, which records what the operator has seen.
//! Before it is applied, it is made again from new reports, and compared.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use nokv_proto::nokvpb::change_recovery_request::Step;
use nokv_proto::nokvpb::replica_report::State as ReplicaState;
use nokv_proto::nokvpb::{Fence, FencedStore, StoreReport};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::survey::{Survey, add_stores, is_lost, stores_text};
use super::{Cause, Coordinator, Error};
use crate::fence::{next_fence, placement_regions};

/// How long regions that have a majority get to elect a leader: several election timeouts.
const ELECTIONS_MAX: Duration = Duration::from_secs(20);
const ELECTION_PAUSE: Duration = Duration::from_millis(500);
/// The advice for a plan that cannot be used.
pub const PLAN_AGAIN: &str = "run `nokv recover plan` again";

/// The plan file.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// As text: JSON numbers lose precision in many tools.
    pub(super) cluster_id: String,
    /// The number of the fence.
    pub recovery_number: u64,
    /// Including those of earlier recoveries.
    pub lost_store_ids: Vec<u64>,
    /// The stores that run.
    pub surviving_store_ids: Vec<u64>,
    /// The value of `--reassigned`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) reassigned_addresses: Vec<String>,
    /// The number of regions that have a majority.
    pub healthy_regions: usize,
    /// The others, in key order.
    pub regions: Vec<PlannedRegion>,
    /// The ranges of which no replica is left.
    pub lost_ranges: Vec<String>,
}

/// A region to recover.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedRegion {
    /// Its id.
    pub region_id: u64,
    /// Empty if newer regions cover all of it.
    pub ranges: Vec<String>,
    /// The store of the replica that is kept.
    pub survivor_store_id: u64,
    /// The stores of its other replicas.
    pub retired_store_ids: Vec<u64>,
}

/// The cluster as it is now.
pub struct Situation {
    /// What has to be done.
    pub plan: Plan,
    pub(super) coordinator: Coordinator,
    pub(super) fence: Fence,
    pub(super) survey: Survey,
    /// Placement has begun a recovery and not finished it.
    in_progress: bool,
    /// Placement has recorded `fence`.
    is_recorded: bool,
    /// A replica has been changed by a recovery.
    has_changed_replicas: bool,
    /// If nothing else is to be done, the regions that elect no leader: their majority may be only apparent.
    pub leaderless: BTreeSet<u64>,
    /// Why each store is lost, a line for each.
    pub losses: String,
}

/// Those of `regions` that have no leader in any of the `reports` that are taken within [`ELECTIONS_MAX`].
async fn await_leaders(
    mut regions: BTreeSet<u64>,
    reports: impl AsyncFn() -> Result<Vec<StoreReport>, Error>,
) -> Result<BTreeSet<u64>, Error> {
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
fn nothing_to_recover() -> Error {
    let failure = Error::refused("no region has lost its majority");
    failure.with_advice("add new nodes, and remove the lost stores with `nokv store remove`")
}

/// Checks that none of the `stores` that `survey` has missed may run at another address, which the operator has named.
async fn check_unmoved(
    coordinator: &Coordinator,
    stores: &[FencedStore],
    survey: &Survey,
    reassigned: &[String],
    last: &Fence,
) -> Result<(), Error> {
    let is_missed = |id| !survey.running.contains_key(&id) && !is_lost(last, id);
    let missed: Vec<_> = stores.iter().filter(|store| is_missed(store.store_id)).collect();
    if missed.is_empty() {
        return Ok(());
    }
    // Their own addresses are left to `account_for`. That of any other store may have been reused.
    let mut others = BTreeSet::from_iter(coordinator.named_addresses.clone());
    others.retain(|address| missed.iter().all(|store| store.address != *address));
    let (named, _) = Survey::ask(others, reassigned, last.cluster_id, coordinator).await?;
    if let Some((store, found)) = missed.iter().find_map(|it| Some((it, named.running.get(&it.store_id)?))) {
        let (id, address, recorded) = (store.store_id, &found.address, &store.address);
        let why = survey.unreachable.get(recorded).map_or_else(String::new, |why| format!("; at {recorded}: {why}"));
        let text = format!("store {id} is running at {address}, but has not registered that address{why}");
        return Err(Error::refused(text).with_advice(
            "do not name it as lost; wait a few seconds and retry, then check that this machine reaches its \
             --advertise-addr, and that its --join list or topology file has an address of placement",
        ));
    }
    let Some((address, why)) = named.unidentified() else { return Ok(()) };
    let missed = stores_text(BTreeSet::from_iter(missed.iter().map(|it| it.store_id)));
    let text = format!("{missed} may be running at {address}, where a program was not identified ({why})");
    Err(Error::refused(text).with_advice(format!(
        "if that is a node, check --certs-dir and its log, or stop it; if it is another program, omit its address or \
         make a plan with --reassigned {address}"
    )))
}

impl Situation {
    /// Asks placement and all stores. It changes nothing.
    pub async fn find(coordinator: &Coordinator, lost: &[u64], reassigned: &[String]) -> Result<Self, Error> {
        let read = coordinator.change(Step::Read, None).await?;
        let record = read.record.unwrap_or_default();
        let (last, mut stores) = (record.fence.unwrap_or_default(), read.stores);
        if lost.is_empty() && !record.in_progress {
            let text =
                "no recovery is in progress; it may already be complete, otherwise name the lost stores with --lost";
            return Err(Error::new(Cause::Usage(text.to_owned())));
        }
        let lost: Vec<u64> = lost.iter().copied().chain(last.lost.iter().map(|it| it.store_id)).collect();
        stores.extend(last.lost.iter().cloned());
        let addresses = stores.iter().map(|store| store.address.clone()).collect();
        let survey = Survey::take(addresses, reassigned, last.cluster_id, coordinator).await?;
        let members = survey.running.values().flat_map(|it| it.inspection.member_store_ids.clone());
        // A store with the last replica of a range may have no record: one of a topology file has replicas before it
        // registers, and placement may have been rebuilt from a replica that missed the registration.
        let mapped = placement_regions(&coordinator.link).await.map_err(Error::unreached)?;
        let mapped = mapped.iter().flat_map(|it| &it.peers).map(|peer| peer.store_id);
        let mentioned = members.chain(mapped).chain(last.surviving_store_ids.iter().copied());
        add_stores(&mut stores, mentioned.filter(|id| !read.removed_store_ids.contains(id)));
        check_unmoved(coordinator, &stores, &survey, reassigned, &last).await?;
        let lost = survey.account_for(&stores, &lost, &last)?;
        let fence = next_fence(&last, &lost, survey.running.keys().copied().collect());

        let report_all = async || try_join_all(survey.running.values().map(|store| store.replicas())).await;
        let reports = report_all().await?;
        let lost_store_ids: Vec<u64> = fence.lost.iter().map(|it| it.store_id).collect();
        let gone = [&lost_store_ids[..], &read.removed_store_ids].concat();
        let mut planned =
            nokv_placement::recovery::plan(&reports, &gone).map_err(|it| Error::refused(it.to_string()))?;
        planned.regions.sort_by_key(|it| it.region.as_ref().map(|region| region.start_key.clone()));
        let regions = planned.regions.into_iter().map(|it| PlannedRegion {
            region_id: it.region.map_or(0, |region| region.id),
            ranges: it.kept_ranges.iter().map(coordinator.range_text).collect(),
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
            lost_ranges: planned.lost_ranges.iter().map(coordinator.range_text).collect(),
        };
        let mut leaderless = BTreeSet::new();
        if !record.in_progress && plan.regions.is_empty() && plan.lost_ranges.is_empty() {
            leaderless = await_leaders(planned.healthy_region_ids.into_iter().collect(), report_all).await?;
        }
        let mut replicas = reports.iter().flat_map(|report| &report.replicas);
        let has_changed_replicas = replicas.any(|it| it.is_recovered || it.state() == ReplicaState::Retired);
        Ok(Self {
            plan,
            coordinator: coordinator.clone(),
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
    pub fn is_healthy(&self) -> bool {
        let Self { plan, leaderless, .. } = self;
        !self.in_progress && leaderless.is_empty() && plan.regions.is_empty() && plan.lost_ranges.is_empty()
    }
}

/// What has changed since `seen` was written, if that matters. A recovery that has begun changes the regions itself.
fn outdated(seen: &Plan, now: &Plan, has_begun: bool) -> Option<&'static str> {
    let is_unseen = |range: &String| !seen.lost_ranges.contains(range);
    if (seen.recovery_number, &seen.lost_store_ids) != (now.recovery_number, &now.lost_store_ids) {
        Some("another recovery has begun")
    } else if seen.surviving_store_ids != now.surviving_store_ids {
        Some("the surviving stores have changed")
    } else if now.lost_ranges.iter().any(is_unseen) {
        Some("other ranges have no replica left")
    } else {
        (!has_begun && seen.regions != now.regions).then_some("the regions have changed")
    }
}

impl Coordinator {
    /// Plans the recovery from the loss of these stores. It changes nothing.
    pub async fn plan(&self, lost: &[u64], reassigned: &[String]) -> Result<Situation, Error> {
        let situation = Situation::find(self, lost, reassigned).await?;
        if situation.is_healthy() { Err(nothing_to_recover()) } else { Ok(situation) }
    }

    /// Checks a plan against the cluster. The result is healthy if that recovery is complete.
    pub async fn check(&self, seen: &Plan, accept_loss: bool) -> Result<Situation, Error> {
        let last = self.change(Step::Read, None).await?.record.and_then(|it| it.fence);
        if last.is_some_and(|fence| fence.cluster_id.to_string() != seen.cluster_id) {
            return Err(Error::refused("the plan is for another cluster"));
        }
        let situation = Situation::find(self, &seen.lost_store_ids, &seen.reassigned_addresses).await?;
        if situation.is_healthy() && !situation.is_recorded {
            return Err(nothing_to_recover());
        }
        let has_begun = situation.is_recorded && (situation.has_changed_replicas || situation.is_healthy());
        if let Some(why) = outdated(seen, &situation.plan, has_begun) {
            return Err(Error::refused(format!("the plan is outdated: {why}")).with_advice(PLAN_AGAIN));
        }
        if !accept_loss && !situation.plan.lost_ranges.is_empty() {
            let failure = Error::refused(format!("no replica is left of {}", situation.plan.lost_ranges.join(", ")));
            return Err(failure.with_advice("pass --accept-loss to create these ranges empty, or restore a backup"));
        }
        Ok(situation)
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::Region;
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
        assert_eq!(await_leaders([1, 2, 3].into(), reports).await.unwrap(), BTreeSet::from([3]));
    }
}
