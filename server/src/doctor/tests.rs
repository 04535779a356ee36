//! The checks against a model: a healthy cluster gets a random set of faults, and exactly the checks of these faults
//! must object, each with its level and a remedy.

use std::collections::BTreeSet;
use std::time::Duration;

use nokv_percolator::Timestamp;
use nokv_proto::metapb::StoreLabel;
use nokv_proto::nokvpb::{
    BackupInfo, Holder, LogBackupResponse, LogBackupTask, MachineReport, MemoryReport, NodeReport, OldestLock,
    PeerProbe, PingResponse, Problem, ReplicaSet, Snapshot, SyncReport, ViewResponse,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tonic::Status;

use super::data_checks::AgeLimits;
use super::facts::{Facts, Node, Placement, PlacementFacts, Store};
use super::findings::Level::{self, Failure, Warning};
use super::judge;

const NOW_MS: u64 = 1_800_000_000_000;
const LIMITS: AgeLimits = AgeLimits {
    max_backup_age: None,
    max_gc_delay: Duration::from_secs(3_600),
    max_lock_age: Duration::from_secs(1_800),
};

fn minutes_ago(minutes: u64) -> u64 {
    Timestamp::compose(NOW_MS - minutes * 60_000, 0).0
}

fn zone(name: impl ToString) -> Vec<StoreLabel> {
    vec![StoreLabel { key: "zone".to_owned(), value: name.to_string() }]
}

/// Three stores in three zones, seen from a machine whose clock is `own_clock_ms` ahead.
fn healthy(own_clock_ms: i64) -> Facts {
    let store = |id: u64| {
        let machine = MachineReport {
            boot_id: format!("boot-{id}"),
            file_system: "ext4".to_owned(),
            disk_bytes: 100 << 30,
            free_bytes: 20 << 30,
            open_files_max: 8_192,
            huge_pages: "madvise".to_owned(),
            memory_bytes: 1 << 30,
            ..MachineReport::default()
        };
        let report = NodeReport {
            version: "0.3.0".to_owned(),
            labels: zone(id),
            machine: Some(machine),
            sync: Some(SyncReport { median_us: 19_999, error: String::new() }),
            memory: Some(MemoryReport { block_cache_bytes: 256 << 20, ..MemoryReport::default() }),
            certificate_expires: NOW_MS / 1_000 + 31 * 86_400,
            replica_sets: vec![ReplicaSet { store_ids: vec![1, 2, 3], regions: 2 }],
            oldest_lock: Some(OldestLock { start_ts: minutes_ago(29), region_id: 1 }),
            ..NodeReport::default()
        };
        let ping = PingResponse { store_id: id, ..PingResponse::default() };
        let node = Node { ping, clock_ahead_ms: -own_clock_ms, clock_error_ms: 5, report };
        Store { id: Some(id), address: format!("node-{id}:20160"), node: Ok(node) }
    };
    let view = ViewResponse {
        member_store_ids: vec![1, 2, 3],
        safe_point: minutes_ago(69),
        snapshots: vec![Snapshot { name: "recent".to_owned(), timestamp: minutes_ago(69), ended_by: None }],
        cluster_version: "0.3".to_owned(),
        ..ViewResponse::default()
    };
    let placement = PlacementFacts {
        view,
        settings: [].into(),
        gc_life: Some(Duration::from_secs(600)),
        schedule: Ok(Default::default()),
        backups: Ok(vec![BackupInfo { id: minutes_ago(23 * 60), ..BackupInfo::default() }]),
        log_backup: Ok(Default::default()),
    };
    let placement = Placement::Answered(Box::new(placement));
    Facts { now_ms: NOW_MS.cast_signed() + own_clock_ms, placement, stores: [1, 2, 3].map(store).into() }
}

fn node(facts: &mut Facts, at: usize) -> &mut Node {
    facts.stores[at].node.as_mut().unwrap()
}

fn machine(facts: &mut Facts, at: usize) -> &mut MachineReport {
    node(facts, at).report.machine.as_mut().unwrap()
}

fn placement(facts: &mut Facts) -> &mut PlacementFacts {
    let Placement::Answered(placement) = &mut facts.placement else { panic!("no placement") };
    placement
}

fn log(facts: &mut Facts, task: LogBackupTask) {
    placement(facts).log_backup = Ok(LogBackupResponse { task: Some(task), now: minutes_ago(0), ..Default::default() });
}

/// The check that must object, its level, and the fault on the store at an index.
type Fault = (&'static str, Level, fn(&mut Facts, usize));

const FAULTS: &[Fault] = &[
    ("disk-sync", Failure, |it, at| node(it, at).report.sync = None),
    ("disk-sync", Failure, |it, at| node(it, at).ping.stalled_ms = 2_000),
    ("disk-sync", Failure, |it, at| node(it, at).report.sync.as_mut().unwrap().error = "I/O error".to_owned()),
    ("disk-sync", Warning, |it, at| node(it, at).report.sync.as_mut().unwrap().median_us += 1),
    ("file-system", Warning, |it, at| machine(it, at).file_system = "nfs4".to_owned()),
    ("file-system", Warning, |it, at| machine(it, at).mount_options = "rw,nobarrier".to_owned()),
    ("disk-space", Warning, |it, at| machine(it, at).free_bytes -= 1),
    ("disk-space", Failure, |it, at| node(it, at).report.disk_low = true),
    ("open-files", Warning, |it, at| machine(it, at).open_files_max = 1_024),
    ("open-files", Warning, |it, at| machine(it, at).open_files = 8_000),
    ("memory", Warning, |it, at| machine(it, at).memory_bytes = 512 << 20),
    ("memory", Warning, |it, at| node(it, at).report.memory.as_mut().unwrap().limit_bytes = 2 << 30),
    ("memory", Failure, |it, at| node(it, at).report.memory.as_mut().unwrap().short = true),
    ("swap", Warning, |it, at| machine(it, at).swapped_bytes = 1),
    ("huge-pages", Warning, |it, at| machine(it, at).huge_pages = "always".to_owned()),
    ("placement", Warning, |it, _| placement(it).view.problems.push("a problem".to_owned())),
    ("stores", Failure, |it, _| {
        it.stores.push(Store { id: Some(4), address: "node-4:20160".to_owned(), node: Err(Status::unavailable("no")) });
    }),
    ("network", Failure, |it, at| {
        let store_id = (at as u64 + 1) % 3 + 1;
        node(it, at).report.peers.push(PeerProbe { store_id, error: "timed out".to_owned(), ..Default::default() });
    }),
    ("clock", Warning, |it, at| node(it, at).clock_ahead_ms += 511),
    ("clock", Warning, |it, at| node(it, at).clock_ahead_ms -= 400 * 86_400_000),
    ("certificates", Warning, |it, at| node(it, at).report.certificate_expires -= 2 * 86_400),
    ("certificates", Failure, |it, at| node(it, at).report.certificate_expires = 1),
    ("certificates", Failure, |it, at| node(it, at).report.certificate_error = "node.crt: no address".to_owned()),
    ("versions", Warning, |it, at| node(it, at).report.version = "0.3.1".to_owned()),
    ("versions", Warning, |it, _| placement(it).view.cluster_version = "0.2".to_owned()),
    ("failure-domains", Warning, |it, at| node(it, at).report.labels = zone((at + 1) % 3 + 1)),
    ("failure-domains", Warning, |it, at| machine(it, at).boot_id = format!("boot-{}", (at + 1) % 3 + 1)),
    ("failure-domains", Warning, |it, at| node(it, at).report.replica_sets[0].store_ids.truncate(2)),
    ("regions", Failure, |it, at| node(it, at).ping.regions_without_leader = 1),
    ("regions", Failure, |it, _| placement(it).view.regions_without_leader = 1),
    ("regions", Warning, |it, _| placement(it).view.regions_lacking_replicas = 1),
    ("locks", Warning, |it, at| node(it, at).report.oldest_lock.as_mut().unwrap().start_ts = minutes_ago(31)),
    ("safe-point", Warning, |it, _| placement(it).view.snapshots[0].timestamp = minutes_ago(71)),
    ("safe-point", Warning, |it, _| placement(it).view.safe_point = minutes_ago(71)),
    ("safe-point", Warning, |it, _| placement(it).view.reached_safe_point = minutes_ago(71)),
    ("safe-point", Warning, |it, _| {
        placement(it).view.holders.push(Holder { name: "feed/a".to_owned(), safe_point: minutes_ago(71), ttl_s: 5 });
    }),
    ("backups", Warning, |it, _| placement(it).backups.as_mut().unwrap()[0].id = minutes_ago(25 * 60)),
    ("backups", Warning, |it, _| placement(it).backups.as_mut().unwrap()[0].cluster_id = 9),
    ("backups", Warning, |it, _| placement(it).backups.as_mut().unwrap()[0].state = 1),
    ("backups", Failure, |it, _| placement(it).schedule.as_mut().unwrap().last_error = "full".to_owned()),
    ("log-backup", Warning, |it, _| log(it, LogBackupTask { checkpoint: minutes_ago(11), ..Default::default() })),
    ("log-backup", Failure, |it, _| {
        log(it, LogBackupTask { stopped: true, failure: "too far behind".to_owned(), ..Default::default() });
    }),
];

fn objections(facts: &Facts) -> BTreeSet<(String, Level)> {
    let findings = judge(facts, LIMITS).0.into_iter().filter(|found| found.verdict.level >= Warning);
    let findings = findings.inspect(|found| assert!(found.verdict.remedy.as_ref().is_some_and(|it| !it.is_empty())));
    findings.map(|found| (found.check, found.verdict.level)).collect()
}

#[test]
fn exactly_the_checks_of_the_faults_object() {
    for seed in 0..2_000 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut facts = healthy(random.random_range(-1_000_000_000..1_000_000_000));
        let (count, mut expected) = (random.random_range(0..6), BTreeSet::new());
        for (check, level, inflict) in FAULTS.sample(&mut random, count) {
            if expected.iter().all(|(other, _)| other != check) {
                inflict(&mut facts, random.random_range(0..3));
                expected.insert(((*check).to_owned(), *level));
            }
        }
        assert_eq!(objections(&facts), expected, "seed {seed}");
    }
}

#[test]
fn a_skewed_clock_is_blamed_on_its_store_and_a_slow_answer_is_no_skew() {
    let mut facts = healthy(0);
    facts.stores.pop();
    node(&mut facts, 0).clock_ahead_ms = -5_000;
    let found: Vec<_> = judge(&facts, LIMITS).0.into_iter().filter(|it| it.verdict.level >= Warning).collect();
    assert_eq!((found.len(), &found[0].store_ids[..]), (1, &[1][..]));
    assert!(found[0].verdict.message.starts_with("the clock is 5 s behind"), "{found:?}");
    node(&mut facts, 0).clock_error_ms = 4_600;
    assert_eq!(objections(&facts), [].into());
}

#[test]
fn timestamps_far_ahead_of_all_clocks_fail_the_check_of_clocks() {
    for (lead_ms, expected) in [(60_000, None), (8 * 3_600_000, Some(("clock".to_owned(), Warning)))] {
        let mut facts = healthy(0);
        placement(&mut facts).log_backup.as_mut().unwrap().now = Timestamp::compose(NOW_MS + lead_ms, 0).0;
        assert_eq!(objections(&facts), BTreeSet::from_iter(expected));
    }
}

#[test]
fn nothing_passes_that_could_not_be_checked() {
    let mut facts = Facts { placement: Placement::Unavailable("no leader".to_owned()), ..healthy(0) };
    facts.stores.iter_mut().for_each(|store| store.node = Err(Status::unavailable("refused")));
    assert!(judge(&facts, LIMITS).0.iter().all(|found| matches!(found.verdict.level, Level::Skipped | Failure)));
}

#[test]
fn a_check_with_a_listed_problem_does_not_pass() {
    let mut facts = healthy(0);
    log(&mut facts, LogBackupTask { checkpoint: minutes_ago(0), ..Default::default() });
    let view = &mut placement(&mut facts).view;
    view.problem_details = vec![Problem::failure("log-backup", "no files", "restore them")];
    view.has_problem_details = true;
    let found = judge(&facts, LIMITS).0.into_iter().filter(|found| found.check == "log-backup");
    assert_eq!(found.map(|found| found.verdict.level).collect::<Vec<_>>(), [Failure]);
}
