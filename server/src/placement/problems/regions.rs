//! Whether every range can be read and written, judged by the reports of stores and of regions' leaders.
//! The list of problems, the metrics and the dashboard's regions share these verdicts.

use std::collections::BTreeMap;

use nokv_placement::regions::RegionInfo;
use nokv_placement::state::StoreRecord;
use nokv_proto::nokvpb::Problem;
use nokv_proto::view::StoreCondition;
use nokv_raftstore::{StoreId, has_quorum};

use super::census::RegionCounts;
use crate::disk_space::default_reserve;
use crate::doctor::words::{agreeing, counted};
use crate::placement::leader::health::{DISCONNECTED_MS, StoreHealth, Trouble};
use crate::placement::leader::leader_state::LeaderState;

/// A region's report counts for this long, in milliseconds: longer than a hibernated one pauses.
pub(crate) const REPORT_VALID_MS: u64 = 25_000;
pub(crate) const START_NODES: &str =
    "start the missing nodes, or see `nokv recover --help` if they are permanently lost";
pub(crate) const FOLLOW_REPAIR: &str =
    "start the nodes that are down, or follow the repair with `nokv operator list`, which needs stores with free space";
const MORE_STORES: &str = "add nodes with --join, or lower the number with `nokv cluster set replicas`";
pub(crate) const FREE_SPACE: &str = "enlarge the disk, add a node, or delete data";

/// "1 region has" or "2 regions have".
fn regions_that(count: u64, singular: &str, plural: &str) -> String {
    format!("{} {}", counted(count, "region"), agreeing(count, singular, plural))
}

/// What the health of a region depends on, beside its own report.
#[derive(Debug, Default)]
pub(crate) struct Surroundings {
    /// The stores that do not serve.
    pub(crate) missing: BTreeMap<u64, StoreCondition>,
    pub(crate) voters_wanted: usize,
    pub(crate) now_ms: u64,
}

impl Surroundings {
    pub(crate) fn of(leader: &LeaderState, health: &StoreHealth, now_ms: u64) -> Self {
        use StoreCondition::{Disconnected, Down, Stalled, Tombstone, Unreachable};
        let missing = |record: &StoreRecord| match health.condition(leader, record.id(), now_ms) {
            (state @ (Tombstone | Down | Stalled | Unreachable), _) => Some((record.store.id, state)),
            (_, Some(Trouble::Disconnected(_) | Trouble::NotHeardOf(DISCONNECTED_MS..))) => {
                Some((record.store.id, Disconnected))
            }
            _ => None,
        };
        let state = &leader.state;
        Self { missing: state.stores().filter_map(missing).collect(), voters_wanted: state.wanted_replicas(), now_ms }
    }

    /// An unreachable store counts, because the one that reports it may be cut off itself.
    fn runs(&self, store: u64) -> bool {
        self.missing.get(&store).is_none_or(|state| *state == StoreCondition::Unreachable)
    }

    pub(crate) fn running_voters(&self, info: &RegionInfo) -> usize {
        info.voters().filter(|peer| self.runs(peer.store_id)).count()
    }

    pub(crate) fn has_majority(&self, info: &RegionInfo) -> bool {
        has_quorum(&info.region, |peer| self.runs(peer.store_id))
    }

    /// The map keeps the last leader that reported, and only leaders report.
    pub(crate) fn has_leader(&self, info: &RegionInfo) -> bool {
        info.leader.is_some_and(|leader| self.runs(leader.store_id))
            && self.now_ms.saturating_sub(info.heard_ms) <= REPORT_VALID_MS
    }
}

pub(super) fn problems(
    (leader, here): (&LeaderState, StoreId),
    health: &StoreHealth,
    counts: &RegionCounts,
    now_ms: u64,
) -> Vec<Problem> {
    const FIND: &str = "if it lasts, find them with `nokv regions`, and check their nodes with `nokv doctor`";
    let (state, mut problems) = (&leader.state, Vec::new());
    // Otherwise a recovery may need a stray replica, so nobody is advised to discard it.
    let is_all_served = counts.without_majority == 0 && counts.without_leader == 0 && !state.regions().has_gap();
    for id in state.stores().map(StoreRecord::id) {
        let (condition, trouble) = health.condition(leader, id, now_ms);
        problems.extend(trouble.map(|trouble| trouble.problem(id, condition, here)));
        if let Some(sync_ms) = leader.scheduler.slow_sync_ms(id).filter(|_| condition == StoreCondition::Up) {
            let cause = format!("store {id} is slow: a sync of its Raft log takes {sync_ms} ms or more");
            problems.push(Problem::warning("stores", cause, "check its disk; it is given no leaders meanwhile"));
        }
        if matches!(condition, StoreCondition::Up | StoreCondition::Lagging) {
            problems.extend(health.throttling_problem(id));
        }
        if leader.scheduler.is_removal_blocked(state, id, now_ms) {
            let cause = format!("the removal of store {id} is blocked: no other store can take its replicas");
            let remedy = format!("add or start a node, free disk space, or run `nokv store cancel-remove {id}`");
            problems.push(Problem::warning("stores", cause, remedy));
        }
        if is_all_served && condition != StoreCondition::Tombstone {
            problems.extend(health.stray_problem(id, state.regions()));
        }
        if let Some((report, _)) = leader.scheduler.last_word(id, now_ms)
            && condition != StoreCondition::Tombstone
            && report.available_bytes < default_reserve(report.capacity_bytes)
        {
            // A store that rejects writes reports no free space.
            let full = Problem::warning("disk-space", format!("store {id}: its disk is almost full"), FREE_SPACE);
            problems.push(Problem { is_failure: report.available_bytes == 0, ..full });
        }
    }
    if let count @ 1.. = counts.without_majority {
        let cause = regions_that(count, "has no majority and is unavailable", "have no majority and are unavailable");
        problems.push(Problem::failure("regions", cause, START_NODES));
    }
    if let count @ 1.. = counts.without_leader {
        problems.push(Problem::failure("regions", regions_that(count, "has", "have") + " no known leader", FIND));
    }
    if let count @ 1.. = counts.lacking_replicas {
        let (stores, wanted) = (state.stores_up().count(), state.wanted_replicas());
        let remedy = match stores < wanted {
            true => &format!("{wanted} replicas need {wanted} stores, and the cluster has {stores}; {MORE_STORES}"),
            false => FOLLOW_REPAIR,
        };
        problems.push(Problem::warning("regions", regions_that(count, "has", "have") + " too few replicas", remedy));
    }
    // Every split leaves a gap for a moment.
    if state.regions().has_gap() {
        problems.push(Problem::warning("regions", "some key ranges are not covered by any known region", FIND));
    }
    if let (uneven @ 1.., Some(label)) = (counts.uneven, state.settings().location_labels.first()) {
        let cause = format!("{} not yet evenly distributed by label {label}", regions_that(uneven, "is", "are"));
        problems.push(Problem::warning("regions", cause, "follow the moves with `nokv operator list`"));
    }
    problems.extend(health.inconsistencies(state.regions()));
    problems
}
