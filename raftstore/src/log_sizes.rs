//! The size of each region's log, and the limit of their sum. A raft loop whose logs exceed its share of the limit has
//! the largest ones compacted, by their leaders here and on other stores.

use std::collections::VecDeque;

/// Bytes that an entry takes besides its encoded form, in files and indexes.
const ENTRY_OVERHEAD_BYTES: u64 = 56;
/// Entries that no follower needs may take one part in so many of the limit.
const SLACK_PARTS: u64 = 16;

/// The sizes of a log's entries, oldest first.
#[derive(Debug, Default)]
pub(crate) struct EntrySizes {
    /// The running total behind each entry.
    ends: VecDeque<u64>,
    /// The running total before the first.
    start: u64,
}

impl EntrySizes {
    /// Keeps the first `kept` entries, and adds entries of these encoded sizes.
    pub(crate) fn append(&mut self, kept: u64, sizes: impl IntoIterator<Item = usize>) {
        self.ends.truncate(self.at_most(kept));
        for size in sizes {
            self.ends.push_back(self.start + self.of_first(u64::MAX) + size as u64 + ENTRY_OVERHEAD_BYTES);
        }
    }

    /// Drops the first `count` entries.
    pub(crate) fn compact(&mut self, count: u64) {
        self.start += self.of_first(count);
        self.ends.drain(..self.at_most(count));
        self.ends.shrink_to_fit();
    }

    /// Bytes of the first `count` entries.
    pub(crate) fn of_first(&self, count: u64) -> u64 {
        let end = self.at_most(count).checked_sub(1).and_then(|last| self.ends.get(last));
        end.map_or(0, |end| end - self.start)
    }

    fn at_most(&self, count: u64) -> usize {
        usize::try_from(count).unwrap_or(usize::MAX).min(self.ends.len())
    }
}

/// Which logs a raft loop needs compacted: those of at least so many bytes; 0 = none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogPressure {
    /// As far as the followers have the entries.
    pub(crate) compact_from: u64,
    /// Even if a follower then needs a snapshot.
    pub(crate) force_from: u64,
}

impl LogPressure {
    /// For logs of these `sizes`, which may take `limit` bytes together.
    pub(crate) fn of(mut sizes: Vec<u64>, limit: u64) -> Self {
        let total: u64 = sizes.iter().sum();
        let mut threshold = |limit: u64| {
            if total <= limit {
                return 0;
            }
            // Well below the limit, so that many compactions share a sync of the data.
            let mut room = limit / 4 * 3;
            sizes.sort_unstable();
            for size in &sizes {
                let Some(left) = room.checked_sub(*size) else { return *size };
                room = left;
            }
            0
        };
        Self { compact_from: threshold(limit / SLACK_PARTS), force_from: threshold(limit) }
    }

    /// Whether a log of this size is to be compacted.
    pub(crate) fn compacts(self, bytes: u64) -> bool {
        (1..=bytes).contains(&self.compact_from)
    }

    /// Whether a log of this size is to be compacted beyond followers that lag.
    pub(crate) fn forces(self, bytes: u64) -> bool {
        (1..=bytes).contains(&self.force_from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_overwritten_and_compacted_entries() {
        let mut sizes = EntrySizes::default();
        sizes.append(0, [944, 44, 444]);
        sizes.append(2, [144]);
        assert_eq!([0, 1, 2, 3, 9].map(|count| sizes.of_first(count)), [0, 1_000, 1_100, 1_300, 1_300]);
        sizes.compact(1);
        assert_eq!(sizes.of_first(9), 300);
        sizes.append(0, [44]);
        assert_eq!(sizes.of_first(9), 100);
    }

    #[test]
    fn only_the_largest_logs_are_compacted() {
        let of = |limit| LogPressure::of(vec![900, 10, 60, 30], limit);
        assert_eq!(of(16_000), LogPressure::default());
        assert_eq!(of(1_000), LogPressure { compact_from: 60, force_from: 0 });
        assert_eq!(of(800), LogPressure { compact_from: 30, force_from: 900 });
    }
}
