//! The planner and its loop against a model: regions split, merge and move while stores stop following one by one, and
//! then some stores are lost. Each key must end up in exactly one region, made from the newest replica that had it.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};

use fastrand::Rng;
use nokv_placement::recovery::{Cluster, Outcome, PlanError, RecoverError, Recovery, may_discard, plan, recover};
use nokv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch};
use nokv_proto::nokvpb::recovery_step::Action;
use nokv_proto::nokvpb::replica_report::State;
use nokv_proto::nokvpb::{PendingMerge, RecoveryRange, RecoveryStep, ReplicaReport, RetirementReport, StoreReport};
use nokv_raftstore::{RegionExt as _, StoreId};

const STORES: u64 = 5;
const KEYS: u8 = 12;

/// The replicas by store and region. The term of a replica's last entry is the time of the last event that it has seen.
#[derive(Clone, Default)]
struct Model {
    regions: Vec<Region>,
    replicas: RefCell<BTreeMap<(u64, u64), ReplicaReport>>,
    floors: RefCell<BTreeMap<(u64, u64), u64>>,
    ids: Cell<u64>,
    stopped: Vec<u64>,
    /// Steps until the command is killed.
    steps_left: Cell<u64>,
    /// The steps that were under way when it was killed.
    late: RefCell<Vec<RecoveryStep>>,
    claims: RefCell<BTreeMap<u64, u64>>,
    /// As stores of 0.3 do.
    ignores_claims: bool,
    /// Another run claims this store right after this one.
    contested: Option<u64>,
    earlier_recoveries: u64,
    newest_commit: u64,
    /// The terms of the regions that were rewritten or created.
    terms: RefCell<Vec<u64>>,
}

fn region(replica: &ReplicaReport) -> &Region {
    replica.region.as_ref().unwrap()
}

fn has_data(replica: &ReplicaReport) -> bool {
    ![State::Removed, State::Merged].contains(&replica.state())
}

fn has_majority(region: &Region, counts: impl Fn(&Peer) -> bool) -> bool {
    [PeerRole::DemotingVoter, PeerRole::IncomingVoter].iter().all(|other| {
        let voters: Vec<_> =
            region.peers.iter().filter(|it| ![*other, PeerRole::Learner].contains(&it.role())).collect();
        voters.iter().filter(|peer| counts(peer)).count() > voters.len() / 2
    })
}

impl Model {
    fn new(random: &mut Rng) -> Self {
        let mut model = Model::default();
        let peers = (1..=random.choice([3, 3, 5]).unwrap()).map(|store| model.peer(store)).collect();
        let region_epoch = Some(RegionEpoch { version: 1, conf_ver: 1 });
        model.regions.push(Region { id: model.id(), peers, region_epoch, ..Region::default() });
        model.publish(0, 6);
        for time in 7..random.u64(8..60) {
            if random.u8(..) < 16 {
                model.stopped.push(random.u64(1..=STORES));
            }
            model.change(random, time);
        }
        for ((store, _), replica) in model.replicas.get_mut().iter_mut().filter(|(_, it)| has_data(it)) {
            // Entries that were never committed.
            replica.last_index += if model.stopped.contains(store) { random.u64(..60) } else { 0 };
        }
        model
    }

    fn id(&self) -> u64 {
        self.ids.set(self.ids.get() + 1);
        self.ids.get()
    }

    fn peer(&self, store_id: u64) -> Peer {
        Peer { id: self.id(), store_id, ..Peer::default() }
    }

    fn change(&mut self, random: &mut Rng, time: u64) {
        let at = random.usize(..self.regions.len());
        let (mut now, key, store) = (self.regions[at].clone(), [random.u8(1..KEYS)], random.u64(1..=STORES));
        let (mut epoch, is_joint) = (now.epoch(), now.peers.iter().any(|peer| peer.role() != PeerRole::Voter));
        let stores = |region: &Region| region.peers.iter().map(|it| (it.store_id, it.role)).collect::<BTreeMap<_, _>>();
        let source = self.regions.get(at + 1).filter(|next| stores(next) == stores(&now)).cloned();
        if !has_majority(&now, |peer| !self.stopped.contains(&peer.store_id)) {
            return;
        }
        match (random.u8(..4), source) {
            _ if is_joint => {
                now.peers.retain(|peer| peer.role() != PeerRole::DemotingVoter);
                now.peers.iter_mut().for_each(|peer| peer.set_role(PeerRole::Voter));
                epoch.conf_ver += 1;
            }
            (0, _) if now.peer_on(StoreId(store)).is_none() && !self.stopped.contains(&store) => {
                random.choice(&mut now.peers).unwrap().set_role(PeerRole::DemotingVoter);
                now.peers.push(Peer { role: PeerRole::IncomingVoter.into(), ..self.peer(store) });
                epoch.conf_ver += 1;
            }
            (1, Some(source)) => {
                (epoch.version, now.end_key) = (epoch.version.max(source.epoch().version) + 1, source.end_key);
                self.regions.remove(at + 1);
                self.end(source.id, State::Merged, |_| true);
            }
            (2, _) if now.range().contains(&key) && now.start_key != key[..] => {
                epoch.version += 1;
                let peers = now.peers.iter().map(|peer| self.peer(peer.store_id)).collect();
                let (start_key, region_epoch) = (key.to_vec().into(), Some(epoch));
                self.regions.insert(at + 1, Region { id: self.id(), start_key, peers, region_epoch, ..now.clone() });
                self.publish(at + 1, time);
                now.end_key = key.to_vec().into();
            }
            _ => {}
        }
        self.end(now.id, State::Removed, |store| now.peer_on(StoreId(store)).is_none());
        self.regions[at] = Region { region_epoch: Some(epoch), ..now };
        self.publish(at, time);
    }

    fn end(&self, id: u64, state: State, ends: impl Fn(u64) -> bool) {
        for (&(store, of), replica) in self.replicas.borrow_mut().iter_mut().filter(|(_, it)| has_data(it)) {
            if of == id && ends(store) && !self.stopped.contains(&store) {
                replica.set_state(state);
            }
        }
    }

    fn publish(&self, at: usize, time: u64) {
        for peer in self.regions[at].peers.iter().filter(|peer| !self.stopped.contains(&peer.store_id)) {
            self.put(self.regions[at].clone(), peer, time);
        }
    }

    fn put(&self, region: Region, peer: &Peer, time: u64) {
        let key = (peer.store_id, region.id);
        let mut replica = ReplicaReport { region: Some(region), peer_id: peer.id, ..ReplicaReport::default() };
        (replica.term, replica.last_term, replica.last_index, replica.applied_index) = (time, time, time, time);
        replica.is_recovered = self::region(&replica).peers.len() == 1;
        self.replicas.borrow_mut().insert(key, replica);
    }

    fn claim_of(&self, store: u64) -> u64 {
        self.claims.borrow().get(&store).copied().unwrap_or_default()
    }

    /// Returns how many of the late steps were executed.
    fn deliver_late_steps(&self) -> usize {
        self.steps_left.set(u64::MAX);
        self.late.take().into_iter().filter_map(|step| finish(self.execute(step)).ok()).count()
    }

    fn reports(&self, stores: &[u64]) -> Vec<StoreReport> {
        stores.iter().map(|store| finish(self.report(*store)).unwrap()).collect()
    }
}

impl Cluster for Model {
    type Error = &'static str;

    async fn claim(&self, store: u64) -> Result<u64, Self::Error> {
        let claim = self.claim_of(store) + u64::from(!self.ignores_claims);
        self.claims.borrow_mut().insert(store, claim + u64::from(self.contested == Some(store)));
        Ok(claim)
    }

    async fn report(&self, store_id: u64) -> Result<StoreReport, Self::Error> {
        let of_store = (store_id, 0)..(store_id + 1, 0);
        let replicas = self.replicas.borrow();
        let replicas = replicas.range(of_store.clone()).map(|(_, it)| {
            let is_current = it.is_recovered || self.regions.contains(region(it));
            ReplicaReport { is_serving: is_current && it.state() == State::Active, ..it.clone() }
        });
        let floors = self.floors.borrow();
        let retirements =
            floors.range(of_store).map(|(key, it)| RetirementReport { region_id: key.1, peer_floor: *it });
        let (replicas, retirements) = (replicas.collect(), retirements.collect());
        Ok(StoreReport { store_id, peer_floor: 0, replicas, retirements, claim: self.claim_of(store_id) })
    }

    async fn execute(&self, step: RecoveryStep) -> Result<(), Self::Error> {
        let Some(left) = self.steps_left.get().checked_sub(1) else {
            self.late.borrow_mut().push(step);
            return Err("killed");
        };
        self.steps_left.set(left);
        if ![0, self.claim_of(step.store_id)].contains(&step.claim) {
            return Err("refused");
        }
        let (key, mut replicas) = ((step.store_id, step.region_id), self.replicas.borrow_mut());
        let is_active = |it: &ReplicaReport| it.state() == State::Active;
        let has_rival = replicas.iter().any(|(other, it)| other.1 == key.1 && is_active(it));
        let (regions, time) = match (step.action.unwrap(), replicas.get_mut(&key).filter(|it| has_data(it))) {
            (Action::Retire(retire), replica) => {
                self.floors.borrow_mut().insert(key, retire.peer_floor);
                replica.into_iter().for_each(|replica| replica.set_state(State::Retired));
                return Ok(());
            }
            (Action::ApplyLog(_), Some(replica)) if replica.state() == State::Retired => {
                replica.applied_index = replica.last_index;
                return Ok(());
            }
            (Action::Release(_), Some(replica)) if replica.state() == State::Retired => {
                replica.set_state(State::Released);
                return Ok(());
            }
            (Action::Rewrite(rewrite), Some(replica)) if replica.state() == State::Retired => {
                assert_eq!(replica.applied_index, replica.last_index);
                assert!(!has_rival || rewrite.regions.iter().all(|it| it.id != key.1), "two survivors");
                replica.set_state(State::Removed);
                self.terms.borrow_mut().push(rewrite.term);
                (rewrite.regions, replica.last_term)
            }
            (Action::Create(create), None) => {
                self.floors.borrow_mut().insert(key, 0);
                self.terms.borrow_mut().push(create.term);
                (Vec::from_iter(create.region), 0)
            }
            other => panic!("{other:?}"),
        };
        drop(replicas);
        regions.iter().for_each(|region| self.put(region.clone(), &region.peers[0], time));
        Ok(())
    }

    async fn newest_commit(&self, _: u64, _: RecoveryRange) -> Result<u64, Self::Error> {
        Ok(self.newest_commit)
    }

    async fn allocate_id(&self) -> Result<u64, Self::Error> {
        Ok(self.id())
    }

    async fn timestamp(&self) -> Result<u64, Self::Error> {
        Ok(1)
    }

    async fn placement_regions(&self) -> Result<Vec<Region>, Self::Error> {
        Ok(self.regions.clone())
    }

    fn recovery_number(&self) -> u64 {
        self.earlier_recoveries + 1
    }

    async fn pause(&self) {}
}

fn finish<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("the model never waits"),
    }
}

/// Runs the recovery again and again, killed after a few steps each time.
fn recover_all(model: &Model, recovery: &Recovery, random: &mut Rng) -> Outcome {
    loop {
        model.steps_left.set(random.u64(1..20));
        match finish(recover(model, recovery)) {
            Err(RecoverError::Call(_)) => {}
            result => return result.unwrap(),
        }
    }
}

fn check(seed: u64) -> Result<(), String> {
    let mut random = Rng::with_seed(seed);
    let model = Model::new(&mut random);
    let (lost, stores): (Vec<_>, Vec<_>) =
        (1..=STORES).partition(|store| *store != seed % STORES + 1 && random.u8(..3) > 0);
    model.replicas.borrow_mut().retain(|(store, _), _| stores.contains(store));
    let (before, planned) = (model.replicas.borrow().clone(), plan(&model.reports(&stores), &lost).unwrap());
    let recovery = Recovery { stores, lost, accept_loss: random.bool() };
    let outcome = recover_all(&model, &recovery, &mut random);
    assert_eq!(model.deliver_late_steps(), 0, "seed {seed}");
    let after = model.replicas.borrow().clone();
    for key in (0..KEYS).map(|key| [key]) {
        let holds = |it: &&ReplicaReport| has_data(it) && region(it).range().contains(&key);
        let is_in = |ranges: &[RecoveryRange]| {
            ranges.iter().any(|it| nokv_engine::KeyRange::new(&it.start_key, &it.end_key).contains(&key))
        };
        let newest = before.values().filter(holds).map(|replica| replica.last_term).max();
        let is_owner = |it: &&ReplicaReport| {
            it.state() == State::Active && (it.is_recovered || model.regions.contains(region(it)))
        };
        let owners: BTreeMap<_, _> =
            after.values().filter(holds).filter(is_owner).map(|it| (region(it).id, it)).collect();
        let found = after.values().filter(holds).filter(is_owner).map(|it| it.last_term).max();
        if found != newest.or(recovery.accept_loss.then_some(0)) {
            return Err(format!("seed {seed}: key {key:?} has the data of {found:?}, and not of {newest:?}"));
        }
        assert_eq!(owners.len(), usize::from(found.is_some()), "seed {seed}: key {key:?}");
        assert_eq!(is_in(&outcome.lost_ranges), found.is_none(), "seed {seed}: key {key:?}");
        assert!(newest.is_some() || is_in(&planned.lost_ranges), "seed {seed}: the plan hides the loss of {key:?}");
        let is_empty = outcome.recovered.iter().find(|it| it.region.range().contains(&key)).map(|it| it.is_empty);
        let is_recovered = owners.values().any(|owner| owner.is_recovered);
        assert_eq!(is_empty, is_recovered.then_some(newest.is_none()), "seed {seed}: key {key:?}");
    }
    for current in &model.regions {
        let has = |peer: &Peer| before.get(&(peer.store_id, current.id)).is_some_and(|it| region(it) == current);
        let is_planned = planned.healthy_region_ids.contains(&current.id);
        let is_untouched = model.floors.borrow().keys().all(|(_, id)| *id != current.id);
        // A member that has stopped following, on a store that has a replica which the region may have absorbed since.
        let awaits_merge = |peer: &Peer| {
            let on_store = || before.iter().filter(|(key, it)| key.0 == peer.store_id && has_data(it)).map(|it| it.1);
            let own = on_store().find(|it| it.peer_id == peer.id).map(region);
            own.filter(|own| own.epoch().version < current.epoch().version).is_some_and(|own| {
                on_store().map(region).filter(|other| other.id != own.id).any(|other| {
                    let is_merged = before.iter().any(|(key, it)| key.1 == other.id && it.state() == State::Merged);
                    let is_neighbour = own.end_key == other.start_key || other.end_key == own.start_key;
                    (is_merged && is_neighbour)
                        || (0..KEYS).any(|key| other.range().contains(&[key]) && current.range().contains(&[key]))
                })
            })
        };
        let is_spared = is_untouched || current.peers.iter().any(awaits_merge);
        assert!(!has_majority(current, has) || (is_planned && is_spared), "seed {seed}: region {}", current.id);
        let is_alive = |peer: &Peer| recovery.stores.contains(&peer.store_id);
        let is_left = after.values().any(|it| it.state() == State::Active && region(it) == current);
        assert!(has_majority(current, is_alive) || !is_left, "seed {seed}: region {} has no majority", current.id);
    }
    model.steps_left.set(0);
    assert_eq!(finish(recover(&model, &recovery)).unwrap().lost_ranges, outcome.lost_ranges, "no step is left");
    Ok(())
}

#[test]
fn every_key_ends_up_in_one_region_with_its_newest_data() {
    (0..1_000).try_for_each(check).unwrap();
}

fn part(id: u64, start: &'static str, end: &'static str, version: u64) -> Region {
    Region {
        id,
        start_key: start.into(),
        end_key: end.into(),
        region_epoch: Some(RegionEpoch { version, conf_ver: 1 }),
        peers: (1..=3).map(|store_id| Peer { id: id * 10 + store_id, store_id, ..Peer::default() }).collect(),
        ..Region::default()
    }
}

#[test]
fn a_merge_is_applied_even_if_another_replica_has_the_better_log() {
    let applied = |ignores_claims| {
        let mut regions = vec![part(1, "", "m", 1), part(2, "m", "", 1)];
        regions.iter_mut().for_each(|it| it.peers.push(Peer { id: it.id, store_id: 4, ..Peer::default() }));
        let mut model = Model { regions, ids: Cell::new(100), ignores_claims, ..Model::default() };
        (0..2).for_each(|at| model.publish(at, 6));
        model.stopped = vec![2];
        model.publish(0, 7);
        model.replicas.get_mut().retain(|(store, _), _| *store < 3);
        let carrier = model.replicas.get_mut().get_mut(&(2, 1)).unwrap();
        carrier.last_index = 9;
        carrier.pending_merges.push(PendingMerge { source_id: 2, source_version: 2, prepare_index: 8 });
        let recovery = Recovery { stores: vec![1, 2], lost: vec![3, 4], accept_loss: false };
        recover_all(&model, &recovery, &mut Rng::with_seed(1));
        model.replicas.take()[&(2, 1)].applied_index
    };
    assert_eq!([false, true].map(applied), [9, 6]);
}

/// Region 1 has lost all its keys to region 2. Of its two outdated replicas, the one with the lower version has the
/// longer log.
#[test]
fn a_better_log_is_applied_before_an_outdated_replica_fills_a_gap() {
    let model = Model { ids: Cell::new(100), ..Model::default() };
    let replicas = [(1, "", "g", 5, 9), (1, "", "", 3, 8), (1, "", "m", 4, 7), (2, "", "g", 7, 9), (3, "m", "", 4, 7)];
    for (store_id, (id, start, end, version, time)) in (1..).zip(replicas) {
        let peers = [store_id, 8, 9].map(|store_id| Peer { id: id * 10 + store_id, store_id, ..Peer::default() });
        model.put(Region { peers: peers.to_vec(), ..part(id, start, end, version) }, &peers[0], time);
    }
    model.replicas.borrow_mut().get_mut(&(2, 1)).unwrap().applied_index = 6;
    let recovery = Recovery { stores: (1..=5).collect(), lost: vec![8, 9], accept_loss: false };
    recover_all(&model, &recovery, &mut Rng::with_seed(1));
    assert_eq!(model.replicas.borrow()[&(2, 1)].applied_index, 8);
}

#[test]
fn the_source_of_a_merge_is_not_released_while_an_active_follower_needs_it() {
    let mut model = Model::default();
    (model.regions, model.ids) = (vec![part(1, "", "m", 1), part(2, "m", "", 1)], Cell::new(100));
    (0..2).for_each(|at| model.publish(at, 6));
    (model.regions, model.stopped) = (vec![part(1, "", "", 2)], vec![2]);
    model.end(2, State::Merged, |_| true);
    model.publish(0, 7);
    model.replicas.get_mut().retain(|(store, _), _| *store != 3);
    let recovery = Recovery { stores: vec![1, 2], lost: vec![3], accept_loss: false };
    let outcome = recover_all(&model, &recovery, &mut Rng::with_seed(1));
    assert_eq!([(2, 1), (2, 2)].map(|key| model.replicas.borrow()[&key].state()), [State::Released; 2]);
    assert_eq!(Vec::from_iter(outcome.recovered.iter().map(|it| (it.region.id, it.store))), [(1, 1)]);
}

/// The step of an interrupted run arrives after the next run has created a region for the same keys.
#[test]
fn a_late_step_creates_no_second_region_after_a_store_has_joined() {
    let regions = |ignores_claims| {
        let model = Model { ignores_claims, ..Model::default() };
        let on = |stores| Recovery { stores, lost: vec![3], accept_loss: true };
        assert_eq!(finish(recover(&model, &on(vec![2]))), Err(RecoverError::Call("killed")));
        recover_all(&model, &on(vec![1, 2]), &mut Rng::with_seed(1));
        model.deliver_late_steps();
        model.replicas.take().len()
    };
    assert_eq!([false, true].map(regions), [1, 2]);
}

#[test]
fn a_run_that_has_lost_one_claim_changes_no_store() {
    let model = Model { contested: Some(2), steps_left: Cell::new(9), ..Model::default() };
    let recovery = Recovery { stores: vec![1, 2], lost: vec![3], accept_loss: true };
    assert_eq!(finish(recover(&model, &recovery)), Err(RecoverError::ClaimLost(2)));
    assert_eq!(model.steps_left.get(), 9);
}

#[test]
fn a_created_region_is_reported_by_a_later_recovery_too() {
    let (mut model, recovery) = (Model::default(), Recovery { stores: vec![1], lost: vec![2], accept_loss: true });
    let is_empty = |case| {
        (model.earlier_recoveries, model.newest_commit) = case;
        recover_all(&model, &recovery, &mut Rng::with_seed(1)).recovered[0].is_empty
    };
    assert_eq!([(0, 0), (0, 5), (1, 0), (1, 5)].map(is_empty), [true; 4]);
}

/// The survivor of the first is lost before its first heartbeat, so no other store has seen what it was given.
#[test]
fn a_second_recovery_has_higher_terms_and_epochs_than_one_that_nobody_has_heard_of() {
    for seed in 0..100 {
        let mut random = Rng::with_seed(seed);
        let before = Model::new(&mut random);
        let mut given = |earlier_recoveries, survivor| {
            let model = Model { earlier_recoveries, ..before.clone() };
            model.replicas.borrow_mut().retain(|(store, _), _| *store == survivor);
            let lost = (1..=STORES).filter(|store| *store != survivor).collect();
            let recovery = Recovery { stores: vec![survivor], lost, accept_loss: true };
            let recovered = recover_all(&model, &recovery, &mut random).recovered;
            let epochs = recovered.iter().map(|it| it.region.epoch()).flat_map(|it| [it.version, it.conf_ver]);
            Vec::from_iter(epochs.chain(model.terms.take()))
        };
        let (first, second) = (given(0, 1), given(1, 2));
        assert!(first.iter().max().unwrap() < second.iter().min().unwrap(), "seed {seed}: {first:?} {second:?}");
    }
}

#[test]
fn every_store_must_report_or_be_named_as_lost() {
    let mut model = Model::default();
    let peers = (1..=3).map(|store| model.peer(store)).collect();
    model.regions.push(Region { id: 9, peers, ..Region::default() });
    model.publish(0, 6);
    let reports = model.reports(&[1]);
    assert_eq!(plan(&reports, &[2]), Err(PlanError::Unaccounted { store: 3, region: 9 }));
    assert_eq!(plan(&reports, &[1, 2, 3]), Err(PlanError::NotLost(1)));
    assert_eq!(plan(&[], &[1, 2, 3]), Err(PlanError::NoStore));
    let planned = plan(&reports, &[2, 3]).unwrap();
    assert_eq!(
        (planned.regions[0].survivor_store_id, &planned.regions[0].kept_ranges[..]),
        (1, &[RecoveryRange::default()][..])
    );
    model.ids.set(0);
    let recovery = Recovery { stores: vec![1], lost: vec![2, 3], accept_loss: false };
    assert_eq!(finish(recover(&model, &recovery)), Err(RecoverError::IdInUse(1)));
}

#[test]
fn a_released_replica_stays_until_all_of_its_range_is_replicated() {
    let part = |start: &'static str, end: &'static str, version, voters| Region {
        start_key: start.into(),
        end_key: end.into(),
        region_epoch: Some(RegionEpoch { version, conf_ver: 1 }),
        peers: vec![Peer::default(); voters],
        ..Region::default()
    };
    let may = |right| may_discard(&part("c", "", 4, 3), &[part("a", "m", 9, 3), right], 3);
    let rights =
        [part("m", "", 9, 3), part("m", "", 9, 2), part("m", "", 4, 3), part("m", "x", 9, 3), part("n", "", 9, 3)];
    assert_eq!(rights.map(may), [true, false, false, false, false]);
}
