//! Recovery after the loss of a majority keeps what the survivors held; and planted bugs make it fail.
//! For more seeds: `scripts/test.sh --test sim --ignored --nocapture recoveries::`; `SEEDS=A..B` chooses them, and
//! `TRACE=1` prints what happens.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use nokv_engine::{Cf, Engine as _, KeyRange, MemoryEngine, WriteBatch};
use nokv_percolator::{Key, Timestamp, WriteKind, WriteRecord};
use nokv_server::newest_commit::newest_commit;
use nokv_sim::recoveries::{Seen, scenarios};
use nokv_sim::run::RunOptions;
use nokv_sim::scenario::Scenario;
use nokv_sim::trace::Sink;

#[cfg(feature = "failpoints")]
use crate::parts::{Part, in_parts};

fn run(seed: u64, seen: &mut Seen) -> Result<(), String> {
    let sink = if std::env::var_os("TRACE").is_some() { Sink::Print } else { Sink::Hash };
    let scenario = Scenario::of(&scenarios(), seed);
    let outcome = nokv_sim::recoveries::run(&RunOptions { seed, scenario, seconds: 8, sink }, seen);
    outcome.map_err(|violation| format!("seed {seed} {}: {violation}", scenario.name))
}

fn run_all(seeds: std::ops::Range<u64>) -> Seen {
    let mut seen = Seen::default();
    let violations: Vec<_> = seeds.filter_map(|seed| run(seed, &mut seen).err()).collect();
    println!("{seen:?}");
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    seen
}

#[test]
fn regions_are_recovered_with_all_that_their_survivors_held() {
    let Seen { recovered, created, pending, interruptions, writes: [kept, lost], .. } = run_all(0..32);
    let counts = [recovered, created, pending.iter().sum(), interruptions, kept, lost];
    assert!(!counts.contains(&0), "the seeds miss a kind of case: {counts:?}");
}

/// Runs the scenario with placement until it hits `mark`.
#[cfg(feature = "failpoints")]
#[track_caller]
fn reaches(mark: &'static str) {
    let count = scenarios().len() as u64;
    let index = scenarios().iter().position(|it| it.placement).unwrap() as u64;
    crate::regressions::assert_hit(mark, |turn| run(turn * count + index, &mut Seen::default()).unwrap());
}

/// The lost store had led placement, and its member is removed during the recovery.
#[cfg(feature = "failpoints")]
#[test]
fn a_recovery_finds_the_leader_of_placement_after_the_former_one_has_left() {
    reaches(nokv_server::placement::coverage::FORMER_LEADER_IS_ASKED);
}

/// A survivor has not registered yet, and only placement's map shows that it has a replica.
#[cfg(feature = "failpoints")]
#[test]
fn a_recovery_waits_for_a_survivor_that_has_not_registered() {
    reaches(nokv_sim::coverage::SURVIVOR_IS_UNREGISTERED);
}

#[test]
#[ignore = "takes minutes"]
fn regions_are_recovered_for_many_seeds() {
    run_all(crate::seeds::chosen(32..2000));
}

#[cfg(feature = "failpoints")]
in_parts!(planted_bugs_are_found: a b c d);
#[cfg(feature = "failpoints")]
fn planted_bugs_are_found(part: Part) {
    use nokv_engine::failpoint::{
        self, RECOVER_APPLIES_DOUBTFUL, RECOVER_BY_INDEX_ONLY, RECOVER_RAISES_EPOCH_FIRST, RECOVER_WITHOUT_RETIRING,
    };

    let lost = "nothing is lost that a surviving log held";
    let bugs = [
        (RECOVER_RAISES_EPOCH_FIRST, lost),
        (RECOVER_BY_INDEX_ONLY, lost),
        (RECOVER_WITHOUT_RETIRING, "one survivor"),
        (RECOVER_APPLIES_DOUBTFUL, lost),
    ];
    for (bug, rule) in part.of(bugs) {
        failpoint::set(Some(bug));
        // Two replicas of a region survive most often where it has five.
        let seeds = (0..600).filter(|seed| Scenario::of(&scenarios(), *seed).replicas == 5);
        let attempt = |seed| run(seed, &mut Seen::default()).err().filter(|it| it.contains(rule));
        let found = nokv_sim::search::search(&format!("{bug} (recoveries)"), seeds, attempt);
        failpoint::set(None);
        println!("{bug}: {:.150}", found.unwrap_or_else(|| panic!("not found: {bug}")).1);
    }
}

#[test]
fn the_newest_commit_of_a_range_is_no_rollback() {
    let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
    let records = [
        ("a", 50, WriteKind::Put),
        ("b", 20, WriteKind::Put),
        ("c", 30, WriteKind::Delete),
        ("c", 40, WriteKind::Rollback),
    ];
    for (key, timestamp, kind) in records {
        let record = WriteRecord { kind, start_ts: Timestamp(10), short_value: None, has_overlapped_rollback: false };
        batch.put(Cf::Write, &Key::encode(key.as_bytes()).append_ts(Timestamp(timestamp)), &record.encode());
    }
    engine.write(&batch, false).unwrap();
    let newest = |start: &str| newest_commit(&engine, KeyRange::new(start.as_bytes(), &[])).unwrap();
    assert_eq!(["", "b", "d"].map(newest), [50, 30, 0]);
}
