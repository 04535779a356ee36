//! The scheduler's shortcuts against computing everything anew, in random clusters whose regions move, split, merge
//! and are changed by others: the choice of a store, and the sum of influences.

use nokv_engine::WriteBatch;
use nokv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch, Store, StoreLabel};
use nokv_raftstore::RegionExt as _;

use super::place::Look;
use super::*;
use crate::regions::{Flow, RegionInfo, Report};
use crate::state::{Command, Settings, State};

const STORES: u64 = 14;
const LABELS: [&str; 3] = ["zone", "rack", "host"];

fn cluster(random: &mut fastrand::Rng) -> State {
    let location_labels = LABELS.iter().take(random.usize(0..=3)).map(|key| (*key).to_owned()).collect();
    let (moves_per_store, store_down_ms) = (random.u32(1..4), 30_000);
    let settings =
        Settings { location_labels, moves_per_store, store_down_ms, merge_after_split_ms: 0, ..Settings::initial() };
    let mut store = |id| {
        let values = LABELS.map(|key| (key, random.u8(0..3))).into_iter().filter(|(_, value)| *value > 0);
        let labels = values.map(|(key, value)| StoreLabel { key: key.to_owned(), value: value.to_string() });
        Store { id, address: format!("store-{id}:1"), labels: labels.collect(), ..Store::default() }
    };
    let first = [Command::Initialize { cluster_id: 9 }, Command::Bootstrap { store: store(1), region: None }];
    let stores = (2..=STORES).map(|id| Command::PutStore { store: store(id), directory: id });
    let mut state = State::default();
    for command in first.into_iter().chain(stores).chain([Command::PutSettings(settings)]) {
        state.decide(command, 0, &mut WriteBatch::new()).unwrap();
    }
    state
}

/// A region that replaces whatever was in its range.
fn any_region(random: &mut fastrand::Rng, version: u64) -> Region {
    let (at, replicas) = (random.u8(1..30), random.usize(2..=4));
    let peer = |store_id| Peer { id: version * 100 + store_id, store_id, ..Peer::default() };
    Region {
        id: at.into(),
        start_key: vec![at].into(),
        end_key: vec![at + random.u8(1..=2)].into(),
        region_epoch: Some(RegionEpoch { version, conf_ver: version * 1_000 }),
        peers: random.choose_multiple(1..=STORES, replicas).into_iter().map(peer).collect(),
        ..Region::default()
    }
}

/// The region after a step. Its first peer leads.
fn executed(mut region: Region, step: &OperatorStep) -> Region {
    match step {
        OperatorStep::AddLearner(peer) => region.peers.push(*peer),
        OperatorStep::Promote(_) => region.peers.iter_mut().for_each(|it| it.set_role(PeerRole::Voter)),
        OperatorStep::Remove(peer) => region.peers.retain(|it| it.id != peer.id),
        OperatorStep::Transfer(peer) => region.peers.sort_by_key(|it| it.id != peer.id),
        OperatorStep::Split(_) | OperatorStep::MergeInto(_) => {}
    }
    region.region_epoch.as_mut().unwrap().conf_ver += u64::from(!matches!(step, OperatorStep::Transfer(_)));
    region
}

fn best_of_all(look: &Look<'_>, info: &RegionInfo, others: &[StoreId]) -> Option<StoreId> {
    let mut stores = look.up();
    stores.retain(|it| info.region.peer_on(*it).is_none() && look.heartbeats.has_room(look.state.settings(), *it));
    let most = stores.iter().map(|it| look.isolation(*it, others)).max()?;
    stores.retain(|it| look.isolation(*it, others) == most && look.may_receive(*it));
    stores.into_iter().min_by_key(|it| (look.fill(*it), *it))
}

fn check(scheduler: &mut Scheduler, state: &State, now_ms: u64, ids: &mut PeerIds<'_>) {
    scheduler.follow_unreported(state, now_ms);
    let mut look = scheduler.look(state, now_ms);
    for info in state.regions().iter() {
        let others = Vec::from_iter(info.voters().skip(1).map(|peer| StoreId(peer.store_id)));
        assert_eq!(look.best_place(info, &others), best_of_all(&look, info, &others), "another store is better");
        scheduler.mend(&mut look, &[info.id()], &mut Vec::new(), ids);
    }
    let mut anew = Influence::default();
    scheduler.operators().for_each(|operator| anew.add(operator, state.regions().get(operator.region)));
    assert_eq!(scheduler.influence.merges, anew.merges);
    (1..=STORES).map(StoreId).for_each(|store| assert_eq!(scheduler.influence.of(store), anew.of(store)));
}

#[test]
fn targets_and_influences_are_those_of_a_full_computation() {
    let mut done = 0;
    for seed in 0..24 {
        let random = &mut fastrand::Rng::with_seed(seed);
        let (mut state, mut scheduler) = (cluster(random), Scheduler::new(0, seed));
        let mut fresh = (1_000_000..).map(PeerId);
        let ids = &mut || fresh.next();
        for round in 1..=30 {
            let now_ms = round * 5_000;
            for store in 3..=STORES {
                scheduler.on_store(StoreId(store), StoreReport { busy: store == seed, ..Default::default() }, now_ms);
            }
            let steps = scheduler.first_steps(&state, &Vec::from_iter(scheduler.operators.keys().copied()));
            let known = |next: &NextStep| Region::clone(&state.regions().get(next.region).unwrap().region);
            let mut regions = Vec::from_iter(steps.iter().map(|next| executed(known(next), &next.step)));
            regions.extend((0..2).map(|at| any_region(random, 2 * round + at)));
            for region in regions {
                let (id, leader, size_bytes) =
                    (region.region_id(), region.peers.first().copied(), random.u64(..1 << 26));
                let flow = Flow { write_bytes: random.u64(..9_999), ..Flow::default() };
                let report = Report { region: region.into(), leader, size_bytes, flow, ..Report::default() };
                state.decide(Command::Report(Box::new(report)), now_ms, &mut WriteBatch::new()).unwrap();
                scheduler.on_region(&state, id, now_ms, ids);
            }
            check(&mut scheduler, &state, now_ms, ids);
            scheduler.tick(&state, now_ms, ids);
        }
        done += scheduler.ended().filter(|ended| ended.outcome == Outcome::Done).count();
    }
    assert!(done > 240, "only {done} operators were completed");
}

#[test]
#[should_panic(expected = "another store is better")]
fn a_search_that_overlooks_racks_is_found() {
    nokv_engine::failpoint::set(Some(targets::CUT_ONLY_ZONES));
    targets_and_influences_are_those_of_a_full_computation();
}
