//! The effects of entries on a replica's metadata, such as log compaction, splits and membership changes. The applier
//! writes the region records, and reports each [`Change`] to the raft loop, which updates the peers, delegates and
//! logs.

use std::sync::Arc;

use nokv_engine::WriteBatch;
use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_transport::PeerId;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry};

use crate::RegionExt;
use crate::entry::decode_members_context;
use crate::merge::{Prepared, Source};
use crate::records::{ApplyRecord, Liveness, RegionRecord};

/// A change to a replica's metadata. The change is reported to the raft loop after it is written to the engine.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// The log may be compacted up to this entry.
    CompactLog {
        /// The index of the last entry that may be removed.
        index: u64,
        /// The term of that entry.
        term: u64,
    },
    /// The region was split. The original region comes first, followed by the new regions.
    Split(Vec<Region>),
    /// The membership changed. If the change removes this store's peer, the replica applies no further entries.
    Members {
        /// The configuration change to pass to raft-rs.
        change: ConfChangeV2,
        /// The region after the change.
        region: Region,
    },
    /// A snapshot was ingested. The replica now has the snapshot's region metadata and applied index.
    Snapshot,
    /// `PrepareMerge` was applied: the region is frozen (rejects requests) as the source of a merge.
    Prepared(Prepared, Region),
    /// The merge was rolled back, and the source region serves requests again.
    RolledBack(Region),
    /// The next entry is a `CommitMerge` of the given source. Apply waits until the source's local replica is frozen.
    Awaits(Box<Source>),
    /// `CommitMerge` was applied: the region has absorbed the source region.
    Merged {
        /// The source region.
        source: Region,
        /// The target region after the merge.
        region: Region,
    },
}

/// Writes the records of all regions that result from a split, and returns the shrunken original region. Returns `None`
/// if `regions` does not start with `region`'s id or does not cover its range exactly, which means a corrupt entry.
pub(super) fn apply_split(
    region: &Region,
    regions: Vec<Region>,
    batch: &mut WriteBatch,
    changes: &mut Vec<Change>,
) -> Option<Arc<Region>> {
    let (first, new) = regions.split_first()?;
    if first.id != region.id || !tiles(region, &regions) {
        return None;
    }
    put_region(batch, first);
    for region in new {
        put_region(batch, region);
        ApplyRecord::initial().put(region.region_id(), batch);
    }
    let first = Arc::new(first.clone());
    changes.push(Change::Split(regions));
    Some(first)
}

/// Whether `parts`, from left to right, cover exactly the range of `whole`.
fn tiles(whole: &Region, parts: &[Region]) -> bool {
    let starts = parts.first().is_some_and(|first| first.start_key == whole.start_key);
    let ends = parts.last().is_some_and(|last| last.end_key == whole.end_key);
    let adjoin = |(left, right): (&Region, &Region)| left.end_key == right.start_key && left.start_key < left.end_key;
    starts && ends && parts.iter().zip(parts.iter().skip(1)).all(adjoin)
}

fn put_region(batch: &mut WriteBatch, region: &Region) {
    RegionRecord { liveness: Liveness::Normal, region: region.clone() }.put(batch);
}

/// Decodes a membership entry into the expected epoch, the configuration change and the resulting region. Returns
/// `None` if the entry is malformed.
pub(super) fn decode_members(entry: &Entry) -> Option<(RegionEpoch, ConfChangeV2, Region)> {
    let change = ConfChangeV2::parse_from_carllerche_bytes(&entry.data).ok()?;
    let (epoch, region) = decode_members_context(&entry.context)?;
    Some((epoch, change, region))
}

/// Writes the region record after a membership change. Returns whether this store's peer, `me`, is still a member.
pub(super) fn put_members(before: &Region, region: &Region, me: PeerId, batch: &mut WriteBatch) -> bool {
    if region.peer(me).is_some() {
        put_region(batch, region);
        return true;
    }
    removing_record(region, before.peer(me).copied()).put(batch);
    false
}

/// Builds the `Removing` record of a replica. The local peer `me` is put back into the member list, so that the record,
/// which later becomes the tombstone, shows which peer was removed.
pub(crate) fn removing_record(region: &Region, me: Option<Peer>) -> RegionRecord {
    let mut region = region.clone();
    if let Some(me) = me {
        region.peers.retain(|peer| peer.store_id != me.store_id);
        region.peers.push(me);
    }
    RegionRecord { liveness: Liveness::Removing, region }
}
