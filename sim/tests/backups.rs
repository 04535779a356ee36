//! Backups under faults: a few seeds of each scenario. `mutations.rs` looks for the planted bugs.
//! More seeds: `scripts/sim.sh --scenario backups_everything --seeds 0..1000`.

use nokv_sim::backups::scenarios;
use nokv_sim::run::{RunOptions, run};
use nokv_sim::trace::Sink;

#[test]
fn every_backup_equals_a_read_at_its_timestamp() {
    assert_eq!(scenarios().len(), 4);
    for (scenario, seed) in scenarios().into_iter().flat_map(|scenario| [(scenario, 0), (scenario, 1)]) {
        let report = run(&RunOptions { seed, scenario, seconds: 10, sink: Sink::Hash });
        assert!(report.violation.is_none(), "{report}");
    }
}
