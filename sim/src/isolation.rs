//! Scenarios in which all clients run the workload of `workloads/isolation.rs`, on a few keys over several regions.
//! Two more run it under snapshot isolation and must fail: they show that the checker finds write skew and phantoms.

use nokv_client::Isolation;

use crate::checkers::serializable::Anomaly;
use crate::scenario::{QUIET, Scenario};

const CALM: Scenario = Scenario { name: "serializable", regions: 4, clients: 6, ..QUIET };
const CHANGES: Scenario = Scenario { splits: true, merges: true, transfers: true, ..CALM };

/// The scenarios with serializable transactions.
pub const SERIALIZABLE: [Scenario; 8] = [
    CALM,
    Scenario { name: "serializable_one_region", regions: 1, splits: true, ..CALM },
    Scenario { name: "serializable_unreliable", unreliable: true, ..CALM },
    Scenario { name: "serializable_changes", ..CHANGES },
    Scenario { name: "serializable_crashes", crashes: true, partitions: true, ..CALM },
    Scenario { name: "serializable_pauses", pauses: true, drift: true, disks: true, ..CALM },
    Scenario { name: "serializable_unreliable_changes", unreliable: true, ..CHANGES },
    Scenario {
        name: "serializable_everything",
        unreliable: true,
        partitions: true,
        crashes: true,
        disks: true,
        pauses: true,
        drift: true,
        snapshots: true,
        ..CHANGES
    },
];

/// Runs under snapshot isolation, and fails if there is write skew.
pub const WRITE_SKEW: Scenario = Scenario { name: "snapshot_write_skew", ..CALM };
/// Runs under snapshot isolation, and fails if there is a phantom.
pub const PHANTOMS: Scenario = Scenario { name: "snapshot_phantoms", ..CALM };

impl Scenario {
    /// The isolation level of its transactions, if it is one of this module's.
    pub fn isolation(&self) -> Option<Isolation> {
        if [WRITE_SKEW.name, PHANTOMS.name].contains(&self.name) {
            return Some(Isolation::Snapshot);
        }
        self.name.starts_with(CALM.name).then_some(Isolation::Serializable)
    }

    /// True if `anomaly` fails a run.
    pub fn forbids(&self, anomaly: Anomaly) -> bool {
        match anomaly {
            _ if self.isolation() == Some(Isolation::Serializable) => true,
            Anomaly::Phantom => self.name == PHANTOMS.name,
            Anomaly::WriteSkew => self.name == WRITE_SKEW.name,
            Anomaly::StaleRead => false,
            Anomaly::BrokenSnapshot => true,
        }
    }
}
