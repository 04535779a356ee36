//! Serializable transactions under faults, and the evidence that their checker can fail.
//! More seeds: `scripts/check_long.sh serializable`.

use std::ops::Range;

use nokv_sim::isolation::{PHANTOMS, SERIALIZABLE, WRITE_SKEW};
use nokv_sim::run::{Report, RunOptions, run};
use nokv_sim::scenario::Scenario;
use nokv_sim::search::search;
use nokv_sim::trace::Sink;

#[cfg(feature = "failpoints")]
use crate::parts::{Part, in_parts};

/// Virtual seconds under faults.
const SECONDS: u64 = 3;

fn report(scenarios: &[Scenario], seed: u64) -> Report {
    run(&RunOptions { seed, scenario: Scenario::of(scenarios, seed), seconds: SECONDS, sink: Sink::Hash })
}

fn assert_serializable(seeds: Range<u64>) {
    let (mut operations, mut failed) = (0, 0);
    for report in seeds.map(|seed| report(&SERIALIZABLE, seed)) {
        assert_eq!(report.violation, None, "{report}");
        operations += report.operations[0];
        failed += report.operations[1];
    }
    assert!(failed < operations / 2, "{failed} of {operations} operations failed");
}

/// Checks that one of the first `seeds` finds one of these anomalies.
#[track_caller]
fn assert_found(bug: &str, scenarios: &[Scenario], seeds: u64, anomalies: &[&str]) {
    let has_anomaly = |text: &String| anomalies.iter().any(|anomaly| text.contains(&format!("{anomaly}: ")));
    let attempt = |seed| report(scenarios, seed).violation.filter(has_anomaly);
    let found = search(&format!("{bug} (isolation)"), 0..seeds, attempt);
    assert!(found.is_some(), "{bug}: no {anomalies:?} in {seeds} seeds");
}

#[test]
fn serializable_transactions_have_no_anomaly() {
    assert_serializable(0..24);
}

#[test]
#[ignore = "takes long; scripts/check_long.sh runs the same seeds in parallel"]
fn serializable_transactions_have_no_anomaly_in_ten_thousand_seeds() {
    assert_serializable(0..10_000);
}

#[test]
fn snapshot_isolation_has_write_skew_and_phantoms() {
    assert_found("write skew", &[WRITE_SKEW], 10, &["WriteSkew"]);
    assert_found("phantoms", &[PHANTOMS], 10, &["Phantom"]);
}

#[cfg(feature = "failpoints")]
#[test]
fn a_planted_bug_in_scans_over_own_deletions_is_found() {
    use nokv_engine::failpoint::{self, GAP_OVER_LIVE_ROWS};

    failpoint::set(Some(GAP_OVER_LIVE_ROWS));
    let attempt = |seed| report(&SERIALIZABLE, seed).violation;
    let found = search(&format!("{GAP_OVER_LIVE_ROWS} (isolation)"), 0..10, attempt);
    failpoint::set(None);
    assert!(found.is_some(), "not found in 10 seeds");
}

#[cfg(feature = "failpoints")]
in_parts!(planted_bugs_in_validation_are_found: a b);
/// Each must show as an anomaly that only validation prevents, not as a broken snapshot.
#[cfg(feature = "failpoints")]
fn planted_bugs_in_validation_are_found(part: Part) {
    use nokv_client::failpoints::{SKIP_RANGE_VALIDATION, VALIDATE_ONCE, VALIDATE_WITHOUT_TIMESTAMP};
    use nokv_engine::failpoint::{self, READS_KEEP_MAX_TS};

    for bug in part.of([SKIP_RANGE_VALIDATION, VALIDATE_WITHOUT_TIMESTAMP, READS_KEEP_MAX_TS, VALIDATE_ONCE]) {
        failpoint::set(Some(bug));
        assert_found(bug, &SERIALIZABLE, 50, &["Phantom", "WriteSkew", "StaleRead"]);
    }
    failpoint::set(None);
}
