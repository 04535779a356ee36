//! Serializable transactions: what one has read, another must not have committed. Write skew and phantoms, one by one;
//! threads are in `histories.rs`.

use std::ops::Bound;

use nokv_embedded::{Db, Error, Isolation, MemoryEngine, Transaction};

type Read = fn(&Transaction<MemoryEngine>) -> usize;

fn open() -> Db<MemoryEngine> {
    Db::builder("").isolation(Isolation::Serializable).over(MemoryEngine::new()).unwrap()
}

fn conflict(key: &'static str) -> Result<(), Error> {
    Err(Error::Conflict { key: key.into() })
}

#[test]
fn a_key_or_range_that_was_read_must_not_have_changed() {
    // What is read, by a transaction that writes another key; and what others commit meanwhile.
    let cases: [(Read, &str, bool); 10] = [
        (|txn| txn.get("b").unwrap().iter().count(), "b", true),
        (|txn| txn.get("absent").unwrap().iter().count(), "absent", true),
        (|txn| txn.get("b").unwrap().iter().count(), "c", false),
        (|txn| txn.range("a".."c").count(), "a2", true),
        (|txn| txn.range("a".."c").count(), "c", false),
        (|txn| txn.range("a"..="c").count(), "c", true),
        (|txn| txn.range::<&str>((Bound::Excluded("b"), Bound::Unbounded)).rev().count(), "zz", true),
        (|txn| txn.prefix("b").keys().count(), "bb", true),
        (|txn| txn.iter().size_hint().0, "b", false),
        // Nobody has looked behind the first page.
        (|txn| txn.range("x"..).next().iter().count(), "x999", false),
    ];
    for (number, (read, changed, is_conflict)) in cases.into_iter().enumerate() {
        let db = open();
        for key in ["a", "b", "c"].map(str::to_owned).into_iter().chain((100..200).map(|number| format!("x{number}"))) {
            db.put(key, "").unwrap();
        }
        let mut txn = db.begin();
        read(&txn);
        txn.put("own", "").unwrap();
        db.put(changed, "new").unwrap();
        assert_eq!(txn.commit().map(drop), if is_conflict { conflict(changed) } else { Ok(()) }, "case {number}");
        // Whoever only reads has seen one moment.
        let txn = db.begin();
        read(&txn);
        db.delete(changed).unwrap();
        txn.commit().unwrap();
    }
}

#[test]
fn a_space_that_was_read_is_checked_too() {
    let db = open();
    let space = db.space("space").unwrap();
    let mut txn = db.begin();
    assert_eq!(txn.space(&space).iter().count(), 0);
    txn.put("own", "").unwrap();
    space.put("new", "").unwrap();
    assert!(matches!(txn.commit(), Err(Error::Conflict { .. })));
}

#[test]
fn who_began_before_what_is_remembered_has_to_begin_again() {
    let db = Db::builder("").isolation(Isolation::Serializable).recent_commits_bytes(10_000);
    let db = db.over(MemoryEngine::new()).unwrap();
    let (mut reader, mut writer) = (db.begin(), db.begin());
    assert_eq!(reader.get("key").unwrap(), None);
    reader.put("one", "").unwrap();
    writer.put("other", "").unwrap();
    for number in 0..1_000 {
        db.put(format!("{number}"), "").unwrap();
    }
    writer.commit().expect("it has read nothing");
    let refused = reader.commit().unwrap_err();
    assert!(matches!(refused, Error::TransactionTooOld { .. }) && refused.is_retryable(), "{refused}");
    db.update(|txn| txn.get("key").and_then(|_| txn.put("one", ""))).unwrap();
}

#[test]
fn a_space_that_was_read_must_not_have_been_dropped() {
    for (scans, dropped) in [(false, "read"), (true, "read"), (false, "other")] {
        let db = open();
        let [space, _other] = ["read", "other"].map(|name| db.space(name).unwrap());
        space.put("key", "value").unwrap();
        let mut txn = db.begin();
        let within = txn.space(&space);
        let value = if scans { within.iter().next().unwrap().unwrap().1 } else { within.get("key").unwrap().unwrap() };
        assert!(db.drop_space(dropped).unwrap());
        txn.put("copy", value).unwrap();
        match txn.commit() {
            Ok(_) => assert_eq!(dropped, "other"),
            Err(Error::SpaceDropped { name }) => assert_eq!((name.as_str(), dropped), ("read", "read")),
            // The background sweep has already deleted the entry.
            Err(error) => assert_eq!((Err(error), dropped), (conflict("key"), "read")),
        }
    }
}
