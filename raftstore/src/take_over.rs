//! A directory that a program has written to without a server becomes the first store of a cluster. Its data stays
//! where it is: the first region begins with it. So this store must be that region's only member, because members of a
//! new region are assumed to have begun with the same data; whoever joins later is sent a snapshot, since the log
//! begins behind the data.

use nokv_engine::{EmbeddedRecord, RaftLog, WriteBatch};
use nokv_proto::metapb::Region;
use nokv_transport::StoreId;

use crate::bootstrap::write_bootstrap;
use crate::ident::StoreIdent;
use crate::{RegionExt as _, SafePoint, StoreError};

/// Whether `regions` are one that holds every key, with a peer on `store` and nowhere else.
pub fn is_whole_and_alone(regions: &[Region], store: StoreId) -> bool {
    let [region] = regions else { return false };
    let is_whole = region.start_key.is_empty() && region.end_key.is_empty();
    is_whole && region.peers.len() == 1 && region.peer_on(store).is_some()
}

/// Gives an embedded directory the identity of a store and its first region, in one synced write: a crash before leaves
/// it as it was, and one behind leaves a store.
///
/// # Errors
/// [`StoreError::Mismatch`] if the store would not be alone in a region that holds every key; [`StoreError::Engine`].
pub fn take_over(
    log: &dyn RaftLog,
    new: &StoreIdent,
    regions: &[Region],
    record: &EmbeddedRecord,
) -> Result<(), StoreError> {
    let region = regions.first().filter(|_| is_whole_and_alone(regions, new.store)).ok_or_else(|| {
        StoreError::Mismatch(
            "the directory has data that no other store has: its first region must cover the whole key space and have \
             its only replica on this store"
                .to_owned(),
        )
    })?;
    let mut data = WriteBatch::new();
    SafePoint::default().raise_in(record.safe_point, region.region_id(), &mut data);
    EmbeddedRecord { serves: true, ..*record }.put(&mut data);
    write_bootstrap(log, new, &[region], data)
}

#[cfg(test)]
mod tests {
    use nokv_engine::{Engine as _, MemoryEngine, SharedRaftLog};
    use nokv_proto::metapb::Peer;

    use super::*;
    use crate::load_regions;

    fn region(stores: &[u64]) -> Region {
        let peers = stores.iter().map(|&id| Peer { id, store_id: id, ..Peer::default() }).collect();
        Region { id: 1, peers, ..Region::default() }
    }

    #[test]
    fn a_directory_becomes_a_store_at_once_or_not_at_all() {
        let (engine, record) = (MemoryEngine::default(), EmbeddedRecord { serves: false, bound_ms: 9, safe_point: 4 });
        let log = SharedRaftLog::new(engine.clone());
        let ident = StoreIdent::new(StoreId(1), 7);
        let half = Region { end_key: b"m".to_vec().into(), ..region(&[1]) };
        for wrong in [&[][..], &[region(&[1, 2])], &[region(&[2])], &[half], &[region(&[1]), region(&[1])]] {
            assert!(matches!(take_over(&log, &ident, wrong, &record), Err(StoreError::Mismatch(_))), "{wrong:?}");
            assert_eq!(StoreIdent::load(&engine).unwrap(), None, "nothing was written");
        }
        take_over(&log, &ident, &[region(&[1])], &record).unwrap();
        assert_eq!(StoreIdent::load(&engine).unwrap(), Some(ident));
        assert_eq!(load_regions(&engine).unwrap().len(), 1);
        assert_eq!(SafePoint::load(&engine.view()).unwrap().get(), 4);
        assert_eq!(EmbeddedRecord::load(&engine).unwrap(), Some(EmbeddedRecord { serves: true, ..record }));
    }
}
