//! The journal against a model, and two clusters that replicate, switch over and rejoin.
//! After each step, a state is read from its records again.

use nokv_access::Caller;
use nokv_engine::{Engine as _, MemoryEngine, WriteBatch};
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{self, AccessChange, AccessTable, Grant, NewToken, Operation, User};
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::{ApplyMetadataRequest, ApplyMetadataResponse, ReplicationRecord};
use nokv_proto::version::Version;

use super::entries::describe;
use super::journal::KEPT_BYTES;
use crate::state::{Command, Refusal, State};

struct Cluster {
    state: State,
    engine: MemoryEngine,
    now: u64,
}

fn user(name: &str, role: &str) -> Change {
    Change::PutUser(User { name: name.into(), roles: vec![role.into()], limits: None })
}

fn role(name: &str, start: &[u8]) -> Change {
    let grant = Grant { operation: Operation::Read.into(), start: start.to_vec().into(), ..Grant::default() };
    Change::PutRole(accesspb::Role { name: name.into(), grants: vec![grant], ..Default::default() })
}

fn token(name: &str, user: &str, hash: u8) -> Change {
    Change::NewToken(NewToken { name: name.into(), user: user.into(), hash: vec![hash; 32].into(), ttl_ms: 0 })
}

impl Cluster {
    fn new(cluster_id: u64) -> Self {
        let mut cluster = Self { state: State::default(), engine: MemoryEngine::new(), now: 0 };
        cluster.decide(Command::Initialize { cluster_id }).unwrap();
        cluster.step(|state, batch| state.begin_at(Version::CURRENT, false, batch));
        cluster
    }

    fn step<R>(&mut self, step: impl FnOnce(&mut State, &mut WriteBatch) -> R) -> R {
        let mut batch = WriteBatch::new();
        self.now += 1;
        self.state.set_metadata_clock(self.now);
        let result = step(&mut self.state, &mut batch);
        self.engine.write(&batch, false).unwrap();
        let loaded = State::load(&self.engine.view()).unwrap();
        assert_eq!(loaded.metadata_at(u64::MAX), self.state.metadata_at(u64::MAX));
        self.state = loaded;
        result
    }

    fn decide(&mut self, command: Command) -> Result<(), Refusal> {
        self.step(|state, batch| state.decide(command, 0, batch)).map(drop)
    }

    fn try_change(&mut self, change: Change) -> Result<(), Refusal> {
        let change = AccessChange { revision: None, change: Some(change) };
        self.decide(Command::ChangeAccess { change, caller: Caller::Node })
    }

    fn change(&mut self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| self.try_change(change).unwrap());
    }

    fn keyspace(&mut self, name: &str) -> Result<(), Refusal> {
        self.decide(Command::CreateKeyspace { name: name.into(), config: Default::default() })
    }

    /// The clusters have the ids 1 and 2.
    fn enter(&mut self, role: Role, phase: Phase, switch_ts: u64) {
        self.now = self.now.max(switch_ts);
        let (id, now, old) = (self.state.cluster_id(), self.now, self.state.replication().clone());
        let (role, phase, epoch) = (role.into(), phase.into(), old.epoch + 1);
        let record = ReplicationRecord { role, phase, epoch, switch_ts, link_id: 9, peer_cluster_id: 3 - id, ..old };
        self.step(|state, batch| state.change_replication(id, record, (0, now), batch)).unwrap();
    }

    fn request(&self, primary: &Cluster) -> ApplyMetadataRequest {
        let metadata = Some(primary.state.read_metadata(primary.now, primary.now).unwrap());
        ApplyMetadataRequest { epoch: self.state.replication().epoch, metadata, ..Default::default() }
    }

    fn apply(&mut self, request: &ApplyMetadataRequest) -> Result<ApplyMetadataResponse, String> {
        self.step(|state, batch| state.apply_metadata(request, (&Caller::User("boss".into()), None), batch))
    }

    fn follow(&mut self, primary: &Cluster) -> ApplyMetadataResponse {
        self.apply(&self.request(primary)).unwrap()
    }

    /// All entries but the default keyspace.
    fn entries(&self) -> String {
        Vec::from_iter(self.state.metadata_at(u64::MAX).0.iter().skip(1).map(describe)).join(", ").replace('"', "")
    }
}

/// A primary and its standby. Each has the administrator `boss`, with a token of its own.
fn pair() -> [Cluster; 2] {
    [(1, "east", Role::Primary), (2, "west", Role::Standby)].map(|(id, name, role)| {
        let mut cluster = Cluster::new(id.into());
        cluster.change([user("boss", "root"), token(name, "boss", id)]);
        cluster.enter(role, Phase::Streaming, 0);
        cluster
    })
}

#[test]
fn every_earlier_state_is_read_and_is_reached_by_the_changes() {
    let (mut cluster, mut random, mut model) = (Cluster::new(1), fastrand::Rng::with_seed(1), Vec::new());
    for _ in 0..150 {
        let [name, other] = [(); 2].map(|()| random.u8(..3).to_string());
        let _ = match random.u8(..8) {
            0 => cluster.keyspace(&name),
            1 => cluster.try_change(role(&name, other.as_bytes())),
            2 => cluster.try_change(user(&name, &other)),
            3 => cluster.try_change(token(&name, &other, random.u8(..))),
            4 => cluster.try_change(Change::RevokeToken(name)),
            5 => cluster.try_change(Change::DropUser(name)),
            6 => cluster.try_change(Change::DropRole(name)),
            _ => cluster.try_change(Change::Enable(random.bool())),
        };
        model.push((cluster.now, cluster.state.metadata_at(u64::MAX)));
    }
    for (index, (timestamp, expected)) in model.iter().enumerate() {
        let (after_ts, mut replayed) = model[random.usize(..=index)].clone();
        let changes = cluster.state.read_metadata(after_ts, *timestamp).unwrap().changes;
        changes.iter().for_each(|change| drop(replayed.apply(change)));
        assert_eq!([&replayed, &cluster.state.metadata_at(*timestamp)], [expected; 2]);
        assert!(changes.iter().all(|change| change.timestamp <= cluster.state.metadata_changed_ts()));
    }
}

#[test]
fn the_journal_is_bounded_below_the_safe_point_only() {
    let mut cluster = Cluster::new(1);
    cluster.change((0..8).map(|byte| role("large", &vec![byte; KEPT_BYTES / 4])));
    assert!(cluster.state.read_metadata(0, 3).is_ok());
    let target = cluster.now;
    cluster.decide(Command::AdvanceSafePoint { target }).unwrap();
    cluster.change([Change::Enable(true)]);
    assert!(cluster.state.metadata.journal.bytes <= KEPT_BYTES && cluster.state.read_metadata(0, target).is_ok());
    assert!(matches!(cluster.state.read_metadata(0, 3), Err(Refusal::BelowSafePoint { .. })));
}

#[test]
fn a_standby_keeps_its_own_entries_and_no_revoked_token() {
    let [mut east, mut west] = pair();
    east.change([Change::Enable(true), user("ann", "root"), token("west", "ann", 3), token("t", "ann", 4)]);
    let early = west.request(&east);
    west.follow(&east);
    east.change([token("imported", "boss", 5)]);
    west.change([Change::PutAll(AccessTable::clone(east.state.access())), Change::RevokeToken("t".into())]);
    east.change([Change::RevokeToken("imported".into())]);
    assert_eq!(west.follow(&east).differences, ["token \"imported\"", "token \"t\""]);
    let tokens = "token east, token standby-0202020202020202";
    assert_eq!(west.entries(), format!("access control, user ann, user boss, {tokens}, token west"));
    assert!(
        west.try_change(Change::DropUser("ann".into())).is_err() && west.try_change(Change::Enable(false)).is_err()
    );
    west.change([token("own", "ann", 6)]);
    east.change([Change::DropUser("ann".into()), Change::Enable(false)]);
    west.follow(&east);
    assert_eq!(west.apply(&early).unwrap().later_ts, east.now);
    assert_eq!(west.entries(), format!("user boss, {tokens}"));
}

#[test]
fn a_refusal_or_a_dry_run_changes_nothing() {
    let [mut east, mut west] = pair();
    east.change([Change::Enable(true)]);
    let (before, request) = (west.entries(), west.request(&east));
    for asker in [(&Caller::Node, Some("no TLS")), (&Caller::Unknown, None)] {
        assert!(west.step(|state, batch| state.apply_metadata(&request, asker, batch)).is_err());
    }
    assert!(west.apply(&ApplyMetadataRequest { epoch: 0, ..request.clone() }).unwrap().stale);
    assert_eq!(west.apply(&ApplyMetadataRequest { dry_run: true, ..request.clone() }).unwrap().differences.len(), 2);
    let mut invalid = request;
    invalid.metadata.as_mut().unwrap().snapshot.as_mut().unwrap().entries[0].key = vec![0x0b, 0, 0, 0, 7].into();
    assert!(west.apply(&invalid).is_err());
    east.change([role("reader", b""), user("boss", "reader")]);
    assert!(west.apply(&west.request(&east)).unwrap_err().contains("lock user \"boss\" out"));
    assert_eq!(west.entries(), before);
}

#[test]
fn grants_on_ids_that_now_stand_for_other_data_are_dropped() {
    let [mut east, mut west] = pair();
    east.keyspace("payroll").unwrap();
    west.keyspace("sandbox").unwrap();
    west.change([role("sandbox", b"x\0\0\x01"), role("reports", b"orders/")]);
    west.change([role("shop", b"\xffNK\x05\0\0\0\x01"), user("shop", "shop"), token("shop", "shop", 3)]);
    west.follow(&east);
    west.keyspace("payroll").unwrap();
    assert_eq!(west.entries(), "keyspace payroll, role reports, user boss, token east, token west");
}

#[test]
fn after_a_switchover_the_new_primary_decides_on_all_entries() {
    let [mut east, mut west] = pair();
    east.enter(Role::Primary, Phase::Draining, 0);
    assert!(east.keyspace("late").is_err() && east.try_change(user("late", "root")).is_err());
    east.enter(Role::Primary, Phase::Opening, 0);
    east.change([user("ann", "root")]);
    west.follow(&east);
    east.enter(Role::Standby, Phase::Demoting, east.now);
    west.enter(Role::Primary, Phase::Opening, east.now);
    west.change([Change::DropUser("ann".into())]);
    east.follow(&west);
    assert_eq!(east.entries(), "user boss, token east, token west");
}

#[test]
fn a_rejoin_drops_the_lost_tail_except_the_replicators_credentials() {
    for (is_drill, has_followed) in [(false, true), (false, false), (true, true)] {
        let [mut east, mut west] = pair();
        if has_followed {
            west.follow(&east);
        }
        let shared = east.now;
        west.enter(Role::None, Phase::Opening, shared);
        let (old, new) = if is_drill { (&mut west, &east) } else { (&mut east, &west) };
        old.keyspace("lost").unwrap();
        old.change([user("tester", "root"), token("tester", "tester", 5)]);
        old.change([role("shop", b"s"), user("shop", "shop"), token("shop", "shop", 3), token("new", "boss", 4)]);
        old.enter(Role::Standby, Phase::Rejoining, if is_drill { old.state.replication().promoted_ts } else { shared });
        old.follow(new);
        assert_eq!(old.entries(), "user boss, token east, token west, token new", "{is_drill}, {has_followed}");
    }
}
