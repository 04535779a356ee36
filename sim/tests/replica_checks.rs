//! The consistency check under all faults: no false alarm, and a changed byte is found.
//! For more seeds: `scripts/sim.sh --scenario check_everything --seeds 0..1000`.

use nokv_sim::replica_checks::scenarios;
use nokv_sim::run::{RunOptions, run};
use nokv_sim::trace::Sink;

#[test]
fn only_a_changed_replica_fails_the_check() {
    let mut changed = 0;
    for (seed, scenario) in (0..).zip(scenarios()) {
        let report = run(&RunOptions { seed, scenario, seconds: 8, sink: Sink::Keep(Vec::new()) });
        assert_eq!(report.violation, None, "{report}");
        changed += report.trace.iter().filter(|line| line.contains("one byte of region")).count();
    }
    assert!(changed >= 2, "only {changed} runs changed a replica");
}
