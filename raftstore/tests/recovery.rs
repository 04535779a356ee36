//! The steps of a recovery on store 1 of three, whose logs are written by hand and whose peers never answer.
//! It runs on real threads, with two raft loops and the log on a drive of its own.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use nokv_engine::{
    Cf, Engine as _, FaultPlan, KeyRange, LogBatch, LogEntry, LogOp, MemoryEngine, RaftLog, SeparateRaftLog, WriteBatch,
};
use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_proto::nokvpb::recovery_step::{Action, ApplyLog, Create, Discard, Release, Retire, Rewrite};
use nokv_proto::nokvpb::replica_report::State;
use nokv_proto::nokvpb::{RecoveryStep, ReplicaReport};
use nokv_proto::version::Version;
use nokv_raftstore::marks::{Instruction, RegionMarks, Step};
use nokv_raftstore::merge::Source;
use nokv_raftstore::records::encode_hard_state;
use nokv_raftstore::recovery::{LEAP, RecoveryError, recover_stopped, remove_stopped, report_stopped};
use nokv_raftstore::{
    Clock, Config, MonotonicTime, PeerId, Raftstore, RegionExt as _, RegionId, RunningStore, StoreError, StoreId,
    bootstrap, entry, open,
};
use nokv_transport::Network;
use nokv_transport::memory::MemoryNetwork;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, HardState};

#[derive(Debug)]
struct RealClock(Instant);

impl Clock for RealClock {
    fn now(&self) -> MonotonicTime {
        MonotonicTime(u64::try_from(self.0.elapsed().as_nanos()).unwrap())
    }
}

fn until<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(result) = poll() {
            return result;
        }
        assert!(began.elapsed() < Duration::from_secs(120), "it does not happen");
        std::thread::park_timeout(Duration::from_millis(1));
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    until(|| match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    })
}

fn epoch(version: u64, conf_ver: u64) -> RegionEpoch {
    RegionEpoch { version, conf_ver }
}

fn region(id: u64, (start, end): (&'static str, &'static str), version: u64) -> Region {
    let peers = (1..=3).map(|store_id| Peer { id: id * 10 + store_id, store_id, ..Peer::default() }).collect();
    let region_epoch = Some(epoch(version, 1));
    Region { id, start_key: start.into(), end_key: end.into(), region_epoch, peers, ..Region::default() }
}

fn alone(id: u64, range: (&'static str, &'static str)) -> Region {
    let peers = vec![Peer { id: 500 + id, store_id: 1, ..Peer::default() }];
    Region { peers, region_epoch: Some(epoch(LEAP, LEAP)), ..region(id, range, 0) }
}

fn data(data: Vec<u8>) -> Entry {
    Entry { data: data.into(), ..Entry::default() }
}

fn write(version: u64, batch: &WriteBatch) -> Entry {
    let mut bytes = Vec::new();
    entry::begin_write(&mut bytes, epoch(version, 1));
    data([&bytes, batch.as_slice()].concat())
}

fn put(version: u64, keys: &str) -> Entry {
    let mut batch = WriteBatch::new();
    keys.bytes().for_each(|key| batch.put(Cf::Raw, &[key], b"value"));
    write(version, &batch)
}

/// The entries from index 6 on, in term 6.
fn numbered(entries: Vec<Entry>) -> Vec<Entry> {
    (6..).zip(entries).map(|(index, entry)| Entry { index, term: 6, ..entry }).collect()
}

struct Disk {
    data: MemoryEngine,
    log: MemoryEngine,
}

struct Running(Raftstore<MemoryEngine>, Option<RunningStore>);

impl Disk {
    /// None of the entries is known to be committed.
    fn new(regions: Vec<(Region, Vec<Entry>)>) -> Self {
        let disk = Disk { data: MemoryEngine::new(), log: MemoryEngine::new() };
        let (regions, logs): (Vec<_>, Vec<_>) = regions.into_iter().unzip();
        bootstrap(&disk.data, disk.raft_log().as_ref(), StoreId(1), &regions).unwrap();
        regions.iter().zip(logs).for_each(|(region, entries)| disk.append(region.id, entries));
        disk
    }

    fn append(&self, group: u64, entries: Vec<Entry>) {
        let encode = |it: &Entry| LogEntry { index: it.index, encoded: it.write_to_bytes().unwrap().into() };
        let entries = numbered(entries).iter().map(encode).collect();
        let state = encode_hard_state(&HardState { term: 6, commit: 5, ..HardState::default() });
        let ops = vec![LogOp::Append { group, entries, stale_last: 0 }, LogOp::State { group, state }];
        self.raft_log().write(&LogBatch { ops, ..LogBatch::default() }, true).unwrap();
    }

    fn raft_log(&self) -> Arc<dyn RaftLog> {
        Arc::new(SeparateRaftLog::new(self.log.clone(), self.data.clone()))
    }

    fn start(&self) -> Running {
        let config =
            Config { raft_loops: 2, tick: Duration::from_millis(5), committed_bytes_max: 1_000, ..Config::default() };
        let (clock, logger) = (Arc::new(RealClock(Instant::now())), slog::Logger::root(slog::Discard, slog::o!()));
        let opened = open(self.data.clone(), self.raft_log(), StoreId(1), config, clock, &logger).unwrap();
        let handle = opened.handle.clone();
        handle.cluster_version().assume(Version::CURRENT);
        let network: Arc<dyn Network> = MemoryNetwork::instant().endpoint(StoreId(1));
        let on_failure: Arc<dyn Fn(StoreError) + Send + Sync> = Arc::new(drop);
        Running(handle, Some(opened.start(&network, &on_failure).unwrap()))
    }

    fn crash(&mut self) {
        (self.data, self.log) = (self.data.crash(0), self.log.crash(0));
        [&self.data, &self.log].iter().for_each(|drive| drive.set_faults(FaultPlan::default()));
    }

    fn keys(&self) -> String {
        ('a'..='z').filter(|key| self.data.get(Cf::Raw, key.to_string().as_bytes()).unwrap().is_some()).collect()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.stop();
        self.1.take().unwrap().join();
    }
}

impl Running {
    fn step(&self, region_id: u64, action: Action) -> Result<(), RecoveryError> {
        self.step_of(0, region_id, action)
    }

    fn step_of(&self, claim: u64, region_id: u64, action: Action) -> Result<(), RecoveryError> {
        block_on(self.0.execute_recovery_step(RecoveryStep { store_id: 1, region_id, action: Some(action), claim }))
    }

    fn retire(&self, id: u64) -> Result<(), RecoveryError> {
        self.step(id, Action::Retire(Retire { peer_floor: 100 }))
    }

    fn apply_log(&self, id: u64) -> Result<(), RecoveryError> {
        self.step(id, Action::ApplyLog(ApplyLog::default()))
    }

    fn rewrite(&self, id: u64, epoch: RegionEpoch, regions: &[Region]) -> Result<(), RecoveryError> {
        let (epoch, regions) = (Some(epoch), regions.into());
        self.step(id, Action::Rewrite(Rewrite { epoch, regions, term: LEAP, timestamp: 70, unfinished_restore: None }))
    }

    fn replica(&self, id: u64) -> ReplicaReport {
        let replicas = block_on(self.0.report_replicas()).unwrap().replicas;
        replicas.into_iter().find(|replica| replica.region.as_ref().unwrap().id == id).unwrap()
    }

    fn await_serving(&self, regions: &[Region]) {
        regions.iter().for_each(|region| until(|| self.replica(region.id).is_serving.then_some(())));
        let active: Vec<_> = self.0.regions().iter().map(|status| Region::clone(&status.state.region)).collect();
        assert_eq!(active, regions);
    }
}

fn is_refused(result: Result<(), RecoveryError>) -> bool {
    matches!(result, Err(RecoveryError::Refused { .. }))
}

#[test]
fn a_log_is_applied_through_its_own_removal_and_a_split() {
    let without_me = |mut region: Region| {
        region.peers.remove(0);
        Region { region_epoch: Some(epoch(region.epoch().version, 2)), ..region }
    };
    let mut removal = data(ConfChangeV2::default().write_to_bytes().unwrap());
    removal.set_entry_type(EntryType::EntryConfChangeV2);
    removal.context = entry::members_context(epoch(1, 1), &without_me(region(1, ("", ""), 1))).into();
    let restore = Instruction::of_range(Step::Begin, 7, 90, KeyRange::new(b"x", b""));
    let parts = [region(1, ("", "m"), 2), region(2, ("m", ""), 2)].map(without_me);
    let split = data(entry::split(epoch(1, 2), &parts));
    let log = vec![put(1, "an"), removal, write(1, &restore.batch()), put(1, "y"), split, put(1, "o"), put(2, "b")];
    let mut disk = Disk::new(vec![(region(1, ("", ""), 1), log)]);
    let recovered = [alone(1, ("", "m")), alone(2, ("m", ""))];
    let store = disk.start();
    assert!(is_refused(store.apply_log(1)), "it is not retired");
    store.retire(1).unwrap();
    assert!(is_refused(store.rewrite(1, epoch(1, 1), &recovered[..1])), "its log is not applied");
    assert!(is_refused(store.step(1, Action::Discard(Discard {}))), "it is not released");
    drop(store);
    disk.crash();
    let store = disk.start();
    let ReplicaReport { last_term, last_index, applied_index, .. } = store.replica(1);
    assert_eq!((store.replica(1).state(), last_term, last_index, applied_index), (State::Retired, 6, 12, 5));
    (0..2).for_each(|_| store.apply_log(1).unwrap());
    assert_eq!((disk.keys().as_str(), store.replica(2).state()), ("abn", State::Retired));
    assert!(store.0.regions().is_empty(), "a retired replica does not serve");
    assert!(is_refused(store.rewrite(1, epoch(1, 1), &recovered[..1])), "the epoch is outdated");
    assert!(is_refused(store.rewrite(1, epoch(2, 2), &[alone(1, ("", "n"))])), "the range is too wide");
    for region in recovered.iter().chain(&recovered) {
        store.rewrite(region.id, epoch(2, 2), std::slice::from_ref(region)).unwrap();
        store.retire(region.id).unwrap();
    }
    store.await_serving(&recovered);
    let marks = RegionMarks::load(&disk.data.view(), RegionId(2)).unwrap();
    assert_eq!((marks.history, marks.covers(7, restore.range)), (91, true));
    assert!(store.replica(1).term > LEAP && store.replica(1).is_recovered);
}

#[test]
fn only_the_marks_of_the_unfinished_restore_stay() {
    let (open, closed) = ((0, 7), (1, 0));
    for (id, expected) in [(0, open), (4, open), (5, closed), (7, closed), (8, open)] {
        let restore = Instruction::of_range(Step::Begin, 7, 90, KeyRange::new(b"x", b""));
        let disk = Disk::new(vec![(region(1, ("", ""), 1), vec![write(1, &restore.batch())])]);
        let store = disk.start();
        store.retire(1).unwrap();
        store.apply_log(1).unwrap();
        let (regions, unfinished_restore) = (vec![alone(1, ("", ""))], Some(id));
        let rewrite = Rewrite { epoch: Some(epoch(1, 1)), regions, term: LEAP, timestamp: 70, unfinished_restore };
        store.step(1, Action::Rewrite(rewrite)).unwrap();
        let marks = RegionMarks::load(&disk.data.view(), RegionId(1)).unwrap();
        assert_eq!((marks.restoring.len(), marks.finished), expected, "unfinished: {id}");
    }
}

/// Region 1 takes region 2 over, whose log on this store has an overruled entry in place of the last two.
fn merge() -> Disk {
    let (target, source) = (region(1, ("", "m"), 1), region(2, ("m", ""), 1));
    let log = numbered(vec![put(1, "n"), put(1, "o"), data(entry::prepare_merge(epoch(1, 1), 7, &target))]);
    let entries = log.into_iter().skip(1).map(|entry| Entry { term: 7, ..entry }).collect();
    let carried = Source { region: region(2, ("m", ""), 2), commit: 8, before_term: 6, entries };
    let takes = vec![put(1, "a"), data(entry::commit_merge(epoch(1, 1), &carried)), put(3, "p")];
    Disk::new(vec![(target, takes), (source, vec![put(1, "n"), put(1, "z")])])
}

#[test]
fn a_merge_takes_its_source_unless_it_was_rolled_back() {
    for (rolled_back_source_ids, keys, state) in [(vec![], "anop", State::Merged), (vec![2], "ano", State::Retired)] {
        let mut disk = merge();
        let store = disk.start();
        (1..=2).for_each(|id| store.retire(id).unwrap());
        assert_eq!(store.replica(1).pending_merges[0].source_id, 2);
        store.step(1, Action::ApplyLog(ApplyLog { rolled_back_source_ids })).unwrap();
        let applied = store.replica(1).region.unwrap();
        let recovered = [Region { end_key: applied.end_key.clone(), ..alone(1, ("", "")) }];
        store.rewrite(1, applied.epoch(), &recovered).unwrap();
        store.await_serving(&recovered);
        drop(store);
        disk.crash();
        let store = disk.start();
        store.await_serving(&recovered);
        assert_eq!((disk.keys().as_str(), store.replica(2).state()), (keys, state));
    }
}

fn split(conf_ver: u64) -> Entry {
    data(entry::split(epoch(1, conf_ver), &[region(1, ("", "g"), 2), region(3, ("g", "m"), 2)]))
}

#[test]
fn a_version_rises_only_if_a_later_entry_has_it() {
    let prepare = |start| data(entry::prepare_merge(epoch(1, 1), 6, &region(2, (start, ""), 1)));
    let cases = [
        (vec![split(1), put(1, "b")], 1, "a"),
        (vec![prepare("m"), put(1, "b")], 1, "a"),
        (vec![split(1), put(1, "b"), put(2, "c")], 2, "ac"),
        (vec![prepare("m"), put(1, "b"), data(entry::rollback_merge(7)), put(3, "c")], 3, "ac"),
        // These two are refused, so the writes behind them count.
        (vec![split(0), put(1, "b")], 1, "ab"),
        (vec![prepare("x"), put(1, "b")], 1, "ab"),
    ];
    for (case, (tail, version, keys)) in cases.into_iter().enumerate() {
        let mut disk = Disk::new(vec![(region(1, ("", "m"), 1), [vec![put(1, "a")], tail].concat())]);
        let store = disk.start();
        store.retire(1).and_then(|()| store.apply_log(1)).unwrap();
        let ReplicaReport { region, applied_index, last_index, .. } = store.replica(1);
        assert_eq!((region.unwrap().epoch().version, applied_index), (version, last_index), "case {case}");
        let recovered = [alone(1, ("", "g"))];
        store.rewrite(1, epoch(version, 1), &recovered).unwrap();
        drop(store);
        disk.crash();
        disk.start().await_serving(&recovered);
        assert_eq!(disk.keys(), keys, "case {case}");
    }
}

#[test]
fn a_split_is_applied_if_a_new_region_has_a_log() {
    let disk = Disk::new(vec![(region(1, ("", "m"), 1), vec![split(1)])]);
    disk.append(3, vec![put(2, "h")]);
    let store = disk.start();
    store.retire(1).unwrap();
    [1, 3].into_iter().try_for_each(|id| store.apply_log(id)).unwrap();
    assert_eq!(disk.keys(), "h");
}

#[test]
fn a_merge_that_is_in_doubt_or_refused_only_freezes_its_source() {
    let (target, source) = (region(1, ("", "m"), 1), region(2, ("m", ""), 1));
    let log = numbered(vec![put(1, "n"), put(1, "o"), data(entry::prepare_merge(epoch(1, 1), 7, &target))]);
    let entries = log.into_iter().skip(1).map(|entry| Entry { term: 7, ..entry }).collect();
    let carried = Source { region: region(2, ("m", ""), 2), commit: 8, before_term: 6, entries };
    let takes = |conf_ver| data(entry::commit_merge(epoch(1, conf_ver), &carried));
    for (overruled, takes) in [(0, vec![takes(1), put(1, "b")]), (1, vec![split(1), takes(1)]), (4, vec![takes(0)])] {
        let own = [vec![put(1, "n")], vec![put(1, "z"); overruled]].concat();
        let mut disk = Disk::new(vec![(target.clone(), takes), (source.clone(), own)]);
        let (store, recovered) = (disk.start(), [alone(1, ("", "m")), alone(2, ("m", ""))]);
        (1..=2).for_each(|id| store.retire(id).unwrap());
        assert_eq!(store.replica(1).applied_index, 5);
        assert!(is_refused(store.rewrite(1, epoch(1, 1), &recovered[..1])), "only its log has the source's entries");
        (0..2).for_each(|_| store.apply_log(1).unwrap());
        store.rewrite(1, epoch(1, 1), &recovered[..1]).unwrap();
        drop(store);
        disk.crash();
        let store = disk.start();
        assert_eq!((store.replica(2).last_term, store.replica(2).last_index), (7, 8));
        store.rewrite(2, epoch(2, 1), &recovered[1..]).unwrap();
        store.await_serving(&recovered);
        assert_eq!(disk.keys(), "no");
    }
}

#[test]
fn an_active_target_takes_a_retired_source() {
    let mut disk = merge();
    disk.start().retire(2).unwrap();
    disk.crash();
    // The target has learned that its log is committed, and the source has only its first entry.
    let state = encode_hard_state(&HardState { term: 6, commit: 8, ..HardState::default() });
    let cut = LogOp::Append { group: 2, entries: disk.raft_log().entries(2, 6, 7, u64::MAX).unwrap(), stale_last: 7 };
    let ops = vec![LogOp::State { group: 1, state }, cut];
    disk.raft_log().write(&LogBatch { ops, ..LogBatch::default() }, true).unwrap();
    let store = disk.start();
    until(|| (store.replica(1).applied_index == 8).then_some(()));
    assert_eq!((disk.keys().as_str(), store.replica(2).state()), ("anop", State::Merged));
}

#[test]
fn what_is_known_to_be_committed_is_applied_before_a_replica_retires() {
    let split = data(entry::split(epoch(1, 1), &[region(1, ("", "m"), 2), region(2, ("m", ""), 2)]));
    let log = (0..3_000).map(|_| put(1, "a")).chain([split]).collect();
    let disk = Disk::new(vec![(region(1, ("", ""), 1), log)]);
    let state = encode_hard_state(&HardState { term: 6, commit: 3_006, ..HardState::default() });
    disk.raft_log()
        .write(&LogBatch { ops: vec![LogOp::State { group: 1, state }], ..LogBatch::default() }, true)
        .unwrap();
    let store = disk.start();
    store.retire(1).unwrap();
    assert_eq!((store.replica(1).applied_index, store.replica(2).state()), (3_006, State::Active));
}

#[test]
fn a_range_is_trimmed_whichever_write_fails() {
    let mut failures = 0;
    for (first_id, on_log, write) in (0..20).map(|case| ([1, 7][case % 2], case / 2 % 2 == 1, case as u64 / 4 + 1)) {
        let mut disk = Disk::new(vec![(region(1, ("", ""), 1), vec![put(1, "acegiz"), split(1)])]);
        let recovered = [alone(first_id, ("b", "d")), alone(8, ("f", "h"))];
        let store = disk.start();
        store.retire(1).and_then(|()| store.apply_log(1)).unwrap();
        let drive = if on_log { &disk.log } else { &disk.data };
        drive.set_faults(FaultPlan { fail_write: Some(write), ..FaultPlan::default() });
        failures += u64::from(store.rewrite(1, epoch(1, 1), &recovered).is_err());
        drop(store);
        disk.crash();
        let store = disk.start();
        let is_done = !store.0.regions().is_empty();
        assert_eq!(disk.keys(), if is_done { "cg" } else { "acegiz" });
        assert!(is_done || store.replica(1).last_index == 7, "the split in doubt still counts for the best log");
        store.rewrite(1, epoch(1, 1), &recovered).unwrap();
        let create = |region| Action::Create(Create { region: Some(region), term: LEAP, timestamp: 70 });
        assert!(is_refused(store.step(9, create(alone(9, ("g", ""))))), "it overlaps region 8");
        (0..2).for_each(|_| store.step(9, create(alone(9, ("h", "")))).unwrap());
        store.await_serving(&[recovered[0].clone(), recovered[1].clone(), alone(9, ("h", ""))]);
        assert_eq!(disk.keys(), "cg");
    }
    assert!(failures >= 6, "only {failures} rewrites were interrupted");
}

#[test]
fn a_step_is_refused_after_another_claim_and_after_a_restart() {
    let mut disk = Disk::new(vec![(region(1, ("", "m"), 1), vec![put(1, "a")])]);
    let create = Action::Create(Create { region: Some(alone(9, ("m", ""))), term: LEAP, timestamp: 70 });
    let steps = [(1, Action::Retire(Retire { peer_floor: 100 })), (9, create)];
    let check = |store: &Running, claim, in_force| {
        assert_eq!(steps.clone().map(|(id, action)| is_refused(store.step_of(claim, id, action))), [true; 2]);
        let report = block_on(store.0.report_replicas()).unwrap();
        assert_eq!((report.claim, report.replicas.len(), report.retirements.len()), (in_force, 1, 0));
    };
    let store = disk.start();
    (7..=8).for_each(|claim| store.0.claim_for_recovery(claim));
    check(&store, 7, 8);
    drop(store);
    disk.crash();
    let store = disk.start();
    check(&store, 8, 0);
    store.0.claim_for_recovery(9);
    steps.into_iter().for_each(|(id, action)| store.step_of(9, id, action).unwrap());
    store.await_serving(&[alone(9, ("m", ""))]);
}

#[test]
fn a_released_replica_keeps_its_data_until_it_is_discarded() {
    let mut disk = Disk::new(vec![(region(1, ("", ""), 1), vec![put(1, "a")])]);
    let store = disk.start();
    store.retire(1).and_then(|()| store.apply_log(1)).unwrap();
    assert_eq!(store.0.released_replicas(), []);
    store.step(1, Action::Release(Release {})).unwrap();
    drop(store);
    disk.crash();
    let store = disk.start();
    assert_eq!((store.0.released_replicas(), disk.keys().as_str()), (vec![region(1, ("", ""), 1)], "a"));
    store.step(1, Action::Discard(Discard {})).unwrap();
    until(|| disk.keys().is_empty().then_some(()));
    assert_eq!((store.replica(1).state(), store.0.released_replicas()), (State::Removed, vec![]));
}

#[test]
fn a_stopped_store_is_rewritten_or_loses_its_replica() {
    let mut disk = Disk::new(vec![(region(1, ("", ""), 1), vec![put(1, "a"), put(1, "b")])]);
    let report = |disk: &Disk| report_stopped(&disk.data, disk.raft_log().as_ref()).unwrap().replicas.remove(0);
    assert_eq!((report(&disk).last_term, report(&disk).last_index, report(&disk).applied_index), (6, 7, 5));
    let recover = |disk: &Disk| recover_stopped(&disk.data, disk.raft_log().as_ref(), RegionId(1), PeerId(501), 40);
    let recovered = recover(&disk).unwrap();
    assert_eq!(recovered, Region { region_epoch: Some(epoch(LEAP + 1, LEAP + 1)), ..alone(1, ("", "")) });
    disk.crash();
    assert_eq!((disk.keys().as_str(), report(&disk).term, disk.raft_log().bounds(1).unwrap()), ("ab", LEAP + 40, None));
    disk.start().await_serving(&[recovered]);
    remove_stopped(&disk.data, disk.raft_log().as_ref(), RegionId(1)).unwrap();
    disk.crash();
    assert_eq!((disk.keys().as_str(), report(&disk).state()), ("", State::Removed));
    assert!(is_refused(recover(&disk).map(drop)));
}
