//! The scenarios with gateways. Their data lies in the reserved key space, so regions are split there: between keys,
//! between a head and its elements, and between a bucket and its indexes.

use bytes::Bytes;
use nokv_engine::{Cf, Cursor as _, Engine as _, KeyRange, ReadView as _};
use nokv_percolator::Key;
use nokv_proto::metapb::Region;
use nokv_raftstore::RegionExt as _;
use nokv_spaces::{AccountId, Database, Kind, Space, SpaceId};

use crate::random::Random;
use crate::scenario::{QUIET, Scenario};
use crate::world::Node;

const CALM: Scenario = Scenario { name: "gateways", regions: 4, clients: 3, ..QUIET };
const CHANGES: Scenario = Scenario { splits: true, merges: true, transfers: true, ..CALM };
/// A long command on one gateway, beside short writes of the same key on the others.
pub(super) const CONTENTION: Scenario = Scenario { name: "gateways_contention", ..CALM };

/// The scenarios whose clients are gateways.
pub const GATEWAYS: [Scenario; 8] = [
    CALM,
    Scenario { name: "gateways_changes", ..CHANGES },
    Scenario { name: "gateways_unreliable", unreliable: true, ..CALM },
    Scenario { name: "gateways_crashes", crashes: true, partitions: true, splits: true, ..CALM },
    Scenario { name: "gateways_pauses", pauses: true, drift: true, disks: true, ..CALM },
    Scenario { name: "gateways_placement", placement: true, stores: 5, crashes: true, ..CALM },
    CONTENTION,
    Scenario {
        name: "gateways_everything",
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

impl Scenario {
    /// True for those of [`GATEWAYS`].
    pub fn has_gateways(&self) -> bool {
        self.name.starts_with(CALM.name)
    }
}

/// The first split keys: behind the head of a list, among the strings, and before the indexes of the first account.
pub(crate) fn first_splits() -> [Bytes; 3] {
    let database = Database::new(SpaceId(1));
    let indexes = Space { account: AccountId(1), kind: Kind::Index, id: SpaceId(0) };
    [database.elements(b"list:0", 0), database.entry(b"string:1"), indexes.key(&[])]
}

/// One of the encoded keys that `node` stores strictly within `region`.
pub(crate) fn stored_key_within(node: &Node, region: &Region, random: &mut Random) -> Option<Vec<u8>> {
    let view = node.engine.view();
    let mut cursor = view.cursor(Cf::Write, KeyRange::ALL).ok()?;
    cursor.seek(&region.start_key).ok()?;
    let mut keys = Vec::new();
    // Keys count once for each version, so the busiest are chosen most often.
    while let Some((key, _)) = cursor.key().and_then(|key| Key::split_ts(key).ok()) {
        if !region.range().contains(key) {
            break;
        }
        keys.extend((*key > *region.start_key).then(|| key.to_vec()));
        cursor.next().ok()?;
    }
    random.pick(&keys).cloned()
}
