//! A bucket as a gateway knows it: where its entries are, and its indexes. It may be some seconds old, so a new index
//! is maintained only once nobody can know the bucket without it, and filled once nobody can still be writing so.
//!
//! ```text
//!   record with a new index ──5 s──▶ all know it ──10 s──▶ the last write without it has ended
//!                             └ + 1 s: writers maintain it └ + 10 s: what was there before is added
//! ```

use nokv_client::{HistoryPin, Timestamp};
use nokv_spaces::{Index, IndexState, Layout};
use tokio::time::Instant;

use super::buckets::BucketName;
use crate::waits::WAITS;

/// A gateway's cached view of a bucket: where its entries are, and its indexes. It may be a few seconds stale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) name: BucketName,
    /// A moment before its record was read.
    pub(crate) read_at: Instant,
    /// The history in which it was read.
    pub(crate) pin: HistoryPin,
    /// Where its entries are.
    pub(crate) layout: Layout,
    /// All that its record names.
    pub(crate) indexes: Vec<Index>,
    /// When that record was written.
    pub(crate) version: Timestamp,
}

impl Bucket {
    /// A bucket with these indexes since ever.
    #[cfg(test)]
    pub(crate) fn of(space: nokv_spaces::Space, indexes: Vec<Index>) -> Self {
        let name = BucketName::new("account", "bucket").unwrap();
        Self {
            name,
            read_at: Instant::now(),
            pin: HistoryPin::default(),
            layout: Layout::plain(space),
            indexes,
            version: Timestamp::ZERO,
        }
    }

    /// When an index came into its state.
    pub(crate) fn since_ms(&self, index: &Index) -> u64 {
        if index.since_ms == 0 { self.version.physical_ms() } else { index.since_ms }
    }

    /// The indexes that a transaction that begins at `now` maintains.
    pub(crate) fn maintained(&self, now: Timestamp) -> impl Iterator<Item = &Index> {
        self.indexes.iter().filter(move |index| match index.state {
            IndexState::Ready => true,
            IndexState::Filling => now.physical_ms() >= self.since_ms(index) + WAITS.maintained_after_ms(),
            IndexState::Refused | IndexState::Dropped => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use nokv_spaces::{Space, SpaceId};

    use super::*;

    #[test]
    fn a_new_index_is_maintained_once_nobody_can_miss_it() {
        let index = |state, since_ms| {
            let (name, path) = (format!("{state:?}"), String::new());
            Index { id: 1, name, path, is_unique: false, state, since_ms }
        };
        let states = [IndexState::Filling, IndexState::Ready, IndexState::Refused, IndexState::Dropped];
        let bucket = Bucket {
            version: Timestamp::compose(1_000, 0),
            ..Bucket::of(Space::new(SpaceId(1)), states.map(|state| index(state, 0)).to_vec())
        };
        let maintained = |bucket: &Bucket, ms| bucket.maintained(Timestamp::compose(ms, 0)).count();
        assert_eq!((maintained(&bucket, 16_999), maintained(&bucket, 17_000)), (1, 2));
        let earlier = Bucket { indexes: vec![index(IndexState::Filling, 500)], ..bucket };
        assert_eq!((maintained(&earlier, 16_499), maintained(&earlier, 16_500)), (0, 1));
    }
}
