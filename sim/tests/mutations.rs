//! The mistakes that are found soon must be found here, at every check; `--mutations` searches for all of them.
//! One that is not found any more means that the simulator has become blind to its kind.
#![cfg(feature = "failpoints")]

use nokv_engine::failpoint::{REPEAT_BLIND_WRITES, STANDBY_ACCEPTS_OLD_TRANSACTIONS};
use nokv_replication::failpoints::SWITCH_WITHOUT_CATCHING_UP;
use nokv_server::executor::commit_failpoints::CUT_PAGE_AT_LOCK;
use nokv_sim::mutations::{MUTATIONS, Mutation, find};

use crate::parts::{Part, in_parts};

/// Seeds that a test may take for one mistake.
const SOON: u64 = 40;
/// Virtual seconds under faults of each seed, as on the command line by default.
const SECONDS: u64 = 20;

pub fn assert_found(mutation: &Mutation) {
    let Mutation { name, place, within_seeds } = mutation;
    assert!(find(mutation, SECONDS).is_some(), "not found within {within_seeds} seeds: {name} ({place})");
}

#[test]
fn a_search_for_no_mistake_fails() {
    assert_eq!(nokv_sim::mutations::print_table(Some("no such name"), SECONDS), std::process::ExitCode::from(2));
}

in_parts!(mistakes_are_found: a b c d e f g h i j k l);
fn mistakes_are_found(part: Part) {
    // These need a change of roles, a lost response or a lock at the right time, and they lose, repeat or hide
    // acknowledged writes.
    let rare = [SWITCH_WITHOUT_CATCHING_UP, STANDBY_ACCEPTS_OLD_TRANSACTIONS, REPEAT_BLIND_WRITES, CUT_PAGE_AT_LOCK];
    let is_checked = |mutation: &&Mutation| mutation.within_seeds <= SOON || rare.contains(&mutation.name);
    part.of(MUTATIONS.iter().filter(is_checked)).for_each(assert_found);
}
