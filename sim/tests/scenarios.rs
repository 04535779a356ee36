//! Scenarios that the first 360 seeds of the command line lack, and results that no checker would miss.
//! `scripts/check.sh --full` runs those seeds. For more: `scripts/sim.sh --seeds 0..1000`.

use nokv_sim::run::{RunOptions, run};
use nokv_sim::scenario::{Scenario, WITH_PLACEMENT};
use nokv_sim::sites;
use nokv_sim::trace::Sink;

use crate::parts::{Part, in_parts};

pub fn passes(seed: u64, scenario: Scenario, seconds: u64) {
    let report = run(&RunOptions { seed, scenario, seconds, sink: Sink::Hash });
    assert_eq!(report.violation, None, "{report}");
}

pub fn scenario(name: &str) -> Scenario {
    Scenario::named(name).expect("a scenario of the table")
}

in_parts!(replication_between_two_clusters_holds_for_a_few_seeds: a b);
fn replication_between_two_clusters_holds_for_a_few_seeds(part: Part) {
    for seed in part.of(0..20) {
        passes(seed, Scenario::of(&sites::scenarios(), seed), sites::SECONDS);
    }
}

in_parts!(callers_of_mutate_commit_and_ranges_are_deleted_beside_every_kind_of_copy: a b);
/// No checker would notice if they were always refused, or never kept their commit timestamp.
fn callers_of_mutate_commit_and_ranges_are_deleted_beside_every_kind_of_copy(part: Part) {
    for name in part.of(["many_clients", "feeds", "backups", "sites_standby", "sites_semi_sync"]) {
        let mut missing =
            vec!["Go, as asked", "Go, later", "Rust, as asked", "Rust, later", "deleted: Some", "race: get"];
        let is_complete = (0..40).any(|seed| {
            let report = run(&RunOptions { seed, scenario: scenario(name), seconds: 3, sink: Sink::Keep(Vec::new()) });
            assert_eq!(report.violation, None, "{report}");
            // With two clusters, only what follows the operator's command counts.
            let begin = ["mode has ended", "start has ended"]
                .iter()
                .find_map(|it| report.trace.iter().position(|line| line.contains(it)));
            missing.retain(|event| !report.trace.iter().skip(begin.unwrap_or(0)).any(|line| line.contains(event)));
            missing.is_empty()
        });
        assert!(is_complete, "{name} never has {missing:?}");
    }
}

#[test]
fn every_scenario_has_a_name_of_its_own() {
    for scenario in Scenario::all() {
        assert_eq!(Scenario::named(scenario.name), Some(scenario));
    }
}

in_parts!(placement_holds_for_a_few_seeds: a b);
/// Placement in all its scenarios.
fn placement_holds_for_a_few_seeds(part: Part) {
    for scenario in part.of(WITH_PLACEMENT) {
        let mut moved = 0;
        for seed in 0..3 {
            let report = run(&RunOptions { seed, scenario, seconds: 15, sink: Sink::Hash });
            assert_eq!(report.violation, None, "{report}");
            let [.., steps] = report.changes;
            moved += steps;
        }
        assert!(moved > 0, "placement moved nothing in {}", scenario.name);
    }
}

/// In some seeds a voter responds to the probe of the isolated leader, but its Raft messages to that leader are lost.
#[test]
fn writes_resume_beside_a_broken_link() {
    (44..56).for_each(|seed| passes(seed, scenario("broken_link_five_stores"), 20));
}
