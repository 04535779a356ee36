//! A follower whose engine stalls keeps a bounded backlog over all its regions, and catches up afterwards. No raft loop
//! waits for its engine to compact the log.
//! Three stores with one raft loop each; the third never leads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use nokv_engine::{
    Cf, Engine, Importer, KeyRange, MemoryEngine, MemoryView, RaftLog as _, RangeEstimate, Result, SeparateRaftLog,
    SharedRaftLog, WriteBatch,
};
use nokv_raftstore::{Config, Proposal, Raftstore, RegionExt as _, RunningStore};
use nokv_transport::memory::MemoryNetwork;
use nokv_transport::{RegionId, StoreId};

use super::{RealClock, block_on, leader_of, start_on};

/// Of the values in region 1. Those in region 2 are small.
const VALUE_BYTES: usize = 64 << 10;

/// An engine whose writes wait while its flag is set. It lists the threads that have synced it, and its ingestions end
/// only when the key `z last` is written.
#[derive(Clone, Debug)]
struct Stalling(MemoryEngine, Arc<AtomicBool>, Arc<Mutex<Vec<String>>>);

impl Engine for Stalling {
    type View = MemoryView;

    fn write(&self, batch: &WriteBatch, sync: bool) -> Result<()> {
        wait_until("the end of the stall", || !self.1.load(Ordering::Relaxed));
        let thread = std::thread::current().name().map(str::to_owned);
        self.2.lock().expect("no test panics with the lock").extend(thread.filter(|_| sync));
        self.0.write(batch, sync)
    }
    fn try_write(&self, batch: &WriteBatch) -> Result<bool> {
        if self.1.load(Ordering::Relaxed) && !batch.is_empty() { Ok(false) } else { self.0.try_write(batch) }
    }
    fn view(&self) -> MemoryView {
        self.0.view()
    }
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(cf, key)
    }
    fn importer(&self, name: &str) -> Result<Box<dyn Importer>> {
        self.0.importer(name)
    }
    fn ingest(&self, name: &str, clear: &[KeyRange<'_>]) -> Result<()> {
        self.2.lock().expect("no test panics with the lock").push("ingesting".to_owned());
        wait_until("a write during the ingestion", || self.0.get(Cf::Raw, b"z last").is_ok_and(|it| it.is_some()));
        self.0.ingest(name, clear)
    }
    fn discard_import(&self, name: &str) -> Result<()> {
        self.0.discard_import(name)
    }
    fn imports(&self) -> Result<Vec<String>> {
        self.0.imports()
    }
    fn clear_range(&self, range: KeyRange<'_>) -> Result<()> {
        self.0.clear_range(range)
    }
    fn estimate(&self, range: KeyRange<'_>) -> Result<RangeEstimate> {
        self.0.estimate(range)
    }
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(120), "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Repeats the write if an election on a loaded machine fails it.
fn put_until_applied(stores: &[(Raftstore<Stalling>, RunningStore)], id: u64, key: &[u8], value_bytes: usize) {
    wait_until("a write", || {
        let (store, region, term) = leader_of(stores, id);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, key, &vec![7; value_bytes]);
        let proposal = Proposal { region_id: RegionId(id), term, epoch: region.epoch(), batch, held: Box::new(()) };
        block_on(store.propose(proposal)).is_ok()
    });
}

#[test]
fn the_backlog_of_one_region_makes_a_follower_drop_the_entries_of_another() {
    let (network, clock) = (MemoryNetwork::instant(), Arc::new(RealClock(Instant::now())));
    let stores = [1, 2, 3].map(|store| {
        let mut config = Config { seed: store, apply_backlog_bytes_max: 32 * VALUE_BYTES, ..Config::default() };
        if store == 3 {
            // It never campaigns.
            (config.election_ticks_min, config.election_ticks_max) = (100_000, 100_001);
        }
        let engine = MemoryEngine::new();
        let log = Arc::new(SharedRaftLog::new(engine.clone()));
        start_on((Stalling(engine, Arc::default(), Arc::default()), log), store, &network, &clock, config)
    });
    let put = |id, key: &[u8]| put_until_applied(&stores, id, key, if id == 1 { VALUE_BYTES } else { 10 });
    let [.., (slow, _)] = &stores;
    let status = |id| slow.region(RegionId(id)).expect("it stays");
    let has = |key: &[u8]| slow.engine().get(Cf::Raw, key).expect("a sound disk").is_some();
    put(2, b"n");
    wait_until("the first write", || has(b"n"));

    slow.engine().1.store(true, Ordering::Relaxed);
    let dropped = || slow.metrics().appends_dropped.get();
    for number in 0..=16 {
        put(1, &[b'a', number]);
        let committed = leader_of(&stores, 1).0.region(RegionId(1)).expect("it stays").committed_index;
        wait_until("the commit", || status(1).committed_index >= committed || dropped() > 0);
    }
    let before = status(2).last_index;
    (0..20).for_each(|number| put(2, &[b'z', number]));
    wait_until("dropped entries", || dropped() > 0 || status(2).last_index >= before + 20);
    assert!(status(2).last_index < before + 20, "the follower took all entries");

    slow.engine().1.store(false, Ordering::Relaxed);
    wait_until("the follower to catch up", || has(&[b'a', 16]) && (0..20).all(|number| has(&[b'z', number])));
    stores.iter().for_each(|(store, _)| store.stop());
    stores.into_iter().for_each(|(_, running)| running.join());
}

#[test]
fn the_apply_loop_syncs_the_data_before_the_log_is_compacted() {
    let (network, clock) = (MemoryNetwork::instant(), Arc::new(RealClock(Instant::now())));
    let engines = [(); 3].map(|()| Stalling(MemoryEngine::new(), Arc::default(), Arc::default()));
    let logs = engines.clone().map(|data| {
        Arc::new(SeparateRaftLog::new(Stalling(MemoryEngine::new(), Arc::default(), Arc::default()), data))
    });
    let start = |(store, (engine, log)): (u64, (&Stalling, &Arc<SeparateRaftLog<Stalling>>))| {
        let config = Config { seed: store, log_entries_slack: 4, ..Config::default() };
        start_on((engine.clone(), log.clone()), store, &network, &clock, config)
    };
    let stores: Vec<_> = (1..).zip(engines.iter().zip(&logs)).map(start).collect();
    let is_compacted =
        |log: &Arc<SeparateRaftLog<Stalling>>| log.bounds(1).expect("a sound disk").is_some_and(|(first, _)| first > 8);
    while !logs.iter().all(is_compacted) {
        let (store, region, term) = leader_of(&stores, 1);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, b"a", b"value");
        let proposal = Proposal { region_id: RegionId(1), term, epoch: region.epoch(), batch, held: Box::new(()) };
        // An election on a loaded machine may fail a write.
        let _ = block_on(store.propose(proposal));
        assert!(clock.0.elapsed() < Duration::from_secs(120), "the logs are not compacted");
    }
    stores.iter().for_each(|(store, _)| store.stop());
    stores.into_iter().for_each(|(_, running)| running.join());
    for engine in engines {
        let threads = engine.2.lock().expect("no test panics with the lock");
        let count = |prefix| threads.iter().filter(|name| name.starts_with(prefix)).count();
        assert!(count("apply-") > 0 && count("raft-") == 0, "synced by {threads:?}");
    }
}

#[test]
fn a_region_applies_writes_while_another_ingests_a_snapshot() {
    let (network, clock) = (MemoryNetwork::instant(), Arc::new(RealClock(Instant::now())));
    let stores = [1, 2, 3].map(|store| {
        let mut config = Config { seed: store, log_entries_slack: 2, log_entries_max: 50, ..Config::default() };
        if store == 3 {
            (config.election_ticks_min, config.election_ticks_max) = (100_000, 100_001);
        }
        let engine = MemoryEngine::new();
        let log = Arc::new(SharedRaftLog::new(engine.clone()));
        start_on((Stalling(engine, Arc::default(), Arc::default()), log), store, &network, &clock, config)
    });
    let put = |id, key: &[u8]| put_until_applied(&stores, id, key, 10);
    let [(first, _), (second, _), (slow, _)] = &stores;
    [1, 2].into_iter().for_each(|store| network.partition(StoreId(store), StoreId(3)));
    (0..60).for_each(|number| put(1, &[b'a', number]));
    let is_compacted = |store: &Raftstore<Stalling>| {
        let bounds = SharedRaftLog::new(store.engine().0.clone()).bounds(1).expect("a sound disk");
        bounds.is_none_or(|(first, _)| first > 30)
    };
    wait_until("the compaction", || is_compacted(first) && is_compacted(second));
    network.heal();
    let events = &slow.engine().2;
    wait_until("the ingestion", || events.lock().is_ok_and(|events| events.iter().any(|it| it == "ingesting")));
    put(2, b"z last");
    wait_until("the snapshot", || slow.engine().get(Cf::Raw, &[b'a', 59]).is_ok_and(|it| it.is_some()));
    stores.iter().for_each(|(store, _)| store.stop());
    stores.into_iter().for_each(|(_, running)| running.join());
}
