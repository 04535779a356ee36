//! The next fence, from what placement and the surviving stores know.
//! Pure: the callers have asked the stores.

use std::collections::BTreeMap;

use nokv_placement::state::State;
use nokv_proto::metapb::StoreState;
use nokv_proto::nokvpb::{Fence, FencedStore};

/// The stores that have not been removed, by id.
pub fn remaining_stores(state: &State) -> Vec<FencedStore> {
    let remaining = state.stores().filter(|it| it.state() != StoreState::Tombstone);
    remaining
        .map(|it| FencedStore { store_id: it.store.id, directory_id: it.directory, address: it.store.address.clone() })
        .collect()
}

/// The fence that follows `last`. It is `last` itself if no further store is lost: that recovery is continued.
pub fn next_fence(last: &Fence, lost: &[FencedStore], surviving_store_ids: Vec<u64>) -> Fence {
    let all: BTreeMap<u64, &FencedStore> = lost.iter().chain(&last.lost).map(|it| (it.store_id, it)).collect();
    if all.len() == last.lost.len() {
        return last.clone();
    }
    let lost = all.into_values().cloned().collect();
    Fence { cluster_id: last.cluster_id, number: last.number + 1, lost, surviving_store_ids }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_rises_only_for_a_further_loss_and_earlier_losses_stay() {
        let lost = |store_id| [FencedStore { store_id, ..FencedStore::default() }];
        let first = next_fence(&Fence::default(), &lost(3), vec![1, 2]);
        assert_eq!((first.number, next_fence(&first, &lost(3), vec![1])), (1, first.clone()));
        let second = next_fence(&first, &lost(2), vec![1]);
        assert_eq!((second.number, second.lost), (2, [lost(2), lost(3)].concat()));
    }
}
