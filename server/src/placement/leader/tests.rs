//! A leader of placement over a raftstore in memory, with a clock that stands still until a test moves it.
//! Faults and several members are the simulator's business.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nokv_client::PlacementLink;
use nokv_engine::{MemoryEngine, SharedRaftLog};
use nokv_percolator::Timestamp;
use nokv_placement::clock::ClockReading;
use nokv_placement::regions::{Flow, Report};
use nokv_placement::state::{Command, Settings};
use nokv_proto::metapb::{Peer, Region, RegionEpoch, Store};
use nokv_proto::pdpb::{GetAllStoresRequest, StoreHeartbeatRequest, StoreStats};
use nokv_proto::version::RELEASE;
use nokv_raftstore::{Config, RunningStore, StoreError, StoreId, bootstrap, open};
use nokv_transport::memory::MemoryNetwork;
use nokv_transport::{AddressBook, Network};

use crate::boot_clock::BootClock;
use crate::pd_client::stores_digest;
use crate::placement::{Machine, PLACEMENT_REGION, Placement, PlacementOptions, region_of};

const STORE: StoreId = StoreId(1);

fn store(id: u64, address: &str) -> Store {
    Store { id, address: address.to_owned(), version: RELEASE.to_owned(), ..Store::default() }
}

async fn leader(elapsed_ms: Arc<AtomicU64>) -> (Placement<MemoryEngine>, RunningStore) {
    let (engine, members) = (MemoryEngine::new(), BTreeSet::from([STORE]));
    let (entries, log) = (Arc::new(SharedRaftLog::new(engine.clone())), slog::Logger::root(slog::Discard, slog::o!()));
    bootstrap(&engine, entries.as_ref(), STORE, &[region_of(&members)]).unwrap();
    let mut opened = open(engine, entries, STORE, Config::default(), Arc::new(BootClock), &log).unwrap();
    opened.loops.iter_mut().for_each(|parts| parts.store.campaign_first(PLACEMENT_REGION).unwrap());
    let options = PlacementOptions {
        first_region: Region { id: 2, ..region_of(&members) },
        members,
        highest_id: 2,
        cluster_id: 7,
        directory: 1,
        settings: Settings::initial(),
        stated: Vec::new(),
        timestamps_from_ms: 0,
    };
    let reading = Box::new(move || {
        let steady_ms = elapsed_ms.load(Ordering::Relaxed);
        ClockReading { wall_ms: 1_800_000_000_000 + steady_ms, steady_ms }
    });
    let machine = Machine { reading, draw: Box::new(|| 5), has_slow_disk: false };
    let links = (AddressBook::new(), PlacementLink::new(Vec::<String>::new()));
    let (placement, deciding) = Placement::over(opened.handle.clone(), store(1, "one:1"), options, links, machine, log);
    let network: Arc<dyn Network> = MemoryNetwork::instant().endpoint(STORE);
    let on_failure: Arc<dyn Fn(StoreError) + Send + Sync> = Arc::new(|error| panic!("{error}"));
    let running = opened.start(&network, &on_failure).unwrap();
    tokio::spawn(deciding.run(on_failure));
    while placement.timestamps(1).await.is_err() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    (placement, running)
}

#[tokio::test]
async fn a_timestamp_names_its_history_while_the_state_is_locked() {
    let (placement, running) = leader(Arc::default()).await;
    let (other, (sender, granted)) = (placement.clone(), std::sync::mpsc::channel());
    let locked = placement.look(|leader| {
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            sender.send(runtime.block_on(other.grant_timestamps(1, true)).unwrap())
        });
        (granted.recv_timeout(Duration::from_mins(1)).unwrap(), leader.state.lineage().current())
    });
    let (grant, history) = locked.unwrap();
    assert!(history != 0 && grant.history == history, "{grant:?} in history {history}");
    placement.raftstore().stop();
    running.join();
}

#[tokio::test]
async fn the_digest_in_a_heartbeat_is_that_of_the_list_of_stores() {
    let elapsed_ms = Arc::new(AtomicU64::new(0));
    let (placement, running) = leader(elapsed_ms.clone()).await;
    let put = |id, address| Command::PutStore { store: store(id, address), directory: id };
    let joins = [put(5, "five:1"), put(6, "six:1"), put(7, "seven:1"), put(5, "five:2")];
    let mut digests = BTreeSet::new();
    // An empty store becomes a tombstone in the next tick.
    for command in joins.into_iter().chain([Command::RemoveStore(StoreId(6))]) {
        placement.decide(command).await.unwrap();
        elapsed_ms.fetch_add(2_000, Ordering::Relaxed);
        placement.decide(Command::AllocateIds { count: 1 }).await.unwrap();
        let stats = Some(StoreStats { store_id: STORE.0, ..StoreStats::default() });
        let answer = placement.store_heartbeat(StoreHeartbeatRequest { stats, ..Default::default() }).await.unwrap();
        let list = placement.get_all_stores(GetAllStoresRequest { header: None, exclude_tombstone_stores: true });
        assert_eq!(answer.nokv_stores_digest, stores_digest(&list.await.unwrap().stores));
        assert!(digests.insert(answer.nokv_stores_digest));
    }
    placement.raftstore().stop();
    running.join();
}

#[tokio::test]
async fn a_stray_replica_is_a_problem_only_while_all_keys_are_served() {
    let (placement, running) = leader(Arc::default()).await;
    let report = async |id: u64, start: &str, end: &str| {
        let peer = Peer { id: 100 + id, store_id: STORE.0, ..Peer::default() };
        let (start_key, end_key) = (start.as_bytes().to_vec().into(), end.as_bytes().to_vec().into());
        let region_epoch = Some(RegionEpoch { conf_ver: 9, version: 9 });
        let region = Region { id, start_key, end_key, region_epoch, peers: vec![peer], ..Region::default() };
        let report = Report { region: region.into(), leader: Some(peer), ..Report::default() };
        placement.decide(Command::Report(report.into())).await.unwrap();
    };
    let is_shown = async |nokv_stray_regions: Vec<u64>| {
        let stats = Some(StoreStats { store_id: STORE.0, nokv_stray_regions, ..StoreStats::default() });
        placement.store_heartbeat(StoreHeartbeatRequest { stats, ..Default::default() }).await.unwrap();
        placement.problems().await.unwrap().iter().any(|problem| problem.remedy.ends_with("replace store 1"))
    };
    report(100, "", "m").await;
    assert!(!is_shown(vec![50]).await, "it may be the last copy of the other keys");
    report(101, "m", "").await;
    assert!(is_shown(vec![50]).await);
    assert!(!is_shown(vec![101]).await, "that region exists");
    assert!(!is_shown(Vec::new()).await);
    placement.raftstore().stop();
    running.join();
}

#[tokio::test]
async fn a_new_leader_takes_the_age_of_the_safe_point_from_the_stores() {
    let elapsed_ms = Arc::new(AtomicU64::new(0));
    let (placement, running) = leader(elapsed_ms.clone()).await;
    let ago = |minutes: u64| Timestamp::compose(1_800_000_000_000 - minutes * 60_000, 0).0;
    let age_minutes = || placement.cluster_figures().unwrap().safe_point_age.map(|age| (age.as_secs() + 30) / 60);
    let beat = async |store_id: u64, minutes: u64| {
        let stats = Some(StoreStats { store_id, nokv_safe_point: ago(minutes), ..StoreStats::default() });
        placement.store_heartbeat(StoreHeartbeatRequest { stats, ..Default::default() }).await.unwrap();
    };
    let report = async |id: u64, start: &str, end: &str, led_by: u64| {
        let peer = |store_id: u64| Peer { id: 10 * id + store_id, store_id, ..Peer::default() };
        let (start_key, end_key) = (start.as_bytes().to_vec().into(), end.as_bytes().to_vec().into());
        let (region_epoch, peers) = (Some(RegionEpoch { conf_ver: 9, version: 9 }), vec![peer(5), peer(6), peer(7)]);
        let region = Region { id, start_key, end_key, region_epoch, peers, ..Region::default() };
        let report = Report { region: region.into(), leader: Some(peer(led_by)), term: led_by, ..Report::default() };
        placement.decide(Command::Report(report.into())).await.unwrap();
    };
    for (id, address) in [(5, "five:1"), (6, "six:1"), (7, "seven:1")] {
        placement.decide(Command::PutStore { store: store(id, address), directory: id }).await.unwrap();
    }
    report(100, "", "raw key: 1", 5).await;
    report(101, "raw key: 1", "raw key: 2", 6).await;
    report(102, "raw key: 2", "", 5).await;
    assert_eq!(placement.raise_safe_point(ago(10)).await.unwrap(), ago(10));
    placement.inner.health.lock().delivery.on_heartbeat(StoreId(5), ago(500));
    assert_eq!(age_minutes(), None, "neither the record counts, nor a heartbeat of an earlier term");
    beat(6, 180).await;
    assert_eq!(age_minutes(), None, "store 6 leads only raw keys, and the others may be ahead of it");
    beat(7, 60).await;
    elapsed_ms.fetch_add(4_000, Ordering::Relaxed);
    assert_eq!(age_minutes(), Some(60), "store 5 is down, and no store has a later safe point");
    beat(5, 70).await;
    assert_eq!(age_minutes(), Some(70));
    report(102, "raw key: 2", "", 6).await;
    assert_eq!(age_minutes(), Some(180));
    beat(5, 10).await;
    beat(6, 10).await;
    assert_eq!(age_minutes(), Some(10), "store 7 is behind, but leads nothing");
    placement.raftstore().stop();
    running.join();
}

#[tokio::test]
async fn the_key_map_reads_a_large_map_in_groups_and_not_in_each_step() {
    let (placement, running) = leader(Arc::default()).await;
    let report = async |at: u8, lookups| {
        let key = |at: u8| if at.is_multiple_of(10) { Vec::new() } else { vec![at] }.into();
        let peer = Peer { id: 200 + u64::from(at), store_id: STORE.0, ..Peer::default() };
        let (id, region_epoch) = (100 + u64::from(at), Some(RegionEpoch { conf_ver: 9, version: 9 }));
        let region = Region {
            id,
            start_key: key(at),
            end_key: key(at + 1),
            region_epoch,
            peers: vec![peer],
            ..Region::default()
        };
        let flow = Flow { lookups, ..Flow::default() };
        let report = Report { region: region.into(), leader: Some(peer), flow, ..Report::default() };
        placement.decide(Command::Report(report.into())).await.unwrap();
    };
    for at in 0..9 {
        report(at, 1).await;
    }
    let mut last = None;
    for expected in [&[3, 3, 3][..], &[3, 3, 3], &[3, 3, 3], &[3, 3, 3, 7]] {
        let loads = placement.key_map_loads(last).unwrap();
        assert_eq!(Vec::from_iter(loads.flows.iter().map(|flow| flow.lookups)), expected);
        last = Some(loads);
        report(9, 7).await;
    }
    placement.raftstore().stop();
    running.join();
}
