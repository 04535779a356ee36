//! Keys of operations: by number, drawn as in the field's benchmarks, written with leading zeros. Numbers of a skewed
//! distribution are scattered over the key space, so that hot keys are not neighbours.

use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use clap::ValueEnum;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand_distr::{Distribution as _, Zipf};

/// Distribution of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// A few keys are very frequent (exponent 0.99, as in YCSB).
    Zipfian,
    /// The highest-numbered keys are the most frequent.
    Latest,
    /// Keys are used in order.
    Sequential,
    /// 90% of the operations use an adjacent 1% of the keys.
    HotSpot,
    /// Each key is new, and higher than all before it, as in a log.
    Ascending,
}

/// The next ascending key of all clients. It begins at the clock, so that a later run continues above an earlier one.
static ASCENDING: LazyLock<AtomicU64> = LazyLock::new(|| {
    let micros = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
    AtomicU64::new(u64::try_from(micros).unwrap_or_default())
});

impl Distribution {
    /// Its name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

/// Keys for one client.
#[derive(Debug)]
pub struct Keys {
    distribution: Distribution,
    count: u64,
    key_bytes: usize,
    zipf: Zipf<f64>,
    next: u64,
}

impl Keys {
    /// `count` keys of `key_bytes` each; `first` is where a sequential client begins.
    pub fn new(distribution: Distribution, count: u64, key_bytes: usize, first: u64) -> Self {
        let zipf = Zipf::new(count.max(1) as f64, 0.99).expect("a positive count and exponent are valid");
        Self { distribution, count: count.max(1), key_bytes, zipf, next: first }
    }

    /// The next key.
    pub fn choose(&mut self, random: &mut SmallRng) -> Bytes {
        key(self.number(random), self.key_bytes)
    }

    /// The next key, or its neighbour if that lies on the other side.
    pub fn choose_on(&mut self, side: Side, random: &mut SmallRng) -> Bytes {
        let number = self.number(random);
        let number = if Side::of(number) == side { number } else { number ^ 1 };
        key(number, self.key_bytes)
    }

    /// The key with this number.
    pub fn key(&self, number: u64) -> Bytes {
        key(number, self.key_bytes)
    }

    /// The range of `rows` keys from the one with this number on, as far as its side goes. A scan needs an end: etcd
    /// counts all keys of a range, whatever the limit.
    pub fn range(&self, number: u64, rows: usize) -> Range<Bytes> {
        let (start, end) = (self.key(number), self.key(number.saturating_add((rows as u64).saturating_mul(2))));
        // A number with more digits does not sort behind this one.
        let end = if end.len() == start.len() { end } else { start.iter().take(1).map(|side| side + 1).collect() };
        start..end
    }

    /// The number of the next key.
    pub fn number(&mut self, random: &mut SmallRng) -> u64 {
        match self.distribution {
            Distribution::Uniform => random.random_range(0..self.count),
            Distribution::Zipfian => scatter(self.rank(random), self.count),
            Distribution::Latest => self.count - 1 - self.rank(random),
            Distribution::Sequential => {
                self.next = (self.next + 1) % self.count;
                self.next
            }
            // Even, so that all lie on one side.
            Distribution::Ascending => ASCENDING.fetch_add(1, Ordering::Relaxed) * 2,
            Distribution::HotSpot if random.random_ratio(9, 10) => random.random_range(0..(self.count / 100).max(1)),
            Distribution::HotSpot => random.random_range(0..self.count),
        }
    }

    fn rank(&self, random: &mut SmallRng) -> u64 {
        (self.zipf.sample(random) as u64).clamp(1, self.count) - 1
    }
}

/// Side of a key. Every second one begins with `z`, so that two regions split at `m` share the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Below `m`.
    Low,
    /// Above `m`.
    High,
}

impl Side {
    fn of(number: u64) -> Side {
        if number.is_multiple_of(2) { Side::Low } else { Side::High }
    }
}

/// The key with this number, padded with zeros to `key_bytes`; longer if it does not fit.
pub fn key(number: u64, key_bytes: usize) -> Bytes {
    let side = if Side::of(number) == Side::Low { 'a' } else { 'z' };
    Bytes::from(format!("{side}{number:0width$}", width = key_bytes.saturating_sub(1)))
}

/// The first keys of the second to the last of `regions` regions that share `count` keys evenly.
pub fn region_starts(regions: u64, count: u64, key_bytes: usize) -> Vec<Bytes> {
    let low = count.div_ceil(2);
    let start = |region: u64| {
        let position = (u128::from(region) * u128::from(count) / u128::from(regions)) as u64;
        key(if position < low { position * 2 } else { (position - low) * 2 + 1 }, key_bytes)
    };
    (1..regions).map(start).collect()
}

/// A prime above any sensible number of keys.
const SCATTER: u128 = 0x9e37_79b9_7f51;

/// Spreads ranks over the numbers, each to a place of its own: the factor is prime to every smaller count.
fn scatter(rank: u64, count: u64) -> u64 {
    let place = u128::from(rank) * SCATTER % u128::from(count.max(1));
    u64::try_from(place).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;
    use std::collections::{BTreeMap, BTreeSet};

    #[test]
    fn keys_have_their_size_and_lie_on_both_sides_of_m() {
        assert_eq!(key(7, 16).len(), 16);
        assert!(key(8, 16) < Bytes::from_static(b"m") && key(7, 16) > Bytes::from_static(b"m"));
    }

    #[test]
    fn the_range_of_a_scan_holds_its_rows_and_no_more() {
        for key_bytes in [3, 16] {
            let keys = Keys::new(Distribution::Uniform, 100, key_bytes, 0);
            let stored: BTreeSet<Bytes> = (0..100).map(|number| keys.key(number)).collect();
            for first in 0..100 {
                let expected = (first..100).step_by(2).take(8).map(|number| keys.key(number));
                assert!(stored.range(keys.range(first, 8)).cloned().eq(expected), "from {first}");
            }
        }
    }

    #[test]
    fn regions_share_the_keys_evenly() {
        for (regions, count) in [(1, 10), (2, 2), (3, 100), (7, 7), (256, 10_001)] {
            let starts = region_starts(regions, count, 16);
            let mut sizes = vec![0; starts.len() + 1];
            (0..count).for_each(|number| sizes[starts.partition_point(|start| *start <= key(number, 16))] += 1);
            assert_eq!(sizes.len() as u64, regions);
            assert!(sizes.iter().all(|size| [count / regions, count.div_ceil(regions)].contains(size)), "{sizes:?}");
        }
    }

    #[test]
    fn skew_is_as_asked() {
        let mut random = SmallRng::seed_from_u64(1);
        let mut share_of_hottest = |distribution| {
            let mut keys = Keys::new(distribution, 1_000, 16, 0);
            let mut hits = BTreeMap::<Bytes, u32>::new();
            (0..10_000).for_each(|_| *hits.entry(keys.choose(&mut random)).or_default() += 1);
            hits.values().max().copied().unwrap_or(0)
        };
        assert!(share_of_hottest(Distribution::Uniform) < 40);
        assert!(share_of_hottest(Distribution::Zipfian) > 500);
        assert_eq!(share_of_hottest(Distribution::Sequential), 10);
    }

    #[test]
    fn ascending_keys_ascend_across_clients() {
        let mut random = SmallRng::seed_from_u64(1);
        let mut clients = [0, 5].map(|first| Keys::new(Distribution::Ascending, 10, 16, first));
        let keys: Vec<Bytes> = (0..100).map(|turn| clients[turn % 2].choose(&mut random)).collect();
        assert!(keys.is_sorted_by(|a, b| a < b), "{keys:?}");
    }

    #[test]
    fn scattering_loses_no_key() {
        for count in [1, 2, 10, 1_000, 4_096] {
            let places: BTreeSet<u64> = (0..count).map(|rank| scatter(rank, count)).collect();
            assert_eq!(places.len() as u64, count);
        }
    }

    #[test]
    fn a_side_can_be_asked_for() {
        let mut random = SmallRng::seed_from_u64(2);
        let mut keys = Keys::new(Distribution::Uniform, 100, 16, 0);
        for _ in 0..100 {
            assert_eq!(keys.choose_on(Side::Low, &mut random)[0], b'a');
            assert_eq!(keys.choose_on(Side::High, &mut random)[0], b'z');
        }
    }
}
