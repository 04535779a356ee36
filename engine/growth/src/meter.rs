//! The cost of one operation in engine steps and allocated bytes, and the rule by which two costs are compared.
//! The rule leaves room for logarithms and for tables that double, and none for a tenfold cost.

use std::hint::black_box;

use crate::allocator::allocated_bytes;

/// A cost may grow by this factor more than its result, and by the slack on top.
const FACTOR_MAX: u64 = 2;
const SLACK_STEPS: u64 = 16;
const SLACK_BYTES: u64 = 4096;

/// A measurement in progress on the calling thread.
#[derive(Debug)]
pub struct Meter {
    steps: u64,
    bytes: u64,
}

/// What an operation took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// See [`nokv_engine::steps`].
    pub steps: u64,
    /// Allocated bytes.
    pub bytes: u64,
    /// The elements that it returned or wrote.
    pub items: u64,
}

impl Meter {
    /// Starts to count.
    ///
    /// # Panics
    /// If [`CountingAllocator`](crate::CountingAllocator) is not the global allocator.
    pub fn start() -> Self {
        let before = allocated_bytes();
        drop(black_box(Box::new(0_u8)));
        assert!(allocated_bytes() > before, "declare nokv_growth::CountingAllocator as the #[global_allocator]");
        Self { steps: nokv_engine::steps(), bytes: allocated_bytes() }
    }

    /// The cost since the start, of an operation that returned or wrote `items` elements.
    pub fn stop(self, items: usize) -> Cost {
        let bytes = allocated_bytes() - self.bytes;
        Cost { steps: nokv_engine::steps() - self.steps, bytes, items: items as u64 }
    }
}

impl Cost {
    /// The cheaper of two runs in each measure, to leave out what only a first run pays.
    #[must_use]
    pub fn min(self, other: Self) -> Self {
        Self { steps: self.steps.min(other.steps), bytes: self.bytes.min(other.bytes), items: self.items }
    }

    /// True if this cost exceeds `small` by more than its result does.
    pub fn outgrows(&self, small: &Self) -> bool {
        let (before, after) = (small.items.max(1), self.items.max(small.items).max(1));
        let exceeds = |large: u64, small: u64, slack: u64| large > FACTOR_MAX * small * after / before + slack;
        exceeds(self.steps, small.steps, SLACK_STEPS) || exceeds(self.bytes, small.bytes, SLACK_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::{Cf, Cursor, Engine, KeyRange, MemoryEngine, ReadView, WriteBatch};

    use super::*;

    #[test]
    fn a_meter_counts_the_steps_and_bytes_of_its_own_thread() {
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        (0..100_u8).for_each(|key| batch.put(Cf::Raw, &[key], b""));
        engine.write(&batch, false).unwrap();
        let scan = || {
            let view = engine.view();
            let mut cursor = view.cursor(Cf::Raw, KeyRange::ALL).unwrap();
            cursor.seek_to_first().unwrap();
            while cursor.key().is_some() {
                cursor.next().unwrap();
            }
            black_box(vec![1_u8; 1 << 20]);
        };
        let meter = Meter::start();
        scan();
        std::thread::scope(|scope| drop(scope.spawn(scan)));
        let cost = meter.stop(100);
        assert_eq!((cost.steps, cost.bytes >> 20), (101, 1));
    }

    #[test]
    fn a_cost_may_grow_with_its_result_and_no_faster() {
        let cost = |steps, bytes, items| Cost { steps, bytes, items };
        let small = cost(100, 10_000, 10);
        assert!(!cost(130, 13_000, 10).outgrows(&small));
        assert!(!cost(1000, 100_000, 100).outgrows(&small));
        assert!(cost(1000, 10_000, 10).outgrows(&small));
        assert!(cost(100, 100_000, 10).outgrows(&small));
        assert!(cost(10_000, 100_000, 100).outgrows(&small));
    }
}
