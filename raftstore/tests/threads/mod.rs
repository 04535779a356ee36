//! Real threads: what the scripts show on one raft loop holds when the two regions of a merge belong to different ones.
//! Three stores in this process, two raft loops each, on the network in memory.

mod slow_apply;

use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use nokv_engine::{Cf, Engine, MemoryEngine, RaftLog, SharedRaftLog, WriteBatch};
use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_raftstore::{
    Clock, Config, MergeRequest, MonotonicTime, NewRegion, PeerId, Proposal, Raftstore, RegionExt, RequestContext,
    Role, RunningStore, SplitRequest, StoreError, bootstrap, open,
};
use nokv_transport::memory::MemoryNetwork;
use nokv_transport::{Network, RegionId, StoreId};

#[derive(Debug)]
struct RealClock(Instant);

impl Clock for RealClock {
    fn now(&self) -> MonotonicTime {
        MonotonicTime(u64::try_from(self.0.elapsed().as_nanos()).expect("a short test"))
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn block_on<F: Future>(future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        std::thread::park();
    }
}

fn region(id: u64, start: &'static str, end: &'static str) -> Region {
    let peer = |store_id| Peer { id: id * 10 + store_id, store_id, ..Peer::default() };
    Region {
        id,
        start_key: start.into(),
        end_key: end.into(),
        region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
        peers: (1..=3).map(peer).collect(),
        ..Region::default()
    }
}

fn start(
    store: u64,
    network: &MemoryNetwork,
    clock: &Arc<RealClock>,
    tick: Duration,
) -> (Raftstore<MemoryEngine>, RunningStore) {
    let engine = MemoryEngine::new();
    let config = Config { seed: store, raft_loops: 2, tick, ..Config::default() };
    start_on((engine.clone(), Arc::new(SharedRaftLog::new(engine))), store, network, clock, config)
}

fn start_on<E: Engine>(
    (engine, log): (E, Arc<dyn RaftLog>),
    store: u64,
    network: &MemoryNetwork,
    clock: &Arc<RealClock>,
    config: Config,
) -> (Raftstore<E>, RunningStore) {
    bootstrap(&engine, log.as_ref(), StoreId(store), &[region(1, "", "m"), region(2, "m", "")]).expect("a new disk");
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut opened = open(engine, log, StoreId(store), config, clock.clone(), &logger).expect("a sound disk");
    network.attach(StoreId(store), Arc::new(opened.inbox.clone()));
    if store == 1 {
        for parts in &mut opened.loops {
            (1..=2).for_each(|id| parts.store.campaign_first(RegionId(id)).expect("raft can"));
        }
    }
    let endpoint: Arc<dyn Network> = network.endpoint(StoreId(store));
    let on_failure: Arc<dyn Fn(StoreError) + Send + Sync> = Arc::new(|error| panic!("{error}"));
    let handle = opened.handle.clone();
    (handle, opened.start(&endpoint, &on_failure).expect("threads"))
}

/// A view of the region from whoever leads it; waits until somebody does.
fn leader_of<E: Engine>(stores: &[(Raftstore<E>, RunningStore)], id: u64) -> (&Raftstore<E>, Region, u64) {
    let context = RequestContext { region_id: RegionId(id), ..RequestContext::default() };
    let began = Instant::now();
    loop {
        for (store, _) in stores {
            match block_on(store.view(&context)) {
                Ok(view) => return (store, Region::clone(&view.region), view.term),
                Err(error) => assert!(began.elapsed() < Duration::from_secs(120), "region {id} has no leader: {error}"),
            }
        }
        std::thread::yield_now();
    }
}

#[test]
fn regions_of_different_raft_loops_become_one() {
    let (network, clock) = (MemoryNetwork::instant(), Arc::new(RealClock(Instant::now())));
    let stores: Vec<_> = (1..=3).map(|store| start(store, &network, &clock, Config::default().tick)).collect();
    for (id, key) in [(1, b"a"), (2, b"z")] {
        let (store, region, term) = leader_of(&stores, id);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, key, b"value");
        let proposal = Proposal { region_id: RegionId(id), term, epoch: region.epoch(), batch, held: Box::new(()) };
        block_on(store.propose(proposal)).expect("nobody disturbs the leader");
    }
    // A loaded machine may hold elections meanwhile; then it is asked again.
    loop {
        let ((source, two, _), (_, one, _)) = (leader_of(&stores, 2), leader_of(&stores, 1));
        let (source_epoch, target_epoch) = (two.epoch(), one.epoch());
        let request = MergeRequest { source: RegionId(2), source_epoch, target: RegionId(1), target_epoch };
        match block_on(source.merge(request)) {
            Ok(()) => break,
            Err(_) if source.region(RegionId(2)).is_some() => std::thread::yield_now(),
            Err(_) => break,
        }
    }
    for (store, _) in &stores {
        let whole = |store: &Raftstore<MemoryEngine>| {
            let status = store.region(RegionId(1)).expect("it stays");
            status.state.region.end_key.is_empty() && store.regions().len() == 1
        };
        while !whole(store) {
            std::thread::yield_now();
        }
        for key in [b"a", b"z"] {
            assert_eq!(store.engine().get(Cf::Raw, key).expect("a sound disk").as_deref(), Some(&b"value"[..]));
        }
    }
    let (_, region, _) = leader_of(&stores, 1);
    assert_eq!((region.epoch().version, &region.start_key[..], &region.end_key[..]), (3, &b""[..], &b""[..]));
    stores.iter().for_each(|(store, _)| store.stop());
    stores.into_iter().for_each(|(_, running)| running.join());
}

/// No tick comes while this test runs: a request for a vote that is lost between two loops is never repeated.
#[test]
fn a_split_region_is_led_at_once_whichever_loop_its_id_falls_to() {
    let (network, clock) = (MemoryNetwork::instant(), Arc::new(RealClock(Instant::now())));
    // Store 1 campaigns as it starts, so it is the last.
    let stores = [3, 2, 1].map(|store| start(store, &network, &clock, Duration::from_secs(3_600)));
    let [.., (first, _)] = &stores;
    let wait_for_leader = |id: u64| loop {
        let status = first.region(RegionId(id));
        if let Some(status) = status.filter(|it| it.state.role == Role::Leader && it.applied_index == it.last_index) {
            return status.state.region.epoch();
        }
        assert!(clock.0.elapsed() < Duration::from_secs(60), "region {id} has no leader");
        std::thread::sleep(Duration::from_millis(1));
    };
    for id in 10..50 {
        let peer_ids = (1..=3).map(|store| PeerId(id * 10 + store)).collect();
        let new = NewRegion { id: RegionId(id), start_key: format!("a{}", 100 - id).into(), peer_ids };
        let request = SplitRequest { region_id: RegionId(1), epoch: wait_for_leader(1), new: vec![new] };
        block_on(first.split(request)).expect("nobody disturbs the leader");
        wait_for_leader(id);
    }
    stores.iter().for_each(|(store, _)| store.stop());
    stores.into_iter().for_each(|(_, running)| running.join());
}

/// A split allocates one id for each new region and one for each of its replicas, so region ids share a stride.
#[test]
fn regions_are_spread_over_the_raft_loops_whatever_the_stride_of_their_ids() {
    const REGIONS: usize = 240;
    for stride in [1, 2, 4, 6, 8] {
        let key = |number: usize| if number.is_multiple_of(REGIONS) { String::new() } else { format!("{number:03}") };
        let nth = |number: usize| Region {
            start_key: key(number).into(),
            end_key: key(number + 1).into(),
            ..region(1_003 + number as u64 * stride, "", "")
        };
        let engine = MemoryEngine::new();
        let log = Arc::new(SharedRaftLog::new(engine.clone()));
        bootstrap(&engine, log.as_ref(), StoreId(1), &(0..REGIONS).map(nth).collect::<Vec<_>>()).expect("a new disk");
        for raft_loops in [1, 2, 3, 4, 8] {
            let config = Config { raft_loops, ..Config::default() };
            let (clock, logger) = (Arc::new(RealClock(Instant::now())), slog::Logger::root(slog::Discard, slog::o!()));
            let opened = open(engine.clone(), log.clone(), StoreId(1), config, clock, &logger).expect("a sound disk");
            let counts: Vec<_> = opened.loops.iter().map(|parts| parts.store.peers().count()).collect();
            let share = REGIONS / raft_loops;
            assert!(counts.iter().all(|count| count.abs_diff(share) <= share / 4), "stride {stride}: {counts:?}");
        }
    }
}
