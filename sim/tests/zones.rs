//! Writes go on without any one zone and without any minority of the nodes. More seeds:
//! `scripts/sim.sh --scenarios zones --seeds 0..500`.

use nokv_sim::run::{RunOptions, run};
use nokv_sim::trace::Sink;
use nokv_sim::zones::scenarios;

#[test]
fn writes_go_on_without_any_zone_or_minority() {
    for (seed, scenario) in (0..).zip(scenarios()) {
        let report = run(&RunOptions { seed, scenario, seconds: 5, sink: Sink::Hash });
        assert_eq!(report.violation, None, "{report}");
    }
}

#[cfg(feature = "failpoints")]
#[test]
fn members_that_ignore_the_rules_of_regions_are_found() {
    use nokv_sim::mutations::{MUTATIONS, find};

    let found = MUTATIONS.iter().filter(|it| it.place == "placement: members").map(|mutation| find(mutation, 5));
    let found: Vec<_> = found.collect();
    assert_eq!(found.len(), 2);
    assert!(found.iter().all(|it| it.as_ref().is_some_and(|(_, by)| by.contains("writes go on"))), "{found:?}");
}

#[cfg(feature = "failpoints")]
#[test]
fn a_can_stop_that_counts_failed_voters_is_found() {
    use nokv_sim::mutations::{MUTATIONS, find};

    let found = MUTATIONS.iter().find(|it| it.name.starts_with("can-stop")).and_then(|mutation| find(mutation, 1));
    assert!(found.as_ref().is_some_and(|(_, by)| by.contains("can-stop")), "{found:?}");
}
