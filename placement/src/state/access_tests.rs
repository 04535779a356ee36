//! Changes of users, roles and tokens: what they come to, which are refused, and that a new leader finds all of it.
//! What a table allows is tested in `nokv-access`.

use nokv_access::{Action, KeySpace, ROOT};
use nokv_engine::{Engine as _, MemoryEngine};
use nokv_proto::accesspb::{Grant, Operation};
use nokv_proto::version::Version;

use super::*;
use crate::state::Command;

const NOW_MS: u64 = 1_000;

struct Cluster {
    engine: MemoryEngine,
    state: State,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self { engine: MemoryEngine::new(), state: State::default() };
        cluster.decide(Command::Initialize { cluster_id: 7 }).unwrap();
        cluster
    }

    /// Every decision is read again, as a new leader would.
    fn decide(&mut self, command: Command) -> Result<Reply, Refusal> {
        let mut batch = WriteBatch::new();
        let decided = self.state.decide(command, NOW_MS, &mut batch);
        assert!(decided.is_ok() || batch.is_empty(), "what is refused writes nothing");
        self.engine.write(&batch, false).unwrap();
        assert_eq!(State::load(&self.engine.view()).unwrap().access(), self.state.access());
        decided
    }

    fn change_as(&mut self, caller: Caller, change: Change) -> Result<Reply, Refusal> {
        let change = AccessChange { revision: None, change: Some(change) };
        self.decide(Command::ChangeAccess { change, caller })
    }

    fn change(&mut self, change: Change) -> Result<Reply, Refusal> {
        self.change_as(Caller::Unknown, change)
    }
}

fn user(name: &str, roles: &[&str]) -> Change {
    Change::PutUser(User { name: name.into(), roles: roles.iter().map(ToString::to_string).collect(), limits: None })
}

fn role(name: &str) -> Change {
    let grant = Grant { operation: Operation::Read.into(), ..Grant::default() };
    Change::PutRole(Role { name: name.into(), grants: vec![grant], ..Role::default() })
}

fn token(name: &str, user: &str, ttl_ms: u64) -> Change {
    let hash = nokv_access::hash_of(name).to_vec().into();
    Change::NewToken(NewToken { name: name.into(), user: user.into(), hash, ttl_ms })
}

#[test]
fn what_is_changed_is_there_for_the_next_leader() {
    let mut cluster = Cluster::new();
    for change in [role("reader"), user("bob", &["reader"]), user("alice", &[ROOT]), token("ci", "bob", 500)] {
        cluster.change(change).unwrap();
    }
    let table = cluster.state.access().clone();
    assert_eq!((table.revision, table.enabled), (4, false));
    let names: Vec<&str> = table.users.iter().map(|user| user.name.as_str()).collect();
    assert_eq!(names, ["alice", "bob"]);
    let rules = Rules::compile(&table).unwrap();
    assert!(rules.user("bob").unwrap().covers_all(Action::Read, KeySpace::Txn));
    assert!(rules.by_token("ci", NOW_MS + 499).is_some() && rules.by_token("ci", NOW_MS + 500).is_none());
    cluster.change(Change::RevokeToken("ci".into())).unwrap();
    assert!(cluster.state.access().tokens.is_empty());
}

#[test]
fn many_are_put_at_once_or_none_of_them() {
    let mut cluster = Cluster::new();
    cluster.change(user("eve", &[ROOT])).unwrap();
    let bob = |role: &str| User { name: "bob".into(), roles: vec![role.into()], limits: None };
    let reader = Role { name: "reader".into(), ..Role::default() };
    let ci = Token { name: "ci".into(), user: "bob".into(), hash: vec![7; 32].into(), ..Token::default() };
    let all = |user| AccessTable {
        roles: vec![reader.clone()],
        users: vec![user],
        tokens: vec![ci.clone()],
        ..AccessTable::default()
    };
    assert!(cluster.change(Change::PutAll(all(bob("writer")))).is_err());
    assert!(cluster.state.access().roles.is_empty());
    cluster.change(Change::PutAll(all(bob("reader")))).unwrap();
    let table = cluster.state.access();
    assert_eq!((table.roles.len(), table.users.len(), table.tokens.len(), table.revision), (1, 2, 1, 2));
}

#[test]
fn a_user_goes_with_all_tokens_and_a_role_only_without_users() {
    let mut cluster = Cluster::new();
    for change in
        [role("reader"), user("bob", &["reader"]), user("eve", &[]), token("1", "bob", 0), token("2", "eve", 0)]
    {
        cluster.change(change).unwrap();
    }
    let in_use = Refusal::RoleInUse { role: "reader".into(), user: "bob".into() };
    assert_eq!(cluster.change(Change::DropRole("reader".into())), Err(in_use));
    cluster.change(Change::DropUser("bob".into())).unwrap();
    cluster.change(Change::DropRole("reader".into())).unwrap();
    let left: Vec<_> = cluster.state.access().tokens.iter().map(|token| token.name.as_str()).collect();
    assert_eq!(left, ["2"]);
}

#[test]
fn only_who_stays_an_administrator_enables_permissions() {
    let mut cluster = Cluster::new();
    cluster.change(user("alice", &[ROOT])).unwrap();
    cluster.change(user("bob", &[])).unwrap();
    let as_user = |name: &str| Caller::User(name.into());
    let enable = || Change::Enable(true);
    assert_eq!(cluster.change(enable()), Err(Refusal::CallerUnknown));
    for name in ["bob", "nobody"] {
        assert_eq!(cluster.change_as(as_user(name), enable()), Err(Refusal::NoAdministrator(name.into())));
    }
    cluster.change_as(as_user("alice"), enable()).unwrap();
    assert!(cluster.state.access().enabled);
    // From now on nobody else changes anything, and she cannot lock herself out.
    assert_eq!(cluster.change_as(as_user("bob"), user("bob", &[ROOT])), Err(Refusal::NoAdministrator("bob".into())));
    assert_eq!(cluster.change_as(as_user("alice"), user("alice", &[])), Err(Refusal::NoAdministrator("alice".into())));
    cluster.change_as(Caller::Node, user("alice", &[])).unwrap();
    cluster.change_as(Caller::Node, Change::Enable(false)).unwrap();
    cluster.change(user("alice", &[ROOT])).unwrap();
}

#[test]
fn mistakes_change_nothing() {
    let mut cluster = Cluster::new();
    cluster.change(user("bob", &[])).unwrap();
    cluster.change(token("ci", "bob", 0)).unwrap();
    let before = cluster.state.access().clone();
    let not_found = |what, name: &str| Refusal::AccessNotFound { what, name: name.into() };
    for (change, refusal) in [
        (Change::DropRole("r".into()), not_found("role", "r")),
        (Change::DropUser("u".into()), not_found("user", "u")),
        (Change::RevokeToken("t".into()), not_found("token", "t")),
        (token("ci", "bob", 0), Refusal::TokenExists("ci".into())),
    ] {
        assert_eq!(cluster.change(change), Err(refusal));
    }
    for change in [user("u", &["missing"]), role(ROOT), role(""), token("t", "nobody", 0), token(" t", "bob", 0)] {
        assert!(matches!(cluster.change(change), Err(Refusal::Access(_))));
    }
    let long = "x".repeat(200);
    let roles = |count| Change::PutUser(User { name: long.clone(), roles: vec![long.clone(); count], limits: None });
    cluster.change(role(&long)).unwrap();
    assert_eq!(cluster.change(roles(20_000)), Err(Refusal::AccessFull));
    cluster.change(Change::DropRole(long.clone())).unwrap();
    assert_eq!(cluster.state.access().users, before.users);
}

#[test]
fn a_change_of_what_was_changed_meanwhile_is_refused() {
    let mut cluster = Cluster::new();
    cluster.change(role("a")).unwrap();
    let at = |revision, change| Command::ChangeAccess {
        change: AccessChange { revision: Some(revision), change: Some(change) },
        caller: Caller::Unknown,
    };
    cluster.decide(at(1, role("b"))).unwrap();
    assert_eq!(cluster.decide(at(1, role("c"))), Err(Refusal::AccessChanged));
    let unknown = Command::ChangeAccess { change: AccessChange::default(), caller: Caller::Node };
    assert!(matches!(cluster.decide(unknown), Err(Refusal::Wrong(_))));
}

impl Cluster {
    /// After the first `count` of five changes, with its clock at `bound_ms`.
    fn after(count: usize, bound_ms: u64) -> Self {
        let mut cluster = Self::new();
        cluster.write(|state, batch| state.begin_at(Version::CURRENT, false, batch));
        cluster.decide(Command::RaiseTimestampBound { bound_ms }).unwrap();
        let (enable, drop) = (Change::Enable(true), Change::DropUser("bob".into()));
        for change in [role("app"), user("bob", &["app"]), token("t", "bob", 0), enable, drop].into_iter().take(count) {
            cluster.change_as(Caller::Node, change).unwrap();
        }
        cluster
    }

    fn write<T>(&mut self, work: impl FnOnce(&mut State, &mut WriteBatch) -> T) -> T {
        let mut batch = WriteBatch::new();
        let outcome = work(&mut self.state, &mut batch);
        self.engine.write(&batch, false).unwrap();
        assert_eq!(State::load(&self.engine.view()).unwrap().access(), self.state.access());
        outcome
    }

    fn rewind(&mut self, absent: &[u64], kept: &AccessTable) -> Result<AccessTable, Refusal> {
        self.write(|state, batch| state.accept_old_disks(absent.to_vec(), Some(kept.clone()), batch))?;
        Ok(AccessTable::clone(self.state.access()))
    }
}

/// Placement goes back to each of its states, and so do the stores. An absent store has the last one.
#[test]
fn a_rewind_keeps_the_newest_table_and_passes_every_lost_revision() {
    let tables = Vec::from_iter((0..=5).map(|count| AccessTable::clone(Cluster::after(count, 1).state.access())));
    for (own, kept) in (0..36).map(|it| (it / 6, it % 6)) {
        let first = Cluster::after(own, 1_000).rewind(&[3], &tables[kept]).unwrap();
        assert_eq!(first, AccessTable { revision: first.revision, ..tables[own.max(kept)].clone() });
        assert!(first.revision > tables[5].revision);
        let from_the_same_disks = Cluster::after(own, 2_000).rewind(&[2], &tables[kept]).unwrap();
        assert!(from_the_same_disks.revision > first.revision + 5);
    }
    assert_eq!(Cluster::after(0, 1_000).rewind(&[], &tables[0]), Ok(AccessTable::default()));
}

#[test]
fn a_rewind_with_an_invalid_table_changes_nothing() {
    let mut cluster = Cluster::after(2, 1_000);
    let before = (AccessTable::clone(cluster.state.access()), cluster.state.lineage().clone());
    let newer = AccessTable { revision: 9, ..before.0.clone() };
    for table in [AccessTable { roles: Vec::new(), ..newer.clone() }, AccessTable { revision: u64::MAX, ..newer }] {
        assert!(cluster.rewind(&[], &table).is_err());
        assert_eq!((&**cluster.state.access(), cluster.state.lineage()), (&before.0, &before.1));
    }
}
