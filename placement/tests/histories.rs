//! Histories against a model: a position is accepted if, and only if, the cluster has all that its reader saw.
//! Every election loads the state from its records.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use nokv_engine::{Engine as _, MemoryEngine, WriteBatch};
use nokv_placement::clock::LOGICAL_BITS;
use nokv_placement::regions::Report;
use nokv_placement::state::{Command, RecoveryChange, Reply, RestoreChange, State};
use nokv_proto::history::{Cause, HISTORIES_MAX, Position};
use nokv_proto::metapb::{Peer, Region, RegionEpoch, Store};
use nokv_proto::nokvpb::replication_record::{self, Role};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::{Fence, FencedStore, ReplicationRecord, RestoreJob};
use nokv_proto::version::Version;
use nokv_raftstore::StoreId;

#[derive(Clone, Default)]
struct Cluster {
    state: State,
    disk: WriteBatch,
    next_ms: u64,
    /// A number for each commit that it has.
    commits: Vec<u64>,
}

impl Cluster {
    fn new(version: Version) -> Self {
        let mut cluster = Self { next_ms: 1, ..Self::default() };
        cluster.decide(Command::Initialize { cluster_id: 7 });
        cluster.state.begin_at(version, false, &mut cluster.disk);
        cluster.elect(u64::MAX);
        cluster
    }

    fn decide(&mut self, command: Command) {
        self.state.decide(command, 0, &mut self.disk).unwrap();
    }

    fn elect(&mut self, random: u64) {
        let engine = MemoryEngine::new();
        engine.write(&self.disk, false).unwrap();
        self.state = State::load(&engine.view()).unwrap();
        self.next_ms = self.next_ms.max(self.state.timestamp_bound_ms());
        self.state.begin_term(random, &mut self.disk);
        self.date();
    }

    fn date(&mut self) {
        self.state.date_histories(|| self.next_ms << LOGICAL_BITS, &mut self.disk);
    }

    /// Commits, and returns the position and the receipt of a reader.
    fn commit(&mut self, number: u64) -> (Position, u64) {
        self.next_ms += 1;
        self.decide(Command::RaiseTimestampBound { bound_ms: self.next_ms + 3 });
        self.commits.push(number);
        self.state.issue_receipt(&mut self.disk);
        (self.state.lineage().position((self.next_ms - 1) << LOGICAL_BITS), self.state.lineage().receipts)
    }

    fn recover(&mut self) {
        let (number, lost) =
            (self.state.recovery_number() + 1, vec![FencedStore { store_id: 2, ..Default::default() }]);
        let fence = Fence { cluster_id: 7, number, lost, surviving_store_ids: vec![1] };
        self.state.change_recovery(RecoveryChange::Begin(fence), &mut self.disk).unwrap();
        self.commits.clear();
        self.date();
    }

    fn restore(&mut self, id: u64) {
        for phase in [Phase::Writing, Phase::Opening, Phase::Done] {
            let job = RestoreJob { id, phase: phase.into(), source: Some(Default::default()), ..Default::default() };
            let change = RestoreChange::Job(Box::new([self.state.restore().clone(), job]));
            self.state.change_restore(change, &mut self.disk).unwrap();
        }
        self.commits.clear();
        self.date();
    }
}

#[test]
fn a_position_is_accepted_exactly_if_its_commits_are_there() {
    const STEPS: u32 = 5;
    for sequence in 0..6u64.pow(STEPS) {
        let (mut cluster, mut readers) = (Cluster::new(Version::CURRENT), Vec::new());
        let mut copy = cluster.clone();
        for step in 1..=STEPS {
            match sequence / 6u64.pow(step - 1) % 6 {
                0 => readers.push((cluster.commit(step.into()), cluster.commits.clone())),
                1 => cluster.elect(u64::from(step) << 32),
                2 => copy = cluster.clone(),
                3 => {
                    std::mem::swap(&mut cluster, &mut copy);
                    cluster.elect(u64::from(step) << 32);
                }
                4 => cluster.recover(),
                _ => cluster.restore(step.into()),
            }
        }
        for ((position, receipts), seen) in readers {
            let verdict = cluster.state.lineage().check_receipt(position, receipts);
            assert_eq!(verdict.is_ok(), cluster.commits.starts_with(&seen), "sequence {sequence}: {verdict:?}");
        }
    }
}

#[test]
fn a_recovery_and_old_disks_void_the_progress_of_a_restore() {
    let voided = [Phase::Writing, Phase::Opening, Phase::Removing, Phase::Releasing];
    for phase in voided.into_iter().chain([Phase::Checking, Phase::Done, Phase::Aborted]) {
        for is_rewound in [false, true] {
            let mut cluster = Cluster::new(Version::CURRENT);
            let job = RestoreJob { id: 5, phase: phase.into(), plan: 1, ..Default::default() };
            let change = RestoreChange::Job(Box::new([RestoreJob::default(), job]));
            cluster.state.change_restore(change, &mut cluster.disk).unwrap();
            if is_rewound {
                cluster.state.change_recovery(RecoveryChange::Rewound(Vec::new()), &mut cluster.disk).unwrap();
            } else {
                cluster.recover();
            }
            cluster.elect(9);
            let (job, expected) = (cluster.state.restore(), if voided.contains(&phase) { (1, 0) } else { (0, 1) });
            assert_eq!((job.recoveries, job.plan), expected, "{phase:?}, rewound: {is_rewound}");
        }
    }
}

#[test]
fn a_full_lineage_forgets_no_loss() {
    let mut cluster = Cluster::new(Version::CURRENT);
    let timestamp = cluster.commit(1).0.timestamp;
    cluster.decide(Command::CreateSnapshot { name: "s".to_owned(), timestamp });
    cluster.recover();
    let (generation, mut abandoned) = (cluster.state.lineage().generation(), cluster.clone());
    abandoned.next_ms += 10;
    let lost = abandoned.commit(2).0;
    for term in 1..HISTORIES_MAX as u64 + 20 {
        cluster.elect(term);
        cluster.commit(term);
        assert!(cluster.state.lineage().check(lost).is_err(), "term {term}");
    }
    let lineage = cluster.state.lineage();
    assert_eq!((lineage.histories.len(), lineage.generation()), (HISTORIES_MAX, generation));
    assert!(lineage.check(Position { history: 0, ..lost }).is_err());
    assert_eq!(cluster.state.snapshot_ended_by("s"), Some(Cause::Recovery));
    cluster.decide(Command::DropSnapshot { name: "s".to_owned() });
    assert_eq!(cluster.state.snapshot_ended_by("s"), None);
}

#[test]
fn a_standby_begins_a_history_when_it_shows_the_loss_of_its_primary() {
    let (mut primary, mut standby) = (Cluster::new(Version::CURRENT), Cluster::new(Version::CURRENT));
    let mut follow = |primary: &Cluster, resolved_ts| {
        let (source_histories, role) = (primary.state.lineage().histories.clone(), Role::Standby.into());
        let record =
            ReplicationRecord { role, epoch: 1, resolved_ts, source_histories, ..standby.state.replication().clone() };
        standby.state.change_replication(7, record, (1, 1), &mut standby.disk).unwrap();
        standby.state.lineage().generation()
    };
    let before = primary.commit(1).0.timestamp;
    let first = follow(&primary, before);
    follow(&primary, before);
    primary.elect(5);
    let before = primary.commit(2).0.timestamp;
    assert_eq!(follow(&primary, before), first);
    primary.recover();
    let after = primary.commit(3).0.timestamp;
    assert_eq!([before, after].map(|resolved_ts| follow(&primary, resolved_ts) == first), [true, false]);
}

#[test]
fn keyspace_ids_are_skipped_once_after_a_restart_or_a_loss() {
    let create = |cluster: &mut Cluster, name: &str| {
        let command = Command::CreateKeyspace { name: name.to_owned(), config: Default::default() };
        match cluster.state.decide(command, 0, &mut cluster.disk) {
            Ok(Reply::Keyspace(keyspace)) => keyspace.id(),
            other => unreachable!("{other:?}"),
        }
    };
    let mut cluster = Cluster::new(Version::CURRENT);
    assert_eq!(create(&mut cluster, "kept"), 1);
    let mut copy = cluster.clone();
    assert_eq!(create(&mut cluster, "lost"), 2);
    copy.elect(5);
    assert_eq!(["a", "b"].map(|name| create(&mut copy, name)), [263, 264]);
    copy.state.change_recovery(RecoveryChange::Rewound(Vec::new()), &mut copy.disk).unwrap();
    copy.elect(6);
    assert_eq!(["c", "d"].map(|name| create(&mut copy, name)), [1295, 1296]);
    copy.restore(1);
    let [first, second] = ["e", "f"].map(|name| create(&mut copy, name));
    assert!(first > 1296 + 1024 && second == first + 1, "{first}, {second}");
}

#[test]
fn nothing_is_stored_below_cluster_version_0_4() {
    let mut cluster = Cluster::new(Version::new(0, 3));
    let position = cluster.commit(1).0;
    assert!(cluster.state.change_recovery(RecoveryChange::Rewound(Vec::new()), &mut cluster.disk).is_err());
    cluster.state.show_receipt(StoreId(1), 5, &mut cluster.disk);
    cluster.state.date_receipts(9, &mut cluster.disk);
    cluster.recover();
    assert_eq!((cluster.state.check_records(&cluster.disk), cluster.state.lineage().check(position)), (Ok(()), Ok(())));
}

#[test]
fn a_client_that_does_not_know_the_fence_cannot_lift_it() {
    use replication_record::Phase::{Draining, Opening};
    let mut cluster = Cluster::new(Version::CURRENT);
    let mut enter = |role: Role, phase: replication_record::Phase, fenced| {
        let old = cluster.state.replication().clone();
        let record = ReplicationRecord { role: role.into(), phase: phase.into(), epoch: old.epoch + 1, fenced, ..old };
        let changed = cluster.state.change_replication(7, record, (1, 1), &mut cluster.disk);
        (changed.is_ok(), cluster.state.replication().fenced)
    };
    assert_eq!(enter(Role::Primary, Draining, true), (true, true));
    assert_eq!(enter(Role::Primary, Draining, false), (true, true), "a change of another field");
    assert_eq!(enter(Role::Primary, Opening, false), (false, true), "abort-switchover");
    assert_eq!(enter(Role::None, Opening, false), (true, false), "stop");
}

#[test]
fn old_disks_are_held_until_they_are_declared_and_a_majority_ends_the_history() {
    let report = |cluster: &mut Cluster, version| {
        let peers = (1..=3).map(|store_id| Peer { id: 10 + store_id, store_id, ..Default::default() }).collect();
        let region =
            Region { id: 9, peers, region_epoch: Some(RegionEpoch { conf_ver: 1, version }), ..Default::default() };
        let report = Report { region: region.into(), ..Report::default() };
        cluster.state.decide(Command::Report(Box::new(report)), 0, &mut cluster.disk).is_ok()
    };
    let renew = |cluster: &mut Cluster, disks: &mut [u64; 4]| {
        for (id, kept) in (1..).zip(disks) {
            *kept = cluster.state.show_receipt(StoreId(id), *kept, &mut cluster.disk).unwrap();
            cluster.state.show_receipt(StoreId(id), *kept, &mut cluster.disk).unwrap();
        }
    };
    let mut cluster = Cluster::new(Version::CURRENT);
    let store = Store { id: 1, address: "s1:1".to_owned(), ..Store::default() };
    cluster.decide(Command::Bootstrap { store, region: None });
    assert!(report(&mut cluster, 5));
    for id in 2..=4 {
        let store = Store { id, address: format!("s{id}:1"), ..Store::default() };
        cluster.decide(Command::PutStore { store, directory: 0 });
    }
    let mut disks = [0; 4];
    // Store 4 has no replica.
    for (rewound, ends) in [(&[1][..], false), (&[2, 4], false), (&[1, 2], true), (&[1, 2, 3, 4], true)] {
        let (generation, copies) = (cluster.state.lineage().generation(), disks);
        // The current disks are accepted again.
        renew(&mut cluster, &mut disks);
        for &id in rewound {
            cluster.state.note_old_disk(StoreId(id), copies[id as usize - 1], &mut cluster.disk);
            cluster.elect(disks[id as usize - 1]);
        }
        assert_eq!(cluster.state.lineage().generation() != generation, ends, "{rewound:?}");
        let first = rewound[0];
        let is_accepted =
            cluster.state.show_receipt(StoreId(first), copies[first as usize - 1], &mut cluster.disk).is_some();
        assert_eq!([is_accepted, report(&mut cluster, 4)], [false; 2], "{rewound:?}");
    }
    cluster.state.change_recovery(RecoveryChange::Rewound(Vec::new()), &mut cluster.disk).unwrap();
    assert!(report(&mut cluster, 4));
    cluster.elect(77);
    assert!(!report(&mut cluster, 3));

    cluster.state.note_old_disk(StoreId(1), 1, &mut cluster.disk);
    cluster.state.change_recovery(RecoveryChange::Rewound(Vec::new()), &mut cluster.disk).unwrap();
    assert!(cluster.state.show_receipt(StoreId(1), 1, &mut cluster.disk).is_some());

    // The only survivor of a recovery.
    cluster.state.note_old_disk(StoreId(1), 0, &mut cluster.disk);
    let lost = (2..=4).map(|store_id| FencedStore { store_id, ..Default::default() }).collect();
    let fence = Fence { cluster_id: 7, number: 1, lost, surviving_store_ids: vec![1] };
    cluster.state.change_recovery(RecoveryChange::Begin(fence), &mut cluster.disk).unwrap();
    cluster.state.note_old_disk(StoreId(1), 0, &mut cluster.disk);
    assert!(cluster.state.show_receipt(StoreId(1), 0, &mut cluster.disk).is_some());
}

/// Every sequence of five steps after placement's disk is copied.
#[test]
fn placement_is_known_to_be_old_exactly_if_a_store_has_taken_a_receipt_since_the_copy() {
    let show = |cluster: &mut Cluster, kept| cluster.state.show_receipt(StoreId(1), kept, &mut cluster.disk);
    for steps in 0..4_u64.pow(5) {
        let mut cluster = Cluster::new(Version::CURRENT);
        let (mut kept, mut renewals) = (0, 0);
        show(&mut cluster, kept);
        let mut copy = cluster.clone();
        for place in 0..5 {
            match (steps >> (2 * place)) & 3 {
                0 => (kept, renewals) = (show(&mut cluster, kept).unwrap(), renewals + 1),
                // The response is lost, or the request was delayed.
                1 => assert!(show(&mut cluster, kept) > Some(kept)),
                2 => assert!(show(&mut cluster, 0) <= show(&mut cluster, kept)),
                _ => cluster.elect(place + 1),
            }
            assert_eq!(cluster.state.newer_store(), None, "{steps}");
        }
        // The copy's counter overtakes the original's, as it does with time.
        for number in 0..20 {
            copy.commit(number);
        }
        show(&mut copy, kept);
        copy.elect(9);
        assert_eq!(copy.state.newer_store(), (renewals > 0).then_some(StoreId(1)), "{steps}");
        copy.state.change_recovery(RecoveryChange::Rewound(vec![1]), &mut copy.disk).unwrap();
        assert_eq!((show(&mut copy, kept).is_none(), copy.state.newer_store()), (renewals > 0, None), "{steps}");
        copy.state.change_recovery(RecoveryChange::Rewound(Vec::new()), &mut copy.disk).unwrap();
        assert!(show(&mut copy, kept) > Some(kept) && copy.state.newer_store().is_none(), "{steps}");
    }
}

#[test]
fn a_request_that_is_delayed_beyond_a_declared_loss_holds_no_store() {
    let show = |cluster: &mut Cluster, kept| cluster.state.show_receipt(StoreId(1), kept, &mut cluster.disk).unwrap();
    let mut cluster = Cluster::new(Version::CURRENT);
    // Placement has gone back, so its counter is far below the store's receipt.
    let kept = u64::MAX / 2;
    show(&mut cluster, kept);
    let taken = show(&mut cluster, kept);
    cluster.state.change_recovery(RecoveryChange::Rewound(Vec::new()), &mut cluster.disk).unwrap();
    cluster.elect(5);
    show(&mut cluster, kept);
    show(&mut cluster, taken);
    assert_eq!(cluster.state.newer_store(), None);
}
