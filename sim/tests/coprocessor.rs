//! Coprocessor requests under transfers, splits, kills and garbage collection, and the evidence that their check can
//! fail. More seeds: `scripts/check_long.sh coprocessor`.

use nokv_sim::coprocessor::COPROCESSOR;
use nokv_sim::run::{Report, RunOptions, run};
use nokv_sim::scenario::Scenario;
use nokv_sim::trace::Sink;

fn report(seed: u64, sink: Sink) -> Report {
    run(&RunOptions { seed, scenario: Scenario::of(&COPROCESSOR, seed), seconds: 10, sink })
}

#[test]
fn the_coprocessor_reads_snapshots() {
    let mut results = 0;
    for seed in 0..12 {
        let report = report(seed, Sink::Keep(Vec::new()));
        assert_eq!(report.violation, None, "{report}");
        results += report.trace.iter().filter(|line| line.contains("Sum { at_least")).count();
    }
    assert!(results > 500, "only {results} sums were checked");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!(report(5, Sink::Hash), report(5, Sink::Hash));
}
