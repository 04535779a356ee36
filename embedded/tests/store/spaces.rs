//! Spaces: keys of their own, entries that end, transactions over several of them, and what is left of dropped ones.
//! Times are short and real.

use std::time::{Duration, SystemTime};

use nokv_embedded::{
    Bytes, Db, Engine, Error, InvalidInput, InvalidTtl, Isolation, MemoryEngine, Result, RocksEngine, Space,
};

const SHORT: Duration = Duration::from_millis(500);
const LONG: Duration = Duration::from_secs(60);

fn shown(pairs: impl Iterator<Item = Result<(Bytes, Bytes)>>) -> Vec<String> {
    pairs
        .map(|pair| pair.map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii())).unwrap())
        .collect()
}

fn pass(time: Duration) {
    std::thread::sleep(time + Duration::from_millis(5));
}

#[test]
fn an_entry_is_there_until_its_time_is_over_and_one_snapshot_never_changes_its_mind() {
    let db = Db::in_memory().unwrap();
    let sessions = db.space("sessions").unwrap();
    sessions.put_with_ttl("alice", "1", SHORT).unwrap();
    sessions.put_with_ttl("bob", "2", LONG).unwrap();
    sessions.put("carol", "3").unwrap();
    let (snapshot, txn) = (sessions.snapshot(), db.begin());
    let all = ["alice=1", "bob=2", "carol=3"];
    assert_eq!(shown(sessions.iter()), all);
    let (value, left) = sessions.get_with_ttl("alice").unwrap().unwrap();
    assert!(value == "1" && left.is_some_and(|left| left <= SHORT && !left.is_zero()), "{left:?}");

    // Nobody commits meanwhile.
    pass(SHORT);
    assert_eq!((sessions.get("alice").unwrap(), sessions.get_with_ttl("alice").unwrap()), (None, None));
    assert_eq!(shown(sessions.iter()), all[1..]);
    assert_eq!(shown(sessions.iter().rev()), ["carol=3", "bob=2"]);
    assert_eq!(sessions.range("alice"..="bob").keys().map(Result::unwrap).collect::<Vec<_>>(), ["bob"]);
    assert_eq!(sessions.prefix("al").count(), 0);
    let left = sessions.get_with_ttl("bob").unwrap().unwrap().1.unwrap();
    assert!(left < LONG && left > LONG / 2, "{left:?}");
    assert_eq!(sessions.get_with_ttl("carol").unwrap(), Some(("3".into(), None)));

    assert_eq!(
        (snapshot.get("alice").unwrap().unwrap(), shown(snapshot.iter())),
        ("1".into(), all.map(Into::into).into())
    );
    let mut txn = txn;
    assert_eq!(txn.space(&sessions).get("alice").unwrap().unwrap(), "1", "it began before");
}

/// Whoever reads the past sees what was there, though it has expired since.
#[test]
fn an_entry_has_expired_as_of_the_moment_that_is_read() {
    let db = Db::builder("").history(LONG).over(MemoryEngine::new()).unwrap();
    let sessions = db.space("sessions").unwrap();
    sessions.put_with_ttl("alice", "1", SHORT).unwrap();
    // By the store's clock, which may be ahead of the system's.
    let then = SystemTime::UNIX_EPOCH + Duration::from_millis(db.timestamp().physical_ms());
    let ended = then + SHORT * 2;
    pass(SHORT * 3);
    db.put("plain", "later").unwrap();
    let at = |time| db.snapshot_at(time).unwrap().space(&sessions).get("alice").unwrap();
    assert_eq!((at(then).as_deref(), at(ended)), (Some(&b"1"[..]), None));
}

#[test]
fn a_new_value_has_its_own_time_to_live_or_none() {
    let db = Db::in_memory().unwrap();
    let sessions = db.space("sessions").unwrap();
    for name in ["kept", "prolonged", "deleted"] {
        sessions.put_with_ttl(name, "old", SHORT).unwrap();
    }
    sessions.put("kept", "new").unwrap();
    sessions.put_with_ttl("prolonged", "new", LONG).unwrap();
    sessions.delete("deleted").unwrap();
    assert_eq!(sessions.get("deleted").unwrap(), None);
    pass(SHORT);
    assert_eq!(shown(sessions.iter()), ["kept=new", "prolonged=new"]);
}

#[test]
fn spaces_and_plain_keys_do_not_see_each_other_and_change_together() {
    let db = Db::in_memory().unwrap();
    let (sessions, carts) = (db.space("sessions").unwrap(), db.space("carts").unwrap());
    db.put("key", "plain").unwrap();
    db.put(b"\xff\xff", "last").unwrap();
    let mut txn = db.begin();
    txn.put("key 2", "plain").unwrap();
    txn.space(&sessions).put_with_ttl("key", "session", LONG).unwrap();
    txn.space(&carts).put("key", "cart").unwrap();
    assert_eq!(shown(txn.iter()), ["key=plain", "key 2=plain", "\\xff\\xff=last"], "nor its own writes there");
    assert_eq!(shown(txn.space(&carts).iter()), ["key=cart"]);
    assert_eq!((sessions.get("key").unwrap(), carts.get("key").unwrap()), (None, None));
    txn.commit().unwrap();
    assert_eq!(
        (sessions.get("key").unwrap().unwrap(), carts.get("key").unwrap().unwrap()),
        ("session".into(), "cart".into())
    );

    let snapshot = db.snapshot();
    let plain = ["key=plain", "key 2=plain", "\\xff\\xff=last"];
    assert_eq!(shown(snapshot.iter()), plain);
    assert_eq!(shown(snapshot.iter().rev()), [plain[2], plain[1], plain[0]]);
    assert_eq!(shown(snapshot.prefix(b"\xff")), plain[2..]);
    assert_eq!(shown(snapshot.range(b"\xffNK".as_slice()..b"\xffNK\xff")), [""; 0]);
    assert_eq!(shown(snapshot.range(b"\xffNK\x01".as_slice()..)), plain[2..]);
    assert_eq!(snapshot.iter().export(Vec::new()).unwrap(), 3);
    assert_eq!(db.spaces().unwrap(), ["carts", "sessions"]);
    assert_eq!(shown(snapshot.space(&carts).iter()), ["key=cart"]);
}

#[test]
fn a_transaction_on_a_space_conflicts_as_any_other() {
    let db = Db::in_memory().unwrap();
    let locks = db.space("locks").unwrap();
    locks.put_with_ttl("door", "alice", SHORT).unwrap();
    let taken = db.update(|txn| txn.space(&locks).insert_with_ttl("door", "bob", LONG));
    assert_eq!(taken, Err(Error::AlreadyExists { key: "door".into() }));
    pass(SHORT);
    let (mut bob, mut carol) = (db.begin(), db.begin());
    bob.space(&locks).insert_with_ttl("door", "bob", LONG).unwrap();
    carol.space(&locks).insert("door", "carol").unwrap();
    bob.commit().unwrap();
    assert_eq!(carol.commit(), Err(Error::Conflict { key: "door".into() }));
    let (mut one, mut other) = (db.begin(), db.begin());
    assert_eq!(one.space(&locks).get_for_update("door").unwrap().unwrap(), "bob");
    other.space(&locks).delete("door").unwrap();
    other.commit().unwrap();
    one.put("decided", "bob has it").unwrap();
    assert!(matches!(one.commit(), Err(Error::Conflict { .. })));
}

#[test]
fn errors_and_figures_name_an_entry_by_its_key_in_the_space() {
    let builder = Db::builder("").isolation(Isolation::Serializable).key_writes_max(1_000);
    let db = builder.over(MemoryEngine::new()).unwrap();
    let locks = db.space("locks").unwrap();
    let mut reader = db.begin();
    reader.space(&locks).get("door").unwrap();
    reader.put("decided", "nobody has it").unwrap();
    (0..900).for_each(|_| _ = locks.put("door", "alice").unwrap());
    assert_eq!(reader.commit(), Err(Error::Conflict { key: "door".into() }));
    assert_eq!(db.stats().unwrap().most_written[0].0, "door");

    let db = Db::builder("").key_writes_max(1).over(MemoryEngine::new()).unwrap();
    let locks = db.space("locks").unwrap();
    let refused = (0..1_000).find_map(|_| locks.put("door", "alice").err());
    assert!(matches!(&refused, Some(Error::HotKey { key, .. }) if key == "door"), "{refused:?}");
}

#[test]
fn a_dropped_space_is_gone_for_everybody_and_its_name_begins_anew() {
    let db = Db::in_memory().unwrap();
    db.stop_background_work();
    let old = db.space("cache").unwrap();
    let other = db.space("other").unwrap();
    other.put("key", "stays").unwrap();
    for key in 0..1_500u32 {
        db.update(|txn| txn.space(&old).put(key.to_be_bytes(), "value")).unwrap();
    }
    let before = old.snapshot();
    assert_eq!((db.drop_space("cache"), db.drop_space("cache")), (Ok(true), Ok(false)));
    assert_eq!(db.spaces().unwrap(), ["other"]);
    let dropped = Error::SpaceDropped { name: "cache".to_owned() };
    assert_eq!(old.get("key"), Err(dropped.clone()));
    assert_eq!(old.put("key", "lost"), Err(dropped.clone()));
    assert_eq!(db.update(|txn| txn.space(&old).delete("key")), Err(dropped.clone()));
    assert_eq!(old.iter().collect::<Vec<_>>(), [Err(dropped)]);

    let new = db.space("cache").unwrap();
    new.put("key", "new").unwrap();
    assert_eq!(db.sweep_spaces().unwrap(), 1_500);
    assert_eq!(db.sweep_spaces().unwrap(), 0);
    assert_eq!((shown(new.iter()), shown(other.iter())), (vec!["key=new".to_owned()], vec!["key=stays".to_owned()]));
    assert_eq!(before.iter().count(), 1_500, "a snapshot from before has it all");
}

#[test]
fn a_transaction_that_meets_a_dropped_space_at_its_end_writes_nothing() {
    let db = Db::in_memory().unwrap();
    let carts = db.space("carts").unwrap();
    let mut txn = db.begin();
    txn.put("order", "see the cart").unwrap();
    txn.space(&carts).put("1", "two apples").unwrap();
    db.drop_space("carts").unwrap();
    assert_eq!(txn.commit(), Err(Error::SpaceDropped { name: "carts".to_owned() }));
    assert_eq!(db.get("order").unwrap(), None);
}

#[test]
fn what_has_expired_is_removed_in_the_background() {
    let folder = tempfile::tempdir().unwrap();
    let db = Db::builder(folder.path()).sweep_interval(Duration::from_millis(10)).open().unwrap();
    let sessions = db.space("sessions").unwrap();
    sessions.put("stays", "1").unwrap();
    for number in 0..600u32 {
        db.update(|txn| txn.space(&sessions).put_with_ttl(number.to_be_bytes(), "1", SHORT)).unwrap();
    }
    let last = db.timestamp();
    pass(SHORT);
    // Who commits now is the sweeper.
    let swept = (0..6_000).any(|_| {
        std::thread::sleep(Duration::from_millis(10));
        db.timestamp() > last && db.sweep_spaces().unwrap() == 0
    });
    assert!(swept, "nothing happens by itself");
    assert_eq!(shown(sessions.iter()), ["stays=1"]);
    assert_eq!(db.stats().unwrap().failure, None);
}

#[test]
fn spaces_are_there_after_opening_again_and_can_be_read_without_writing() {
    let folder = tempfile::tempdir().unwrap();
    let db = Db::open(folder.path()).unwrap();
    let sessions = db.space("sessions").unwrap();
    sessions.put_with_ttl("alice", "1", SHORT).unwrap();
    sessions.put_with_ttl("bob", "2", LONG).unwrap();
    drop((db, sessions));
    pass(SHORT);
    let db = Db::open_read_only(folder.path()).unwrap();
    assert_eq!(shown(db.space("sessions").unwrap().iter()), ["bob=2"]);
    assert_eq!(db.space("new").map(drop), Err(Error::ReadOnly));
    drop(db);
    let db = Db::open(folder.path()).unwrap();
    assert_eq!(shown(db.space("sessions").unwrap().iter()), ["bob=2"]);
    let other = db.space("other").unwrap();
    assert_eq!(other.iter().count(), 0);
}

#[test]
fn what_cannot_be_meant_is_refused_with_what_is_left() {
    let db = Db::in_memory().unwrap();
    let space = db.space("space").unwrap();
    let refused = |result: Result<()>| match result {
        Err(Error::InvalidInput(input)) => input,
        other => panic!("{other:?}"),
    };
    let with_ttl = |ttl| refused(space.put_with_ttl("key", "1", ttl).map(drop));
    assert_eq!(with_ttl(Duration::ZERO), InvalidInput::Ttl(InvalidTtl::Zero));
    assert_eq!(with_ttl(Duration::MAX), InvalidInput::Ttl(InvalidTtl::TooLong { ttl: Duration::MAX }));
    assert_eq!(refused(space.put("", "1").map(drop)), InvalidInput::EmptyKey);
    let (keys_max, values_max) = (Space::<RocksEngine>::KEY_BYTES_MAX, Space::<RocksEngine>::VALUE_BYTES_MAX);
    let (key, value) = (vec![7; keys_max], vec![7; values_max]);
    space.put_with_ttl(&key, value.clone(), LONG).unwrap();
    assert_eq!(space.get(&key).unwrap().unwrap(), value);
    let longer = [&key[..], b"7"].concat();
    assert_eq!(refused(space.delete(&longer).map(drop)), InvalidInput::KeyTooLong { bytes: 65_529, bytes_max: 65_528 });
    let too_large = refused(space.put("key", [&value[..], b"7"].concat()).map(drop));
    assert!(matches!(too_large, InvalidInput::ValueTooLarge { bytes_max, .. } if bytes_max == values_max));
    assert!(matches!(refused(db.space("").map(drop)), InvalidInput::SpaceName { bytes: 0, .. }));
    assert!(matches!(refused(db.space("x".repeat(65_536)).map(drop)), InvalidInput::SpaceName { .. }));
    let longest = "x".repeat(65_526);
    assert_eq!(db.space(&longest).unwrap().name(), longest);

    let stranger = Db::in_memory().unwrap();
    assert_eq!(refused(stranger.snapshot().space(&space).get("key").map(drop)), InvalidInput::OtherStore);
    assert_eq!(refused(stranger.begin().space(&space).put("key", "1")), InvalidInput::OtherStore);
}

/// Threads that open the same names get the same spaces, and no two names one.
#[test]
fn spaces_that_many_open_at_once_are_made_once() {
    let db = Db::in_memory().unwrap();
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let db = &db;
            scope.spawn(move || {
                for number in 0..20 {
                    let space = db.space(format!("space {number}")).unwrap();
                    space.put(format!("by {thread}"), number.to_string()).unwrap();
                }
            });
        }
    });
    assert_eq!(db.spaces().unwrap().len(), 20);
    for number in 0..20 {
        let space = db.space(format!("space {number}")).unwrap();
        let expected: Vec<String> = (0..4).map(|thread| format!("by {thread}={number}")).collect();
        assert_eq!(shown(space.iter()), expected);
    }
}

#[test]
fn handles_on_spaces_can_be_sent_to_other_threads() {
    fn check<T: Send + Sync + 'static>() {}
    fn on<E: Engine>() {
        check::<Space<E>>();
        check::<nokv_embedded::SpaceSnapshot<E>>();
        check::<nokv_embedded::SpaceRange<E>>();
    }
    on::<RocksEngine>();
}
