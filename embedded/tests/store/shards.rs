//! Sharded spaces: random operations against a sorted map, read from both ends by turns; conflicts, and who may open a
//! space.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, RangeBounds as _};
use std::time::Duration;

use nokv_embedded::{Bytes, Db, Error, InvalidInput, Isolation, MemoryEngine, Sharding, ShardingError, SpaceRange};

type Model = BTreeMap<Bytes, Bytes>;
type Bounds = (Bound<Bytes>, Bound<Bytes>);

fn last_byte(key: &[u8]) -> u64 {
    key.last().copied().unwrap_or_default().into()
}

fn key(random: &mut fastrand::Rng) -> Bytes {
    (0..random.usize(1..5)).map(|_| b"\0a/{}\xff"[random.usize(..6)]).collect()
}

fn bounds(random: &mut fastrand::Rng) -> Bounds {
    let (start, end) = (key(random), key(random));
    match random.u8(..5) {
        0 => (Bound::Unbounded, Bound::Unbounded),
        1 => (Bound::Excluded(start), Bound::Unbounded),
        2 => (Bound::Unbounded, Bound::Included(end)),
        3 => (Bound::Included(start.clone()), Bound::Included([&start[..], b"\xff"].concat().into())),
        _ => (Bound::Included(start), Bound::Excluded(end)),
    }
}

/// Takes pairs from either end until there are none.
fn compare(random: &mut fastrand::Rng, mut range: SpaceRange<MemoryEngine>, model: &Model, bounds: &Bounds) {
    let mut expected: VecDeque<_> = model.clone().into_iter().filter(|(key, _)| bounds.contains(key)).collect();
    let (seed, backwards_in_four) = (random.get_seed(), random.u8(..=4));
    for _ in 0..expected.len() + 2 {
        let (found, expected) = match random.u8(..4) < backwards_in_four {
            true => (range.next_back(), expected.pop_back()),
            false => (range.next(), expected.pop_front()),
        };
        assert_eq!(found.transpose().unwrap(), expected, "{bounds:?}, state {seed}");
    }
}

#[test]
fn ranges_equal_those_of_a_sorted_map() {
    let function = Sharding::function("last byte", last_byte);
    let shardings = [Sharding::hash(), Sharding::prefix(2), Sharding::delimiter(b'/'), Sharding::tag(), function];
    for (seed, sharding) in (0..15).zip(shardings.iter().cycle()) {
        let (random, mut model) = (&mut fastrand::Rng::with_seed(seed), Model::new());
        let isolation = if random.bool() { Isolation::Serializable } else { Isolation::Snapshot };
        let db = Db::builder("").isolation(isolation).over(MemoryEngine::new()).unwrap();
        let space = db.sharded_space("space", sharding.clone().with_shards(random.u16(1..9))).unwrap();
        db.space("behind").unwrap().put("a", "another space").unwrap();
        let mut expired = Vec::new();
        for round in 0..30 {
            let (before, then) = (space.snapshot(), model.clone());
            let expiring = key(random);
            space.put_with_ttl(&expiring, "expired", Duration::from_millis(1)).unwrap();
            model.remove(&expiring);
            while space.get(&expiring).unwrap().is_some() {
                std::thread::yield_now();
            }
            expired.push(expiring);
            let (mut txn, unchanged) = (db.begin(), model.clone());
            for _ in 0..12 {
                let (key, value) = (key(random), Bytes::from(round.to_string()));
                assert_eq!(txn.space(&space).get(&key).unwrap().as_ref(), model.get(&key));
                match model.range(key.clone()..).next().map(|(key, _)| key.clone()).filter(|_| random.u8(..3) == 0) {
                    Some(used) => txn.space(&space).delete(&used).map(|()| model.remove(&used)),
                    None => txn.space(&space).put(&key, value.clone()).map(|()| model.insert(key, value)),
                }
                .unwrap();
                if random.u8(..4) == 0 {
                    let bounds = bounds(random);
                    compare(random, txn.space(&space).range(bounds.clone()), &model, &bounds);
                }
            }
            match txn.commit() {
                // The sweep in the background is a second writer.
                Err(Error::Conflict { key }) if expired.contains(&key) => model = unchanged,
                outcome => assert!(outcome.is_ok(), "{outcome:?}"),
            }
            if round % 8 == 0 {
                db.sweep_spaces().unwrap();
            }
            let (bounds, prefix) = (bounds(random), key(random));
            compare(random, before.range(bounds.clone()), &then, &bounds);
            let keys: Vec<_> = space.prefix(&prefix).keys().map(Result::unwrap).collect();
            assert!(keys.iter().eq(model.keys().filter(|key| key.starts_with(&prefix))), "seed {seed}: {prefix:?}");
        }
    }
}

#[test]
fn a_phantom_in_any_shard_is_a_conflict_that_names_the_users_key() {
    let db = Db::builder("").isolation(Isolation::Serializable).over(MemoryEngine::new()).unwrap();
    let space = db.sharded_space("space", Sharding::function("last byte", last_byte).with_shards(4)).unwrap();
    for key in ["a0", "a1", "a2", "a3", "b0"] {
        let mut txn = db.begin();
        let count = txn.space(&space).prefix("a").count();
        txn.put("count", count.to_string()).unwrap();
        space.put(key, "").unwrap();
        assert_eq!(txn.commit().err(), (key != "b0").then(|| Error::Conflict { key: key.into() }));
    }
}

#[test]
fn a_space_is_used_with_its_own_sharding_or_not_at_all() {
    let (folder, own) = (tempfile::tempdir().unwrap(), Sharding::function("last byte", last_byte));
    let db = Db::open(folder.path()).unwrap();
    for key in ["b1", "a2"] {
        db.sharded_space("own", own.clone()).unwrap().put(key, "value").unwrap();
    }
    db.close().unwrap();

    let db = Db::open(folder.path()).unwrap();
    let refused = |error: Error| match error {
        Error::InvalidInput(InvalidInput::Sharding(error)) => error,
        other => panic!("{other:?}"),
    };
    let opening = |name, sharding| refused(db.sharded_space(name, sharding).unwrap_err());
    let name = "last byte".to_owned();
    assert_eq!(opening("own", Sharding::function(&name, |_| 0)), ShardingError::OtherFunction { name: name.clone() });
    assert!(matches!(opening("own", Sharding::hash()), ShardingError::Mismatch { .. }));
    assert_eq!(opening("new", Sharding::prefix(0)), ShardingError::EmptyPrefix);
    assert_eq!(db.spaces().unwrap(), ["own"]);

    let (without, with) = (db.space("own").unwrap(), db.sharded_space("own", own).unwrap());
    for error in [without.get("a2").unwrap_err(), without.put("a2", "").unwrap_err()] {
        assert_eq!(refused(error), ShardingError::MissingFunction { name: name.clone() });
    }
    assert_eq!(without.iter().keys().map(Result::unwrap).collect::<Vec<_>>(), ["a2", "b1"]);
    assert_eq!(with.get("a2").unwrap().unwrap(), "value");
    let too_long = InvalidInput::KeyTooLong { bytes: 65_527, bytes_max: 65_526 };
    assert_eq!(with.put([7; 65_527], ""), Err(too_long.into()));
    assert_eq!(db.drop_space("own"), Ok(true));
    assert!(matches!(with.get("a2"), Err(Error::SpaceDropped { .. })));
}
