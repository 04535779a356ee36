//! Power cuts: the engine in memory loses what was not synced, from some write on. What is left must be the first so
//! many commits, whole, and all that were acknowledged with `Sync`.

use nokv_embedded::{Db, Durability, Error};
use nokv_engine::MemoryEngine;

/// The number of commits that are there; each wrote its number to every key.
fn commits(db: &Db<MemoryEngine>) -> u64 {
    let snapshot = db.snapshot();
    let numbers: Vec<u64> =
        snapshot.iter().map(|pair| u64::from_be_bytes(pair.unwrap().1[..8].try_into().unwrap())).collect();
    assert!(numbers.is_empty() || numbers == [numbers[0]; 3], "part of a commit: {numbers:?}");
    numbers.first().copied().unwrap_or(0)
}

fn commit(db: &Db<MemoryEngine>, number: u64, durability: Durability) -> Result<(), Error> {
    let mut txn = db.begin();
    for key in ["a", "b", "c"] {
        // Half of them are too long for a record.
        txn.put(key, [&number.to_be_bytes()[..], &vec![0; (number % 2 * 300) as usize]].concat())?;
    }
    txn.commit_with(durability).map(drop)
}

#[test]
fn what_survives_is_the_first_commits_and_all_that_were_synced() {
    let mut lost = 0;
    for seed in 0..80 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut engine = MemoryEngine::new();
        let (mut number, mut newest) = (0, None);
        for _ in 0..4 {
            let db = Db::over(engine.clone()).unwrap();
            assert!(Some(db.timestamp()) >= newest, "timestamps that were acknowledged are given out again");
            let mut synced = number;
            for _ in 0..random.u64(..20) {
                number += 1;
                let durability = if random.u8(..4) == 0 { Durability::Sync } else { Durability::Buffered };
                commit(&db, number, durability).unwrap();
                if random.u8(..10) == 0 {
                    db.collect_garbage().unwrap();
                }
                if durability == Durability::Sync || (random.u8(..8) == 0 && db.persist().is_ok()) {
                    (synced, newest) = (number, Some(db.timestamp()));
                }
            }
            engine = engine.crash(random.usize(..=engine.unsynced_batches()));
            assert_eq!(commit(&db, number + 1, Durability::Sync), Err(Error::Closed));
            let left = commits(&Db::over(engine.clone()).unwrap());
            assert!((synced..=number).contains(&left), "{left} are left of {number}, {synced} synced, seed {seed}");
            lost += number - left;
            number = left;
        }
    }
    assert!(lost > 100, "{lost} commits lost: the disk was too kind");
}

/// Threads commit while the machine stops: each acknowledged commit is there.
#[test]
fn commits_that_share_a_sync_are_there_when_they_return() {
    for round in 0..30u64 {
        let engine = MemoryEngine::new();
        let db = Db::over(engine.clone()).unwrap();
        let acknowledged: Vec<u64> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..4u8)
                .map(|thread| {
                    let db = db.clone();
                    scope.spawn(move || {
                        let put = |number: u64| db.put([thread], number.to_be_bytes().to_vec());
                        (1..).find(|number| put(*number).is_err()).unwrap() - 1
                    })
                })
                .collect();
            std::thread::sleep(std::time::Duration::from_micros(200 * round));
            engine.crash(0);
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        let db = Db::over(engine.crash(0)).unwrap();
        for (thread, acknowledged) in (0..4u8).zip(acknowledged) {
            let there = db.get([thread]).unwrap().map_or(0, |value| u64::from_be_bytes(value[..].try_into().unwrap()));
            assert!(there >= acknowledged, "{there} of {acknowledged}");
        }
    }
}

/// A program that finds its work done reports success, and writes nothing.
#[test]
fn what_a_synced_transaction_has_read_survives() {
    let engine = MemoryEngine::new();
    let db = Db::over(engine.clone()).unwrap();
    db.stop_background_work();
    // The state of any commit while it waits for its sync.
    commit(&db, 1, Durability::Buffered).unwrap();
    assert!(db.update(|txn| txn.get("a")).unwrap().is_some());
    assert_eq!(commits(&Db::over(engine.crash(0)).unwrap()), 1);
}

#[test]
fn after_a_failed_sync_nothing_more_is_written_and_reads_go_on() {
    let engine = MemoryEngine::new();
    let db = Db::over(engine.clone()).unwrap();
    db.stop_background_work();
    db.put("key", "1").unwrap();
    db.put("other", "1").unwrap();
    let before = db.snapshot();
    engine.set_faults(nokv_engine::FaultPlan { fail_sync: Some(1), ..Default::default() });
    assert!(matches!(db.put("key", "2"), Err(Error::Disk(_))));
    assert!(matches!(db.put("key", "3"), Err(Error::Disk(_))));
    assert_eq!(before.get("key").unwrap().unwrap(), "1");
    assert!(db.get("other").unwrap().is_some());
    assert!(db.snapshot().prefix("other").next().unwrap().is_ok());
    // A power failure can lose the second value.
    assert!(matches!(db.get("key"), Err(Error::Disk(_))));
    assert!(matches!(db.snapshot().get("key"), Err(Error::Disk(_))));
    assert!(matches!(db.snapshot().iter().next(), Some(Err(Error::Disk(_)))));
    assert!(matches!(db.snapshot().iter().next_back(), Some(Err(Error::Disk(_)))));
    assert!(matches!(db.update(|txn| txn.insert("key", "4")), Err(Error::Disk(_))));
    assert!(matches!(db.close(), Err(Error::Disk(_))));
}
