//! Pipelined writes, blind writes and locks that are handed over, under faults. `mutations.rs` has the evidence that
//! their check can fail. More seeds: `scripts/check_long.sh hot-keys`.

use nokv_sim::hot_keys::HOT_KEYS;
use nokv_sim::run::{RunOptions, run};
use nokv_sim::scenario::Scenario;
use nokv_sim::trace::Sink;

#[test]
fn a_hot_key_is_a_sequence_of_versions() {
    let mut commits = 0;
    for seed in 0..24 {
        let scenario = Scenario::of(&HOT_KEYS, seed);
        let report = run(&RunOptions { seed, scenario, seconds: 6, sink: Sink::Keep(Vec::new()) });
        assert_eq!(report.violation, None, "{report}");
        commits += report.trace.iter().filter(|line| line.contains(": Committed { ts")).count();
    }
    assert!(commits > 2_000, "only {commits} commits were checked");
}
