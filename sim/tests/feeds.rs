//! The change feed and log backup against their model, under every kind of fault.
//! More seeds: `scripts/sim.sh --scenario feeds_everything --seeds 0..1000`.

use nokv_sim::run::{RunOptions, run};
use nokv_sim::scenario::FEEDS;
use nokv_sim::trace::Sink;

#[test]
fn feeds_and_log_backups_show_every_commit() {
    for (seed, scenario) in (0..).zip(FEEDS) {
        let report = run(&RunOptions { seed, scenario, seconds: 10, sink: Sink::Hash });
        assert_eq!(report.violation, None, "{report}");
    }
}
