//! Gateways under faults. `--mutations` and `tests/mutations.rs` show that their checkers find planted bugs.
//! More seeds: `scripts/check_long.sh gateways`.

use nokv_sim::gateways::GATEWAYS;
use nokv_sim::run::{RunOptions, run};
use nokv_sim::scenario::Scenario;
use nokv_sim::trace::Sink;

/// Scripts run on other threads, and gateways draw random numbers of their own.
#[test]
fn every_scenario_passes_and_gives_the_same_trace_again() {
    let (mut operations, mut failed) = (0, 0);
    for seed in 0..GATEWAYS.len() as u64 {
        let options = RunOptions { seed, scenario: Scenario::of(&GATEWAYS, seed), seconds: 4, sink: Sink::Hash };
        let report = run(&options);
        assert_eq!(report.violation, None, "{report}");
        assert_eq!(report, run(&options), "replay: {}", report.replay());
        let [all, refused, unknown] = report.operations;
        operations += all;
        failed += refused + unknown;
    }
    assert!(operations > 1_000 && failed < operations / 10, "{failed} of {operations} operations failed");
}
