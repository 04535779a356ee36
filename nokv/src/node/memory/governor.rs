//! What a node does about its resident memory, as a function of the last measurement.
//! Each threshold is left at a lower level than it is entered, so that the node does not oscillate.

/// In percent of the limit: the block cache shrinks from here on. The rest is for the queues, which all fill between
/// two measurements when a stalled disk resumes.
const SHRINK_FROM: u64 = 75;
/// It grows again below this.
const GROW_BELOW: u64 = 70;
/// Writes and large reads are rejected from here on, …
const REJECT_FROM: u64 = 93;
/// … until the memory is below this.
const ACCEPT_BELOW: u64 = 90;
/// The block cache keeps this part of its size, for indexes and filters.
const CACHE_FLOOR_DIVISOR: u64 = 16;
/// It grows by this part of its size at each measurement.
const CACHE_STEP_DIVISOR: u64 = 128;

/// The block cache, as RocksDB reports it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cache {
    pub(super) capacity: u64,
    pub(super) used: u64,
}

/// What is to be done until the next measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) cache_capacity: u64,
    pub(super) rejects: bool,
}

#[derive(Debug)]
pub(super) struct Governor {
    limit: u64,
    /// The capacity that the flags or an operator have chosen.
    cache_wanted: u64,
    last: Decision,
}

impl Governor {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit, cache_wanted: 0, last: Decision::default() }
    }

    /// Whether this much resident memory calls for action.
    pub(super) fn is_high(&self, resident: u64) -> bool {
        resident >= self.limit / 100 * SHRINK_FROM
    }

    pub(super) fn decide(&mut self, resident: u64, cache: Cache) -> Decision {
        if cache.capacity != self.last.cache_capacity {
            self.cache_wanted = cache.capacity;
        }
        let level = |percent| self.limit / 100 * percent;
        let cache_capacity = if self.is_high(resident) {
            let excess = resident - level((SHRINK_FROM + GROW_BELOW) / 2);
            // `nokv store set` can choose a size far above the limit.
            let floor = self.cache_wanted.min(self.limit) / CACHE_FLOOR_DIVISOR;
            cache.used.saturating_sub(excess).max(floor).min(cache.capacity)
        } else if resident < level(GROW_BELOW) {
            (cache.capacity + self.cache_wanted.div_ceil(CACHE_STEP_DIVISOR)).min(self.cache_wanted)
        } else {
            cache.capacity
        };
        let rejects = resident >= level(if self.last.rejects { ACCEPT_BELOW } else { REJECT_FROM });
        self.last = Decision { cache_capacity, rejects };
        self.last
    }

    /// 0 without pressure, 1 while the block cache is smaller than chosen, 2 while requests are rejected.
    pub(super) fn pressure(&self) -> u8 {
        if self.last.rejects { 2 } else { u8::from(self.last.cache_capacity < self.cache_wanted) }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const LIMIT: u64 = 100_000;
    const CACHE: u64 = 40_000;

    /// A process whose cache fills and whose admitted writes pile up, each by at most 3 % of the limit between two
    /// measurements. After the load it must recover. `obey` can plant a bug.
    fn simulate(seed: u64, obey: impl Fn(Decision) -> Decision) -> Result<(), &'static str> {
        let (mut random, mut governor) = (StdRng::seed_from_u64(seed), Governor::new(LIMIT));
        let (base, mut writes) = (random.random_range(5_000..30_000), 0_u64);
        let mut cache = Cache { capacity: CACHE, used: 0 };
        for step in 0..1_000 {
            let resident = base + writes + cache.used;
            if resident > LIMIT {
                return Err("out of memory");
            }
            let decision = obey(governor.decide(resident, cache));
            if decision.rejects && resident < LIMIT / 100 * ACCEPT_BELOW {
                return Err("rejects needlessly");
            }
            cache.capacity = decision.cache_capacity;
            cache.used = (cache.used + random.random_range(0..3_000)).min(cache.capacity);
            writes += if decision.rejects || step >= 500 { 0 } else { random.random_range(0..3_000) };
            writes = writes.saturating_sub(random.random_range(0..1_500));
        }
        if governor.pressure() == 0 && cache.capacity == CACHE { Ok(()) } else { Err("does not recover") }
    }

    #[test]
    fn an_overloaded_process_stays_within_its_limit_and_recovers() {
        for seed in 0..200 {
            assert_eq!(simulate(seed, |decision| decision), Ok(()), "seed {seed}");
        }
    }

    #[test]
    fn the_model_finds_planted_bugs() {
        assert_eq!(simulate(1, |decision| Decision { rejects: false, ..decision }), Err("out of memory"));
        let never_grows = |it: Decision| Decision { cache_capacity: it.cache_capacity.min(CACHE / 2), ..it };
        assert_eq!(simulate(1, never_grows), Err("does not recover"));
    }

    #[test]
    fn a_full_cache_leaves_room_for_four_queues_that_fill_at_once() {
        let (mut governor, mut capacity) = (Governor::new(LIMIT), CACHE);
        let others = 44_000;
        for _ in 0..100 {
            capacity = governor.decide(others + capacity, Cache { capacity, used: capacity }).cache_capacity;
        }
        assert!(others + capacity + 4 * LIMIT / 20 <= LIMIT && capacity > CACHE / 2, "{capacity}");
    }

    #[test]
    fn a_cache_that_is_set_far_above_the_limit_shrinks_below_it() {
        let decision = Governor::new(LIMIT).decide(95_000, Cache { capacity: 16 * LIMIT, used: 70_000 });
        assert!(decision.cache_capacity < 60_000, "{decision:?}");
    }

    #[test]
    fn the_cache_shrinks_before_requests_are_rejected() {
        let (mut governor, mut capacity) = (Governor::new(LIMIT), CACHE);
        let steps = [74_999, 75_000, 92_999, 93_000, 90_000, 89_999].map(|resident| {
            capacity = governor.decide(resident, Cache { capacity, used: capacity }).cache_capacity;
            (capacity, governor.pressure())
        });
        assert_eq!(steps, [(CACHE, 0), (37_000, 1), (16_001, 1), (2_500, 2), (2_500, 2), (2_500, 1)]);
    }

    #[test]
    fn a_size_that_an_operator_sets_is_the_one_to_return_to() {
        let mut governor = Governor::new(LIMIT);
        governor.decide(90_000, Cache { capacity: CACHE, used: CACHE });
        let mut capacity = governor.decide(82_000, Cache { capacity: 20_000, used: 20_000 }).cache_capacity;
        assert_eq!(capacity, 10_000);
        for _ in 0..500 {
            capacity = governor.decide(0, Cache { capacity, used: 0 }).cache_capacity;
        }
        assert_eq!(capacity, 20_000);
    }
}
