//! Settings by name and the event log: examples, and both against models while the state is reloaded from its records.
//! The scheduler is driven here too, to show that a change applies from its next turn.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use std::collections::BTreeMap;

use nokv_engine::{Engine as _, MemoryEngine, WriteBatch, WriteOp};
use nokv_placement::changes::Changes;
use nokv_placement::regions::Report;
use nokv_placement::schedule::{Scheduler, StoreReport};
use nokv_placement::state::{Command, EVENTS_MAX, EventKind, RecoveryChange, Settings, State};
use nokv_proto::metapb::{Peer, Region, RegionEpoch, Store};
use nokv_proto::nokvpb::{Event, Fence, FencedStore, ListEventsRequest, SetSettingResponse};
use nokv_proto::version::Version;
use nokv_raftstore::{PeerId, RegionId, StoreId};
use prost::Message as _;

/// A leader's state, and the engine that its batches go to.
struct Leader {
    state: State,
    engine: MemoryEngine,
    scheduler: Scheduler,
    changes: Changes,
    now_ms: u64,
}

fn store(id: u64) -> Store {
    Store { id, address: format!("s{id}:1"), version: "0.5.0".to_owned(), ..Store::default() }
}

/// Region `id` of twelve, with voters on these stores.
fn region(id: u64, stores: &[u64]) -> Region {
    let bound = |number: u64| if number.is_multiple_of(12) { Vec::new() } else { vec![number as u8] };
    let peers = stores.iter().map(|store| Peer { id: id * 10 + store, store_id: *store, ..Peer::default() });
    let region_epoch = Some(RegionEpoch { conf_ver: stores.len() as u64, version: 2 });
    let (start_key, end_key) = (bound(id - 1).into(), bound(id).into());
    Region { id, start_key, end_key, region_epoch, peers: peers.collect(), ..Region::default() }
}

impl Leader {
    /// A new cluster of four stores.
    fn new(version: Version) -> Self {
        let (state, scheduler) = (State::default(), Scheduler::new(0, 1));
        let changes = Changes::since(&state, StoreId(1), 6);
        let mut leader = Self { state, engine: MemoryEngine::new(), scheduler, changes, now_ms: 1_000 };
        leader.batch(|state, batch| {
            let region_epoch = Some(RegionEpoch { conf_ver: 1, version: 1 });
            let first = Region { region_epoch, end_key: Default::default(), ..region(1, &[1]) };
            let bootstrap = Command::Bootstrap { store: store(1), region: Some(first) };
            let stores = (2..=4).map(|id| Command::PutStore { store: store(id), directory: 0 });
            for command in [Command::Initialize { cluster_id: 7 }, bootstrap].into_iter().chain(stores) {
                state.decide(command, 0, batch).unwrap();
            }
            state.begin_at(version, false, batch);
        });
        leader
    }

    /// One turn of the leader's loop.
    fn batch<R>(&mut self, work: impl FnOnce(&mut State, &mut WriteBatch) -> R) -> R {
        let mut batch = WriteBatch::new();
        let result = work(&mut self.state, &mut batch);
        self.changes.record(&mut self.state, &self.scheduler, self.now_ms, &mut batch);
        self.state.check_records(&batch).unwrap();
        self.engine.write(&batch, false).unwrap();
        result
    }

    fn decide(&mut self, command: Command) {
        let now_ms = self.now_ms;
        self.batch(|state, batch| state.decide(command, now_ms, batch)).unwrap();
    }

    fn set(&mut self, name: &str, value: &str) -> Result<SetSettingResponse, String> {
        let now_ms = self.now_ms;
        self.batch(|state, batch| state.change_setting((name, value), "ann", now_ms, batch))
            .map_err(|it| it.to_string())
    }

    fn fail_over(&mut self) {
        self.state = State::load(&self.engine.view()).unwrap();
        (self.scheduler, self.changes) = (Scheduler::new(self.now_ms, 1), Changes::since(&self.state, StoreId(2), 7));
    }

    fn report(&mut self, region: Region) {
        let (id, leader) = (RegionId(region.id), region.peers.first().copied());
        self.decide(Command::Report(Box::new(Report { region: region.into(), leader, ..Report::default() })));
        self.scheduler.on_region(&self.state, id, self.now_ms, &mut || None);
        self.batch(|_, _| ());
    }

    /// Returns the number of operators after a turn of the scheduler.
    fn tick(&mut self) -> usize {
        (1..=4).for_each(|id| self.scheduler.on_store(StoreId(id), StoreReport::default(), self.now_ms));
        self.scheduler.tick(&self.state, self.now_ms, &mut || Some(PeerId(14)));
        self.scheduler.operators().count()
    }

    /// The messages of the events after the first `skipped`.
    fn messages(&self, skipped: usize) -> Vec<&str> {
        self.state.events().skip(skipped).map(|event| event.message.as_str()).collect()
    }
}

/// A value of each setting other than its default, in its normal form.
const CHANGED: [(&str, &str); 17] = [
    ("replicas", "5"),
    ("location-labels", "zone,host"),
    ("gc-life", "36h"),
    ("store-disconnected-after", "90s"),
    ("store-down-after", "2d"),
    ("min-free-percent", "2.5"),
    ("enough-free-mib", "100"),
    ("moves-per-store", "1"),
    ("transfers-per-store", "2"),
    ("balance-paused", "true"),
    ("balance-tolerance-percent", "50"),
    ("move-pause", "0"),
    ("hot-flow-kib", "3"),
    ("region-min-mib", "4"),
    ("merged-region-max-mib", "96"),
    ("merge-after-split", "1500ms"),
    ("concurrent-merges", "6"),
];

#[test]
fn every_field_has_a_name_and_returns_to_its_default() {
    let mut leader = Leader::new(Version::CURRENT);
    for (name, value) in CHANGED {
        assert_eq!(leader.set(name, value).unwrap().setting.unwrap().value, value);
    }
    leader.fail_over();
    let expected = Settings {
        replicas: 5,
        location_labels: vec!["zone".to_owned(), "host".to_owned()],
        store_down_ms: 172_800_000,
        store_disconnected_ms: 90_000,
        moves_per_store: 1,
        transfers_per_store: 2,
        merges: 6,
        cooldown_ms: 0,
        merge_bytes_max: 4 << 20,
        merged_bytes_max: 96 << 20,
        merge_after_split_ms: 1_500,
        hot_bytes_min: 3 << 10,
        tolerance_permille: 500,
        free_permille_min: 25,
        balance_paused: true,
        free_bytes_enough: 100 << 20,
        gc_life_ms: 129_600_000,
    };
    assert_eq!(leader.state.settings(), &expected);
    for (name, _) in CHANGED {
        leader.set(name, "default").unwrap();
    }
    assert_eq!(leader.state.settings(), &Settings::initial());
}

#[test]
fn the_manual_lists_every_setting_with_its_default() {
    let manual = include_str!("../../docs/configuration.md");
    for it in Leader::new(Version::CURRENT).state.described_settings() {
        assert!(manual.contains(&format!("\n| `{}` | `{}` |", it.name, it.default_value)), "{}", it.name);
    }
}

#[test]
fn an_invalid_value_is_explained_and_writes_nothing() {
    let mut state = Leader::new(Version::CURRENT).state;
    let long = "x".repeat(1 << 20);
    for (name, values, said) in [
        ("replica", &["3"][..], "unknown setting \"replica\"; the settings are replicas, location-labels, gc-life"),
        (&long, &["3"], "unknown setting"),
        ("replicas", &["0", "16", "-1", "+3", "", "3.0", "٣", "4294967299", &long], "a whole number from 1 to 15"),
        ("gc-life", &["1,5h", "h", "0.5ms", "1w", "366d", "10µ", "18446744073709551615d"], "a duration from 0 to 365d"),
        ("gc-life", &["24", "24 ", "10ms", "500ms"], "expected a duration with the unit s, m, h or d"),
        ("store-disconnected-after", &["0", "4s"], "a duration from 5s"),
        (
            "store-down-after",
            &["10s"],
            "store-disconnected-after (20s) must not be greater than store-down-after (10s)",
        ),
        ("region-min-mib", &["65"], "change merged-region-max-mib first"),
        ("min-free-percent", &["90.1", "1.25", ".5", "5."], "a percentage from 0 to 90"),
        ("balance-paused", &["2", "maybe"], "true or false"),
        ("location-labels", &["zone,", "zone=a", "a,a", "a,b,c,d,e,f,g,h,i", "a\nb", "a,none"], "such as zone,host"),
    ] {
        for value in values {
            let mut batch = WriteBatch::new();
            let refused = state.change_setting((name, value), "ann", 0, &mut batch).unwrap_err().to_string();
            assert!(refused.contains(said) && refused.len() < 500, "{refused}");
            assert!(batch.is_empty() && *state.settings() == Settings::initial());
        }
    }
}

#[test]
fn risky_values_are_accepted_with_a_warning() {
    let mut leader = Leader::new(Version::CURRENT);
    for (name, value, expected) in [
        ("replicas", "5", "5 replicas need 5 stores, and the cluster has 4"),
        ("replicas", "4", "4 replicas tolerate no more failures than 3"),
        ("replicas", "1", "with one replica, the loss of any store loses data"),
        ("replicas", "3", ""),
        ("location-labels", "zone", "the label zone is missing on 4 of 4 stores"),
        ("gc-life", "3600", ""),
        ("gc-life", "1m", "older versions will be deleted permanently"),
        ("gc-life", "0", "old versions now accumulate"),
    ] {
        let warnings = leader.set(name, value).unwrap().warnings.join("; ");
        assert!(warnings.starts_with(expected) && warnings.is_empty() == expected.is_empty(), "{value}: {warnings}");
    }
}

#[test]
fn before_the_upgrade_only_the_settings_record_is_written() {
    let mut leader = Leader::new(Version::BASE);
    let response = leader.set("balance-paused", "on").unwrap();
    assert!(response.warnings[0].contains("until the upgrade is finished"));
    leader.decide(Command::RemoveStore(StoreId(4)));
    leader.fail_over();
    assert!(leader.state.settings().balance_paused && leader.messages(0).is_empty());
    leader.batch(|_, _| ());
    let fenced: BTreeMap<_, _> = (1..=4).map(|id| (StoreId(id), Version::CURRENT)).collect();
    leader.batch(|state, batch| state.finish_upgrade(&[], &fenced, batch)).unwrap();
    assert_eq!(leader.messages(0), ["cluster version raised from 0.2 to 0.5"]);
}

#[test]
fn the_records_of_a_change_keep_their_bytes() {
    let (mut state, mut batch) = (Leader::new(Version::CURRENT).state, WriteBatch::new());
    state.change_setting(("replicas", "5"), "ann", 2, &mut batch).unwrap();
    let put = |op| if let Ok(WriteOp::Put { key, value, .. }) = op { (key, value) } else { panic!("not a put") };
    let puts: Vec<(&[u8], &[u8])> = batch.ops().map(put).skip(1).collect();
    let event = &b"\x08\x07\x10\x02\x1a\x07setting\x22\x1creplicas changed from 3 to 5\x42\x03ann"[..];
    assert_eq!(puts, [(&b"\x13\0\0\0\0\0\0\0\x07"[..], event), (&b"\x14replicas"[..], event)]);
}

#[test]
fn settings_and_their_history_follow_a_model() {
    for seed in 0..20 {
        let (mut random, mut leader) = (fastrand::Rng::with_seed(seed), Leader::new(Version::CURRENT));
        let shown = |state: &State| -> BTreeMap<String, (String, u64)> {
            state.described_settings().into_iter().map(|it| (it.name, (it.value, it.changed_ms))).collect()
        };
        let (defaults, mut history) = (shown(&leader.state), Vec::new());
        let mut model = defaults.clone();
        for _ in 0..100 {
            leader.now_ms += 1;
            let (name, other) = CHANGED[random.usize(..CHANGED.len())];
            let value = [other, &defaults[name].0, "?"][random.usize(..3)];
            assert_eq!(leader.set(name, value).is_ok(), value != "?" || name == "location-labels");
            if model[name].0 != value && (value != "?" || name == "location-labels") {
                history.push(format!("{name} changed from {} to {value}", model[name].0));
                model.insert(name.to_owned(), (value.to_owned(), leader.now_ms));
            }
            if random.usize(..5) == 0 {
                leader.fail_over();
            }
            assert_eq!(shown(&leader.state), model, "seed {seed}");
        }
        let recorded = leader.state.events().filter(|event| event.user == "ann").map(|event| &event.message);
        assert!(recorded.eq(&history), "seed {seed}");
    }
}

#[test]
fn the_log_is_bounded_and_the_most_frequent_kind_makes_room() {
    let (mut random, mut leader) = (fastrand::Rng::with_seed(1), Leader::new(Version::CURRENT));
    leader.set("replicas", "5").unwrap();
    let mut written: Vec<Event> = leader.state.events().cloned().collect();
    for round in 0..3 {
        leader.batch(|state, batch| {
            for _ in 0..5_000 {
                let kind = if random.usize(..10) == 0 { EventKind::Store } else { EventKind::Operator };
                let event =
                    Event { store_id: random.u64(..4), region_id: random.u64(..4), ..kind.event(String::new()) };
                let time_ms = random.u64(..100);
                written.push(Event { sequence: written.len() as u64 + 1, time_ms, ..event.clone() });
                state.record_event(event, time_ms, batch);
            }
        });
        leader.state = State::load(&leader.engine.view()).unwrap();
        assert_eq!(leader.state.events().count(), EVENTS_MAX.min(written.len()), "round {round}");
    }
    let mut surplus = written.len() - EVENTS_MAX;
    written.retain(|event| event.kind != "operator" || surplus.checked_sub(1).map(|left| surplus = left).is_none());
    assert!(leader.state.events().eq(&written));
    for _ in 0..50 {
        let [after_sequence, before_sequence] = [(); 2].map(|()| random.u64(..2) * random.u64(..16_000));
        let (since_ms, store_id, region_id) = (random.u64(..100), random.u64(..4), random.u64(..4));
        let kinds = ["store", "operator"].into_iter().filter(|_| random.bool()).map(str::to_owned).collect();
        let limit = [0, 1, 50, 5_000][random.usize(..4)];
        let filter = ListEventsRequest {
            cluster_id: 0,
            since_ms,
            after_sequence,
            before_sequence,
            kinds,
            store_id,
            region_id,
            limit,
        };
        let mut expected = Vec::from_iter(&written);
        expected.retain(|it| it.sequence > after_sequence && (before_sequence == 0 || it.sequence < before_sequence));
        expected.retain(|it| it.time_ms >= since_ms && (filter.kinds.is_empty() || filter.kinds.contains(&it.kind)));
        expected.retain(|it| [0, it.store_id].contains(&store_id) && [0, it.region_id].contains(&region_id));
        let skipped = expected.len().saturating_sub(if limit == 0 { 1_000 } else { limit.min(1_000) as usize });
        let found = leader.state.find_events(&filter);
        assert!(found.events.iter().eq(expected.into_iter().skip(skipped)), "{filter:?}");
        assert_eq!(found.has_more, skipped > 0, "{filter:?}");
    }
}

#[test]
fn an_event_is_one_short_line() {
    let mut state = Leader::new(Version::CURRENT).state;
    let text = format!("a\n\u{1b}[2J{}", "ö".repeat(10_000));
    let event = Event { user: text.clone(), ..EventKind::Store.event(text) };
    let event = state.record_event(event, 0, &mut WriteBatch::new()).unwrap();
    assert!(event.message.starts_with("a  [2Jö") && event.user.ends_with("ö…") && event.encoded_len() < 700);
}

#[test]
fn changes_of_the_state_become_events_once() {
    let mut leader = Leader::new(Version::CURRENT);
    let first = ["the cluster was created with version 0.5", "store 1 became the placement leader in term 6"];
    assert_eq!(leader.messages(0)[..3], [first[0], first[1], "store 1 joined at s1:1"]);
    let moved = Store { address: "t:2".to_owned(), version: "0.5.1".to_owned(), ..store(2) };
    for store in [moved.clone(), moved] {
        leader.decide(Command::PutStore { store, directory: 0 });
    }
    for change in [Command::RemoveStore, Command::KeepStore, Command::RemoveStore, Command::SetTombstone] {
        leader.decide(change(StoreId(4)));
    }
    for health in ["up", "disconnected", "disconnected"] {
        leader.changes.note_health(StoreId(3), health);
        leader.batch(|_, _| ());
    }
    leader.fail_over();
    leader.changes.note_reported_health(StoreId(3), "unreachable", 0);
    leader.changes.note_health(StoreId(3), "up");
    for (health, now_ms) in [("unreachable", 5_000), ("lagging", 8_000)] {
        leader.changes.note_reported_health(StoreId(3), health, now_ms);
    }
    let lost = vec![FencedStore { store_id: 3, ..FencedStore::default() }];
    let fence = Fence { cluster_id: 7, number: 1, lost, surviving_store_ids: vec![1, 2] };
    for change in [RecoveryChange::Begin(fence), RecoveryChange::Finish(1), RecoveryChange::Finish(1)] {
        leader.batch(|state, batch| state.change_recovery(change, batch)).unwrap();
    }
    let expected = [
        "store 2 moved from s2:1 to t:2",
        "store 2 changed from release 0.5.0 to 0.5.1",
        "store 4 is being removed",
        "store 4 is no longer being removed",
        "store 4 is being removed",
        "store 4 was removed",
        "store 3 is disconnected",
        "store 2 became the placement leader in term 7",
        "store 3 is up",
        "store 3 is lagging",
        "recovery 1 started; lost stores: 3",
        "store 3 was removed",
        "recovery 1 finished; lost stores: 3",
    ];
    assert_eq!(leader.messages(6), expected);
}

#[test]
fn more_replicas_are_added_from_the_next_turn_and_the_operator_is_an_event() {
    let mut leader = Leader::new(Version::CURRENT);
    leader.set("balance-paused", "true").unwrap();
    leader.report(region(1, &[1, 2, 3]));
    assert_eq!(leader.tick(), 0);
    leader.set("replicas", "4").unwrap();
    assert_eq!(leader.tick(), 1);
    let mut grown = region(1, &[1, 2, 3, 4]);
    grown.region_epoch = Some(RegionEpoch { conf_ver: 5, version: 2 });
    leader.report(grown);
    let last = leader.state.events().next_back().unwrap();
    let steps = "add a learner on store 4, promote the peer on store 4 to voter";
    assert_eq!(last.message, format!("region 1: repair operator done: {steps}; reason: it has 3 of 4 replicas"));
    assert_eq!((last.region_id, last.store_id), (1, 4));
}

#[test]
fn a_shorter_move_pause_also_ends_the_pauses_that_have_begun() {
    let mut leader = Leader::new(Version::CURRENT);
    let report_all = |leader: &mut Leader| (1..=12).for_each(|id| leader.report(region(id, &[1, 2, 3])));
    leader.set("move-pause", "1d").unwrap();
    // Store 1 leads all regions and never hands one over, so each in turn begins its pause.
    for _ in 0..12 {
        report_all(&mut leader);
        leader.tick();
        leader.now_ms += 3_600_000;
    }
    report_all(&mut leader);
    assert_eq!(leader.tick(), 0);
    leader.set("move-pause", "0").unwrap();
    assert_ne!(leader.tick(), 0);
}
