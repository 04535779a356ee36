//! Settings that are changed under faults are kept, recorded and obeyed. More seeds:
//! `scripts/sim.sh --scenarios settings --seeds 0..500`.

use nokv_sim::run::{RunOptions, run};
use nokv_sim::settings::scenarios;
use nokv_sim::trace::Sink;

#[test]
fn settings_are_kept_recorded_and_obeyed() {
    for (seed, scenario) in (0..).zip(scenarios()) {
        let report = run(&RunOptions { seed, scenario, seconds: 8, sink: Sink::Hash });
        assert_eq!(report.violation, None, "{report}");
    }
}

#[cfg(feature = "failpoints")]
#[test]
fn settings_and_events_that_are_not_stored_are_found() {
    use nokv_sim::mutations::{MUTATIONS, find};

    let mistakes = MUTATIONS.iter().filter(|it| it.place == "placement: settings");
    let found: Vec<String> = mistakes.filter_map(|mutation| Some(find(mutation, 3)?.1)).collect();
    let rules = ["an acknowledged setting is kept", "events explain every setting"];
    assert!(found.len() == 2 && found.iter().zip(rules).all(|(by, rule)| by.contains(rule)), "{found:?}");
}
