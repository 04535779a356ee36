//! Stores are added, removed and replaced, and fail at every step of a move. More seeds:
//! `scripts/sim.sh --scenarios moves --seeds 0..1000 --seconds 1`.

use nokv_sim::moves::scenarios;
use nokv_sim::run::{RunOptions, run};
use nokv_sim::scenario::Scenario;
use nokv_sim::trace::Sink;

#[test]
fn regions_stay_available_when_a_store_fails_at_any_step_of_a_move() {
    let mut missing = vec!["step Copying", "step Copied", "step Joint", "step Promoted"];
    let is_complete = (0..20).any(|seed| {
        let scenario = Scenario::of(&scenarios(), seed);
        let report = run(&RunOptions { seed, scenario, seconds: 1, sink: Sink::Keep(Vec::new()) });
        assert_eq!(report.violation, None, "{report}");
        missing.retain(|step| !report.trace.iter().any(|line| line.contains(step)));
        missing.is_empty()
    });
    assert!(is_complete, "no store failed at {missing:?}");
}

#[cfg(feature = "failpoints")]
#[test]
fn each_invariant_of_moves_finds_its_planted_bug() {
    use nokv_engine::failpoint::{
        MOVE_THROUGH_EXTRA_VOTER, PROMOTE_EMPTY_LEARNER, STAY_IN_JOINT_STATE, WAIT_FOR_UNREACHABLE_LEARNER,
    };
    use nokv_sim::mutations::{MUTATIONS, find};

    for (name, rule) in [
        (MOVE_THROUGH_EXTRA_VOTER, "a majority of the configured replicas serves"),
        (PROMOTE_EMPTY_LEARNER, "only a learner that has caught up"),
        (STAY_IN_JOINT_STATE, "the joint state is left at once"),
        (WAIT_FOR_UNREACHABLE_LEARNER, "a removal ends beside a broken link"),
    ] {
        let found = MUTATIONS.iter().find(|it| it.name == name).and_then(|mutation| find(mutation, 1));
        assert!(found.as_ref().is_some_and(|(_, by)| by.contains(rule)), "{name}: {found:?}");
    }
}
