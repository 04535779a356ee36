//! `kill -9` of a process that commits: this test binary, which writes each acknowledged number to its output. What it
//! acknowledged is there, whole, whatever the durability, and the directory opens at once.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nokv_embedded::{Db, Durability};

const DIRECTORY: &str = "NOKV_EMBEDDED_TEST_DIRECTORY";
const ROUNDS: &str = "NOKV_EMBEDDED_TEST_KILLS";
const THREADS: u8 = 4;
const COMMITS_MIN: u64 = 10;

/// The keys that a commit writes: a counter of its thread, the same number again, and a key of its own.
fn keys(thread: u8, number: u64) -> [Vec<u8>; 3] {
    [vec![b'a', thread], vec![b'b', thread], [&[b'c', thread][..], &number.to_be_bytes()].concat()]
}

#[test]
#[ignore = "the other process of another test"]
fn commit_until_killed() {
    let directory = std::env::var(DIRECTORY).expect("set by the parent");
    let db = Db::open(directory).unwrap();
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let db = &db;
            let durability = if thread % 2 == 0 { Durability::Sync } else { Durability::Buffered };
            scope.spawn(move || {
                let last = db.get([b'a', thread]).unwrap().map_or(0, |value| number(&value));
                for number in last + 1..u64::MAX {
                    let mut txn = db.begin();
                    keys(thread, number).iter().for_each(|key| txn.put(key, number.to_be_bytes().to_vec()).unwrap());
                    txn.commit_with(durability).unwrap();
                    writeln!(std::io::stdout(), "\ncommitted {thread} {number}").unwrap();
                }
            });
        }
    });
}

fn number(value: &[u8]) -> u64 {
    u64::from_be_bytes(value.try_into().unwrap())
}

/// Lets a process commit for `time`, kills it, and returns the last number that each of its threads acknowledged.
/// With `awaits_commits`, the time begins once a thread has more than [`COMMITS_MIN`].
fn run(directory: &Path, time: Duration, awaits_commits: bool) -> [u64; THREADS as usize] {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "store::kills::commit_until_killed", "--ignored", "--nocapture", "--test-threads", "1"])
        .env(DIRECTORY, directory)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let (committed, has_committed) = std::sync::mpsc::sync_channel(1);
    let reader = std::thread::spawn(move || {
        let mut last = [0; THREADS as usize];
        for line in output.lines().map_while(Result::ok) {
            let words: Vec<&str> = line.split(' ').collect();
            if let ["committed", thread, number] = words[..]
                && let (Ok(thread), Ok(number)) = (thread.parse::<usize>(), number.parse())
            {
                last[thread] = number;
                if number > COMMITS_MIN {
                    let _ = committed.try_send(());
                }
            }
        }
        last
    });
    let is_stuck = awaits_commits && has_committed.recv_timeout(Duration::from_secs(120)).is_err();
    std::thread::sleep(time);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(!is_stuck, "the process does not commit");
    reader.join().unwrap()
}

/// Whoever is killed at the very beginning begins anew.
#[test]
fn a_directory_opens_whenever_the_process_that_made_it_was_killed() {
    let mut random = fastrand::Rng::with_seed(3);
    for _ in 0..30 {
        let folder = tempfile::tempdir().unwrap();
        run(folder.path(), Duration::from_micros(random.u64(..80_000)), false);
        Db::open(folder.path()).unwrap().put("key", "value").unwrap();
    }
}

#[test]
fn a_killed_process_loses_nothing_that_it_acknowledged() {
    let rounds = std::env::var(ROUNDS).map_or(4, |rounds| rounds.parse().expect("a number of rounds"));
    let folder = tempfile::tempdir().unwrap();
    let mut random = fastrand::Rng::with_seed(rounds);
    let mut total = 0;
    for round in 0..rounds {
        // In the other rounds, the kill may hit the recovery.
        let acknowledged = run(folder.path(), Duration::from_millis(random.u64(50..500)), round % 2 == 0);
        let db = Db::open(folder.path()).unwrap();
        let snapshot = db.snapshot();
        for (thread, acknowledged) in (0..THREADS).zip(acknowledged) {
            let there = |key: &[u8]| snapshot.get(key).unwrap().map_or(0, |value| number(&value));
            let last = there(&[b'a', thread]);
            assert!(last >= acknowledged, "round {round}: {last} of {acknowledged} are there");
            assert_eq!(there(&[b'b', thread]), last, "round {round}: part of a commit");
            let own = snapshot.prefix([b'c', thread]).map(|pair| number(&pair.unwrap().1));
            assert!(own.eq(1..=last), "round {round}: a gap");
            total = total.max(acknowledged);
        }
    }
    assert!(total > COMMITS_MIN, "only {total} commits in {rounds} rounds");
}
