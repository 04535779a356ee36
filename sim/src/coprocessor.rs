//! Scenarios in which all clients run the workload of `workloads/table.rs`: transfers between the rows of a table, and
//! coprocessor requests that read them. Regions are split between rows.

use crate::scenario::{QUIET, Scenario};

const CALM: Scenario = Scenario { name: "coprocessor", regions: 1, clients: 5, splits: true, ..QUIET };
const CHANGES: Scenario = Scenario { merges: true, transfers: true, ..CALM };

/// The scenarios with coprocessor requests.
pub const COPROCESSOR: [Scenario; 6] = [
    CALM,
    Scenario { name: "coprocessor_changes", ..CHANGES },
    Scenario { name: "coprocessor_unreliable", unreliable: true, ..CALM },
    Scenario { name: "coprocessor_crashes", crashes: true, partitions: true, ..CALM },
    Scenario { name: "coprocessor_pauses", pauses: true, drift: true, disks: true, ..CHANGES },
    Scenario { name: "coprocessor_everything", ..CHANGES.everything_still().snapshots() },
];

impl Scenario {
    /// True for those of [`COPROCESSOR`].
    pub fn has_coprocessor(&self) -> bool {
        self.name.starts_with(CALM.name)
    }
}
