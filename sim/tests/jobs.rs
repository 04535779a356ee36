//! Jobs and the status: a few seeds of each scenario. `mutations.rs` looks for the planted bugs.
//! More seeds: `scripts/sim.sh --scenarios jobs --seeds 0..5000 --seconds 8`.

use nokv_sim::jobs::{JOBS, SECONDS};
use nokv_sim::run::{RunOptions, run};
use nokv_sim::scenario::Scenario;
use nokv_sim::trace::Sink;

use crate::scenarios::{passes, scenario};

/// No rule would notice if every command were refused, or no fault hit a job.
#[test]
fn jobs_are_paused_cancelled_and_completed_under_faults() {
    let states = |kind| ["paused", "cancelled", "done"].map(|state| format!(" {kind} {state}:"));
    let mut missing = [states("backup"), states("restore")].concat();
    missing.extend(["index-build done", "backup-schedule running", "log-backup running"].map(String::from));
    let is_complete = (0..100).any(|seed| {
        let scenario = Scenario::of(&JOBS[..4], seed);
        let report = run(&RunOptions { seed, scenario, seconds: SECONDS, sink: Sink::Keep(Vec::new()) });
        assert_eq!(report.violation, None, "{report}");
        missing.retain(|event| !report.trace.iter().any(|line| line.contains(event)));
        missing.is_empty()
    });
    assert!(is_complete, "no run has {missing:?}");
}

#[test]
fn the_status_shows_each_kind_of_lasting_damage_until_it_is_repaired() {
    (0..13).for_each(|seed| passes(seed, scenario("jobs_damage"), SECONDS));
}

#[test]
fn the_same_seed_gives_the_same_jobs() {
    for (seed, scenario) in (0..).zip(JOBS) {
        let options = RunOptions { seed, scenario, seconds: SECONDS, sink: Sink::Hash };
        let first = run(&options);
        assert_eq!(first, run(&options), "replay: {}", first.replay());
    }
}
