//! The simulated operator: a few seeds. `mutations.rs` looks for the planted bugs.
//! More seeds: `scripts/sim.sh --scenario operator --seeds 0..5000`.

use nokv_sim::operator::{OPERATOR, SEEDS_FOR_ALL, Tally, run};
use nokv_sim::run::RunOptions;
use nokv_sim::trace::Sink;

fn options(seed: u64) -> RunOptions {
    RunOptions { seed, scenario: OPERATOR, seconds: 20, sink: Sink::Hash }
}

#[test]
fn every_command_succeeds_and_is_refused_without_breaking_a_rule() {
    let mut all = Tally::default();
    let is_complete = (0..SEEDS_FOR_ALL).any(|seed| {
        let (report, tally) = run(&options(seed));
        assert_eq!(report.violation, None, "{report}");
        all.add(&tally);
        all.missing().is_empty()
    });
    assert!(is_complete, "no run has {:?}\n{all}", all.missing());
}

#[test]
fn the_same_seed_gives_the_same_commands() {
    (0..4).for_each(|seed| assert_eq!(run(&options(seed)), run(&options(seed))));
}
