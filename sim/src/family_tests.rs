//! Short runs of every family of scenarios, for `scripts/check.sh` without `--full`.
//! They are unit tests because those are compiled without optimisation, in a tenth of the time of the library.

use std::collections::BTreeMap;

use crate::run::{RunOptions, run};
use crate::scenario::Scenario;
use crate::trace::Sink;

/// Virtual seconds of faults in each run.
const SECONDS: u64 = 2;
/// The number of tests that share the families.
const PARTS: usize = 4;

/// A family is the scenarios whose names begin with the same word. Its first and its last scenario run.
fn families_hold(part: usize) {
    let mut families = BTreeMap::<_, Vec<_>>::new();
    for scenario in Scenario::all() {
        families.entry(scenario.name.split('_').next()).or_default().push(scenario);
    }
    for family in families.values().skip(part).step_by(PARTS) {
        for (seed, &scenario) in (0..).zip(family.first().into_iter().chain(family.last())) {
            let report = run(&RunOptions { seed, scenario, seconds: SECONDS, sink: Sink::Hash });
            assert_eq!(report.violation, None, "{report}");
        }
    }
}

#[test]
fn the_first_quarter_of_the_families_holds() {
    families_hold(0);
}

#[test]
fn the_second_quarter_of_the_families_holds() {
    families_hold(1);
}

#[test]
fn the_third_quarter_of_the_families_holds() {
    families_hold(2);
}

#[test]
fn the_fourth_quarter_of_the_families_holds() {
    families_hold(3);
}
