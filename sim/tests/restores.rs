//! A restore under faults, splits and merges equals the backup; and planted bugs make it differ.
//! For more seeds: `scripts/test.sh --test sim --ignored restores::`; `SEEDS=A..B` chooses them.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use nokv_sim::run::RunOptions;
use nokv_sim::scenario::Scenario;
use nokv_sim::trace::Sink;

#[cfg(feature = "failpoints")]
use crate::parts::{Part, in_parts};

const SCENARIOS: [&str; 3] =
    ["merges_members_images_unreliable_crashes", "merges_partitions_crashes", "images_disks_pauses_drift"];

fn run(seed: u64) -> Result<(), String> {
    let scenario = Scenario::named(SCENARIOS[usize::try_from(seed).unwrap() % SCENARIOS.len()]).unwrap();
    nokv_sim::restores::run(&RunOptions { seed, scenario, seconds: 30, sink: Sink::Hash })
}

#[test]
fn a_restore_under_faults_equals_the_backup() {
    (0..12).for_each(|seed| assert_eq!(run(seed), Ok(()), "seed {seed}"));
}

#[test]
#[ignore = "takes a minute or more"]
fn a_restore_under_faults_equals_the_backup_for_many_seeds() {
    crate::seeds::chosen(12..200).for_each(|seed| assert_eq!(run(seed), Ok(()), "seed {seed}"));
}

#[cfg(feature = "failpoints")]
in_parts!(planted_bugs_are_found: a b c);
#[cfg(feature = "failpoints")]
fn planted_bugs_are_found(part: Part) {
    use nokv_engine::failpoint::{self, RESTORE_WITHOUT_FENCE, SNAPSHOT_WITHOUT_MARKS, SPLIT_WITHOUT_MARKS};

    for bug in part.of([SPLIT_WITHOUT_MARKS, SNAPSHOT_WITHOUT_MARKS, RESTORE_WITHOUT_FENCE]) {
        failpoint::set(Some(bug));
        let found = nokv_sim::search::search(&format!("{bug} (restores)"), 0..40, |seed| run(seed).err());
        failpoint::set(None);
        let (seed, violation) = found.unwrap_or_else(|| panic!("not found: {bug}"));
        println!("{bug}: seed {seed}: {violation:.150}");
    }
}
