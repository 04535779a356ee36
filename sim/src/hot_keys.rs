//! Scenarios in which all clients run the workload of `workloads/hot_keys.rs`: bursts of writes, locks and reads of
//! two keys, so that most commands are decided on pending writes, and locks are handed over.

use nokv_raftstore::Config;

use crate::random::Random;
use crate::scenario::{QUIET, Scenario};

const CALM: Scenario = Scenario { name: "hot_keys", regions: 1, clients: 4, ..QUIET };

/// The scenarios with hot keys.
pub const HOT_KEYS: [Scenario; 8] = [
    CALM,
    Scenario { name: "hot_keys_unreliable", unreliable: true, ..CALM },
    Scenario { name: "hot_keys_transfers", transfers: true, unreliable: true, ..CALM },
    Scenario { name: "hot_keys_splits_merges", splits: true, merges: true, ..CALM },
    Scenario { name: "hot_keys_crashes", crashes: true, partitions: true, unreliable: true, ..CALM },
    Scenario { name: "hot_keys_pauses", pauses: true, drift: true, disks: true, regions: 2, ..CALM },
    Scenario { name: "hot_keys_members", members: true, stores: 5, snapshots: true, ..CALM },
    Scenario { name: "hot_keys_everything", splits: true, merges: true, ..CALM.everything_still().snapshots() },
];

impl Scenario {
    /// True for those of [`HOT_KEYS`].
    pub fn has_hot_keys(&self) -> bool {
        self.name.starts_with(CALM.name)
    }
}

/// For half of all seeds, leaders take so few uncommitted bytes that they refuse one write and accept the next.
pub(crate) fn with_refusals(config: Config, random: &mut Random) -> Config {
    if random.chance(500) {
        return config;
    }
    Config {
        uncommitted_bytes_max: random.between(500, 2_000),
        message_bytes_max: 500,
        entry_bytes_target: 200,
        ..config
    }
}
