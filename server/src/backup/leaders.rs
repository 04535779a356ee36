//! Which store leads which keys, for dividing the work of a backup or a restore.
//! It is a hint: the shares always cover the keys exactly once, whatever has split or moved while it was read.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use nokv_backup::is_before_end;
use nokv_engine::Engine;
use nokv_placement::regions::ScanBounds;
use nokv_proto::nokvpb::RestoreRange;

use crate::placement::{Placement, PlacementError};

/// Regions that are read under placement's lock at a time.
const PAGE: usize = 1_024;

/// The leader's store for the start key of each region; 0 if it is unknown.
#[derive(Clone, Debug, Default)]
pub struct Leaders(pub(crate) BTreeMap<Bytes, u64>);

impl Leaders {
    /// Those of the regions that overlap `range`.
    pub(crate) async fn read<E: Engine>(
        placement: &Placement<E>,
        range: &RestoreRange,
    ) -> Result<Self, PlacementError> {
        let mut bounds = ScanBounds { start: range.start.clone(), end: range.end.clone(), limit: PAGE };
        let mut leaders = BTreeMap::new();
        loop {
            bounds.start = placement.read_state(|state| {
                let page = state.regions().scan(&bounds);
                for info in &page {
                    // A new leader of placement has not heard from every region yet.
                    let voter = || info.voters().nth(leaders.len() % info.voters().count().max(1));
                    let store = info.leader_store().map(|it| it.0).or_else(|| voter().map(|it| it.store_id));
                    leaders.insert(info.region.start_key.clone(), store.unwrap_or(0));
                }
                page.get(PAGE - 1).map(|last| last.region.end_key.clone()).unwrap_or_default()
            })?;
            if bounds.start.is_empty() {
                return Ok(Self(leaders));
            }
            tokio::task::yield_now().await;
        }
    }

    pub(crate) fn store_at(&self, key: &[u8]) -> u64 {
        self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back().map_or(0, |(_, &store)| store)
    }

    /// The parts of `range` for each store, one for each region, in key order.
    pub(crate) fn divide(&self, range: &RestoreRange) -> BTreeMap<u64, Vec<RestoreRange>> {
        let (mut shares, mut start) = (BTreeMap::<_, Vec<_>>::new(), range.start.clone());
        let later = self.0.range::<[u8], _>((Bound::Excluded(&range.start[..]), Bound::Unbounded)).map(|(key, _)| key);
        for end in later.take_while(|key| is_before_end(key, &range.end)).chain([&range.end]) {
            let start = std::mem::replace(&mut start, end.clone());
            shares.entry(self.store_at(&start)).or_default().push(RestoreRange { start, end: end.clone() });
        }
        shares
    }
}
