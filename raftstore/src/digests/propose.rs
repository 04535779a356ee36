//! The calls of the consistency check on a store's handle.
//! An entry travels to its raft loop as a [`Proposal`], so that term, epoch and leadership are checked as for a write.

use std::future::poll_fn;
use std::sync::Arc;

use nokv_engine::{Cf, Engine, WriteBatch, WriteOp, WriteOps, raft_keys};
use nokv_proto::metapb::PeerRole;
use nokv_transport::{PeerId, RegionId, StoreId};

use super::{DigestEntry, DigestPoint, Digests};
use crate::{LeaderRegion, PeerProgress, Proposal, Raftstore, RegionError, RegionExt as _};

/// The entry that `batch` carries, if it was made by [`Raftstore::propose_digest`].
pub(crate) fn proposed_entry(batch: &WriteBatch) -> Option<&[u8]> {
    match WriteOps::new(batch.as_slice()).next()? {
        Ok(WriteOp::Put { cf: Cf::Raft, key, value }) if key == raft_keys::digest_barrier_key() => Some(value),
        _ => None,
    }
}

impl<E: Engine> Raftstore<E> {
    /// The views that wait to be hashed, and the results of earlier checks.
    pub fn digests(&self) -> &Digests {
        self.delegates().digests()
    }

    /// Replicates `entry` in the term of `led`. Resolves when this store has applied it.
    ///
    /// # Errors
    /// As [`Raftstore::propose`].
    pub async fn propose_digest(&self, led: &LeaderRegion, entry: &DigestEntry) -> Result<(), RegionError> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, &raft_keys::digest_barrier_key(), &entry.encode());
        let (region_id, epoch) = (led.region.region_id(), led.region.epoch());
        self.propose(Proposal { region_id, term: led.term, epoch, batch, held: Box::new(()) }).await
    }

    /// Waits for the oldest view that is to be hashed. It stays queued until [`Digests::finish`]. For one task only.
    ///
    /// # Panics
    /// If entries were applied to an engine of another type.
    pub async fn next_digest(&self) -> (DigestPoint, Arc<E::View>) {
        let (point, view) = poll_fn(|context| self.digests().poll_first(context)).await;
        (point, view.downcast().expect("a store has one engine"))
    }

    /// The regions whose replica on this store failed its last check: it differs from the majority, or there is none.
    /// Also those in which values are missing.
    pub fn inconsistent_regions(&self) -> Vec<RegionId> {
        let is_suspect = |region: &RegionId| {
            let (Some(status), Some(result)) = (self.region(*region), self.digests().result(*region)) else {
                return false;
            };
            result.lacks_majority || result.minority.contains(&PeerId(status.state.peer.id))
        };
        let mut regions = self.digests().regions_missing_values();
        regions.extend(self.digests().failed_regions().into_iter().filter(is_suspect));
        regions.into_iter().collect()
    }

    /// The stores whose current replica of `region` differed from the majority in the last check.
    pub fn minority_stores(&self, region: RegionId) -> Vec<StoreId> {
        let (Some(result), Some(status)) = (self.digests().result(region), self.region(region)) else {
            return Vec::new();
        };
        let peers = result.minority.iter().filter_map(|peer| status.state.region.peer(*peer));
        peers.map(|peer| StoreId(peer.store_id)).collect()
    }

    /// The target of a leader transfer that names none. `None` leaves the choice to the peer.
    pub(crate) async fn consistent_transferee(&self, region: RegionId) -> Result<Option<StoreId>, RegionError> {
        let minority = self.minority_stores(region);
        if minority.is_empty() {
            return Ok(None);
        }
        let is_eligible = |it: &PeerProgress| {
            let store = StoreId(it.peer.store_id);
            it.peer.role() == PeerRole::Voter && store != self.store_id() && !minority.contains(&store)
        };
        let eligible = self.progress(region).await?.into_iter().filter(is_eligible);
        let best = eligible.max_by_key(|it| (it.active, it.matched_index)).map(|it| StoreId(it.peer.store_id));
        let reason = format!("region {region} has no other voter that passed the consistency check");
        best.map(Some).ok_or(RegionError::ServerIsBusy { reason, backoff_ms: 1_000 })
    }
}
