//! Whether a stopped node may become the only member of placement, the fence that comes before that, and the rewrite.
//!
//! The other surviving members of placement keep their replicas. They are a minority of the old members, and the fence
//! keeps the lost ones away from them, so they elect nobody; the new leader replaces their replicas.

use nokv_engine::{Engine, WriteBatch};
use nokv_placement::state::{EventKind, RecoveryChange, State};
use nokv_proto::metapb::Peer;
use nokv_proto::nokvpb::{Fence, FencedStore, StoreInspection, StoreWatermarks};
use nokv_proto::version::Version;
use nokv_raftstore::recovery::{leap_floor, recover_stopped};
use nokv_raftstore::{PLACEMENT_REGION, PeerId, RegionExt as _, has_quorum};

use super::survey::{Survey, add_stores, is_lost};
use super::{Coordinator, Error};
use crate::fence::{DiskParts, StoreFence, next_fence};

/// What the directory of the stopped node records.
#[derive(Clone)]
pub struct Stopped<'a> {
    /// Its store.
    pub me: StoreInspection,
    /// The stores that have not been removed.
    pub stores: Vec<FencedStore>,
    /// Whether a store has been removed.
    pub is_removed: &'a dyn Fn(u64) -> bool,
    /// The fences in its replica of placement.
    pub fences: Vec<Fence>,
    /// An earlier rewrite of placement was interrupted.
    pub is_rewriting: bool,
}

/// The other survivors, and their fence.
pub struct Fenced {
    /// The fence.
    pub fence: Fence,
    /// Who has answered.
    pub survey: Survey,
    /// Their reports, with watermarks.
    pub survivors: Vec<StoreInspection>,
    /// Why each store is lost, a line for each.
    pub losses: String,
}

/// Term and index of the last entry; `None` without a replica of placement.
pub fn log_end(store: &StoreInspection) -> Option<(u64, u64)> {
    store.placement.as_ref().map(|log| (log.last_term, log.last_index))
}

/// The store with the most advanced placement log.
pub fn most_advanced(stores: &[StoreInspection]) -> Option<&StoreInspection> {
    stores.iter().rev().filter(|store| store.placement.is_some()).max_by_key(|store| log_end(store))
}

/// True if `stores` are a majority of placement's newest membership, in both halves of a joint change.
pub fn have_majority(stores: &[StoreInspection]) -> bool {
    let regions = stores.iter().filter_map(|store| store.placement.as_ref()?.region.as_ref());
    let is_living = |peer: &Peer| stores.iter().any(|store| store.store_id == peer.store_id);
    regions.max_by_key(|region| region.epoch().conf_ver).is_some_and(|region| has_quorum(region, is_living))
}

/// Checks that no store has a more advanced log than `me`.
fn check_log(me: &StoreInspection, survivors: &[StoreInspection]) -> Result<(), Error> {
    match most_advanced(survivors) {
        Some(best) if log_end(best) <= log_end(me) => Ok(()),
        Some(best) => {
            let (best, me) = (best.store_id, me.store_id);
            let failure = Error::refused(format!("store {best} has a more advanced placement log than store {me}"));
            Err(failure.with_advice(format!("start this node, stop store {best}, and run the command there")))
        }
        None => Err(Error::refused("no surviving store has a replica of placement").with_advice("restore a backup")),
    }
}

/// Checks that none of `fences` names a survivor as lost. That cannot be undone, even if the store has not learned it.
fn check_fences(fences: &[Fence], survivors: &[StoreInspection]) -> Result<(), Error> {
    for id in survivors.iter().map(|store| store.store_id) {
        if let Some(fence) = fences.iter().find(|fence| is_lost(fence, id)) {
            let failure = Error::refused(format!("store {id} was declared lost in recovery {}", fence.number));
            return Err(failure.with_advice("stop its node and recover from the other stores, or restore a backup"));
        }
    }
    Ok(())
}

/// Checks that `fence` excludes no survivor that has replicas. A recovery that is continued keeps its first fence.
fn check_kept(fence: &Fence, survivors: &[StoreInspection]) -> Result<(), Error> {
    for store in survivors.iter().filter(|store| !store.member_store_ids.is_empty()) {
        let (id, known) = (store.store_id, store.fence.as_ref().map_or(0, |it| it.number));
        if known < fence.number && !fence.surviving_store_ids.contains(&id) {
            let text = format!("recovery {} has begun without store {id}, which cannot be added", fence.number);
            return Err(Error::refused(text).with_advice(
                "stop that node, save its data with `nokv db export --allow-incomplete`, and continue without it",
            ));
        }
    }
    Ok(())
}

impl Fenced {
    /// Installs the fence, and reads the reports again. `me` is the stopped store.
    pub async fn install(self, me: &StoreInspection) -> Result<Self, Error> {
        self.survey.install(&self.fence).await?;
        // Behind the fence, the others read no more raft messages from the lost stores.
        let survivors = self.survey.watermarks().await?;
        check_log(me, &[survivors.as_slice(), std::slice::from_ref(me)].concat())?;
        Ok(Self { survivors, ..self })
    }
}

impl Coordinator {
    /// Fences the running stores, if placement is to be rebuilt in `directory`. The link's addresses are asked too.
    pub async fn fence_for(
        &self,
        directory: Stopped<'_>,
        lost: &[u64],
        reassigned: &[String],
    ) -> Result<Fenced, Error> {
        let me = directory.me.clone();
        self.plan_fence(directory, lost, reassigned).await?.install(&me).await
    }

    /// The checks of [`Coordinator::fence_for`]. The fence is not installed yet.
    pub async fn plan_fence(
        &self,
        directory: Stopped<'_>,
        lost: &[u64],
        reassigned: &[String],
    ) -> Result<Fenced, Error> {
        let Stopped { me, mut stores, is_removed, fences: recorded, is_rewriting } = directory;
        let (id, cluster_id) = (me.store_id, me.fence.as_ref().map_or(0, |fence| fence.cluster_id));
        let addresses = stores.iter().map(|store| store.address.clone()).chain(self.link.addresses()).collect();
        let survey = Survey::take(addresses, reassigned, cluster_id, self).await?;
        if let Some(copy) = survey.running.get(&id) {
            return Err(Error::refused(format!("store {id} is running at {}; this directory is a copy", copy.address)));
        }
        let others = survey.running.values().map(|store| store.inspection.clone());
        let survivors: Vec<StoreInspection> = others.chain([me.clone()]).collect();
        let mut fences: Vec<Fence> = survivors.iter().filter_map(|it| it.fence.clone()).collect();
        fences.extend(recorded);
        check_fences(&fences, &survivors)?;
        let last = fences.iter().max_by_key(|fence| fence.number).cloned().unwrap_or_default();
        let fenced = || fences.iter().flat_map(|fence| &fence.lost).map(|it| it.store_id);
        let lost: Vec<u64> = lost.iter().copied().chain(fenced()).collect();
        if lost.contains(&id) {
            return Err(Error::refused(format!("this directory belongs to store {id}, which is named as lost")));
        }
        let members = survivors.iter().flat_map(|it| &it.member_store_ids);
        let mentioned = members.chain(&last.surviving_store_ids).copied().filter(|id| !is_removed(*id));
        add_stores(&mut stores, mentioned.chain(fenced()));
        stores.retain(|store| store.store_id != id);
        let lost = survey.account_for(&stores, &lost, &last)?;
        let fence = next_fence(&last, &lost, survivors.iter().map(|it| it.store_id).collect());
        check_kept(&fence, &survivors)?;
        if have_majority(&survivors) && !is_rewriting {
            let failure = Error::refused("placement has a majority on the surviving stores, and needs no recovery");
            return Err(failure.with_advice("start this node, and run `nokv recover plan`"));
        }
        check_log(&me, &survivors)?;

        let survivors = survey.watermarks().await?;
        Ok(Fenced { losses: survey.explain_losses(&fence, &last), fence, survey, survivors })
    }
}

/// Distance of the new peer's id from all known ids: the lost leader may have added peers that no survivor knows.
const PEER_ID_GAP: u64 = 1 << 20;

/// The id of placement's new peer; all later ids are above it. The gap grows with each recovery, because the survivors
/// may have seen nothing of an earlier one but its fence, and then report the same watermarks again.
fn new_peer_id(next_id: u64, marks: &[StoreWatermarks], fence: &Fence) -> u64 {
    let ids = marks.iter().map(|it| it.id).chain(fence.lost.iter().map(|it| it.store_id));
    // A recovery moves the ids by two gaps, this one and placement's margin. A third is for the ids that it issues.
    let gaps = fence.number.saturating_sub(1).saturating_mul(3).saturating_add(1);
    ids.fold(next_id, u64::max).saturating_add(PEER_ID_GAP.saturating_mul(gaps))
}

/// Makes a stopped node's replica of placement the only one, and returns its state. `own` is that node's fence, and
/// `survivors` are the reports of all surviving stores, with watermarks.
#[doc(hidden)]
pub fn rewrite<E: Engine>(
    own: &StoreFence<E>,
    (engine, log): &DiskParts<E>,
    version: Version,
    fence: &Fence,
    survivors: &[StoreInspection],
    now_ms: u64,
) -> Result<State, Box<dyn std::error::Error + Send + Sync>> {
    let mut marks: Vec<StoreWatermarks> = survivors.iter().filter_map(|it| it.watermarks.clone()).collect();
    let peer = new_peer_id(State::load(&engine.view())?.next_id(), &marks, fence);
    marks.push(StoreWatermarks { id: peer, ..StoreWatermarks::default() });
    let logs = survivors.iter().filter_map(|it| it.placement.as_ref());
    let term = logs.map(|log| log.term).fold(leap_floor(fence.number), u64::max);

    own.note_placement_rewrite(fence, false)?;
    recover_stopped(engine, log.as_ref(), PLACEMENT_REGION, PeerId(peer), term)?;
    let (mut state, mut batch) = (State::load(&engine.view())?, WriteBatch::new());
    state.begin_at(version, false, &mut batch);
    state.pass_watermarks(&marks, &mut batch)?;
    // Placement may have recorded another fence with this number, which no store has learned of.
    let fence = &state.fence_after(fence);
    state.change_recovery(RecoveryChange::Begin(fence.clone()), &mut batch)?;
    let event = EventKind::Recovery.warning(format!("recovery {} started: placement was rebuilt", fence.number));
    state.record_event(event, now_ms, &mut batch);
    engine.write(&batch, true)?;
    own.note_placement_rewrite(fence, true)?;
    Ok(state)
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch};
    use nokv_proto::nokvpb::PlacementLog;

    use super::*;

    fn store(store_id: u64, (last_term, last_index): (u64, u64), conf_ver: u64, roles: &[PeerRole]) -> StoreInspection {
        let peer = |(store_id, role): (u64, &PeerRole)| Peer { store_id, role: (*role).into(), ..Peer::default() };
        let (region_epoch, peers) = (Some(RegionEpoch { conf_ver, version: 1 }), (1..).zip(roles).map(peer).collect());
        let region = Some(Region { region_epoch, peers, ..Region::default() });
        let placement = Some(PlacementLog { region, term: 9, last_term, last_index });
        StoreInspection { store_id, placement, ..StoreInspection::default() }
    }

    #[test]
    fn a_second_recovery_from_the_same_watermarks_issues_other_ids() {
        let peer = |number| new_peer_id(5_000, &[], &Fence { number, ..Fence::default() });
        for number in 1..4 {
            let (mut state, marks) = (State::default(), StoreWatermarks { id: peer(number), ..Default::default() });
            state.pass_watermarks(&[marks], &mut WriteBatch::new()).unwrap();
            assert!(peer(number + 1) > state.next_id() + 1_000_000);
        }
    }

    #[test]
    fn the_higher_term_wins_and_then_the_higher_index() {
        let stores = [(1, (5, 90)), (2, (6, 10)), (3, (6, 11)), (4, (6, 11))].map(|(id, end)| store(id, end, 1, &[]));
        assert_eq!(stores.each_ref().map(|me| check_log(me, &stores).is_ok()), [false, false, true, true]);
        assert!(check_log(&StoreInspection::default(), &stores).is_err());
        assert!(check_log(&StoreInspection::default(), &[StoreInspection::default()]).is_err());
    }

    #[test]
    fn a_majority_is_counted_in_the_newest_membership_and_in_both_halves_of_a_joint_one() {
        use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
        let has = |roles: &[PeerRole]| have_majority(&[store(1, (1, 1), 4, &[Voter]), store(2, (1, 1), 5, roles)]);
        assert!(has(&[Voter, Voter, Voter]));
        assert!(!has(&[Voter, Learner, Voter]));
        assert!(!has(&[Voter, IncomingVoter, Voter, DemotingVoter]));
        assert!(!has(&[Voter, DemotingVoter, Voter, IncomingVoter]));
    }

    #[test]
    fn a_survivor_that_any_fence_names_as_lost_is_refused() {
        let lost = |store_id| vec![FencedStore { store_id, ..FencedStore::default() }];
        let fences = [2, 3].map(|store| Fence { number: 1, lost: lost(store), ..Fence::default() });
        let is_accepted = |id| check_fences(&fences, &[store(1, (1, 1), 1, &[]), store(id, (1, 1), 1, &[])]).is_ok();
        assert_eq!([2, 3, 4].map(is_accepted), [false, false, true]);
    }

    #[test]
    fn a_store_with_replicas_that_the_fence_would_exclude_is_refused() {
        let fence = |number| Fence { number, surviving_store_ids: vec![3], ..Fence::default() };
        let is_accepted = |store_id, known, member_store_ids| {
            let store = StoreInspection { store_id, fence: Some(fence(known)), member_store_ids, ..Default::default() };
            check_kept(&fence(1), &[store]).is_ok()
        };
        assert!(!is_accepted(4, 0, vec![4]));
        assert!(is_accepted(3, 0, vec![3]), "a survivor");
        assert!(is_accepted(4, 0, vec![]), "an empty store");
        assert!(is_accepted(4, 1, vec![4]), "a store that joined after the recovery");
    }
}
