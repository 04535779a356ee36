//! What a recovery does next. The phases have a fixed order, and one is chosen only if no earlier one has work left:
//! so no replica is changed while another of its region is active, and no epoch is raised while a log is unapplied.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use nokv_engine::failpoint::{self, RECOVER_WITHOUT_RETIRING};
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::replica_report::State;
use nokv_proto::nokvpb::{RecoveryPlan, RecoveryRange, RegionRecovery, StoreReport};
use nokv_raftstore::{PeerId, RegionExt as _};

use super::PlanError;
use super::ranges::{Covered, overlap, region_of};
use super::survey::{Replica, Survey};

/// A replica, and the parts of its range that it keeps.
pub(super) type Kept<'a> = (Replica<'a>, Vec<RecoveryRange>);

#[derive(Debug)]
pub(super) enum Next<'a> {
    /// Stores and regions.
    Retire(BTreeSet<(u64, u64)>),
    /// These regions have a majority but no leader. What they apply once they have one may change everything else.
    AwaitLeaders(Vec<&'a Region>),
    ApplyLogs(Vec<Replica<'a>>),
    Rewrite(Vec<Kept<'a>>),
    /// Every range that has a replica has a region.
    Finish {
        lost_ranges: Vec<RecoveryRange>,
        retired: Vec<Replica<'a>>,
        /// A follower has yet to apply a split or merge, which may fill a lost range or need a retired replica.
        is_lagging: bool,
        /// The regions of those followers whose merge may need a retired replica. They cannot apply it once that is
        /// deleted.
        merge_targets: BTreeSet<u64>,
    },
}

/// What a recovery would do, judged by the replicas as they are. Applying the rest of the logs may split and merge
/// the regions further.
///
/// # Errors
/// A store is neither among `reports` nor among `lost`, or is among both.
pub fn plan(reports: &[StoreReport], lost: &[u64]) -> Result<RecoveryPlan, PlanError> {
    let survey = Survey::new(reports, lost, &BTreeSet::new())?;
    let mut covered = Covered::of(survey.healthy.values().copied());
    let is_needed = |it: &Replica<'_>| !it.is(State::Released) || !covered.gaps(it.region).is_empty();
    let is_retired = |it: &Replica<'_>| !it.is(State::Active) && !covered.gaps(it.region).is_empty();
    let is_affected = |it: &Replica<'_>| !survey.healthy.contains_key(&it.region.id) && is_needed(it);
    let replicas: Vec<_> = survey.replicas().filter(|it| is_affected(it) || is_retired(it)).collect();
    let mut kept = BTreeMap::<_, Vec<_>>::new();
    for (replica, ranges) in settle(replicas.clone(), &mut covered) {
        kept.entry(replica.region.id).or_default().extend(ranges);
    }
    let recovery = |survivor: Replica<'_>| {
        let others = replicas.iter().filter(|it| it.region.id == survivor.region.id && it.store != survivor.store);
        let mut kept_ranges = kept.remove(&survivor.region.id).unwrap_or_default();
        kept_ranges.sort_by(|one, other| one.start_key.cmp(&other.start_key));
        RegionRecovery {
            region: Some(survivor.region.clone()),
            survivor_store_id: survivor.store,
            retired_store_ids: others.map(|other| other.store).collect(),
            kept_ranges,
        }
    };
    Ok(RecoveryPlan {
        lost_store_ids: lost.to_vec(),
        healthy_region_ids: survey.healthy.keys().copied().collect(),
        regions: survivors(replicas.iter().copied()).into_values().map(recovery).collect(),
        lost_ranges: covered.gaps(&Region::default()),
    })
}

impl<'a> Survey<'a> {
    pub(super) fn next(&self) -> Next<'a> {
        let mut covered = Covered::of(self.healthy.values().copied());
        let is_claim = |it: &Replica<'_>| !it.is(State::Active) && !covered.gaps(it.region).is_empty();
        let claims: Vec<_> = self.replicas().filter(is_claim).collect();
        let retire = self.to_retire(&claims);
        if !retire.is_empty() {
            return Next::Retire(retire);
        }
        let served = Covered::of(self.healthy.values().copied().filter(|region| self.is_serving(region.id)));
        let leaderless: Vec<_> = self.healthy.values().copied().filter(|it| !served.gaps(it).is_empty()).collect();
        if !leaderless.is_empty() {
            return Next::AwaitLeaders(leaderless);
        }
        let unapplied = to_apply(&claims, self.carriers(&claims));
        if !unapplied.is_empty() {
            return Next::ApplyLogs(unapplied);
        }
        let survivors = survivors(claims.iter().copied());
        let mut kept = settle(claims, &mut covered);
        // An outdated replica that fills a gap waits until the survivor of its region has the region's id, or has lost
        // its keys to newer regions. The best of the other logs is applied then, and may outrank it.
        let mut ids = BTreeSet::new();
        let is_ready = |(it, _): &&Kept<'_>| {
            let is_best = ids.is_empty() || survivors.get(&it.region.id).is_some_and(|best| best.store == it.store);
            it.is_applied() && is_best && ids.insert(it.region.id)
        };
        let ready = kept.iter().take_while(is_ready).count();
        match kept.first() {
            Some((first, _)) if ready == 0 => Next::ApplyLogs(vec![*first]),
            Some(_) => Next::Rewrite(kept.drain(..ready).collect()),
            None => self.finish(covered.gaps(&Region::default())),
        }
    }

    /// Every active replica of a region without a majority, and every member that might still get a replica.
    fn to_retire(&self, claims: &[Replica<'a>]) -> BTreeSet<(u64, u64)> {
        let released = claims.iter().filter(|replica| replica.is(State::Released));
        let mut retire: BTreeSet<_> = released.map(|replica| (replica.store, replica.region.id)).collect();
        for replica in self.affected().filter(|replica| !replica.is(State::Released)) {
            let id = replica.region.id;
            retire.extend(replica.is(State::Active).then_some((replica.store, id)));
            let members = replica.region.peers.iter().filter(|peer| self.stores.contains_key(&peer.store_id));
            retire.extend(members.filter(|peer| !self.is_barred(id, peer)).map(|peer| (peer.store_id, id)));
        }
        if failpoint::is_on(RECOVER_WITHOUT_RETIRING) {
            let survivors = survivors(self.affected());
            retire.retain(|(store, id)| survivors.get(id).is_some_and(|survivor| survivor.store == *store));
        }
        retire
    }

    /// The retired replicas whose logs have a merge from or into a claim. It carries entries of the source that may be
    /// in no other log. A store of 0.3, which no run has claimed, would apply an overruled merge too.
    fn carriers(&self, claims: &[Replica<'a>]) -> Vec<Replica<'a>> {
        let ids: BTreeSet<_> = claims.iter().map(|it| it.region.id).collect();
        let carries = |it: &Replica<'_>| {
            it.is(State::Retired)
                && self.stores.get(&it.store).is_some_and(|store| store.claim != 0)
                && it
                    .report
                    .pending_merges
                    .iter()
                    .any(|merge| ids.contains(&merge.source_id) || ids.contains(&it.region.id))
        };
        self.replicas().filter(carries).collect()
    }

    fn finish(&self, lost_ranges: Vec<RecoveryRange>) -> Next<'a> {
        let retired: Vec<_> = self.replicas().filter(|replica| replica.is(State::Retired)).collect();
        let lags = |replica: &Replica<'_>| {
            self.healthy.get(&replica.region.id).is_some_and(|newest| {
                replica.region.epoch().version < newest.epoch().version
                    && newest.peer(PeerId(replica.report.peer_id)).is_some()
            })
        };
        let is_lagging = self.replicas().filter(lags).any(|replica| {
            retired.iter().any(|other| other.store == replica.store)
                || lost_ranges.iter().any(|range| overlap(&region_of(range), replica.region))
        });
        let needs_retired = |target: &Replica<'_>| {
            retired.iter().any(|source| source.store == target.store && self.may_absorb(target.region, source.region))
        };
        let merge_targets = self.replicas().filter(lags).filter(needs_retired).map(|it| it.region.id).collect();
        Next::Finish { lost_ranges, retired, is_lagging, merge_targets }
    }

    /// True if `target`, an outdated state of a healthy region, has grown over `source` since, or may have.
    fn may_absorb(&self, target: &Region, source: &Region) -> bool {
        let precedes = |left: &Region, right: &Region| !left.end_key.is_empty() && left.end_key == right.start_key;
        let is_merged = self.records(source.id).any(|record| record.is(State::Merged));
        self.healthy.get(&target.id).is_some_and(|newest| overlap(newest, source))
            || (is_merged && (precedes(target, source) || precedes(source, target)))
    }
}

fn survivors<'a>(replicas: impl Iterator<Item = Replica<'a>>) -> BTreeMap<u64, Replica<'a>> {
    let mut replicas: Vec<_> = replicas.collect();
    replicas.sort_by_key(Replica::rank);
    replicas.into_iter().map(|replica| (replica.region.id, replica)).collect()
}

/// The survivors and `carriers` whose logs are applied next. A merge needs its source untouched, and a split may create
/// that source: so first those without a merge, then targets, then sources.
fn to_apply<'a>(claims: &[Replica<'a>], carriers: Vec<Replica<'a>>) -> Vec<Replica<'a>> {
    let all = survivors(claims.iter().copied()).into_values().chain(carriers);
    let mut due: Vec<_> = all.filter(|it| !it.is_applied()).collect();
    due.sort_by_key(|it| (it.region.id, it.store));
    due.dedup_by_key(|it| (it.region.id, it.store));
    let sources: BTreeSet<_> = due.iter().flat_map(|it| &it.report.pending_merges).map(|it| it.source_id).collect();
    let turn = |it: &Replica<'_>| (sources.contains(&it.region.id), !it.report.pending_merges.is_empty());
    let first = due.iter().map(turn).min();
    due.retain(|replica| Some(turn(replica)) == first);
    if first.is_some_and(|(is_source, _)| is_source) {
        // They name each other, and one step may take another's replica over.
        due.truncate(1);
    }
    due
}

/// Gives each key that is not covered to the replica with the highest version, and then the best log.
fn settle<'a>(mut claims: Vec<Replica<'a>>, covered: &mut Covered) -> Vec<Kept<'a>> {
    claims.sort_by_key(|replica| Reverse((replica.region.epoch().version, replica.rank())));
    let kept = claims.into_iter().map(|replica| (replica, covered.claim(replica.region)));
    kept.filter(|(_, ranges)| !ranges.is_empty()).collect()
}
